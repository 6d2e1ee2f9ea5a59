//! Deletes old rows of a schedule's ledger. A schedule that runs every second writes 86,400 rows a day.
//! The journal keeps its records of these occurrences.

use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind},
    table::{
        BackfillState, ScheduleRow, occurrence_key, occurrence_of_key, occurrences_prefix,
        schedule_control_key,
    },
};
use tidemill_types::{FlowId, Timestamp, limits::LEDGER_ROWS_TRIMMED_PER_TURN_MAX};

use crate::{
    partition::{Partition, SYSTEM},
    write_buffer::{Damage, Rows},
};

/// Time between two checks of one ledger. A check reads rows, which is too expensive for every occurrence.
const TRIM_INTERVAL_MS: u64 = 60 * 60 * 1_000;

impl Partition {
    /// Returns the time from which the ledger is complete. The retention alone does not tell, because it may have been raised.
    pub(super) fn ledger_kept_from(
        &self,
        flow: FlowId,
        rows: &dyn Rows,
    ) -> Result<Timestamp, Damage> {
        let kept_from = self
            .jumps
            .ago(self.writes.now(), self.config.ledger_kept_ms);
        let forgotten_to = self.schedule_control(flow, rows)?.forgotten_to;
        Ok(forgotten_to.map_or(kept_from, |to| to.max(kept_from)))
    }

    /// Deletes some of the expired ledger rows, if the last check is long enough ago.
    /// This runs when an occurrence is decided, because a schedule without occurrences gets no new rows either.
    pub(super) fn trim_ledger(
        &mut self,
        flow: FlowId,
        row: &mut ScheduleRow,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        let now = self.writes.now();
        if now < row.trim_at {
            return Ok(());
        }
        let mut before = self.jumps.ago(now, self.config.ledger_kept_ms);
        if row.backfilling {
            // A backfill would take an occurrence without its row for one that has not run.
            let tenant = self.tenant_of(flow, rows)?;
            for (_, backfill) in self.backfills(tenant, flow, rows)? {
                if backfill.state == BackfillState::Running {
                    before = before.min(backfill.last_at.unwrap_or(backfill.from));
                }
            }
        }
        // Begin after the rows that were deleted before: passing them again takes longer each time.
        let from = if row.trimmed_to == Timestamp::default() {
            occurrences_prefix(flow)
        } else {
            occurrence_key(flow, row.trimmed_to, Timestamp(i64::MIN))
        };
        let to = occurrence_key(flow, before, Timestamp(i64::MIN));
        let old = self
            .writes
            .scan(rows, &from, &to, LEDGER_ROWS_TRIMMED_PER_TURN_MAX)?;
        let gone = old.len();
        let last = old.last().and_then(|(key, _)| occurrence_of_key(key));
        if let Some((last, _)) = last {
            let mut control = self.schedule_control(flow, rows)?;
            control.forgotten_to = control.forgotten_to.max(Some(last.plus_millis(1)));
            self.writes
                .put(schedule_control_key(flow), control.to_bytes());
        }
        // A backfill may still add rows of earlier occurrences.
        if !row.backfilling {
            row.trimmed_to = match last {
                Some((last, _)) if gone == LEDGER_ROWS_TRIMMED_PER_TURN_MAX => last,
                _ => row.trimmed_to.max(before),
            };
        }
        for (key, _) in old {
            self.writes.delete(key);
        }
        if gone < LEDGER_ROWS_TRIMMED_PER_TURN_MAX {
            row.trim_at = now.plus_millis(TRIM_INTERVAL_MS);
        }
        if gone > 0 {
            let tenant = self.tenant_of(flow, rows)?;
            self.writes.record(&NewRecord {
                kind: kind::LEDGER_TRIMMED,
                actor: SYSTEM,
                tenant,
                flow: Some(flow),
                number: gone as u64,
                ..NewRecord::default()
            });
        }
        Ok(())
    }
}
