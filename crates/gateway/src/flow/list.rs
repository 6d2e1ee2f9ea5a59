//! `ListFlows`: lists flows, sorted by name.

use prost::Message as _;
use tidemill_access as access;
use tidemill_api::Method as _;
use tidemill_core::{Catalog, Rows};
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    scoped::Scoped,
};
use tidemill_proto::{
    convert,
    v1::{ListFlowsRequest, ListFlowsResponse},
};
use tidemill_rows::table::FlowStatus;
use tidemill_types::limits::{FLOW_NAME_CHARS_MAX, LISTED_ROWS_MAX, PAGE_BYTES_MAX};

use super::find::{draft, source};
use crate::{
    Call, Caller, Found, Leader,
    page::{self, Page},
};

/// Maximum number of rows in one scan.
const ROWS_PER_SCAN: usize = 256;

pub struct Filter {
    with_documents: bool,
    status: Option<FlowStatus>,
    name_contains: String,
    /// Lists the private flows that the caller does not see.
    hidden: bool,
    environment: String,
}

impl Call for ListFlowsRequest {
    type Decider = Catalog;
    type Checked = (Page, Filter);

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        if self.hidden {
            access::check(&caller.scope, Self::PATH, "access.write")?;
        }
        Ok((&caller.gateway.node.catalog, check(self)?))
    }

    async fn serve(
        &self,
        (page, filter): &Self::Checked,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<ListFlowsResponse> {
        let rows = leader.read().await?;
        leader.list(|| read(&rows, page, filter)).await
    }
}

fn check(request: &ListFlowsRequest) -> CheckResult<(Page, Filter)> {
    Checks::text("name_contains", &request.name_contains, FLOW_NAME_CHARS_MAX)?;
    let status = convert::flow_status_filter(request.status)
        .map_err(|number| invalid("status", format!("{number} is not a status")))?;
    let filter = Filter {
        with_documents: request.with_documents,
        status,
        name_contains: request.name_contains.to_lowercase(),
        hidden: request.hidden,
        environment: request.environment.clone(),
    };
    Ok((Page::check(request.page.clone())?, filter))
}

