//! `DeployFlow`: promotes a version or takes one back, and answers when the result is active. With `check_only`, says what
//! would change.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tidemill_api::Kind as _;
use tidemill_core::{Catalog, Rejection, command::CatalogCommand};
use tidemill_flow::{Builtin, canonical_json, python, schedule::Schedule};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks},
    status::start_rejected,
};
use tidemill_proto::{
    convert::timestamp,
    json::to_json,
    v1::{
        CodeSettings, Connection, DeployFlowRequest, DeployFlowResponse, Flow,
        GetFlowVersionRequest, GetResourceRequest, Role, ServedFunction,
    },
};
use tidemill_types::{
    Timestamp,
    environment::{qualified, shown, stored},
    flow::{FlowDocument, FlowNode},
    schedule::ScheduleSpec,
};
use tonic::{Code, Status};

use super::{
    find::api_flow,
    start::{not_started, settled},
};
use crate::{
    Call, Caller, Found, Leader, answer, components::served_soon, resource::require_environments,
};

/// Maximum number of connections that a check compares, and of the names in one note.
const NAMED_MAX: usize = 20;

impl Call for DeployFlowRequest {
    type Decider = Catalog;
    type Checked = ();

    /// The notes describe the versions.
    fn also_needs(&self) -> Option<&'static str> {
        self.check_only.then_some("flows.read")
    }

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::flow("flow", &self.flow)?;
        require_environments(&caller.gateway.node)?;
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(&self, _: &(), leader: Leader<'_, Catalog>) -> CheckResult<DeployFlowResponse> {
        let command = CatalogCommand::Deploy {
            scope: leader.scope.clone(),
            request: self.clone(),
        };
        let reply = leader.ask(command).await?;
        let flow = match self.check_only {
            // The deployment may not exist yet.
            true => api_flow(
                &leader.read().await?,
                &Checks::flow("flow", &self.flow)?,
                false,
            )?,
            false => settled(&leader, reply.flow, false).await?,
        };
        Ok(DeployFlowResponse {
            flow: Some(flow),
            changed: reply.changed,
            version: reply.version,
            notes: Vec::new(),
        })
    }

    async fn finish(
        &self,
        _: &(),
        caller: &Caller,
        answer: Result<DeployFlowResponse, Status>,
    ) -> Result<DeployFlowResponse, Status> {
        let mut answer = answer?;
        let flow = answer.flow.clone().unwrap_or_default();
        if !self.check_only {
            return match not_started(&flow, answer.version, answer.changed) {
                Some(reason) => Err(start_rejected(reason)),
                None => Ok(answer),
            };
        }
        if answer.changed {
            answer.notes = Box::pin(notes(caller, self, &flow, answer.version)).await?;
        }
        Ok(answer)
    }
}

/// Returns what changes if this version replaces the one that was active last. Fails if no worker would serve it.
async fn notes(
    caller: &Caller,
    request: &DeployFlowRequest,
    flow: &Flow,
    version: u32,
) -> Result<Vec<String>, Status> {
    let new = document(caller, flow, version).await?;
    if !request.without_workers {
        check_workers(caller, &new, &flow.environment).await?;
    }
    let mut notes = Vec::new();
    let schedule = new.schedule_in(&flow.environment);
    let mut schedule_before = None;
    let last = flow.last_active_version;
    if flow.active_version != 0 {
        let old = document(caller, flow, flow.active_version).await?;
        notes = caller.compute(|| Ok(differences(&old, &new))).await?;
        schedule_before = old.schedule_in(&flow.environment);
        if schedule.is_some() && schedule_before.is_some() && schedule != schedule_before {
            notes.push("the schedule changes".to_owned());
        }
    } else if last != 0 && last != version {
        // Others may have published versions since the stop.
        let old = document(caller, flow, last).await?;
        notes.push(format!("compared with version {last}, which ran last"));
        notes.extend(caller.compute(|| Ok(differences(&old, &new))).await?);
        if schedule != old.schedule_in(&flow.environment) {
            notes.push("the schedule changes".to_owned());
        }
    }
    if schedule != schedule_before {
        let now = (caller.gateway.node.clock)();
        notes.push(
            caller
                .compute(|| Ok(first_run(schedule.as_ref(), now)))
                .await?,
        );
    }
    // The name of an environment may be misspelt.
    if let (None, Some(elsewhere)) = (&schedule, &new.trigger.schedule) {
        let names = elsewhere.environments.join(", ");
        notes.push(format!("the schedule does not run here, only in: {names}"));
    }
    notes.extend(missing_settings(caller, flow, &new).await);
    notes.extend(missing_roles(caller, &new).await);
    if !request.from.is_empty() {
        let names: BTreeSet<&str> = new
            .graph
            .nodes
            .iter()
            .filter_map(FlowNode::connection_name)
            .collect();
        if names.len() > NAMED_MAX {
            let count = names.len();
            notes.push(format!(
                "only {NAMED_MAX} of {count} connections are compared"
            ));
        }
        for name in names.into_iter().take(NAMED_MAX) {
            notes.extend(
                compare_connection(caller, name, [stored(&request.from), &flow.environment]).await,
            );
        }
    }
    Ok(notes)
}

