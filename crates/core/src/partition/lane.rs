//! Where each command of a partition waits in the queue of its leader.

use tidemill_rows::table::CallKind;
use tidemill_types::FlowId;

use crate::{Lane, Owner, command::PartitionCommand as Command};

/// Names all commands, so that a new one cannot escape the turns of its tenant by mistake.
pub(super) fn of(command: &Command) -> Lane {
    let new = |scope, flow| Lane::NewWork(Owner::of(scope, flow));
    match command {
        Command::Start(start) => new(&start.scope, start.flow),
        Command::StartTrial(trial) => new(&trial.start.scope, trial.start.flow),
        Command::Signal(signal) => new(&signal.scope, signal.flow),
        Command::Backfill(backfill) => new(&backfill.scope, backfill.flow),
        // The command does not contain the flow. So all redrives of a tenant count as work of the same flow.
        Command::Redrive(redrive) | Command::Repair(redrive, _) => {
            new(&redrive.scope, FlowId::default())
        }
        Command::Call(call) => match (call.kind, call.tenant, call.flow) {
            (CallKind::Start | CallKind::Signal, tenant, Some(flow)) => {
                Lane::NewWork(Owner { tenant, flow })
            }
            _ => Lane::Progress(call.tenant),
        },
        Command::Cancel(cancel) => Lane::Progress(cancel.scope.tenant),
        Command::Delete(delete) => Lane::Progress(delete.scope.tenant),
        Command::Answer(answer) => Lane::Progress(answer.scope.tenant),
        Command::SetPlace(set) => Lane::Progress(set.scope.tenant),
        Command::Checkpoint(save) => Lane::Progress(save.scope.tenant),
        Command::ChangeSchedule(change) => Lane::Progress(change.scope.tenant),
        Command::Complete(complete) => Lane::Progress(complete.tenant),
        Command::Renew(renew) => Lane::Progress(renew.tenant),
        Command::Arm(arm) => Lane::Progress(arm.tenant),
        Command::Disarm(disarm) => Lane::Progress(disarm.tenant),
        Command::ListComponents { scope, .. } => Lane::Progress(scope.tenant),
        Command::ListAgents { tenant, .. }
        | Command::Forget { tenant, .. }
        | Command::ChangeOwners { tenant, .. } => Lane::Progress(*tenant),
        // A session may overtake its completions, because it names their tasks as held until they are answered.
        Command::Session(_)
        | Command::GatewayGone { .. }
        | Command::GatewayRoom { .. }
        | Command::EndTokens { .. }
        | Command::RouteAgents { .. }
        | Command::SetAlerts { .. }
        | Command::ChangeJournal(_)
        | Command::ClockJumped { .. }
        | Command::SetTimeBack { .. }
        | Command::Restarted(_) => Lane::Shared,
    }
}
