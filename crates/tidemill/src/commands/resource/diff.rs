//! `tidemill diff`

use std::collections::BTreeSet;

use clap::Args;
use serde_json::{Value, json};
use tidemill_api::{Kind as _, with_message};
use tidemill_core::resource::set_server_fields;
use tidemill_flow::canonical_json;
use tidemill_proto::json::to_json;
use tidemill_sdk::{
    Client, ClientError, ErrorKind,
    api::{GetFlowRequest, GetFlowVersionRequest, GetResourceRequest, Resource, resource::Spec},
};
use tidemill_types::{flow::FlowDocument, text::is_hidden};

use super::{
    apply::require_environment,
    documents::{Document, read_for},
    starting::{GONE, Starting},
};
use crate::{
    commands::deploy::prune,
    context::Context,
    failure::Failure,
    table::{Style, printable},
};

/// Stands for a secret.
const SEALED: &str = "(sealed)";
const UNCHANGED: &str = "unchanged";

/// Show what `tidemill apply` would change, without changing it. It cannot see whether a secret has changed.
///
/// With --start, it compares flows with the versions that run, and not with their drafts.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill diff -f things.yaml
  tidemill diff -f . --start --exit-code        does production run what the files say?
  tidemill diff -f setup/ --output json | jq 'select(.result != \"unchanged\")'")]
pub struct Diff {
    /// Files or folders; `-` reads stdin.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE")]
    files: Vec<String>,
    #[command(flatten)]
    starting: Starting,
    /// Exit with 1 if something differs.
    #[arg(long)]
    exit_code: bool,
}

/// A value that differs. A missing value is null.
#[derive(Debug, PartialEq)]
struct Difference {
    pointer: String,
    old: Value,
    new: Value,
}

impl Diff {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let documents = read_for(context, &self.files, self.starting.prune.is_some())?;
        self.starting.check(&documents)?;
        let client = context.client().await?;
        require_environment(&client, context, &documents).await?;
        let gone = self.starting.gone(&client, &documents).await?;
        let mut count = gone.len();
        for document in documents {
            let (kind, mut name) = (document.kind(), document.name().to_owned());
            for warning in document.warnings() {
                context.output.note(printable(&warning));
            }
            let mut differences = Vec::new();
            let result = match &document {
                Document::Flow(flow) if self.starting.start => {
                    name = context.flow_name(&name);
                    self.compare_running(&client, &name, flow, &mut differences)
                        .await?
                }
                _ => compare_stored(&client, document, &mut differences)
                    .await?
                    .to_owned(),
            };
            count += usize::from(result != UNCHANGED);
            print(context, kind, &name, &result, &differences)?;
        }
        for flow in gone {
            prune(&client, context, flow, true, GONE).await?;
        }
        if self.exit_code && count > 0 {
            return Err(Failure::failed(
                "DIFFERENT",
                format!("the server differs from the files in {count} place(s)"),
            ));
        }
        Ok(())
    }

    /// Compares a flow with the version that runs under this name. Returns what `apply --start` would do.
    async fn compare_running(
        &self,
        client: &Client,
        name: &str,
        document: &FlowDocument,
        differences: &mut Vec<Difference>,
    ) -> Result<String, Failure> {
        let Some(found) = if_found(
            client
                .send(GetFlowRequest {
                    flow: name.to_owned(),
                })
                .await,
        )?
        else {
            return Ok("would be created and started".to_owned());
        };
        let flow = found.flow.unwrap_or_default();
        let new = canonical_json(document);
        let published = async |version| {
            let request = GetFlowVersionRequest {
                flow: name.to_owned(),
                version,
            };
            let version = client.send(request).await?.version;
            Ok::<_, Failure>(version.unwrap_or_default().document)
        };
        if flow.active_version != 0 {
            compare_flows(&published(flow.active_version).await?, &new, differences)?;
            if differences.is_empty() {
                return Ok(UNCHANGED.to_owned());
            }
        }
        let own = flow
            .deployments
            .iter()
            .filter(|one| one.id == flow.id && !self.starting.force);
        for back in own.flat_map(|one| &one.taken_back) {
            if published(back.version).await? == new {
                return Ok(format!(
                    "would be skipped: version {} was taken back by {}",
                    back.version, back.by
                ));
            }
        }
        Ok("would be started".to_owned())
    }
}

