//! `tidemill flow place`

use clap::Args;
use serde_json::{Value, json};
use tidemill_sdk::api::{GetFlowRequest, GetNodeStateRequest, SetPlaceRequest};

use super::RequestId;
use crate::{context::Context, failure::Failure, table::printable, views::short_time};

/// The place of `file, list` has a hash for each file, which tells people nothing.
const SHOWN_CHARS_MAX: usize = 200;

/// Show or change the place from which a node with `new` continues.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow place orders --node changed
  tidemill flow place orders --node changed --set 2026-12-01     rows since then come again
  tidemill flow place orders --node changed --set '[\"2026-12-01T08:00:00Z\", 4711]'
  tidemill flow place orders --node changed --reset              begins at `new.from` again")]
pub struct Place {
    /// Id or name of the flow.
    flow: String,
    /// Id of the node with `new`.
    #[arg(long, value_name = "ID")]
    node: String,
    /// The new place: JSON, or else a text. Items after it come with the next execution, also those that came before.
    #[arg(long, value_name = "VALUE")]
    set: Option<String>,
    /// Forget the place.
    #[arg(long, conflicts_with = "set")]
    reset: bool,
    #[command(flatten)]
    request: RequestId,
}

impl Place {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self {
            flow,
            node,
            set,
            reset,
            request,
        } = self;
        let client = context.client().await?;
        let read = GetNodeStateRequest {
            flow: flow.clone(),
            node: node.clone(),
        };
        if reset || set.is_some() {
            // Its caller may lack the permission to read the place.
            let before = client.send(read).await.unwrap_or_default().state;
            let value = set.map(|text| serde_json::from_str(&text).unwrap_or(Value::String(text)));
            let effect = match &value {
                Some(value) if value == "now" => {
                    "skips all files that exist by then, so start one now"
                }
                Some(_) => "continues at the new place",
                None => "begins at `new.from`",
            };
            let request = SetPlaceRequest {
                flow: flow.clone(),
                node: node.clone(),
                place: value
                    .map(|value| value.to_string().into())
                    .unwrap_or_default(),
                request_id: request.request_id,
            };
            let changed = client.send(request).await?.changed;
            let before: Value = serde_json::from_slice(&before).unwrap_or_default();
            let mut text = format!("{flow}, node {node}: the next execution {effect}");
            if !before.is_null() {
                text = format!("{text}; it was {}", shown(&before));
            }
            return context.output.answer(
                json!({ "changed": changed, "before": before }),
                printable(&text),
            );
        }
        let found = client.send(read).await?;
        let place: Value = serde_json::from_slice(&found.state).unwrap_or_default();
        let text = if place.is_null() {
            let draft = client
                .send(GetFlowRequest { flow: flow.clone() })
                .await?
                .flow;
            require_new(&draft.unwrap_or_default().document, &node)?;
            format!("{flow}, node {node}: has no place yet, so it begins at its `new.from`")
        } else {
            let shown = shown(&place);
            let by = if found.execution_id.is_empty() {
                "hand"
            } else {
                &found.execution_id
            };
            format!(
                "{flow}, node {node}: {shown}, set {} by {by}",
                short_time(found.updated_at.as_ref())
            )
        };
        let value = json!({ "place": place, "execution_id": found.execution_id });
        context.output.answer(value, printable(&text))
    }
}

fn shown(place: &Value) -> String {
    let mut shown = place.to_string();
    if let Some((end, _)) = shown.char_indices().nth(SHOWN_CHARS_MAX) {
        shown.replace_range(end.., "… (--output json shows all)");
    }
    shown
}

/// Fails unless a flow document has this node, with `new`.
fn require_new(document: &str, node: &str) -> Result<(), Failure> {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    let nodes = document["graph"]["nodes"].as_array().into_iter().flatten();
    let with_new = nodes.filter(|one| !one["fields"]["new"].is_null());
    let ids: Vec<&str> = with_new.filter_map(|one| one["id"].as_str()).collect();
    match ids.contains(&node) {
        true => Ok(()),
        false => Err(Failure::usage(format!(
            "--node must be a node with `new`; the flow has these: {}",
            ids.join(", ")
        ))),
    }
}
