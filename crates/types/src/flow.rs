//! The flow document: the definition of a flow, as its author writes it.
//!
//! This module defines the shape of the document and writes it as JSON (`Serialize`). It has no `Deserialize` on
//! purpose: only `tidemill_flow::parse` creates documents, because it reports every problem with its path. serde
//! would stop at the first problem. `tidemill_flow` also defines what a document means.

mod concurrency;
mod graph;
mod headers;
mod trigger;

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

pub use crate::duration::{DurationError, FlowDuration};
use crate::schedule::ScheduleSpec;
pub use concurrency::{Concurrency, Overlap};
pub use graph::{Edge, EdgeConfig, FlowNode, Graph, Join, LoopLimit, On, Retry};
pub use headers::{ANSWER_HEADERS, ANSWER_PREFIXES, RESERVED_HEADERS, is_answer_header};
pub use trigger::{
    Authentication, OWN_TOOL, Reply, SignatureScheme, Trigger, WebhookRateLimit, WebhookSignature,
    WebhookTrigger,
};

/// A flow as its author wrote it, without the keys that an OIH server adds when it exports a flow.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FlowDocument {
    /// Name of the flow. Optional and not unique, as in OIH.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Description for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The free `type` of OIH, such as `ordinary` or `long_running`. Stored, but has no effect.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub flow_type: Option<String>,
    /// The author's labels for finding flows.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The label of each execution: a text with expressions, which see the first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// What starts executions. If empty, webhook requests and manual starts do.
    #[serde(skip_serializing_if = "Trigger::is_empty")]
    pub trigger: Trigger,
    /// Schedule as in OIH: the same as `trigger.schedule.cron` in UTC. Only one of the two may be set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The form that the data of a start must fit, as written. `None` accepts any data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<Map<String, Value>>,
    /// The nodes and edges.
    pub graph: Graph,
    /// Whether an execution may start at more than one node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub multi_root: bool,
    /// Free settings of OIH. Stored, but only [`webhook`](Self::webhook) uses some of them.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub flow_settings: Map<String, Value>,
    /// Maximum duration of an execution; after it, the execution ends as `timed_out`. `None` means no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<FlowDuration>,
    /// How many executions may run at once. `None` means no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<Concurrency>,
    /// How long a finished execution is kept. `None` means the server's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<FlowDuration>,
}

impl FlowDocument {
    /// Returns the schedule that fires in an environment, from either of the two places that can have one.
    #[must_use]
    pub fn schedule_in(&self, environment: &str) -> Option<ScheduleSpec> {
        let spec = self.trigger.schedule.clone();
        let spec = spec.or_else(|| self.cron.clone().map(ScheduleSpec::from_cron));
        spec.filter(|spec| spec.fires_in(environment))
    }

    /// Returns how the flow handles webhook requests. Returns `None` if it accepts none: with a schedule, with
    /// `webhook: false`, or as a tool without `webhook`.
    ///
    /// OIH protects webhooks with settings that Tidemill does not have. Such a flow needs a token here, so that an
    /// import never opens a webhook to everybody.
    #[must_use]
    pub fn webhook(&self) -> Option<WebhookTrigger> {
        let is_closed =
            self.trigger.has_no_webhook || (self.trigger.tool && self.trigger.webhook.is_none());
        if self.trigger.schedule.is_some() || self.cron.is_some() || is_closed {
            return None;
        }
        let mut webhook = self.trigger.webhook.clone().unwrap_or_default();
        if webhook.signature.is_none() && self.is_protected_in_oih() {
            webhook.authentication = Authentication::Token;
        }
        Some(webhook)
    }

    fn is_protected_in_oih(&self) -> bool {
        let Some(settings) = self.flow_settings.get("webhooks") else {
            return false;
        };
        ["requireWebhookAuth", "hmacAuthSecret"].iter().any(|name| {
            let value = settings.get(name).unwrap_or(&Value::Null);
            !matches!(value, Value::Null | Value::Bool(false)) && value != ""
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn webhook_that_oih_protects_needs_a_token() {
        use Authentication::{Open, Token};
        for (settings, expected) in [
            (json!({}), Open),
            (json!({ "webhooks": 1 }), Open),
            (
                json!({ "webhooks": { "requireWebhookAuth": false, "hmacAuthSecret": "" } }),
                Open,
            ),
            (json!({ "webhooks": { "requireWebhookAuth": true } }), Token),
            (json!({ "webhooks": { "hmacAuthSecret": "5f" } }), Token),
        ] {
            let mut document = FlowDocument {
                flow_settings: settings.as_object().cloned().unwrap_or_default(),
                ..FlowDocument::default()
            };
            let webhook = document.webhook().expect("no schedule");
            assert_eq!(webhook.authentication, expected, "{settings}");
            // The flow's own signature protects it too.
            document.trigger.webhook = Some(WebhookTrigger {
                signature: Some(WebhookSignature::default()),
                ..WebhookTrigger::default()
            });
            let webhook = document.webhook().expect("no schedule");
            assert_eq!(webhook.authentication, Open, "{settings}");
            document.cron = Some("* * * * *".into());
            assert_eq!(document.webhook(), None);
        }
    }
}
