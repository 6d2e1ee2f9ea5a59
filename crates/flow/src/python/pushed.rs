//! Puts pushed code into a flow: into a new one, or into the draft of an existing one.

use serde_json::{Map, Value, json};
use tidemill_types::{
    duration::FlowDuration,
    flow::{
        Concurrency, Edge, FlowDocument, FlowNode, Graph, Overlap, Reply, Retry, Trigger,
        WebhookTrigger,
    },
    limits::{PYTHON_TIME_MS_DEFAULT, WEBHOOK_REPLY_MS_MAX},
    schedule::{OverlapPolicy, ScheduleSpec},
};

use super::{COMPONENT, FUNCTION, language, runs_code};
use crate::schedule::Schedule;

/// How much longer than its code a webhook request may take.
const REPLY_SLACK_MS: u64 = 5_000;
/// Id and component of the node that answers the webhook request.
const RESPOND: &str = "respond";
/// Turns the message of the code into the answer: bytes are in the attachment `payload`, everything else is the data.
const ANSWER: &str = "$merge([{\"status\": $metadata.status, \"headers\": $headers}, \
                      $exists($attachments.payload) ? {\"attachment\": \"payload\"} : {}])";

/// Code that a push puts into a flow.
#[derive(Clone, Debug)]
pub struct PushedCode {
    /// The fields of the flow node.
    pub fields: Map<String, Value>,
    /// Whether the code handles requests.
    pub takes_request: bool,
    /// When the code runs. Only for code that handles no requests.
    pub schedule: Option<ScheduleSpec>,
    /// The connection whose agent runs the code. An empty name means none, and `None` keeps that of the draft.
    pub connection: Option<String>,
    /// Maximum number of executions that run at once. 0 means no limit, and `None` keeps that of the draft.
    pub concurrency: Option<u32>,
}

impl PushedCode {
    /// Creates a flow that runs only this code.
    pub fn new_flow(&self, name: &str) -> FlowDocument {
        let id = language(&self.fields).id();
        let code = FlowNode {
            id: id.to_owned(),
            component_id: COMPONENT.to_owned(),
            function: FUNCTION.to_owned(),
            fields: self.fields.clone(),
            connection: self.connection.clone().filter(|name| !name.is_empty()),
            // Only its author knows whether the code can be repeated after an error.
            retry: Some(Retry {
                max_attempts: Some(1),
                ..Retry::default()
            }),
            ..FlowNode::default()
        };
        let mut document = FlowDocument {
            name: Some(name.to_owned()),
            graph: Graph {
                nodes: vec![code],
                edges: Vec::new(),
            },
            ..FlowDocument::default()
        };
        self.set_concurrency(&mut document);
        if !self.takes_request {
            document.trigger.schedule = self.schedule.clone();
            return document;
        }
        document.trigger.webhook = Some(WebhookTrigger {
            reply: Reply::Wait,
            timeout: Some(reply_timeout(&self.fields)),
            ..WebhookTrigger::default()
        });
        document.graph.nodes.push(FlowNode {
            id: RESPOND.to_owned(),
            component_id: RESPOND.to_owned(),
            function: "reply".to_owned(),
            fields: Map::from_iter([("expression".to_owned(), json!(ANSWER))]),
            ..FlowNode::default()
        });
        document.graph.edges.push(Edge {
            source: id.to_owned(),
            target: RESPOND.to_owned(),
            ..Edge::default()
        });
        document
    }