/// Names the settings that the code reads, but that nobody has set in this environment. Returns nothing if the caller may
/// not read them.
async fn missing_settings(caller: &Caller, flow: &Flow, document: &FlowDocument) -> Option<String> {
    let request = GetResourceRequest {
        kind: CodeSettings::INFO.name.to_owned(),
        name: flow.name.clone(),
    };
    let spec = match answer(caller, request).await {
        Err(error) if error.code() == Code::NotFound => None,
        found => found.ok()?.resource?.spec,
    };
    let stored = spec.as_ref().and_then(CodeSettings::of);
    let find = || {
        let nodes = document.graph.nodes.iter();
        let sources = nodes
            .filter(|node| python::runs_code(node))
            .filter_map(|node| node.fields.get("source")?.as_str());
        let missing: BTreeSet<&str> = sources
            .flat_map(python::settings_read)
            .filter(|name| !stored.is_some_and(|stored| stored.settings.contains_key(*name)))
            .collect();
        Ok((!missing.is_empty()).then(|| listed(&Vec::from_iter(missing))))
    };
    let missing = caller.compute(find).await.ok()??;
    Some(format!(
        "the code reads settings that nobody has set in {}: {missing}",
        shown(&flow.environment)
    ))
}

/// Names the roles in `waitFor.from` that do not exist. Returns nothing if the caller may not read roles.
async fn missing_roles(caller: &Caller, document: &FlowDocument) -> Option<String> {
    let nodes = document.graph.nodes.iter();
    let entries = nodes.filter_map(|node| node.wait_for.as_ref()?.get("from")?.as_array());
    let roles: BTreeSet<&str> = entries
        .flatten()
        .filter_map(|entry| entry["role"].as_str())
        .collect();
    let mut missing = Vec::new();
    for role in roles.into_iter().take(NAMED_MAX) {
        let request = GetResourceRequest {
            kind: Role::INFO.name.to_owned(),
            name: role.to_owned(),
        };
        let found = answer(caller, request).await;
        missing.extend(
            found
                .is_err_and(|error| error.code() == Code::NotFound)
                .then_some(role),
        );
    }
    (!missing.is_empty()).then(|| {
        format!(
            "it asks for answers from roles that do not exist: {}",
            listed(&missing)
        )
    })
}

pub(super) async fn document(
    caller: &Caller,
    flow: &Flow,
    version: u32,
) -> Result<FlowDocument, Status> {
    let request = GetFlowVersionRequest {
        flow: flow.name.clone(),
        version,
    };
    let text = answer(caller, request)
        .await?
        .version
        .unwrap_or_default()
        .document;
    Ok(caller.compute(|| crate::documents::parse(&text)).await?)
}