/// Compares a document with the stored resource or draft. Returns what `apply` would do.
async fn compare_stored(
    client: &Client,
    document: Document,
    differences: &mut Vec<Difference>,
) -> Result<&'static str, Failure> {
    let Some(stored) = stored(client, &document).await? else {
        return Ok("would be created");
    };
    match (stored, document) {
        (Stored::Flow(old), Document::Flow(new)) => {
            compare_flows(&old, &canonical_json(&new), differences)?
        }
        (Stored::Resource(old), Document::Resource(new)) => {
            let (old, new) = comparable(old, new);
            compare("", &old, &new, differences);
        }
        _ => unreachable!("both have the same kind"),
    }
    Ok(if differences.is_empty() {
        UNCHANGED
    } else {
        "would be changed"
    })
}

fn print(
    context: &Context,
    kind: &str,
    name: &str,
    result: &str,
    differences: &[Difference],
) -> Result<(), Failure> {
    let output = &context.output;
    if output.is_json() {
        let changes = differences
            .iter()
            .map(|one| json!({ "pointer": one.pointer, "old": one.old, "new": one.new }));
        let changes: Value = changes.collect();
        return output
            .stream(&json!({ "kind": kind, "name": name, "result": result, "changes": changes }));
    }
    output.line(printable(&format!("{name}: {result}")))?;
    for Difference { pointer, old, new } in differences {
        for (sign, value, style) in [("-", old, Style::Red), ("+", new, Style::Green)] {
            if !value.is_null() {
                let line = escaped(&format!("{sign} {pointer}: {value}"));
                output.line(format!("  {}", style.paint(&line, output.color)))?;
            }
        }
    }
    Ok(())
}