fn read(
    rows: &Scoped<impl Rows + Sync>,
    page: &Page,
    filter: &Filter,
) -> CheckResult<ListFlowsResponse> {
    let last = page.after.clone().map(String::from_utf8).transpose();
    let mut last =
        last.map_err(|_| invalid("page.token", "must be the next_token of the previous page"))?;
    let is_wanted = |name: &str| name.to_lowercase().contains(&filter.name_contains);
    let environment = rows.environment("environment", &filter.environment)?;
    let mut answer = ListFlowsResponse::default();
    // Without the environment.
    let mut last_listed = String::new();
    let mut bytes = 0;
    let mut rows_read = 0;
    loop {
        let part = rows.flows(filter.hidden, last.as_deref(), ROWS_PER_SCAN, is_wanted)?;
        let is_last = part.len() < ROWS_PER_SCAN;
        for (name, flow) in part {
            rows_read += 1;
            let mut is_listed = false;
            if let Some((id, row, own)) = flow {
                let deployments = rows.deployments(id, &row)?;
                let mut flow = convert::flow_without_draft(id, row, environment, &deployments);
                is_listed = filter
                    .status
                    .is_none_or(|status| convert::flow_status(status) == flow.status());
                if is_listed {
                    if answer.flows.len() == page.size || bytes >= PAGE_BYTES_MAX {
                        answer.next_token = page::token(last_listed.as_bytes());
                        return Ok(answer);
                    }
                    last_listed.clone_from(&name);
                    if !filter.hidden {
                        flow = convert::with_draft(flow, &draft(&own, id)?, filter.with_documents);
                    }
                    if filter.with_documents && !filter.hidden {
                        flow.source = source(&own, id, 0)?;
                    }
                    bytes += flow.encoded_len();
                    answer.flows.push(flow);
                }
            }
            // The page ends here even if it is not full: one call must not read a million rows.
            if !is_listed && rows_read >= LISTED_ROWS_MAX {
                // The token contains the name, which the caller must not get if the flow is hidden.
                if filter.hidden || rows.named_flow(&name)?.is_some() {
                    answer.next_token = page::token(name.as_bytes());
                    return Ok(answer);
                }
            }
            last = Some(name);
        }
        if is_last {
            return Ok(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidemill_core::{Rejection, memory::MemoryRows};
    use tidemill_leader::actor::AskError;
    use tidemill_proto::v1::PageRequest;
    use tidemill_rows::{
        Mutation, Stored,
        table::{
            DeploymentRow, FlowRow, deployment_key, flow_by_name_key, flow_draft_key, flow_key,
        },
    };
    use tidemill_types::{
        FlowId, PartitionId, Scope, TenantId,
        limits::{FLOW_DOCUMENT_BYTES_MAX, PAGE_SIZE_MAX},
    };

    use super::*;

    const TENANT: TenantId = TenantId::DEFAULT;

    fn rows(names: &[&str]) -> Scoped<MemoryRows> {
        Scoped::new(rows_with(names, &Bytes::new()), &Scope::open())
    }

    fn rows_with(names: &[&str], document: &Bytes) -> MemoryRows {
        let mut rows = MemoryRows::default();
        for (at, name) in (0..).zip(names) {
            let id = FlowId::new(at, PartitionId(1), 1);
            let row = FlowRow {
                name: (*name).to_owned(),
                ..FlowRow::default()
            };
            rows.apply(&[
                Mutation::Put {
                    key: flow_by_name_key(TENANT, name),
                    value: Bytes::copy_from_slice(&id.0),
                },
                Mutation::Put {
                    key: flow_key(id),
                    value: row.to_bytes(),
                },
                Mutation::Put {
                    key: deployment_key(id),
                    value: DeploymentRow::default().to_bytes(),
                },
                Mutation::Put {
                    key: flow_draft_key(id),
                    value: document.clone(),
                },
            ]);
        }
        rows
    }

    #[test]
    fn pages_contain_every_flow_once() {
        let names: Vec<String> = (0..700).map(|n| format!("flow-{n:03}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let rows = rows(&names);
        let mut found = Vec::new();
        let mut token = String::new();
        loop {
            let request = ListFlowsRequest {
                page: Some(PageRequest { size: 100, token }),
                name_contains: "FLOW".into(),
                ..ListFlowsRequest::default()
            };
            let (page, filter) = check(&request).expect("valid");
            let answer = read(&rows, &page, &filter).expect("no damage");
            found.extend(answer.flows.into_iter().map(|flow| flow.name));
            token = answer.next_token;
            if token.is_empty() {
                break;
            }
        }
        assert_eq!(found, names);
    }

    /// Returns the number of flows on each page.
    fn pages(rows: &Scoped<MemoryRows>, request: &ListFlowsRequest) -> Vec<usize> {
        let mut found = Vec::new();
        let mut token = String::new();
        loop {
            let size = PAGE_SIZE_MAX;
            let request = ListFlowsRequest {
                page: Some(PageRequest { size, token }),
                ..request.clone()
            };
            let (page, filter) = check(&request).expect("valid");
            let answer = read(rows, &page, &filter).expect("no damage");
            found.push(answer.flows.len());
            token = answer.next_token;
            if token.is_empty() {
                return found;
            }
        }
    }

    #[test]
    fn page_of_flow_documents_ends_at_the_size_limit() {
        let document = Bytes::from(vec![b' '; FLOW_DOCUMENT_BYTES_MAX]);
        let most = PAGE_BYTES_MAX / FLOW_DOCUMENT_BYTES_MAX;
        let names: Vec<String> = (0..=most).map(|n| format!("flow-{n:03}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let rows = Scoped::new(rows_with(&names, &document), &Scope::open());
        let mut request = ListFlowsRequest::default();
        assert_eq!(pages(&rows, &request), [most + 1]);
        request.with_documents = true;
        assert_eq!(pages(&rows, &request), [most, 1]);
    }

    #[test]
    fn filtered_page_reads_a_limited_number_of_flows() {
        let names: Vec<String> = (0..LISTED_ROWS_MAX)
            .map(|n| format!("flow-{n:05}"))
            .collect();
        let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
        names.push("last");
        let rows = rows(&names);
        let mut request = ListFlowsRequest {
            name_contains: "last".into(),
            ..ListFlowsRequest::default()
        };
        assert_eq!(pages(&rows, &request), [0, 1]);
        request.name_contains.clear();
        request.status = tidemill_proto::v1::FlowStatus::Active.into();
        assert_eq!(pages(&rows, &request), [0, 0]);
        // Without a filter, all flows match, so every page but the last is full.
        request.status = 0;
        assert_eq!(pages(&rows, &request), [&[1_000; 10][..], &[1]].concat());
    }

    #[test]
    fn flows_are_filtered_by_name_and_status() {
        let rows = rows(&["alpha", "beta"]);
        let list = |name_contains: &str, status: i32| {
            let request = ListFlowsRequest {
                name_contains: name_contains.into(),
                status,
                ..ListFlowsRequest::default()
            };
            let (page, filter) = check(&request).expect("valid");
            read(&rows, &page, &filter).expect("no damage").flows.len()
        };
        assert_eq!(list("LPH", 0), 1);
        assert_eq!(list("", 1), 2);
        assert_eq!(list("", 3), 0);
    }

    #[test]
    fn private_flows_of_others_are_in_a_list_of_their_own() {
        let mut rows = rows_with(&["open", "secret"], &Bytes::from_static(b"{}"));
        let id = FlowId::new(1, PartitionId(1), 1);
        let mut row = FlowRow {
            name: "secret".to_owned(),
            ..FlowRow::default()
        };
        row.owners.accounts = vec!["user:ada".to_owned()];
        row.owners.is_private = true;
        rows.apply(&[Mutation::Put {
            key: flow_key(id),
            value: row.to_bytes(),
        }]);
        let bob = Scope {
            actor: "user:bob".into(),
            ..Scope::open()
        };
        let rows = Scoped::new(rows, &bob);
        for (hidden, expected) in [(false, "open"), (true, "secret")] {
            let request = ListFlowsRequest {
                hidden,
                with_documents: true,
                ..ListFlowsRequest::default()
            };
            let (page, filter) = check(&request).expect("valid");
            let answer = read(&rows, &page, &filter).expect("no damage");
            let [flow] = &answer.flows[..] else {
                panic!("{answer:?}")
            };
            assert_eq!((&*flow.name, flow.document.is_empty()), (expected, hidden));
        }
    }

    #[test]
    fn missing_flow_row_is_reported_as_corrupt_data() {
        let mut rows = rows_with(&["a"], &Bytes::new());
        let key = flow_key(FlowId::new(0, PartitionId(1), 1));
        rows.apply(&[Mutation::Delete { key }]);
        let rows = Scoped::new(rows, &Scope::open());
        let (page, filter) = check(&ListFlowsRequest::default()).expect("valid");
        let error = read(&rows, &page, &filter).expect_err("damage");
        assert!(!matches!(
            error,
            AskError::Rejected(Rejection::FlowNotFound(_))
        ));
    }
}
