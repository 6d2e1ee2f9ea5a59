//! `ListFlowVersions` and `GetFlowVersion`: read the published versions of a flow.

use tidemill_core::{Catalog, Rejection, Rows};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, FlowRef},
    rows::{after, damaged, prefix_range, scan, stored},
    scoped::Scoped,
};
use tidemill_proto::{
    convert,
    v1::{
        FlowVersion, GetFlowVersionRequest, GetFlowVersionResponse, ListFlowVersionsRequest,
        ListFlowVersionsResponse,
    },
};
use tidemill_rows::{
    Stored,
    table::{FlowVersionRow, flow_version_key, flow_versions_prefix, version_of_key},
};
use tidemill_types::FlowId;

use super::find::source;
use crate::{
    Call, Caller, Found, Leader,
    page::{self, Page},
};

/// Maximum number of versions in one scan. Each row contains a whole document.
const ROWS_PER_SCAN: usize = 16;

impl Call for ListFlowVersionsRequest {
    type Decider = Catalog;
    type Checked = (FlowRef, Page);

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let flow = Checks::flow("flow", &self.flow)?;
        let page = Page::check(self.page.clone())?;
        Ok((&caller.gateway.node.catalog, (flow, page)))
    }

    async fn serve(
        &self,
        (flow, page): &Self::Checked,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<ListFlowVersionsResponse> {
        let rows = leader.read().await?;
        leader.list(|| read_list(&rows, flow, page)).await
    }
}

fn read_list(rows: &Scoped, flow: &FlowRef, page: &Page) -> CheckResult<ListFlowVersionsResponse> {
    let (id, _, own) = rows.flow(flow)?;
    read_page(&own, id, page)
}

fn read_page(rows: &dyn Rows, id: FlowId, page: &Page) -> CheckResult<ListFlowVersionsResponse> {
    let (mut from, to) = prefix_range(&flow_versions_prefix(id));
    if let Some(version) = page.after_key()? {
        from = after(&flow_version_key(id, u32::from_be_bytes(version)));
    }
    let mut answer = ListFlowVersionsResponse::default();
    let mut last = 0_u32;
    loop {
        let part = scan(rows, &from, &to, ROWS_PER_SCAN, false)?;
        let is_last = part.len() < ROWS_PER_SCAN;
        for (key, value) in part {
            if answer.versions.len() == page.size {
                answer.next_token = page::token(&last.to_be_bytes());
                return Ok(answer);
            }
            from = after(&key);
            last = version_of_key(&key)
                .ok_or_else(|| AskError::Corrupt(format!("a version's key of {id} is damaged")))?;
            let row = FlowVersionRow::from_bytes(value).map_err(damaged)?;
            let version = convert::flow_version(id, last, &row, false);
            answer.versions.push(version);
        }
        if is_last {
            return Ok(answer);
        }
    }
}

impl Call for GetFlowVersionRequest {
    type Decider = Catalog;
    type Checked = FlowRef;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let flow = Checks::flow("flow", &self.flow)?;
        Ok((&caller.gateway.node.catalog, flow))
    }

    async fn serve(
        &self,
        flow: &FlowRef,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<GetFlowVersionResponse> {
        let version = api_version(&leader.read().await?, flow, self.version, true)?;
        Ok(GetFlowVersionResponse {
            version: Some(version),
        })
    }
}

/// Reads a version in the API's format, optionally with its document. 0 means the newest version.
pub(super) fn api_version(
    rows: &Scoped,
    flow: &FlowRef,
    version: u32,
    with_document: bool,
) -> CheckResult<FlowVersion> {
    let (id, row, own) = rows.flow(flow)?;
    let version = if version == 0 {
        row.latest_version
    } else {
        version
    };
    if version == 0 {
        return Err(AskError::Rejected(Rejection::NothingPublished(id)));
    }
    let row: FlowVersionRow = stored(&own, &flow_version_key(id, version))?.ok_or(
        AskError::Rejected(Rejection::VersionNotFound { flow: id, version }),
    )?;
    let mut answer = convert::flow_version(id, version, &row, with_document);
    if with_document {
        answer.source = source(&own, id, version)?;
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidemill_core::{memory::MemoryRows, write_buffer::RowsError};
    use tidemill_proto::v1::PageRequest;
    use tidemill_rows::{Key, Mutation};
    use tidemill_types::{
        PartitionId,
        limits::{FLOW_DOCUMENT_BYTES_MAX, PAGE_BYTES_MAX},
    };

    use super::*;

    /// Rows that fail a scan which could need more memory than a page.
    struct SmallScans(MemoryRows);

    impl Rows for SmallScans {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
            self.0.get(key)
        }

        fn scan(
            &self,
            from: &[u8],
            to: &[u8],
            limit: usize,
            reverse: bool,
        ) -> Result<Vec<(Key, Bytes)>, RowsError> {
            assert!(limit * FLOW_DOCUMENT_BYTES_MAX <= PAGE_BYTES_MAX, "{limit}");
            self.0.scan(from, to, limit, reverse)
        }
    }

    #[test]
    fn list_of_versions_has_few_documents_in_memory() {
        let id = FlowId::new(1, PartitionId(1), 1);
        let mut rows = SmallScans(MemoryRows::default());
        for version in 1..=64 {
            rows.0.apply(&[Mutation::Put {
                key: flow_version_key(id, version),
                value: FlowVersionRow::default().to_bytes(),
            }]);
        }
        let mut token = String::new();
        for expected in [1..=32, 33..=64] {
            let page = Page::check(Some(PageRequest { size: 32, token })).expect("valid");
            let answer = read_page(&rows, id, &page).expect("no damage");
            assert!(answer.versions.iter().map(|one| one.version).eq(expected));
            token = answer.next_token;
        }
        assert_eq!(token, "");
    }
}
