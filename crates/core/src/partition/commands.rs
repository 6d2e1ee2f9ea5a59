//! Passes each command of a partition to the code that carries it out.

use super::{Partition, armed};
use crate::{
    DecideError,
    command::{PartitionCommand, PartitionEffect, PartitionReply},
    journal,
    write_buffer::Rows,
};

impl Partition {
    /// Carries out one command. The work that it makes possible follows in [`handle`](crate::Decider::handle).
    pub(super) fn carry_out(
        &mut self,
        command: PartitionCommand,
        rows: &dyn Rows,
    ) -> Result<PartitionReply, DecideError> {
        match command {
            PartitionCommand::Start(command) => self.start(command, rows),
            PartitionCommand::StartTrial(command) => self.start_trial(command, rows),
            PartitionCommand::Cancel(command) => self.cancel(command, rows),
            PartitionCommand::Redrive(command) => self.redrive(command, rows),
            PartitionCommand::Repair(command, repair) => {
                self.redrive_with(command, Some(repair), rows)
            }
            PartitionCommand::Delete(command) => self.delete(command, rows),
            PartitionCommand::Answer(command) => self.answer(command, rows),
            PartitionCommand::Signal(command) => self.send_signal(command, rows),
            PartitionCommand::SetPlace(command) => self.set_place(command, rows),
            PartitionCommand::Checkpoint(command) => self.save_checkpoint(command, rows),
            PartitionCommand::Complete(command) => {
                let (session, task) = (command.session, command.task);
                let status = self.complete(command, rows)?;
                self.effects.push(PartitionEffect::Completed {
                    session,
                    task,
                    status: status.clone(),
                });
                Ok(PartitionReply::Completed(status))
            }
            PartitionCommand::Call(message) => {
                self.receive_call(&message, rows)?;
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::Renew(command) => {
                let held = self.renew(&command, rows)?;
                Ok(PartitionReply::Renewed { held })
            }
            PartitionCommand::Session(update) => {
                self.update_session(update);
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::GatewayRoom {
                gateway,
                room,
                read,
            } => {
                self.work.set_gateway_room(gateway, room, read);
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::GatewayGone { gateway } => {
                self.work.set_time(self.writes.now());
                self.work.forget_gateway(gateway);
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::EndTokens { ended, limited } => Ok(PartitionReply::LeaseTokens(
                self.work.end_tokens(&ended, &limited),
            )),
            PartitionCommand::ListComponents { scope, environment } => Ok(
                PartitionReply::Components(self.list_components(&scope, &environment, rows)?),
            ),
            PartitionCommand::RouteAgents { revision, routes } => {
                self.work.route_agents(revision, routes, self.writes.now());
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::SetAlerts {
                revision,
                alerts,
                console,
            } => {
                self.set_alerts(revision, &alerts, console);
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::ListAgents { tenant, names } => {
                let agents = names.iter().map(|name| self.work.presence(tenant, name));
                Ok(PartitionReply::Agents(agents.collect()))
            }
            PartitionCommand::Arm(command) => self.arm(command, rows),
            PartitionCommand::Disarm(command) => self.disarm(command, rows),
            PartitionCommand::ChangeSchedule(command) => self.change_schedule(command, rows),
            PartitionCommand::Backfill(command) => self.backfill(command, rows),
            PartitionCommand::ChangeJournal(change) => {
                journal::change(&mut self.writes, change, rows)?;
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::ClockJumped { by_ms } => Ok(self.clock_jumped(by_ms)),
            PartitionCommand::SetTimeBack { to } => Ok(self.set_time_back(to)),
            PartitionCommand::Restarted(panic) => {
                self.note_restart(panic, rows)?;
                Ok(PartitionReply::Nothing)
            }
            PartitionCommand::Forget { flow, tenant } => Ok(self.forget(tenant, flow, rows)?),
            PartitionCommand::ChangeOwners {
                flow,
                tenant,
                name,
                owners,
                environment,
            } => Ok(self.change_owners(
                flow,
                armed::unarmed(tenant, name, owners, environment),
                rows,
            )?),
        }
    }
}
