//! `ApplyFlow`: creates a flow or replaces its draft.

use serde::de::IgnoredAny;
use tidemill_core::{
    Catalog, Rejection,
    command::{ApplyFlow, CatalogCommand},
};
use tidemill_flow::{Problem, Severity, canonical_json, parsed_json_bytes};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, FlowRef, invalid},
    turns::Party,
};
use tidemill_proto::v1::{self, ApplyFlowRequest, ApplyFlowResponse};
use tidemill_shares::Shares;
use tidemill_types::{Scope, flow::FlowDocument};

use super::{find::api_flow, validate};
use crate::{
    Call, Caller, Found, Leader,
    unread::{self, Held},
};

/// Maximum estimate for a parsed document. With a larger one, a valid document might never fit into its account's share.
const PARSED_BYTES_MAX: usize = unread::BYTES_MAX / 4;

impl Call for ApplyFlowRequest {
    type Decider = Catalog;
    /// The command, its document as canonical JSON, the warnings, and the memory of the parsed document.
    type Checked = (ApplyFlow, String, Vec<v1::Problem>, Held);

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::short_list("owners", &self.owners)?;
        let node = &caller.gateway.node;
        let (memory, partitions) = (&caller.gateway.waiting_requests, node.partition_count());
        let parse = || checked(self, &caller.scope, memory, partitions);
        Ok((&node.catalog, caller.compute(parse).await?))
    }

    async fn serve(
        &self,
        (command, json, problems, _): &Self::Checked,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<ApplyFlowResponse> {
        let reply = leader.ask(CatalogCommand::Apply(command.clone())).await?;
        let mut flow = api_flow(&leader.applied(), &FlowRef::Id(reply.flow), true)?;
        if flow.document != *json {
            // Somebody has changed the draft again already. The caller takes the revision for that of its own document,
            // and would publish or overwrite the other one with it. So it gets one that is outdated. 0 would match all.
            flow.draft_revision = flow.draft_revision.saturating_sub(1).max(1);
        }
        Ok(ApplyFlowResponse {
            flow: Some(flow),
            created: reply.created,
            changed: reply.changed,
            problems: problems.clone(),
        })
    }
}

/// Parses the document of a request, and creates its command.
fn checked(
    request: &ApplyFlowRequest,
    scope: &Scope,
    memory: &Shares<Party>,
    partitions: u16,
) -> CheckResult<(ApplyFlow, String, Vec<v1::Problem>, Held)> {
    let (document, warnings) = document(&request.document)?;
    let json = canonical_json(&document);
    let document_bytes = parsed_json_bytes(json.as_bytes());
    let held = hold(memory, scope, document_bytes)?;
    let command = ApplyFlow {
        scope: scope.clone(),
        document: Box::new(document),
        document_bytes,
        source: source(&request.document),
        flow: Checks::optional_id("flow_id", &request.flow_id)?,
        expected_revision: request.expected_revision,
        create_only: request.create_only,
        request_id: request.request_id.clone(),
        entropy: rand::random(),
        partitions,
        owners: request.owners.clone(),
    };
    Ok((command, json, warnings, held))
}

/// Takes the memory of a parsed document, or rejects it.
fn hold(memory: &Shares<Party>, scope: &Scope, bytes: usize) -> CheckResult<Held> {
    unread::hold(memory, scope, bytes.min(PARSED_BYTES_MAX))
}

/// Returns the text if it is worth keeping: YAML can have comments, JSON cannot.
fn source(text: &str) -> String {
    match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => String::new(),
        Err(_) => text.to_owned(),
    }
}

/// Parses and validates a text with exactly one flow document. Also returns the warnings.
fn document(text: &str) -> CheckResult<(FlowDocument, Vec<v1::Problem>)> {
    let rejected = |problems| AskError::Rejected(Rejection::InvalidDocument(problems));
    let mut documents = tidemill_flow::parse(text).map_err(rejected)?;
    let (Some(document), true) = (documents.pop(), documents.is_empty()) else {
        return Err(invalid("document", "must be exactly one flow document"));
    };
    let problems = tidemill_flow::validate(&document);
    if problems.iter().any(Problem::is_error) {
        return Err(rejected(problems));
    }
    let warnings = problems
        .into_iter()
        .filter(|problem| problem.severity == Severity::Warning)
        .map(validate::problem)
        .collect();
    Ok((document, warnings))
}

#[cfg(test)]
mod tests {
    use tidemill_leader::{
        actor::Supervised,
        turns::{no_place, places},
    };
    use tidemill_types::{TenantId, sharing::HELD_PER_FREE};

    use super::*;

    /// Returns a document that has 40 KB, and about 2.5 MB when it is parsed.
    fn many_values() -> String {
        let list = vec![r#"{"a":0}"#; 5_000].join(",");
        let node = r#""id":"n","componentId":"c","function":"f""#;
        let graph = format!(r#"{{"nodes":[{{{node},"fields":{{"a":[{list}]}}}}]}}"#);
        format!(r#"{{"name":"a","graph":{graph}}}"#)
    }

    #[test]
    fn document_weighs_as_much_as_its_values_at_the_leader() {
        let request = ApplyFlowRequest {
            document: many_values(),
            ..ApplyFlowRequest::default()
        };
        let memory = places(unread::BYTES_MAX);
        let (command, json, ..) = checked(&request, &Scope::open(), &memory, 1).expect("valid");
        let weight = <Catalog as Supervised>::weight(&CatalogCommand::Apply(command));
        assert_eq!(weight, parsed_json_bytes(json.as_bytes()));
        assert!(weight > 20 * request.document.len(), "{weight}");
    }

    #[test]
    fn parsed_documents_of_one_tenant_leave_memory_for_others() {
        let (parsed, _) = document(&many_values()).expect("valid");
        let bytes = parsed_json_bytes(canonical_json(&parsed).as_bytes());
        let all = 32 * 1024 * 1024;
        let memory = places(all);
        let apply = |tenant: u32| {
            let scope = Scope {
                tenant: TenantId(tenant),
                ..Scope::open()
            };
            hold(&memory, &scope, bytes)
        };
        let waiting: Vec<_> = (0..20).map_while(|_| apply(1).ok()).collect();
        // The tenant gets its share of all memory, and the account its share of that.
        let share = |bytes: usize| bytes * HELD_PER_FREE / (HELD_PER_FREE + 1);
        assert_eq!(waiting.len(), share(share(all)) / bytes);
        assert_eq!(apply(1).err(), Some(no_place()));
        assert!(apply(2).is_ok());
        drop(waiting);
        assert!(apply(1).is_ok());
    }

    #[test]
    fn apply_rejects_a_text_with_two_documents() {
        let one = "name: a\ngraph: {nodes: [{id: n, componentId: log, function: write}]}";
        document(one).expect("valid");
        let two = format!("{one}\n---\n{one}");
        let error = document(&two).expect_err("two documents").to_string();
        assert!(error.contains("exactly one"), "{error}");
    }

    #[test]
    fn apply_reports_all_problems_of_a_document() {
        let error = document("name: a\nnmae: b\ngraph: {nodes: [{id: n}]}")
            .expect_err("an invalid document");
        let AskError::Rejected(Rejection::InvalidDocument(problems)) = error else {
            panic!("{error}");
        };
        let pointers: Vec<&str> = problems.iter().map(|p| p.pointer.as_str()).collect();
        assert!(pointers.contains(&"/nmae"), "{pointers:?}");
        assert!(problems.len() >= 2, "{problems:?}");
    }
}
