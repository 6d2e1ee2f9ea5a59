//! Tells a leader what a command is about before it decides the command, so that slow ones can wait for the others.

use tidemill_rows::table::{ArmedFlowRow, CallKind, ExecutionRow, armed_flow_key, execution_key};
use tidemill_types::{ExecutionId, FlowId, sharing::Tier};

use super::Partition;
use crate::{
    Rows,
    command::{ChosenExecutions, PartitionCommand as Command},
};

/// Reading an execution with more steps than this takes several milliseconds.
const MANY_STEPS: u32 = 2_000;

/// The flow or the execution that a command is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A deployment of a flow.
    Flow(FlowId),
    /// An execution.
    Execution(ExecutionId),
    /// Everything else of a tenant.
    Other,
}

/// The properties of a [`Subject`] that decide where its commands wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Forecast {
    /// It belongs to another environment than `default`.
    pub is_test: bool,
    /// Its next command probably takes long.
    pub is_slow: bool,
}

impl Subject {
    /// Returns the subject of a command.
    #[must_use]
    pub fn of(command: &Command) -> Self {
        match command {
            Command::Start(start) => Self::Flow(start.flow),
            Command::StartTrial(trial) => Self::Flow(trial.start.flow),
            Command::Signal(signal) => Self::Flow(signal.flow),
            Command::Backfill(backfill) => Self::Flow(backfill.flow),
            Command::SetPlace(set) => Self::Flow(set.flow),
            Command::Complete(complete) => Self::Execution(complete.task.step.execution),
            Command::Renew(renew) => Self::Execution(renew.task.step.execution),
            Command::Checkpoint(save) => Self::Execution(save.task.step.execution),
            Command::Answer(answer) => Self::Execution(answer.execution),
            Command::Cancel(cancel) => Self::Execution(cancel.execution),
            Command::Redrive(redrive) | Command::Repair(redrive, _) => {
                Self::Execution(redrive.execution)
            }
            Command::Delete(delete) => match delete.executions {
                ChosenExecutions::One(execution) => Self::Execution(execution),
                ChosenExecutions::OfFlow { flow, .. } | ChosenExecutions::KeptSignals(flow) => {
                    Self::Flow(flow)
                }
            },
            Command::Call(call) if matches!(call.kind, CallKind::Start | CallKind::Signal) => {
                call.flow.map_or(Self::Other, Self::Flow)
            }
            _ => Self::Other,
        }
    }
}

impl Partition {
    /// Looks a subject up, and reads at most one row for that. Returns `None` if the row is missing or damaged: the command
    /// itself reports that.
    #[must_use]
    pub fn forecast(&self, subject: Subject, rows: &dyn Rows) -> Option<Forecast> {
        let forecast = |tenant, environment: &str, is_slow| {
            let is_test = Tier::of(tenant, environment).is_test;
            Some(Forecast { is_test, is_slow })
        };
        let here = self.writes.partition();
        match subject {
            Subject::Flow(id) if id.partition() == here => {
                if let Some(known) = self.flows.get(&id) {
                    return forecast(known.row.tenant, &known.row.environment, false);
                }
                let row: ArmedFlowRow = self.writes.read(rows, &armed_flow_key(id)).ok()??;
                forecast(row.tenant, &row.environment, false)
            }
            Subject::Execution(id) if id.partition() == here => {
                if let Some(known) = self.executions.get(&id) {
                    let is_slow = known.is_outline && known.row.steps > MANY_STEPS;
                    return forecast(known.row.tenant, &known.row.environment, is_slow);
                }
                let row: ExecutionRow = self.writes.read(rows, &execution_key(id)).ok()??;
                forecast(row.tenant, &row.environment, row.steps > MANY_STEPS)
            }
            _ => None,
        }
    }
}
