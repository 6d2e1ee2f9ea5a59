//! Creates and changes several flows with one request, in the format of the Open Integration Hub (OIH).
//!
//! Each flow has its own result, and the failure of one does not affect the others.

use axum::{
    body::Body,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
};
use serde_json::{Value, json};
use tidemill_proto::v1::{Flow, PatchFlowRequest};
use tidemill_types::limits::{FLOW_DOCUMENTS_PER_TEXT_MAX, PAGE_BYTES_MAX};

use super::{
    Answer, HttpError, body, check,
    flows::{change_one, create_one},
    keep, owners, part_id, request_id, shape,
};
use crate::{Caller, json::JsonList};

/// The results for the flows of a request, in the same order.
struct Results {
    tenant: String,
    shown: JsonList,
    /// Total size of the documents.
    bytes: usize,
}

impl Results {
    fn new(caller: &Caller, count: usize) -> Result<Self, HttpError> {
        if count > FLOW_DOCUMENTS_PER_TEXT_MAX {
            return Err(HttpError::bad(format!(
                "{count} flows; at most {FLOW_DOCUMENTS_PER_TEXT_MAX} are allowed"
            )));
        }
        Ok(Self {
            tenant: owners::tenant(caller),
            shown: JsonList::new(),
            bytes: 0,
        })
    }

    fn add(&mut self, result: Result<Flow, HttpError>) {
        self.shown.push(&match result {
            Ok(flow) => {
                self.bytes += flow.document.len();
                shape::flow(&flow, &self.tenant)
            }
            Err(http_error) => http_error.item(),
        });
    }

    fn into_response(self, status: StatusCode) -> Response {
        (status, self.shown.finish(&json!({}))).into_response()
    }
}

/// Creates the flows in a list.
pub(super) async fn create(caller: &Caller, items: Vec<Value>, request_id: &str) -> Answer {
    let mut results = Results::new(caller, items.len())?;
    for (at, item) in items.into_iter().enumerate() {
        results.add(create_one(caller, item, part_id(request_id, at)).await);
    }
    Ok(results.into_response(StatusCode::CREATED))
}

/// `PATCH /flows/bulk`: changes the flows in a list. Each item has the `id` of a flow, and its changes.
pub(super) async fn change(caller: Caller, headers: HeaderMap, content: Body) -> Answer {
    check::<PatchFlowRequest>(&caller)?;
    let request_id = request_id(&headers);
    let Value::Array(items) = body(&headers, content).await? else {
        return Err(HttpError::bad("a list of flows is expected"));
    };
    let mut results = Results::new(&caller, items.len())?;
    let mut counted = 0;
    for (at, item) in items.into_iter().enumerate() {
        // A small change can belong to a large flow, and the response contains all of it.
        let kept = keep(results.bytes - counted);
        counted = results.bytes;
        let changed = if results.bytes > PAGE_BYTES_MAX {
            let message = "not changed, because the response is too large: send the rest again";
            Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, message))
        } else if let Err(overloaded) = kept {
            Err(overloaded)
        } else {
            change_item(&caller, item, part_id(&request_id, at)).await
        };
        results.add(changed);
    }
    Ok(results.into_response(StatusCode::OK))
}

async fn change_item(caller: &Caller, item: Value, request_id: String) -> Result<Flow, HttpError> {
    let Value::Object(changes) = item else {
        return Err(HttpError::bad("a change must be a JSON object"));
    };
    let id = changes.get("id").and_then(Value::as_str);
    let id = id.ok_or_else(|| HttpError::bad("id is missing"))?;
    let id = id.to_owned();
    change_one(caller, &id, changes, request_id).await
}
