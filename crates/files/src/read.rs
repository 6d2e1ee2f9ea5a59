//! The function `read`.

use encoding_rs::{Encoding, UTF_8};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use tidemill_connector::{Call, Fault, Reply};

use crate::{blocking, faults, path::FilePath, pool::Pool, store::Content};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    path: String,
    #[serde(default, rename = "as", deserialize_with = "crate::or_default")]
    form: Form,
    charset: Option<String>,
    #[serde(default, rename = "ifUnchanged", deserialize_with = "crate::present")]
    version: Option<String>,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
enum Form {
    #[default]
    Attachment,
    Text,
    Json,
}

pub async fn read(pool: &Pool, call: &Call) -> Result<Reply, Fault> {
    let Fields {
        path,
        form,
        charset,
        version,
    } = call.fields()?;
    let path = FilePath::parse("path", &path)?;
    let encoding = match charset {
        None => UTF_8,
        Some(_) if form == Form::Attachment => {
            return Err(Fault::field("charset", "needs `as: text` or `as: json`"));
        }
        Some(label) => Encoding::for_label_no_replacement(label.as_bytes()).ok_or_else(|| {
            Fault::field(
                "charset",
                "must name a character set, such as `utf-8` or `windows-1252`",
            )
        })?,
    };
    let bytes_max = call.bytes_max;

    let lease = pool.lease(call.endpoint()?).await?;
    let reading = async {
        let state = lease.store.state(&path).await?;
        let state = state.ok_or_else(|| faults::not_found(&path))?;
        Fault::unless_version(version.as_deref(), &path, &state.version())?;
        if state.size > bytes_max as u64 {
            return Err(too_large(&path, state.size, bytes_max));
        }
        let bytes = Content::File(&lease.store, &path, &state)
            .part(0, bytes_max)
            .await?;
        Ok((bytes, state))
    };
    let result = reading.await;
    let (bytes, state) = lease.end(result)?;

    blocking(move || {
        let mut reply = Reply::from(state.describe(&path));
        let mut text = reply.body.to_string();
        let size = if form == Form::Attachment {
            let size = text.len() + bytes.len();
            reply.attachments.insert("payload".to_owned(), bytes);
            size
        } else {
            // The content becomes the last member of the object.
            text.pop();
            text.extend([
                ",\"content\":",
                &content(&path, &bytes, form, encoding)?,
                "}",
            ]);
            reply.text.insert(text).len()
        };
        if size > bytes_max {
            return Err(too_large(&path, state.size, bytes_max));
        }
        Ok(reply)
    })
    .await
}

/// Returns the content of a file as JSON.
fn content(
    path: &str,
    bytes: &[u8],
    form: Form,
    encoding: &'static Encoding,
) -> Result<String, Fault> {
    let unreadable = |reason| {
        faults::failed(
            "FILE_UNREADABLE",
            format!("the file {path:?} is not {reason}"),
        )
    };
    // A byte order mark overrules `charset`, and is removed.
    let (text, encoding, has_errors) = encoding.decode(bytes);
    if has_errors {
        let name = encoding.name();
        return Err(unreadable(format!(
            "text in {name}; set `charset`, or read it as an attachment"
        )));
    }
    if form == Form::Json {
        let checked = serde_json::from_str::<IgnoredAny>(&text);
        checked.map_err(|error| unreadable(format!("JSON: {error}")))?;
        return Ok(text.into_owned());
    }
    Ok(Value::from(text).to_string())
}

fn too_large(path: &str, size: u64, bytes_max: usize) -> Fault {
    faults::too_large(format!(
        "the file {path:?} has {size} bytes, and does not fit into a message of {bytes_max} bytes; \
         read its rows with `table, read`, or pass it on with `file, copy`"
    ))
}