    /// Replaces the code in a draft, and keeps everything that people have changed there. `node` has the same meaning as
    /// for [`code_node`].
    ///
    /// # Errors
    /// See [`code_node`].
    pub fn replace_in(&self, draft: &mut FlowDocument, node: &str) -> Result<(), String> {
        let position = code_node(draft, node)?;
        self.set_concurrency(draft);
        let concurrency = draft.concurrency.as_ref().map(|limit| limit.max);
        let schedule = self.schedule_in(draft);
        let old = |takes_request| Self {
            concurrency,
            takes_request,
            fields: draft.graph.nodes[position].fields.clone(),
            schedule: draft.trigger.schedule.clone(),
            connection: draft.graph.nodes[position].connection.clone(),
        };
        let name = draft.name.clone().unwrap_or_default();
        let is_as_pushed = |takes_request| old(takes_request).new_flow(&name) == *draft;
        // In another language, a new flow would have another node, without the settings that runs have written.
        let keeps_node = draft.graph.nodes[position].id == language(&self.fields).id();
        if keeps_node && (is_as_pushed(true) || is_as_pushed(false)) {
            // The new code may need another trigger.
            let pushed = Self {
                schedule: schedule.or_else(|| draft.trigger.schedule.clone()),
                connection: self.connection.clone().or(old(true).connection),
                concurrency,
                ..self.clone()
            };
            *draft = pushed.new_flow(&name);
            return Ok(());
        }
        let old_timeout = reply_timeout(&draft.graph.nodes[position].fields);
        let node = &mut draft.graph.nodes[position];
        node.fields = self.fields.clone();
        if let Some(name) = &self.connection {
            node.connection = Some(name.clone()).filter(|name| !name.is_empty());
            node.credentials_id = None;
        }
        if let Some(webhook) = &mut draft.trigger.webhook
            && webhook.timeout == Some(old_timeout)
        {
            webhook.timeout = Some(reply_timeout(&self.fields));
        }
        if schedule.is_some() {
            draft.cron = None;
            draft.trigger = Trigger {
                schedule,
                tool: draft.trigger.tool,
                ..Trigger::default()
            };
        }
        Ok(())
    }

    /// Returns the schedule of the draft with the pushed times, if there are any. Its other options stay, such as `environments`.
    fn schedule_in(&self, draft: &FlowDocument) -> Option<ScheduleSpec> {
        let pushed = self.schedule.clone()?;
        let Some(old) = draft.trigger.schedule.clone() else {
            return Some(pushed);
        };
        Some(ScheduleSpec {
            anchor: old.anchor.filter(|_| pushed.every.is_some()),
            cron: pushed.cron,
            every: pushed.every,
            ..old
        })
    }

    /// Changes only the maximum, so a key that people have added stays.
    fn set_concurrency(&self, document: &mut FlowDocument) {
        match (self.concurrency, &mut document.concurrency) {
            (None, _) => {}
            (Some(0), limit) => *limit = None,
            (Some(max), Some(limit)) => limit.max = max,
            (Some(max), limit) => {
                *limit = Some(Concurrency {
                    key: None,
                    max,
                    overlap: Overlap::Queue,
                })
            }
        }
    }

    /// Returns whether the code needs a request, but only a schedule would start it in this draft. After another node, it gets
    /// the message of that node instead of a request. `node` has the same meaning as for [`code_node`].
    #[must_use]
    pub fn misses_request(&self, draft: &FlowDocument, node: &str) -> bool {
        let has_schedule = draft.trigger.schedule.is_some() || draft.cron.is_some();
        let Ok(position) = code_node(draft, node) else {
            return false;
        };
        let id = &draft.graph.nodes[position].id;
        let is_first = draft.graph.edges.iter().all(|edge| edge.target != *id);
        self.takes_request && has_schedule && is_first
    }
}

/// Returns how long a webhook request waits for code with these fields.
fn reply_timeout(fields: &Map<String, Value>) -> FlowDuration {
    let time_ms = fields.get("timeMs").and_then(Value::as_u64);
    let time_ms = time_ms.unwrap_or(PYTHON_TIME_MS_DEFAULT);
    FlowDuration::from_ms(
        time_ms
            .saturating_add(REPLY_SLACK_MS)
            .min(WEBHOOK_REPLY_MS_MAX),
    )
}

/// Parses an interval such as `5m`, or a cron expression in UTC. The code then never runs twice at once, because it may
/// write settings that its next run needs.
///
/// # Errors
/// What is wrong with the text.
pub fn schedule(text: &str) -> Result<ScheduleSpec, String> {
    let mut spec = match text.parse::<FlowDuration>() {
        Ok(interval) => ScheduleSpec::from_every(interval),
        Err(_) => ScheduleSpec::from_cron(text),
    };
    spec.overlap = OverlapPolicy::Skip;
    match Schedule::compile(&spec) {
        Ok(_) => Ok(spec),
        Err(problems) => {
            let reasons: Vec<String> = problems.into_iter().map(|one| one.message).collect();
            Err(reasons.join("; "))
        }
    }
}

