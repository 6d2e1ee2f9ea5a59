//! Data from the disk. The store protects it with checksums, but it can still be invalid after a memory error or from
//! another version.

use std::fmt::Debug;

use bytes::Bytes;
use tidemill_replica::fuzz as replica;
use tidemill_rows::{
    Batch, Fence, Stored,
    journal::{JournalEntry, JournalRecord},
    table::{
        ActivityRow, AlertRow, AlertsRevisionRow, AnswerRow, ArmedFlowRow, AttemptRow,
        AuthorizationRow, BackfillRow, CallMessage, CallRow, CallsRow, CatalogReply,
        CatalogRequestRow, CauseRow, CheckpointsRow, ClockJumpRow, ConnectionTokenRow, DeployedIn,
        DeploymentRow, DiskUseRow, EndingRow, ErrorRow, ExecutionRow, ExpiredLeaseRow,
        FlowDeletionRow, FlowOwners, FlowRow, FlowTransitionRow, FlowVersionRow, InputRow,
        JournalCutRow, KeptSignalsRow, LeaseRow, LoopCount, Message, NodeStateRow, OccurrenceRow,
        ParentRow, PendingLoginRow, PlanVersionRow, QuarantineRow, QueueRow, QueuedOccurrence,
        RedriveRow, RenewalRow, RequestRow, ScheduleControlRow, ScheduleRequest, ScheduleRow, Seal,
        SealsRow, SignalPlace, SignalRow, StepRow, TakenBack, TenantResourcesRow, TimeSetBackRow,
        TrackedRevisionsRow, TurnRow, UnsuccessfulRow, WatchRow, catalog_request_expiry_key,
        catalog_request_expiry_of_key, execution_of_key, flow_of_key, join_of_key,
        occurrence_of_key, private_flow_key, private_flow_of_key, reference_key, reference_of_key,
        resource_key, resource_of_key, step_key, step_of_key, timer_key, timer_of_key,
        version_of_key,
    },
};

type Read = fn(&[u8]) -> bool;

/// Decodes a row. Encoding it and decoding it again must return the same row and the same bytes.
fn row<R: Stored + PartialEq + Debug>(bytes: &[u8]) -> bool {
    let Ok(row) = R::from_bytes(Bytes::copy_from_slice(bytes)) else {
        return false;
    };
    let written = row.to_bytes();
    let again = R::from_bytes(written.clone()).expect("we wrote it");
    assert_eq!(again, row);
    assert_eq!(again.to_bytes(), written);
    true
}

macro_rules! rows {
    ($($name:ident)*) => { &[$((stringify!($name), row::<$name> as Read)),*] };
}

/// All types of rows. Seeds contain the position in this list, so add new types at the end.
pub const ROWS: &[(&str, Read)] = rows!(
    ArmedFlowRow PlanVersionRow NodeStateRow RequestRow QuarantineRow LoopCount EndingRow ExecutionRow
    FlowRow FlowVersionRow CatalogRequestRow Message QueuedOccurrence ScheduleRow ScheduleRequest
    ScheduleControlRow BackfillRow OccurrenceRow ErrorRow InputRow StepRow QueueRow LeaseRow
    JournalRecord JournalEntry FlowTransitionRow ClockJumpRow RedriveRow FlowDeletionRow
    CatalogReply FlowOwners DeploymentRow PendingLoginRow
    SealsRow Seal ConnectionTokenRow RenewalRow AuthorizationRow
    ActivityRow UnsuccessfulRow AttemptRow
    TimeSetBackRow JournalCutRow DiskUseRow DeployedIn TakenBack ExpiredLeaseRow
    CallsRow CallRow ParentRow CallMessage
    TurnRow AnswerRow
    SignalRow KeptSignalsRow SignalPlace
    AlertsRevisionRow AlertRow CauseRow WatchRow
    CheckpointsRow
    TrackedRevisionsRow TenantResourcesRow
);

/// The input is a byte for the type, then the data. Accepts data that can be decoded.
pub fn stored(bytes: &[u8]) -> bool {
    let Some((kind, value)) = bytes.split_first() else {
        return false;
    };
    match kind {
        // Rows and log entries of the replica.
        100..=109 => replica::stored(kind - 100, value),
        110 => batch(value),
        111 => fence(value),
        112 => keys(value),
        _ => ROWS
            .get(usize::from(*kind))
            .is_some_and(|(_, read)| read(value)),
    }
}

/// Decodes a batch without and with a valid checksum. Seeds contain no checksum, because a fuzzer could not update it.
fn batch(bytes: &[u8]) -> bool {
    let _ = Batch::decode(Bytes::copy_from_slice(bytes));
    let mut guarded = bytes.to_vec();
    guarded.extend(crc32c::crc32c(bytes).to_be_bytes());
    let Ok(batch) = Batch::decode(guarded.into()) else {
        return false;
    };
    let written = batch.encode();
    assert_eq!(Batch::decode(written).as_ref(), Ok(&batch));
    true
}

fn fence(bytes: &[u8]) -> bool {
    let Some(fence) = Fence::decode(bytes) else {
        return false;
    };
    assert_eq!(Fence::decode(&fence.encode()), Some(fence));
    true
}

fn keys(key: &[u8]) -> bool {
    let mut read = false;
    if let Some(step) = step_of_key(key) {
        read = true;
        assert_eq!(step_of_key(&step_key(step)), Some(step));
    }
    if let Some(timer) = timer_of_key(key) {
        read = true;
        assert_eq!(timer_of_key(&timer_key(&timer)), Some(timer));
    }
    if let Some((at, tenant, id)) = catalog_request_expiry_of_key(key) {
        read = true;
        let written = catalog_request_expiry_key(at, tenant, &id);
        let again = catalog_request_expiry_of_key(&written);
        assert_eq!(again, Some((at, tenant, id)));
    }
    if let Some((tenant, id)) = resource_of_key(key) {
        read = true;
        let written = resource_key(tenant, &id);
        assert_eq!(resource_of_key(&written), Some((tenant, id)));
    }
    if let Some(reference) = reference_of_key(key) {
        read = true;
        let written = reference_key(&reference);
        assert_eq!(reference_of_key(&written), Some(reference));
    }
    if let Some((tenant, account, flow)) = private_flow_of_key(key) {
        read = true;
        let written = private_flow_key(tenant, &account, flow);
        assert_eq!(private_flow_of_key(&written), Some((tenant, account, flow)));
    }
    read |= execution_of_key(key).is_some();
    read |= flow_of_key(key).is_some();
    read |= join_of_key(key).is_some();
    read |= occurrence_of_key(key).is_some();
    read |= version_of_key(key).is_some();
    read
}
