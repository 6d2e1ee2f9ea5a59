//! Delivers the notices of alerts. A notice is a call without a step: its row has the message to send, until the flow of the alert
//! has started. The request id of the start names the notice, so it is neither lost nor doubled.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use tidemill_rows::{
    journal::{NewRecord, kind},
    table::{AlertRow, CallId, CallKind, CallMessage, ParentRow, return_key},
};
use tidemill_types::{
    ExecutionId, FlowId, PartitionId,
    limits::{NOTICE_WAITS_MS_MAX, NOTICES_WAITING_MAX},
    sharing::Tier,
};

use super::{each::of_data, outbox::Item};
use crate::{
    command::PartitionEffect,
    partition::{Partition, SYSTEM},
    write_buffer::{Damage, Rows},
};

/// Pause before a notice looks for its flow again. Each look costs two writes.
const FIND_AGAIN_MS: u64 = 30_000;

impl Partition {
    /// Lets the flow of an alert start with this data. The last record of the journal must be that of the notice.
    pub(in crate::partition) fn send_notice(&mut self, alert: &AlertRow, data: Bytes) {
        let now = self.writes.now();
        let id = ExecutionId::new(
            now.as_millis(),
            self.writes.partition(),
            self.writes.head().seq,
        );
        let call = CallId {
            execution: id,
            created_at: now,
            item: CallId::NOTICE,
            ..CallId::default()
        };
        let notice = CallMessage {
            kind: CallKind::Find,
            parent: ParentRow {
                call,
                round: 1,
                depth: 1,
                is_of_notice: true,
                ..ParentRow::default()
            },
            tenant: alert.tenant,
            message: Some(of_data(data)),
            name: alert.start.clone(),
            environment: alert.environment.clone(),
            account: alert.account.clone(),
            started_at: alert.applied_at,
            ..CallMessage::default()
        };
        match self.outbox.len_of(queue_of_notices(&notice)) < NOTICES_WAITING_MAX {
            true => self.put_result(id, notice),
            false => self.report_dropped(&notice, "too many notices wait for it"),
        }
    }

    /// Handles the answer of the catalog or of the alert's flow.
    pub(super) fn hear_of_notice(
        &mut self,
        answer: &CallMessage,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let (call, now) = (answer.parent.call, self.writes.now());
        let (id, item) = (call.execution, Item::Result(call.execution));
        let Some(notice) = self.writes.read::<CallMessage>(rows, &return_key(id))? else {
            return Ok(());
        };
        let is_old = now.millis_since(call.created_at) > NOTICE_WAITS_MS_MAX;
        let waiting = self.outbox.len_of(queue_of_notices(&notice));
        let next = |kind, flow| CallMessage {
            kind,
            flow,
            ..notice.clone()
        };
        let reason = match answer.kind {
            CallKind::Found if notice.flow.is_some() => return Ok(()),
            CallKind::Found if answer.flow.is_some() => {
                self.put_result(id, next(CallKind::Start, answer.flow));
                return Ok(());
            }
            // The other half is for alerts whose flows are active.
            CallKind::Found | CallKind::NotActive if waiting > NOTICES_WAITING_MAX / 2 => {
                Some("it is not active, and too many notices wait")
            }
            // The flow may be deleted and created again, with another id.
            CallKind::NotActive if !is_old => {
                self.put_result(id, next(CallKind::Find, None));
                self.outbox
                    .pause_until(item, now.plus_millis(FIND_AGAIN_MS));
                return Ok(());
            }
            CallKind::Started => None,
            CallKind::Refused => answer.error.as_ref().map(|error| &*error.message),
            _ if is_old => Some("it was not active for 24 hours"),
            _ => {
                self.outbox.pause(item, now);
                return Ok(());
            }
        };
        self.writes.delete(return_key(id));
        self.outbox.remove(item);
        if let Some(reason) = reason {
            self.report_dropped(&notice, reason);
        }
        Ok(())
    }

    fn report_dropped(&mut self, notice: &CallMessage, reason: &str) {
        self.writes.record(&NewRecord {
            tenant: notice.tenant,
            detail: &notice.name,
            ..NewRecord::of(kind::ALERT_DROPPED, SYSTEM)
        });
        self.effects.push(PartitionEffect::Log {
            step: notice.parent.call.step_id(),
            node: "alert".into(),
            tier: Tier::of(notice.tenant, &notice.environment),
            text: format!(
                "a notice for the flow {:?} is dropped: {reason}",
                notice.name
            ),
        });
    }
}

/// Returns an id that no flow has. The outbox counts the notices of a tenant's environment under it.
pub(super) fn queue_of_notices(notice: &CallMessage) -> FlowId {
    let digest = Sha256::digest(notice.environment.as_bytes());
    let environment = u64::from_be_bytes(*digest.first_chunk().expect("32 bytes"));
    FlowId::new(notice.tenant.0.into(), PartitionId::CATALOG, environment)
}