/// Escapes invisible characters, so that two different values do not look the same.
fn escaped(line: &str) -> String {
    let mut shown = String::new();
    for letter in line.chars() {
        // Combining marks are escaped too, because a letter with an accent has two spellings.
        let is_unusual = !letter.is_ascii() && letter.escape_debug().len() > 1;
        if letter.is_control() || is_unusual || is_hidden(letter) {
            shown.extend(letter.escape_unicode());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Returns the document that the server has, if there is one with this name.
async fn stored(client: &Client, document: &Document) -> Result<Option<Stored>, Failure> {
    let name = document.name().to_owned();
    let answer = match document {
        Document::Resource(_) => {
            let kind = document.kind().to_owned();
            let answer = client.send(GetResourceRequest { kind, name }).await;
            answer.map(|answer| Stored::Resource(answer.resource.unwrap_or_default()))
        }
        Document::Flow(_) => {
            let answer = client.send(GetFlowRequest { flow: name }).await;
            answer.map(|answer| Stored::Flow(answer.flow.unwrap_or_default().document))
        }
    };
    if_found(answer)
}

fn if_found<T>(answer: Result<T, ClientError>) -> Result<Option<T>, Failure> {
    match answer {
        Ok(stored) => Ok(Some(stored)),
        Err(ClientError {
            kind: ErrorKind::NotFound,
            ..
        }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

enum Stored {
    Resource(Resource),
    /// The draft as canonical JSON.
    Flow(String),
}

fn json_of(text: &str) -> Result<Value, Failure> {
    serde_json::from_str(text)
        .map_err(|error| Failure::failed("DOCUMENT", format!("not JSON: {error}")))
}

/// Returns both resources as JSON, without what only the server sets.
fn comparable(mut old: Resource, mut new: Resource) -> (Value, Value) {
    let own = |resource: Resource| {
        to_json(&Resource {
            name: resource.name,
            labels: resource.labels,
            spec: resource.spec,
            ..Resource::default()
        })
    };
    if let Some(spec) = &mut new.spec {
        set_server_fields(spec, old.spec.as_ref());
    }
    hide_secrets(&mut old, &mut new);
    for spec in [&mut old.spec, &mut new.spec].into_iter().flatten() {
        hide_server_fields(spec);
    }
    (own(old), own(new))
}

/// Compares two flows in canonical JSON. A null and the order of keys count, because a request may depend on them.
fn compare_flows(old: &str, new: &str, differences: &mut Vec<Difference>) -> Result<(), Failure> {
    let (before, after) = (json_of(old)?, json_of(new)?);
    compare("", &before, &after, differences);
    compare_shapes("", &before, &after, differences);
    if differences.is_empty() && old != new {
        differences.push(Difference {
            pointer: "/".to_owned(),
            old: Value::Null,
            new: "the documents differ in another way".into(),
        });
    }
    Ok(())
}

/// Finds the differences that [`compare`] ignores: the order of keys, and a null that only one side has.
fn compare_shapes(pointer: &str, old: &Value, new: &Value, differences: &mut Vec<Difference>) {
    let (before, after) = (members(old), members(new));
    if old.is_array() != new.is_array() || old.is_object() != new.is_object() {
        return;
    }
    let [keys_before, keys_after] = [(&before, new), (&after, old)].map(|(own, other)| {
        let unseen = own
            .iter()
            .filter(|(key, value)| value.is_null() || member(other, key).is_some());
        unseen.map(|(key, _)| key.as_str()).collect::<Vec<_>>()
    });
    if keys_before != keys_after {
        let [old, new] = [&before, &after]
            .map(|own| own.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>());
        differences.push(Difference {
            pointer: format!("{pointer}/"),
            old: json!({ "keys": old }),
            new: json!({ "keys": new }),
        });
    }
    for (key, old) in &before {
        if let Some(new) = member(new, key) {
            let pointer = format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"));
            compare_shapes(&pointer, old, new, differences);
        }
    }
}

/// Returns the members of an object, or the items of a list with their positions as keys.
fn members(value: &Value) -> Vec<(String, &Value)> {
    match value {
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| (key.clone(), value))
            .collect(),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .map(|(at, item)| (at.to_string(), item))
            .collect(),
        _ => Vec::new(),
    }
}

fn member<'a>(value: &'a Value, key: &str) -> Option<&'a Value> {
    match value {
        Value::Array(items) => items.get(key.parse::<usize>().ok()?),
        _ => value.get(key),
    }
}

/// Replaces all secrets with [`SEALED`], because nobody can read the stored ones. So the difference shows only which
/// secrets are added or removed.
fn hide_secrets(old: &mut Resource, new: &mut Resource) {
    let stored = std::mem::take(&mut old.sealed);
    for spec in [&mut old.spec, &mut new.spec].into_iter().flatten() {
        for (field, secret) in with_message!(spec, message => message.secrets()) {
            let has_secret = match secret.as_deref() {
                Some(text) => !text.is_empty(),
                None => stored.contains(&field),
            };
            *secret = has_secret.then(|| SEALED.to_owned());
        }
    }
}

/// Removes what the server sets and `apply` ignores: the numbers of changes in the settings of code, and the limit of a
/// password.
pub fn hide_server_fields(spec: &mut Spec) {
    match spec {
        Spec::Code(code) => {
            code.changes = 0;
            for setting in code.settings.values_mut() {
                setting.change = 0;
            }
        }
        Spec::User(user) => user.password_permissions.clear(),
        _ => {}
    }
}

fn compare(pointer: &str, old: &Value, new: &Value, differences: &mut Vec<Difference>) {
    match (old, new) {
        _ if old == new => {}
        (Value::Object(old), Value::Object(new)) => {
            let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
            for key in keys {
                let pointer = format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"));
                let of = |map: &serde_json::Map<String, Value>| map.get(key).cloned();
                let (old, new) = (of(old).unwrap_or_default(), of(new).unwrap_or_default());
                compare(&pointer, &old, &new, differences);
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            for position in 0..old.len().max(new.len()) {
                let of = |list: &[Value]| list.get(position).cloned().unwrap_or_default();
                let pointer = format!("{pointer}/{position}");
                compare(&pointer, &of(old), &of(new), differences);
            }
        }
        _ => differences.push(Difference {
            pointer: pointer.to_owned(),
            old: old.clone(),
            new: new.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use tidemill_sdk::api::{CodeSetting, CodeSettings, Connection, ConnectionAuth};

    use super::*;

    #[test]
    fn flows_differ_in_a_null_or_in_the_order_of_keys() {
        let old = r#"{"a":1,"b":2}"#;
        for (new, count) in [
            (old, 0),
            (r#"{"b":2,"a":1}"#, 1),
            (r#"{"a":1,"b":2,"c":null}"#, 1),
            // Another change must not hide them.
            (r#"{"b":3,"a":1}"#, 2),
            (r#"{"a":1,"b":3,"c":null}"#, 2),
            (r#"{"a":1,"b":2,"c":3}"#, 1),
            (r#"{"a":1, "b":2}"#, 1),
        ] {
            let mut differences = Vec::new();
            assert!(compare_flows(old, new, &mut differences).is_ok());
            assert_eq!(differences.len(), count, "{new}");
        }
    }

    #[test]
    fn invisible_characters_are_escaped() {
        assert_eq!(
            escaped("\"é\u{200b}\u{202e}\u{a0}\u{3164}\n\""),
            r#""é\u{200b}\u{202e}\u{a0}\u{3164}\u{a}""#
        );
    }

    #[test]
    fn secrets_are_not_shown() {
        let resource = |token: Option<&str>, key: Option<&str>| Resource {
            spec: Some(Spec::Connection(Connection {
                auth: Some(ConnectionAuth {
                    token: token.map(str::to_owned),
                    key: key.map(str::to_owned),
                    ..ConnectionAuth::default()
                }),
                ..Connection::default()
            })),
            ..Resource::default()
        };
        let mut old = Resource {
            sealed: vec!["auth.token".into(), "auth.key".into()],
            ..resource(None, None)
        };
        let mut new = resource(Some("s3cret"), Some(""));
        hide_secrets(&mut old, &mut new);
        assert_eq!(old, resource(Some(SEALED), Some(SEALED)));
        assert_eq!(new, resource(Some(SEALED), None));
    }

    #[test]
    fn only_the_changed_setting_differs() {
        let settings = |region: &str, change: u64, secret: Option<&str>| Resource {
            name: "signup".into(),
            spec: Some(Spec::Code(CodeSettings {
                settings: [("region", region, None), ("token", "", secret)]
                    .map(|(name, value, secret): (&str, &str, Option<&str>)| {
                        let setting = CodeSetting {
                            value: value.into(),
                            secret: secret.map(str::to_owned),
                            change,
                        };
                        (name.to_owned(), setting)
                    })
                    .into(),
                changes: change,
                archived: false,
            })),
            ..Resource::default()
        };
        let stored = Resource {
            sealed: vec!["settings.token.secret".into()],
            ..settings("1", 7, None)
        };
        let asked = settings("2", 0, Some("s3cret"));
        let (old, new) = comparable(stored, asked);
        let mut found = Vec::new();
        compare("", &old, &new, &mut found);
        let expected = Difference {
            pointer: "/code/settings/region/value".into(),
            old: json!("1"),
            new: json!("2"),
        };
        assert_eq!(found, [expected]);
    }

    #[test]
    fn differences_name_the_smallest_values() {
        let old = json!({ "a": 1, "b": { "c/d": [1, 2] }, "e": true });
        let new = json!({ "a": 1, "b": { "c/d": [1, 3, 4] } });
        let mut found = Vec::new();
        compare("", &old, &new, &mut found);
        let difference = |pointer: &str, old, new| Difference {
            pointer: pointer.to_owned(),
            old,
            new,
        };
        assert_eq!(
            found,
            [
                difference("/b/c~1d/1", json!(2), json!(3)),
                difference("/b/c~1d/2", json!(null), json!(4)),
                difference("/e", json!(true), json!(null)),
            ]
        );
    }
}
