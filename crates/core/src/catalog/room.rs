//! Limits the size of a tenant's flows. Unlike executions, drafts and versions stay until somebody deletes their flow. So
//! without a limit, one tenant could fill the disks of all nodes for good.

use tidemill_rows::table::{FlowRow, tenant_flow_bytes_key};
use tidemill_types::Scope;

use super::Catalog;
use crate::{
    DecideError, Rejection,
    write_buffer::{Damage, Rows},
};

/// The size that is added to the texts of a draft or a version, for the rows around it.
pub(super) const BYTES_OF_ROWS: usize = 512;
/// A flow with less than this part of the limit is not the cause of a full tenant.
const SMALL_DIVISOR: u64 = 100;

impl Catalog {
    /// Counts that a part of a flow changes its size, or rejects the change. Call it after all other checks, because it writes.
    ///
    /// Small flows that exist have twice the room, so that they can be mended while a colleague has filled the tenant.
    /// Accounts that work only in other environments stop at half, so that production can still be changed.
    pub(super) fn resize_flow(
        &mut self,
        scope: &Scope,
        row: &mut FlowRow,
        [before, after]: [usize; 2],
        is_new: bool,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let bytes = row.bytes.saturating_sub(before as u64) + after as u64;
        let of_others = self.size_of_other_flows(row, rows)?;
        let limit = self.config.flow_bytes_max;
        let only_tests = scope.environments.is_some() && !scope.has_in("flows.control", "");
        if only_tests && after > before && of_others + bytes > limit / 2 {
            let what = "the size in bytes of the tenant's flows for accounts that cannot start flows in `default` (half of \
                        limits.flows)";
            let limit = limit / 2;
            return Err(Rejection::LimitReached { what, limit }.into());
        }
        let room = match !is_new && bytes < limit / SMALL_DIVISOR {
            true => limit.saturating_mul(2),
            false => limit,
        };
        if after > before && of_others + bytes > room {
            let what =
                "the size in bytes of the tenant's flows with all their versions (limits.flows)";
            return Err(Rejection::LimitReached { what, limit }.into());
        }
        row.bytes = bytes;
        self.put_size_of_flows(row, of_others + bytes);
        Ok(())
    }

    /// Returns the size of the other flows of this flow's tenant.
    pub(super) fn size_of_other_flows(
        &self,
        row: &FlowRow,
        rows: &dyn Rows,
    ) -> Result<u64, Damage> {
        let all = self.number(&tenant_flow_bytes_key(row.tenant), rows)?;
        Ok(all.saturating_sub(row.bytes))
    }

    pub(super) fn put_size_of_flows(&mut self, row: &FlowRow, bytes: u64) {
        self.put_number(tenant_flow_bytes_key(row.tenant), bytes);
    }
}