/// Rejects a version with functions that no worker serves in the environment, as its home partition would.
async fn check_workers(
    caller: &Caller,
    document: &FlowDocument,
    environment: &str,
) -> Result<(), Status> {
    let nodes = document.graph.nodes.iter();
    let nodes = nodes.filter(|node| Builtin::from_component(&node.component_id).is_none());
    let routes = caller.gateway.node.access.table().agents.routes.clone();
    let has_agent = |name: &str| {
        routes
            .agent_of(caller.scope.tenant, &qualified(name, environment))
            .is_some()
    };
    // Steps wait for an absent agent.
    let nodes = nodes.filter(|node| !node.connection_name().is_some_and(has_agent));
    let needed: BTreeSet<(&str, &str)> = nodes
        .map(|node| (&*node.component_id, &*node.function))
        .collect();
    if needed.is_empty() {
        return Ok(());
    }
    let missing = |functions: &[ServedFunction]| -> Vec<String> {
        let served = functions.iter().filter(|served| served.workers > 0);
        let served: BTreeSet<(&str, &str)> = served
            .map(|served| (&*served.component, &*served.function))
            .collect();
        let missing = needed
            .iter()
            .filter(|key| !served.contains(*key) && !served.contains(&(key.0, "")));
        missing
            .map(|(component, function)| qualified(&format!("{component}/{function}"), environment))
            .collect()
    };
    let functions = served_soon(caller, environment, |functions| {
        missing(functions).is_empty()
    })
    .await?;
    match missing(&functions) {
        none if none.is_empty() => Ok(()),
        some => Err(AskError::Rejected(Rejection::NotServed(some)).into()),
    }
}

/// Describes how two versions differ, except for their schedules.
fn differences(old: &FlowDocument, new: &FlowDocument) -> Vec<String> {
    let [before, after] = [old, new].map(|document| {
        let nodes = document.graph.nodes.iter();
        // Maps are equal in any order, but `xml` and forms are sent in the order of their keys. So texts are compared.
        nodes
            .map(|node| (node.id.as_str(), json!(node).to_string()))
            .collect::<BTreeMap<_, _>>()
    });
    let added = after.keys().filter(|id| !before.contains_key(*id));
    let removed = before.keys().filter(|id| !after.contains_key(*id));
    let changed = after
        .keys()
        .filter(|id| before.get(*id).is_some_and(|node| *node != after[*id]));
    let mut notes = Vec::new();
    for (what, ids) in [
        ("new nodes", added.copied().collect::<Vec<_>>()),
        ("changed nodes", changed.copied().collect()),
        ("removed nodes", removed.copied().collect()),
    ] {
        if !ids.is_empty() {
            notes.push(format!("{what}: {}", listed(&ids)));
        }
    }
    let renamed = tidemill_flow::renamed_nodes(old, new, |_| false);
    let kept: BTreeSet<&str> = renamed.iter().flat_map(|(to, from)| [*to, *from]).collect();
    // Only the partition knows which ids have a state.
    let certain = tidemill_flow::renamed_nodes(old, new, |_| true);
    let moves: Vec<String> = renamed
        .iter()
        .map(|(to, from)| match certain.contains_key(to) {
            true => format!("{from} to {to}"),
            false => format!("{from} to {to} (unless {to} has a state from an earlier version)"),
        })
        .collect();
    if !moves.is_empty() {
        let moves: Vec<&str> = moves.iter().map(String::as_str).collect();
        notes.push(format!(
            "renamed, with their places and states: {}",
            listed(&moves)
        ));
    }
    let keeps_place: fn(&FlowNode) -> bool = tidemill_flow::keeps_place;
    for (has_state, loss, command) in [
        (keeps_place, "continue at the place", "flow place"),
        (
            python::runs_code,
            "get the settings from runs",
            "code settings",
        ),
    ] {
        let replaced = |document: &FlowDocument, others: &BTreeMap<&str, String>| {
            let mut nodes = document
                .graph
                .nodes
                .iter()
                .filter(|node| !kept.contains(&*node.id));
            let found = nodes.find(|node| has_state(node) && !others.contains_key(&*node.id));
            found.map(|node| node.id.clone())
        };
        if let Some((from, to)) = replaced(old, &after).zip(replaced(new, &before)) {
            notes.push(format!(
                "{to} does not {loss} of {from}: first deploy a version that changes only the id, or see `tidemill {command}`"
            ));
        }
    }
    let [order_before, order_after] = [old, new].map(|document| {
        let ids = document.graph.nodes.iter().map(|node| node.id.as_str());
        ids.filter(|id| before.contains_key(id) && after.contains_key(id))
            .collect::<Vec<_>>()
    });
    if order_before != order_after {
        notes.push("the order of the nodes changes".to_owned());
    }
    if old.graph.edges != new.graph.edges {
        notes.push("the edges change".to_owned());
    }
    if old.webhook() != new.webhook() {
        let [before, after] = [old, new].map(|document| json!(document.webhook()));
        notes.push(match (&before, &after) {
            (Value::Null, _) => "the flow gets a webhook".to_owned(),
            (_, Value::Null) => "the flow loses its webhook".to_owned(),
            _ => format!(
                "the webhook changes: {}",
                listed(&changed_fields(&before, &after))
            ),
        });
    }
    let [before, after] = [old, new].map(|document| json!(document));
    let mut others = changed_fields(&before, &after);
    others.retain(|field| !["graph", "trigger", "cron"].contains(field));
    others.extend((old.trigger.tool != new.trigger.tool).then_some("trigger.tool"));
    if !others.is_empty() {
        notes.push(format!("changed settings: {}", listed(&others)));
    }
    // An empty list tells the reviewer that nothing differs, so it must not depend on the rules above.
    if notes.is_empty() && without_schedule(old) != without_schedule(new) {
        notes.push("the documents differ in another way: compare them".to_owned());
    }
    notes
}

