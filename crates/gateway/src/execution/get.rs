//! `GetExecution`: returns an execution by its id or its short id, optionally with the document that it runs.

use tidemill_access as access;
use tidemill_api::Method as _;
use tidemill_core::{Partition, Rows};
use tidemill_leader::{
    checks::{CheckResult, Checks},
    rows::{damaged, prefix_range, scan, stored},
    scoped::padded,
};
use tidemill_proto::v1::{Execution, GetExecutionRequest, GetExecutionResponse};
use tidemill_rows::{
    Stored as _,
    table::{
        ExecutionRow, PlanVersionRow, TurnRow, message_key, plan_version_key, turn_of_key,
        turns_prefix,
    },
};
use tidemill_types::{ExecutionId, short_id};

use super::read;
use crate::{Call, Caller, Found, Leader, data_permission::DATA};

impl Call for GetExecutionRequest {
    type Decider = Partition;
    type Checked = ExecutionId;

    fn also_needs(&self) -> Option<&'static str> {
        self.with_message.then_some(DATA)
    }

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        if self.with_document {
            access::check(&caller.scope, Self::PATH, "flows.read")?;
        }
        let node = &caller.gateway.node;
        Ok(match short_id(&self.execution_id) {
            // The partition's number is part of the short id.
            Some(short) => Checks::home(ExecutionId(padded(short)), node)?,
            None => Checks::execution(&self.execution_id, node)?,
        })
    }

    async fn serve(
        &self,
        id: &ExecutionId,
        leader: Leader<'_, Partition>,
    ) -> CheckResult<GetExecutionResponse> {
        let rows = leader.read().await?;
        let id = match short_id(&self.execution_id) {
            Some(_) => rows.execution_id(*id)?,
            None => *id,
        };
        let (row, flow, own) = rows.execution_and_flow(id)?;
        let mut document = String::new();
        if self.with_document {
            let key = plan_version_key(row.flow, row.version);
            let plan: Option<PlanVersionRow> = stored(&own, &key)?;
            let plan = plan.ok_or_else(|| damaged(format!("the document of {id} is missing")))?;
            document = String::from_utf8(plan.document.into()).map_err(damaged)?;
        }
        let mut message = None;
        if self.with_message {
            let first = stored(&own, &message_key(id, 0))?;
            let missing = || damaged(format!("the first message of {id} is missing"));
            message = Some(first.ok_or_else(missing)?);
        }
        let copy = rows.replaced_by(id, &row)?;
        // With the secret, a reader of the journal could guess the messages.
        let sees_data = leader.scope.has_in(DATA, &row.environment);
        let secret = row.journal_secret.filter(|_| sees_data);
        Ok(GetExecutionResponse {
            execution: Some(Execution {
                flow_name: flow.name,
                journal_secret: secret.map_or_else(Vec::new, |it| it.0.to_vec()).into(),
                waits_behind: waits_behind(&own, id, &row)?,
                replaced_by: copy.map_or_else(String::new, |copy| copy.to_string()),
                ..read::execution(leader.scope, id, row)
            }),
            document,
            message,
        })
    }
}

/// Returns the first executions that have the turn for which this one waits.
fn waits_behind(rows: &dyn Rows, id: ExecutionId, row: &ExecutionRow) -> CheckResult<Vec<String>> {
    const SHOWN: usize = 10;
    let mut ahead = Vec::new();
    let Some(turn) = row.turn.as_ref().filter(|turn| turn.waits) else {
        return Ok(ahead);
    };
    let (from, to) = prefix_range(&turns_prefix(row.flow, turn.key));
    for (key, value) in scan(rows, &from, &to, SHOWN, false)? {
        let (.., other) = turn_of_key(&key).ok_or_else(|| damaged("a turn has no execution"))?;
        // The first one is named even if it waits too, because it may be set aside.
        let waits = TurnRow::from_bytes(value).map_err(damaged)?.waits;
        if other == id || (waits && !ahead.is_empty()) {
            break;
        }
        ahead.push(other.to_string());
    }
    Ok(ahead)
}