/// Returns the position of the node that runs code. `id` may be empty if there is only one.
///
/// # Errors
/// If there is no such node, or if there are several.
pub fn code_node(document: &FlowDocument, id: &str) -> Result<usize, String> {
    let nodes = document.graph.nodes.iter().enumerate();
    let found: Vec<(usize, &FlowNode)> = nodes
        .filter(|(_, node)| runs_code(node) && (id.is_empty() || node.id == id))
        .collect();
    let name = document.name.as_deref().unwrap_or_default();
    match found.as_slice() {
        [(position, _)] => Ok(*position),
        [] if id.is_empty() => Err(format!("the flow {name:?} has no node that runs code")),
        [] => Err(format!(
            "the flow {name:?} has no node {id:?} that runs code"
        )),
        several => {
            let ids: Vec<&str> = several.iter().map(|(_, node)| node.id.as_str()).collect();
            let ids = ids.join(", ");
            Err(format!(
                "several nodes of {name:?} run code: choose one of {ids}"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::flow::Authentication;

    use super::*;
    use crate::{canonical_json, parse, validate};

    fn pushed(takes_request: bool, source: &str, seconds: u64) -> PushedCode {
        let fields = json!({
            "file": "signup.py",
            "python": ">=3.11",
            "source": source,
            "requirements": "",
            "timeMs": seconds * 1_000,
            "memoryMib": 512,
        });
        PushedCode {
            fields: fields.as_object().expect("an object").clone(),
            takes_request,
            schedule: None,
            connection: None,
            concurrency: None,
        }
    }

    fn every(interval: &str) -> Option<ScheduleSpec> {
        Some(ScheduleSpec::from_every(interval))
    }

    #[test]
    fn schedule_is_an_interval_or_a_cron_expression() {
        assert_eq!(schedule("5m").unwrap().every, Some("5m".into()));
        let weekdays = schedule("0 6 * * 1-5").unwrap();
        assert_eq!(weekdays.cron.as_deref(), Some("0 6 * * 1-5"));
        assert_eq!(weekdays.overlap, OverlapPolicy::Skip);
        assert!(schedule("sometimes").is_err());
    }

    #[test]
    fn concurrency_stays_until_a_push_changes_it() {
        let with = |concurrency| PushedCode {
            concurrency,
            ..pushed(true, "a", 60)
        };
        for key in [None, Some("{% id %}".to_owned())] {
            let mut draft = with(Some(1)).new_flow("signup");
            draft.concurrency.as_mut().unwrap().key.clone_from(&key);
            for (given, max) in [(None, Some(1)), (Some(2), Some(2)), (Some(0), None)] {
                with(given).replace_in(&mut draft, "").unwrap();
                assert_eq!(validate(&draft), []);
                let found = draft.concurrency.as_ref().map(|it| (it.max, &it.key));
                assert_eq!(found, max.map(|max| (max, &key)));
            }
        }
    }

    #[test]
    fn new_flow_is_valid_and_the_same_after_it_was_stored() {
        let mut pull = pushed(false, "b", 60);
        pull.schedule = every("5m");
        for pushed in [pushed(true, "a", 60), pull] {
            let flow = pushed.new_flow("signup");
            assert_eq!(validate(&flow), []);
            assert_eq!(parse(&canonical_json(&flow)), Ok(vec![flow]));
        }
    }

    #[test]
    fn javascript_needs_a_level_and_keeps_the_node_of_the_python_that_it_replaces() {
        let mut draft = pushed(true, "a", 60).new_flow("signup");
        assert_eq!(crate::newest_part(&draft), None);
        let mut new = pushed(true, "b", 60);
        new.fields["file"] = json!("signup.ts");
        let flow = new.new_flow("signup");
        assert_eq!(
            (validate(&flow), &*flow.graph.nodes[0].id),
            (vec![], "javascript")
        );
        new.replace_in(&mut draft, "").unwrap();
        assert_eq!(draft.graph.nodes[0].id, "python");
        let needed = crate::newest_part(&draft).map(|part| part.feature);
        assert_eq!(needed, Some(tidemill_types::level::Feature::Languages));
    }

    #[test]
    fn webhook_waits_a_little_longer_than_the_code_may_run() {
        for (seconds, expected) in [(60, 65_000), (3_600, WEBHOOK_REPLY_MS_MAX)] {
            let flow = pushed(true, "a", seconds).new_flow("signup");
            let webhook = flow.trigger.webhook.expect("a webhook");
            assert_eq!(webhook.timeout, Some(FlowDuration::from_ms(expected)));
        }
    }

    #[test]
    fn untouched_flow_gets_the_trigger_that_the_new_code_needs() {
        let mut draft = pushed(true, "a", 60).new_flow("signup");
        let mut pull = pushed(false, "b", 60);
        pull.schedule = every("5m");
        pull.replace_in(&mut draft, "").unwrap();
        assert_eq!(draft, pull.new_flow("signup"));
        // A push without a schedule keeps it.
        let again = pushed(false, "c", 60);
        again.replace_in(&mut draft, "").unwrap();
        assert_eq!(draft.trigger.schedule, every("5m"));
        let catch = pushed(true, "d", 60);
        catch.replace_in(&mut draft, "").unwrap();
        assert_eq!(draft, catch.new_flow("signup"));
    }

    #[test]
    fn push_keeps_what_people_have_changed() {
        let mut draft = pushed(true, "a", 60).new_flow("signup");
        draft.description = Some("by hand".to_owned());
        draft.graph.nodes[0].id = "code".to_owned();
        draft.graph.edges[0].source = "code".to_owned();
        let mut expected = draft.clone();
        let new = pushed(true, "b", 120);
        new.replace_in(&mut draft, "").unwrap();
        expected.graph.nodes[0].fields = new.fields;
        let webhook = expected.trigger.webhook.as_mut().expect("a webhook");
        webhook.timeout = Some(FlowDuration::from_ms(125_000));
        assert_eq!(draft, expected);
    }

    #[test]
    fn push_changes_only_the_times_of_a_schedule() {
        for description in [None, Some("by hand".to_owned())] {
            let mut code = pushed(false, "a", 60);
            code.schedule = every("5m");
            let mut draft = code.new_flow("report");
            draft.description = description;
            let schedule = draft.trigger.schedule.as_mut().expect("a schedule");
            schedule.environments = vec!["default".into()];
            let expected = ScheduleSpec {
                every: Some("1h".into()),
                ..schedule.clone()
            };
            code.schedule = every("1h");
            code.replace_in(&mut draft, "").unwrap();
            assert_eq!(draft.trigger.schedule, Some(expected));
        }
    }

    #[test]
    fn code_misses_its_request_behind_a_schedule_that_people_keep() {
        let mut draft = pushed(true, "a", 60).new_flow("signup");
        let webhook = draft.trigger.webhook.as_mut().expect("a webhook");
        webhook.authentication = Authentication::Token;
        let catch = pushed(true, "c", 60);
        assert!(!catch.misses_request(&draft, ""));
        let mut pull = pushed(false, "b", 60);
        pull.schedule = every("5m");
        pull.replace_in(&mut draft, "").unwrap();
        assert!(!pull.misses_request(&draft, ""));
        catch.replace_in(&mut draft, "").unwrap();
        assert!(catch.misses_request(&draft, ""));
        // After another node, the code gets its message.
        draft.graph.edges.push(Edge {
            source: "orders".to_owned(),
            target: COMPONENT.to_owned(),
            ..Edge::default()
        });
        assert!(!catch.misses_request(&draft, ""));
    }

    #[test]
    fn node_must_be_named_if_there_are_several() {
        let mut flow = pushed(false, "a", 60).new_flow("signup");
        let mut second = flow.graph.nodes[0].clone();
        second.id = "second".to_owned();
        flow.graph.nodes.push(second);
        let error = code_node(&flow, "").unwrap_err();
        assert!(error.contains("choose one of python, second"), "{error}");
        assert_eq!(code_node(&flow, "second"), Ok(1));
        assert!(code_node(&flow, "third").is_err());
        flow.graph.nodes.clear();
        let error = code_node(&flow, "").unwrap_err();
        assert!(error.contains("no node"), "{error}");
    }
}