/// Returns a document as canonical JSON, without its schedule.
fn without_schedule(document: &FlowDocument) -> String {
    let mut document = document.clone();
    document.cron = None;
    document.trigger.schedule = None;
    canonical_json(&document)
}

/// Names the fields in which two objects differ. Their values may be secret.
fn changed_fields<'a>(before: &'a Value, after: &'a Value) -> Vec<&'a str> {
    let fields = [before, after]
        .into_iter()
        .filter_map(Value::as_object)
        .flatten();
    let names: BTreeSet<&str> = fields.map(|(name, _)| name.as_str()).collect();
    names
        .into_iter()
        .filter(|name| {
            let [old, new] = [before, after].map(|object| object.get(*name).map(Value::to_string));
            old != new
        })
        .collect()
}

fn listed(names: &[&str]) -> String {
    match names.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMED_MAX].join(", ")),
    }
}

/// Says when a new schedule fires first.
fn first_run(spec: Option<&ScheduleSpec>, now: Timestamp) -> String {
    let schedule = spec.and_then(|spec| Schedule::compile(spec).ok());
    match schedule.and_then(|schedule| schedule.next_after(now.as_millis())) {
        Some(first) => format!(
            "the schedule runs first at {}",
            timestamp(Timestamp::from_millis(first.at_ms))
        ),
        None => "no schedule runs any more".to_owned(),
    }
}

/// Names the fields that a connection has in only one of two environments. The values differ on purpose. Returns nothing if
/// the caller may not read both.
async fn compare_connection(caller: &Caller, name: &str, environments: [&str; 2]) -> Vec<String> {
    let mut fields = Vec::new();
    for environment in environments {
        let request = GetResourceRequest {
            kind: Connection::INFO.name.to_owned(),
            name: qualified(name, environment),
        };
        let found = answer(caller, request)
            .await
            .ok()
            .and_then(|found| found.resource?.spec);
        let Some(Value::Object(mut set)) = found.as_ref().and_then(Connection::of).map(to_json)
        else {
            return Vec::new();
        };
        set.retain(|field, _| !["description", "status"].contains(&field.as_str()));
        fields.push(set);
    }
    let only_in = |own: usize| {
        let only = fields[own]
            .keys()
            .filter(|field| !fields[1 - own].contains_key(*field));
        let only: Vec<&str> = only.map(String::as_str).collect();
        let environment = shown(environments[own]);
        (!only.is_empty()).then(|| {
            format!(
                "connection {name}: only {environment} has {}",
                listed(&only)
            )
        })
    };
    [0, 1].into_iter().filter_map(only_in).collect()
}

#[cfg(test)]
mod tests {
    use tidemill_flow::parse_value;

    use super::*;

