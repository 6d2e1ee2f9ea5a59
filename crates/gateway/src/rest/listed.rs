//! Lists flows with the filters, the search, the order and the pages of the Open Integration Hub (OIH).
//!
//! OIH numbers the pages, lets the caller choose the order, and returns the total count.
//! No index of Tidemill supports that, so each list reads all flows, up to a limit.

use tidemill_proto::v1::{Flow, FlowStatus, ListFlowsRequest, PageRequest};
use tidemill_types::{
    limits::{PAGE_SIZE_MAX, REST_FLOWS_LISTED_MAX},
    short_id,
};

use super::{HttpError, keep, owners, query::Query, shape::TEMPLATE};
use crate::{Caller, answer};

/// The filters and the order of a list.
#[derive(Debug)]
pub(super) struct FlowQuery {
    status: FlowStatus,
    /// The accepted types. If empty, all types are accepted.
    types: &'static [&'static str],
    search: Option<String>,
    /// Id of an owner.
    user: Option<String>,
    /// Id of the template that the flow was created from.
    template: Option<String>,
    sort: Sort,
    descending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sort {
    CreatedAt,
    UpdatedAt,
    Name,
}

/// A matching flow. Has only what the order needs, because the description and the labels of one flow may have 100 KB.
pub(super) struct Listed {
    pub id: String,
    /// The time or the name that the list is sorted by.
    key: (Option<(i64, i32)>, String),
}

impl FlowQuery {
    pub fn read(query: &Query) -> Result<Self, HttpError> {
        let status = match query.get("filter[status]") {
            None => FlowStatus::Unspecified,
            Some("1" | "active") => FlowStatus::Active,
            Some("0" | "inactive") => FlowStatus::Inactive,
            Some(_) => {
                return Err(HttpError::bad(
                    "Invalid filter[status] parameter: 1, active, 0 and inactive are allowed",
                ));
            }
        };
        let types: &[&str] = match query.get("filter[type]") {
            None => &[],
            Some("ordinary") => &["ordinary"],
            Some("long_running" | "long-running") => &["long_running", "long-running"],
            Some(_) => {
                return Err(HttpError::bad(
                    "Invalid filter[type] parameter: ordinary, long_running and long-running are allowed",
                ));
            }
        };
        let template = query.get("filter[fromTemplate]");
        if template.is_some_and(|id| short_id(id).is_none()) {
            return Err(HttpError::bad("Invalid filter[fromTemplate] parameter"));
        }
        let sort = query.get("sort").unwrap_or("createdAt");
        let descending = sort.starts_with('-');
        let sort = match sort.trim_start_matches('-') {
            "createdAt" => Sort::CreatedAt,
            "updatedAt" => Sort::UpdatedAt,
            "name" => Sort::Name,
            _ => {
                return Err(HttpError::bad(
                    "Invalid sort parameter: createdAt, updatedAt and name are allowed, with - before for descending",
                ));
            }
        };
        Ok(Self {
            status,
            types,
            search: query.search()?,
            user: query.get("filter[user]").map(str::to_owned),
            template: template.map(str::to_owned),
            sort,
            descending,
        })
    }

    /// Returns all matching flows in the requested order.
    pub async fn find(&self, caller: &Caller) -> Result<Vec<Listed>, HttpError> {
        let mut found = Vec::new();
        let mut token = String::new();
        loop {
            let request = ListFlowsRequest {
                page: Some(PageRequest {
                    size: PAGE_SIZE_MAX,
                    token,
                }),
                status: self.status.into(),
                // Only the document contains the type.
                with_documents: !self.types.is_empty(),
                ..ListFlowsRequest::default()
            };
            let page = answer(caller, request).await?;
            self.add_matching(page.flows, &mut found)?;
            token = page.next_token;
            if token.is_empty() {
                break;
            }
        }
        self.order(&mut found);
        Ok(found)
    }

    /// Adds the matching flows of a page to `found`.
    fn add_matching(&self, flows: Vec<Flow>, found: &mut Vec<Listed>) -> Result<(), HttpError> {
        let time =
            |time: Option<prost_types::Timestamp>| time.map(|time| (time.seconds, time.nanos));
        for flow in flows.into_iter().filter(|flow| self.matches(flow)) {
            let key = match self.sort {
                Sort::CreatedAt => (time(flow.created_at), String::new()),
                Sort::UpdatedAt => (time(flow.updated_at), String::new()),
                Sort::Name => (None, flow.name),
            };
            keep(size_of::<Listed>() + flow.id.len() + key.1.len())?;
            found.push(Listed { id: flow.id, key });
        }
        if found.len() > REST_FLOWS_LISTED_MAX {
            return Err(HttpError::bad(format!(
                "more than {REST_FLOWS_LISTED_MAX} flows: filter them, or list them by gRPC"
            )));
        }
        Ok(())
    }

    fn matches(&self, flow: &Flow) -> bool {
        let has_text = self.search.as_ref().is_none_or(|text| {
            flow.name.to_lowercase().contains(text)
                || flow.description.to_lowercase().contains(text)
        });
        let is_of_user = self
            .user
            .as_ref()
            .is_none_or(|id| owners::has(&flow.owners, id));
        let is_of_template =
            self.template.is_none() || self.template.as_ref() == flow.labels.get(TEMPLATE);
        has_text
            && is_of_user
            && is_of_template
            && (self.types.is_empty() || self.types.contains(&type_of(flow).as_str()))
    }

    fn order(&self, flows: &mut [Listed]) {
        flows.sort_by(|a, b| {
            let order = a.key.cmp(&b.key);
            let order = if self.descending {
                order.reverse()
            } else {
                order
            };
            order.then_with(|| a.id.cmp(&b.id))
        });
    }
}

/// Returns the type of a flow. The default is `ordinary`, as in OIH.
fn type_of(flow: &Flow) -> String {
    let document: serde_json::Value = serde_json::from_str(&flow.document).unwrap_or_default();
    document["type"].as_str().unwrap_or("ordinary").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rest_list_is_rejected_when_too_many_flows_match() {
        let query = Query::parse("search=shop").expect("valid");
        let flow_query = FlowQuery::read(&query).expect("valid");
        let flows = |name: &str, count| {
            let flow = Flow {
                name: name.into(),
                ..Flow::default()
            };
            vec![flow; count]
        };
        let mut found = Vec::new();
        for _ in 0..REST_FLOWS_LISTED_MAX / 1_000 {
            let page = flows("shop", 1_000);
            assert!(flow_query.add_matching(page, &mut found).is_ok());
        }
        // Flows that do not match do not count.
        assert!(
            flow_query
                .add_matching(flows("other", 1_000), &mut found)
                .is_ok()
        );
        assert_eq!(found.len(), REST_FLOWS_LISTED_MAX);
        let rejected = flow_query.add_matching(flows("shop", 1), &mut found);
        assert_eq!(rejected.expect_err("one too many").status(), 400);
    }
}
