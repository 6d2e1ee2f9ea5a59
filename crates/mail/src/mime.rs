//! Turns a draft into the lines that follow `DATA`.
//!
//! lettre encodes the parts. The headers with users' texts are written here, because lettre puts a list of addresses
//! on one line, which servers reject after 998 bytes.

use std::time::{Duration, UNIX_EPOCH};

use base64::{Engine, prelude::BASE64_STANDARD};
use lettre::message::{
    MultiPart, SinglePart,
    header::{
        ContentDisposition, ContentTransferEncoding, ContentType, Date, Headers, MIME_VERSION_1_0,
    },
};

use crate::{
    draft::{Draft, File},
    mailbox::Mailbox,
};

/// An encoded word of this many bytes fits behind the name of a header, in the 76 characters of RFC 2047.
const WORD_BYTES: usize = 39;
/// The end of the year 9999. lettre panics at later dates.
const LAST_SECOND: i64 = 253_402_300_799;

/// Returns the mail without the final dot. Takes time in proportion to its size.
pub(crate) fn encode(draft: Draft) -> Vec<u8> {
    let mail = [headers(&draft).into_bytes(), parts(draft)].concat();
    let mut lines = Vec::with_capacity(mail.len());
    for line in mail.split_inclusive(|byte| *byte == b'\n') {
        // The server removes the added dot. Without it, a line of the text could end the mail.
        if line.starts_with(b".") {
            lines.push(b'.');
        }
        lines.extend_from_slice(line);
    }
    lines
}

fn headers(draft: &Draft) -> String {
    let seconds = (draft.date.as_millis() / 1000).clamp(0, LAST_SECOND);
    let mut fixed = Headers::new();
    fixed.set(Date::new(
        UNIX_EPOCH + Duration::from_secs(seconds.unsigned_abs()),
    ));
    fixed.set(MIME_VERSION_1_0);
    let mut headers = format!("{fixed}Message-ID: {}\r\n", draft.message_id);
    for (name, mailboxes) in [
        ("From", std::slice::from_ref(&draft.from)),
        ("To", &draft.to),
        ("Cc", &draft.cc),
        ("Reply-To", &draft.reply_to),
    ] {
        if !mailboxes.is_empty() {
            let mailboxes: Vec<_> = mailboxes.iter().map(mailbox).collect();
            headers += &format!("{name}: {}\r\n", mailboxes.join(",\r\n "));
        }
    }
    // Readers drop spaces around the value of a header, unless they are encoded.
    let subject = if is_plain(&draft.subject) && draft.subject.trim() == draft.subject {
        draft.subject.clone()
    } else {
        words(&draft.subject)
    };
    headers + &format!("Subject: {subject}\r\n")
}

fn mailbox(Mailbox { name, address }: &Mailbox) -> String {
    if name.is_empty() {
        address.to_string()
    } else if is_plain(name) && !name.contains(['"', '\\']) && name.len() <= 2 * WORD_BYTES {
        format!("\"{name}\" <{address}>")
    } else {
        format!("{}\r\n <{address}>", words(name))
    }
}

/// Returns true if a reader shows the text as it is. It would take `=?` for the beginning of an encoded word.
fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) && !text.contains("=?")
}

/// Encodes a text as in RFC 2047. No word ends inside a character.
fn words(mut text: &str) -> String {
    let mut words = Vec::new();
    while !text.is_empty() {
        let word = tidemill_types::text::truncated(text, WORD_BYTES);
        words.push(format!("=?utf-8?b?{}?=", BASE64_STANDARD.encode(word)));
        text = &text[word.len()..];
    }
    words.join("\r\n ")
}

/// Returns the headers of the content, and the content.
fn parts(draft: Draft) -> Vec<u8> {
    let text = draft
        .text
        .map(|text| text_part(ContentType::TEXT_PLAIN, &text));
    let html = draft
        .html
        .map(|html| text_part(ContentType::TEXT_HTML, &html));
    let mut mixed = MultiPart::mixed().build();
    match (text, html) {
        (Some(text), Some(html)) => {
            let both = MultiPart::alternative().singlepart(text).singlepart(html);
            if draft.files.is_empty() {
                return both.formatted();
            }
            mixed = mixed.multipart(both);
        }
        (Some(one), None) | (None, Some(one)) => {
            if draft.files.is_empty() {
                return one.formatted();
            }
            mixed = mixed.singlepart(one);
        }
        (None, None) => {}
    }
    let files = draft.files.into_iter().map(file_part);
    files.fold(mixed, MultiPart::singlepart).formatted()
}

fn text_part(content_type: ContentType, text: &str) -> SinglePart {
    // Servers disagree about a lone CR or LF, which allows to smuggle a second mail. lettre would replace only LF,
    // and in quadratic time, so it gets bytes.
    let text = text.replace("\r\n", "\n").replace(['\r', '\n'], "\r\n");
    SinglePart::builder()
        .header(content_type)
        .header(ContentTransferEncoding::QuotedPrintable)
        .body(text.into_bytes())
}

fn file_part(file: File) -> SinglePart {
    SinglePart::builder()
        .header(file.content_type)
        .header(ContentDisposition::attachment(&file.name))
        // With any other encoding, servers may change the ends of lines.
        .header(ContentTransferEncoding::Base64)
        .body(file.bytes.to_vec())
}