    #[test]
    fn plan_says_whether_a_node_with_another_id_keeps_its_place() {
        let [old, same, other] = [("a", "in/"), ("b", "in/"), ("b", "out/")].map(|(id, path)| {
            let fields = json!({"path": path, "new": {"from": "now"}});
            let node =
                json!({"id": id, "componentId": "file", "function": "list", "fields": fields});
            parse_value(&json!({"graph": {"nodes": [node]}})).expect("valid")
        });
        assert_eq!(
            differences(&old, &same)[2..],
            ["renamed, with their places and states: a to b"]
        );
        let mut edited = same;
        edited.graph.nodes[0]
            .fields
            .insert("items".into(), true.into());
        assert!(
            differences(&old, &edited)[2]
                .ends_with("a to b (unless b has a state from an earlier version)")
        );
        assert!(differences(&old, &other)[2].starts_with("b does not continue at the place of a"));
    }

    #[test]
    fn plan_says_that_split_code_loses_what_its_runs_have_written() {
        use tidemill_flow::python::{COMPONENT, FUNCTION};
        let [old, new] = [&["a"][..], &["b", "c"]].map(|ids| {
            let node = |id| json!({"id": id, "componentId": "w", "function": FUNCTION});
            let nodes: Vec<Value> = ids.iter().map(node).collect();
            let mut document = parse_value(&json!({"graph": {"nodes": nodes}})).expect("valid");
            for node in &mut document.graph.nodes {
                node.component_id = COMPONENT.to_owned();
            }
            document
        });
        assert!(
            differences(&old, &new)[2].starts_with("b does not get the settings from runs of a")
        );
    }

    #[test]
    fn plan_names_each_single_change_even_beside_another_one() {
        let [a, b] =
            ["a", "b"].map(|id| format!(r#"{{"id":"{id}","componentId":"c","function":"f"}}"#));
        let [from_a, from_b] = ["a", "b"].map(|id| format!(r#"{{"source":"{id}","target":"h"}}"#));
        let http = r#"{"id":"h","componentId":"http","function":"request","fields":{"xml":{"x":1,"y":9007199254740992}}}"#;
        let text = format!(
            r#"{{"input":{{"p":{{}},"q":{{}}}},"graph":{{"nodes":[{a},{b},{http}],"edges":[{from_a},{from_b}]}}}}"#
        );
        let read = |text: &str| {
            let value: Value = serde_json::from_str(text).expect("JSON");
            parse_value(&value).expect("valid")
        };
        let old = read(&text);
        assert!(differences(&old, &old).is_empty());
        for (from, to, note) in [
            (
                r#""x":1,"y":9007199254740992"#,
                r#""y":9007199254740992,"x":1"#,
                "changed nodes: h",
            ),
            ("992", "993", "changed nodes: h"),
            (r#""x":1"#, r#""x":1,"z":null"#, "changed nodes: h"),
            (
                r#""p":{},"q":{}"#,
                r#""q":{},"p":{}"#,
                "changed settings: input",
            ),
            (
                format!("{a},{b}").as_str(),
                format!("{b},{a}").as_str(),
                "the order of the nodes changes",
            ),
            (
                format!("{from_a},{from_b}").as_str(),
                format!("{from_b},{from_a}").as_str(),
                "the edges change",
            ),
        ] {
            let mut new = read(&text.replace(from, to));
            assert_eq!(differences(&old, &new), [note]);
            new.timeout = read(&text.replacen('{', r#"{"timeout":"1s","#, 1)).timeout;
            let notes = differences(&old, &new);
            assert!(
                notes.iter().any(|found| found.starts_with(note)),
                "{notes:?}"
            );
        }
        // No rule describes a webhook that only spells out its defaults.
        let mut new = old.clone();
        new.trigger.webhook = old.webhook();
        assert_eq!(
            differences(&old, &new),
            ["the documents differ in another way: compare them"]
        );
    }

    #[test]
    fn plan_names_changes_outside_the_graph() {
        let graph =
            json!({ "nodes": [{ "id": "a", "componentId": "c", "function": "f" }], "edges": [] });
        let old =
            json!({ "graph": graph, "trigger": { "webhook": { "authentication": "token" } } });
        let new = json!({ "graph": graph, "timeout": "1s" });
        let [old, new] = [old, new].map(|document| parse_value(&document).expect("valid"));
        assert_eq!(
            differences(&old, &new),
            [
                "the webhook changes: authentication",
                "changed settings: timeout"
            ]
        );
    }
}
