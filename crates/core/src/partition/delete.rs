//! Handles `Delete`: removes finished executions before their retention ends, or the kept signals of a flow.

use tidemill_rows::{
    journal::{NewRecord, kind},
    key::{after, after_prefix},
    table::{
        ExecutionRow, Timer, TimerKind, execution_by_flow_key, execution_key,
        execution_of_by_flow_key, executions_of_flow_prefix,
    },
};
use tidemill_types::{ExecutionId, TenantId};

use super::{Partition, budget::fuel_of_rows};
use crate::{
    Culprit, DecideError, Owner, Rejection,
    command::{ChosenExecutions, DeleteExecutions, Deleted, PartitionReply},
    owners::may_take_over,
    write_buffer::{Damage, Rows},
};

const ROWS_READ_AT_ONCE: usize = 100;

impl Partition {
    pub(super) fn delete(
        &mut self,
        command: DeleteExecutions,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        // The following code reads the executions from their rows.
        self.flush();
        let mut deleted = Deleted::default();
        match command.executions {
            ChosenExecutions::One(id) => {
                let row = self.execution_row(id, rows)?;
                let flow = row.map(|row| self.flow_seen_by(&command.scope, row.flow, rows));
                if flow.transpose()?.flatten().is_some() {
                    self.delete_finished(id, &command, &mut deleted, rows)?;
                }
            }
            ChosenExecutions::KeptSignals(flow) => {
                let scope = &command.scope;
                if self.flow_seen_by(scope, flow, rows)?.is_none() {
                    return Err(Rejection::FlowNotFound(flow.to_string()).into());
                }
                let by = (&*scope.actor, command.request_id.as_str());
                deleted = self.drop_kept_signals(Owner::of(scope, flow), by, rows)?;
            }
            ChosenExecutions::OfFlow {
                flow,
                from,
                started_before,
            } => {
                let scope = &command.scope;
                // Nobody can take a deleted flow over, but its executions use the space of the whole tenant.
                // If the tenant is deleted too, only those who manage tenants are left.
                let manages_tenants =
                    scope.tenant == TenantId::DEFAULT && scope.has("tenants.write");
                let is_left = self.known_flow(flow, rows)?.is_some_and(|known| {
                    known.row.deleted_at.is_some()
                        && (known.row.tenant == scope.tenant || manages_tenants)
                });
                let may_clear =
                    is_left && may_take_over(scope) && scope.permissions.contains(scope.needed);
                if !may_clear && self.flow_seen_by(scope, flow, rows)?.is_none() {
                    return Err(Rejection::FlowNotFound(flow.to_string()).into());
                }
                let mut from = execution_by_flow_key(flow, from.unwrap_or_default()).to_vec();
                let to = match started_before {
                    Some(at) => {
                        let first = ExecutionId::new(at.as_millis(), flow.partition(), 0);
                        execution_by_flow_key(flow, first).to_vec()
                    }
                    None => after_prefix(&executions_of_flow_prefix(flow)),
                };
                while deleted.next.is_none() {
                    let part = self.writes.scan(rows, &from, &to, ROWS_READ_AT_ONCE)?;
                    let Some((last, _)) = part.last() else {
                        break;
                    };
                    from = after(last);
                    for (key, _) in part {
                        let id = execution_of_by_flow_key(&key)
                            .ok_or_else(|| Damage::Missing("the id of an execution".into()))?;
                        if !self.has_room() {
                            deleted.next = Some(id);
                            break;
                        }
                        self.delete_finished(id, &command, &mut deleted, rows)?;
                    }
                }
            }
        }
        Ok(PartitionReply::Deleted(deleted))
    }

    fn execution_row(
        &self,
        id: ExecutionId,
        rows: &dyn Rows,
    ) -> Result<Option<ExecutionRow>, Damage> {
        self.writes.read(rows, &execution_key(id))
    }

    /// Deletes an execution if it has ended.
    fn delete_finished(
        &mut self,
        id: ExecutionId,
        command: &DeleteExecutions,
        deleted: &mut Deleted,
        rows: &dyn Rows,
    ) -> Result<(), Damage> {
        self.spend(fuel_of_rows(1));
        let Some(row) = self.execution_row(id, rows)? else {
            return Ok(());
        };
        if !row.state.is_ended() {
            deleted.running += 1;
            return Ok(());
        }
        deleted.count += 1;
        if let Some(due) = row.retire_at {
            self.remove_timer(Timer::of_execution(TimerKind::Retire, id, due));
        }
        self.writes.record(&NewRecord {
            tenant: row.tenant,
            flow: Some(row.flow),
            execution: Some(id),
            version: row.version,
            request_id: &command.request_id,
            ..NewRecord::of(kind::EXECUTION_DELETED, &command.scope.actor)
        });
        self.stop_skipping(Culprit::Execution(id));
        self.remove_execution(id, &row, rows)
    }
}
