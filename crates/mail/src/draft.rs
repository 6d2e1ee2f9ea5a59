//! Reads and checks the fields of `send`. A draft can be encoded without further checks.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use lettre::message::header::ContentType;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tidemill_connector::{Call, Fault};
use tidemill_types::{
    Timestamp,
    limits::{MAIL_ATTACHMENTS_MAX, MAIL_BYTES_MAX, MAIL_RECIPIENTS_MAX},
};

use crate::mailbox::{Mailbox, check_header, check_no_encoded_word};

/// A mail before it is encoded.
pub(crate) struct Draft {
    /// With its angle brackets.
    pub message_id: String,
    pub date: Timestamp,
    pub from: Mailbox,
    pub to: Vec<Mailbox>,
    pub cc: Vec<Mailbox>,
    /// Private, because only the envelope may contain these addresses.
    bcc: Vec<Mailbox>,
    pub reply_to: Vec<Mailbox>,
    pub subject: String,
    pub text: Option<String>,
    pub html: Option<String>,
    pub files: Vec<File>,
}

/// An attachment of a mail.
pub(crate) struct File {
    pub name: String,
    pub content_type: ContentType,
    pub bytes: Bytes,
}

/// The addresses that the server gets apart from the mail.
pub(crate) struct Envelope {
    pub sender: String,
    /// Without repetitions.
    pub recipients: Vec<String>,
    /// An address that needs a server with SMTPUTF8.
    pub foreign: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Fields {
    from: Option<Value>,
    to: Value,
    cc: Option<Value>,
    bcc: Option<Value>,
    reply_to: Option<Value>,
    subject: String,
    text: Option<String>,
    html: Option<String>,
    attachments: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct FileFields {
    attachment: String,
    name: Option<String>,
    content_type: Option<String>,
}

impl Draft {
    pub fn read(call: &Call) -> Result<Self, Fault> {
        let fields: Fields = call.fields()?;
        let from = sender(fields.from, &call.endpoint()?.from)?;
        // A hash, because keys may contain any character, and strangers need not see the ids of executions.
        let hash = HEXLOWER.encode(&Sha256::digest(&call.key));
        let draft = Self {
            message_id: format!("<{}@{}>", &hash[..32], from.address.domain()),
            date: call.now,
            from,
            to: mailboxes("to", Some(fields.to))?,
            cc: mailboxes("cc", fields.cc)?,
            bcc: mailboxes("bcc", fields.bcc)?,
            reply_to: mailboxes("replyTo", fields.reply_to)?,
            subject: fields.subject,
            text: fields.text,
            html: fields.html,
            files: files(fields.attachments, call)?,
        };
        draft.check()?;
        Ok(draft)
    }

    pub fn envelope(&self) -> Envelope {
        let mut recipients = Vec::new();
        for mailbox in self.recipients() {
            let address = mailbox.address.to_string();
            if !recipients.contains(&address) {
                recipients.push(address);
            }
        }
        let all = self.recipients().chain(&self.reply_to).chain([&self.from]);
        let mut addresses = all.map(|mailbox| mailbox.address.to_string());
        Envelope {
            sender: self.from.address.to_string(),
            recipients,
            foreign: addresses.find(|address| !address.is_ascii()),
        }
    }

    fn recipients(&self) -> impl Iterator<Item = &Mailbox> {
        self.to.iter().chain(&self.cc).chain(&self.bcc)
    }

    fn check(&self) -> Result<(), Fault> {
        check_header("subject", &self.subject)?;
        if self.to.is_empty() {
            return Err(Fault::field("to", "needs at least one address"));
        }
        if self.recipients().count() > MAIL_RECIPIENTS_MAX {
            let reason =
                format!("may have at most {MAIL_RECIPIENTS_MAX} addresses, with `cc` and `bcc`");
            return Err(Fault::field("to", reason));
        }
        if self.text.is_none() && self.html.is_none() {
            return Err(Fault::field(
                "text",
                "is missing. Give `text`, `html` or both",
            ));
        }
        let texts = self.text.iter().chain(&self.html).map(String::len);
        let files = self.files.iter().map(|file| file.bytes.len());
        let bytes: usize = texts.chain(files).sum();
        if bytes > MAIL_BYTES_MAX {
            let reason = format!(
                "texts and attachments have {bytes} bytes, but may have at most {MAIL_BYTES_MAX}"
            );
            return Err(Fault::field("fields", reason));
        }
        Ok(())
    }
}

fn sender(field: Option<Value>, default: &str) -> Result<Mailbox, Fault> {
    let mut senders = mailboxes("from", field)?;
    match senders.pop() {
        Some(sender) if senders.is_empty() => Ok(sender),
        Some(_) => Err(Fault::field("from", "must be one address")),
        None if default.is_empty() => Err(Fault::field(
            "from",
            "is missing. Set it here or in the connection",
        )),
        None => Mailbox::read("from", default).map_err(|fault| Fault::connection(fault.message)),
    }
}

/// Accepts one value in place of a list, because expressions return a list with one item as that item.
fn items(field: &str, value: Option<Value>, max: usize) -> Result<Vec<Value>, Fault> {
    match value {
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(Value::String(text)) if text.is_empty() => Ok(Vec::new()),
        Some(Value::Array(items)) if items.len() > max => {
            Err(Fault::field(field, format!("may have at most {max} items")))
        }
        Some(Value::Array(items)) => Ok(items),
        Some(item) => Ok(vec![item]),
    }
}

fn mailboxes(field: &str, value: Option<Value>) -> Result<Vec<Mailbox>, Fault> {
    let read = |item: &Value| match item.as_str() {
        Some(text) => Mailbox::read(field, text),
        None => Err(Fault::field(field, "must be a text or a list of texts")),
    };
    items(field, value, MAIL_RECIPIENTS_MAX)?
        .iter()
        .map(read)
        .collect()
}

fn files(value: Option<Value>, call: &Call) -> Result<Vec<File>, Fault> {
    let items = items("attachments", value, MAIL_ATTACHMENTS_MAX)?.into_iter();
    let read = |(index, item)| file(&format!("attachments[{index}]"), item, call);
    items.enumerate().map(read).collect()
}

fn file(field: &str, item: Value, call: &Call) -> Result<File, Fault> {
    let fields = match item {
        Value::String(attachment) => FileFields {
            attachment,
            name: None,
            content_type: None,
        },
        Value::Object(_) => {
            serde_json::from_value(item).map_err(|error| Fault::field(field, error))?
        }
        _ => {
            let reason = "must be the name of an attachment, or {attachment, name, contentType}";
            return Err(Fault::field(field, reason));
        }
    };
    check_header(field, &fields.attachment)?;
    let Some(bytes) = call.attachments.get(&fields.attachment) else {
        let names: Vec<_> = call.attachments.keys().take(10).collect();
        let reason = format!(
            "the message has no attachment {:?}. It has {names:?}",
            fields.attachment
        );
        return Err(Fault::field(field, reason));
    };
    let name = fields.name.filter(|name| !name.is_empty());
    let name = name.unwrap_or(fields.attachment);
    let name_field = format!("{field}.name");
    check_header(&name_field, &name)?;
    check_no_encoded_word(&name_field, &name)?;
    let content_type = fields.content_type.as_deref().unwrap_or(type_of(&name));
    Ok(File {
        content_type: read_type(&format!("{field}.contentType"), content_type)?,
        name,
        bytes: bytes.clone(),
    })
}

fn read_type(field: &str, text: &str) -> Result<ContentType, Fault> {
    check_header(field, text)?;
    check_no_encoded_word(field, text)?;
    // MIME forbids base64 for these two, and without it their lines could pass for parts of this mail.
    let lower = text.to_ascii_lowercase();
    if lower.starts_with("multipart/") || lower.starts_with("message/") {
        let reason = "cannot be `multipart/…` or `message/…`. Use `application/octet-stream`";
        return Err(Fault::field(field, reason));
    }
    let parsed = ContentType::parse(text).ok().filter(|_| text.is_ascii());
    parsed.ok_or_else(|| Fault::field(field, "must be a type such as `application/pdf`"))
}

fn type_of(name: &str) -> &'static str {
    let ending = name.rsplit_once('.').map_or("", |(_, ending)| ending);
    match ending.to_ascii_lowercase().as_str() {
        "csv" => "text/csv",
        "docx" => "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
        "gif" => "image/gif",
        "htm" | "html" => "text/html",
        "ics" => "text/calendar",
        "jpeg" | "jpg" => "image/jpeg",
        "json" => "application/json",
        "pdf" => "application/pdf",
        "png" => "image/png",
        "txt" => "text/plain",
        "xlsx" => "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
        "xml" => "application/xml",
        "zip" => "application/zip",
        _ => "application/octet-stream",
    }
}
