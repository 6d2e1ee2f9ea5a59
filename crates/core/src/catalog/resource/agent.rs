//! The machines of agents: they are invited, join, connect, renew their tokens, and are removed.
//!
//! The catalog knows only the hashes of invitations and tokens. A machine is a stranger, so nothing that it asks for may
//! fill the log or the journal.

use bytes::Bytes;
use tidemill_api::{
    Kind as _,
    v1::{Agent, Machine, MachineHello, MachineInvitation, MachineToken, Resource},
};
use tidemill_rows::table::resource_key;
use tidemill_types::{
    Timestamp,
    agent::is_machine_name,
    limits::{
        AGENT_INVITATION_MS, AGENT_INVITATIONS_MAX, AGENT_MACHINES_MAX, MACHINE_NAME_CHARS_MAX,
        MACHINE_TEXT_CHARS_MAX, MACHINE_TOKEN_AGE_MS_MIN,
    },
};

use super::timestamp;
use crate::{
    DecideError, Rejection,
    catalog::{Catalog, fingerprint},
    command::{AgentChange, CatalogReply, ChangeAgent},
    resource::{Resources, id, micros, require_all_components, to_row, visible},
    write_buffer::Rows,
};

/// Length of a SHA-256.
const HASH_BYTES: usize = 32;
/// Minimum time between two notes that a machine was seen, and between two of its errors.
const NOTED_EVERY_MS: u64 = 1_000;
/// A machine gets messages and secrets like a worker. So only callers with the permission of workers may invite one.
const WORK: &str = "tasks.work";

impl Catalog {
    pub(in crate::catalog) fn change_agent(
        &mut self,
        command: ChangeAgent,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let ChangeAgent {
            scope,
            agent,
            request_id,
            change,
        } = &command;
        // Another machine may have joined with the same name since the first request.
        let AgentChange::Remove(machine) = change else {
            self.check_caller(scope, rows)?;
            return self.change_machines(&command, rows);
        };
        let fingerprint = fingerprint("remove machine", &[agent.as_bytes(), machine.as_bytes()]);
        if let Some(reply) = self.repeated(scope, request_id, fingerprint, rows)? {
            return Ok(reply);
        }
        let reply = self.change_machines(&command, rows)?;
        self.remember(scope, request_id, fingerprint, &reply);
        Ok(reply)
    }

    fn change_machines(
        &mut self,
        command: &ChangeAgent,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let ChangeAgent {
            scope,
            agent: name,
            request_id,
            change,
        } = command;
        // Before the agent is looked up. Otherwise `agent invite` would create it, and then be refused.
        if matches!(change, AgentChange::Invite(_)) && !scope.has(WORK) {
            return Err(Rejection::PermissionMissing {
                actor: scope.actor.to_string(),
                what: "invite machines, which get messages and secrets",
                permission: WORK,
            }
            .into());
        }
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let (id, now) = (id::<Agent>(name), resources.now());
        let before = resources.stored(&id)?.unwrap_or_default();
        let Some(old) = before.spec.as_ref().and_then(Agent::of) else {
            return Err(Rejection::ResourceNotFound {
                kind: Agent::INFO.name,
                name: id.name,
            }
            .into());
        };
        let mut agent = old.clone();
        match change {
            AgentChange::Invite(hash) => {
                require_all_components(scope, resources)?;
                invite(&mut agent, hash, now)?;
            }
            AgentChange::Join {
                invitation,
                name,
                id,
                token,
            } => join(&mut agent, invitation, (name, *id), token, now)?,
            AgentChange::Remove(name) => agent.machines.retain(|machine| machine.name != *name),
            AgentChange::Connect {
                token,
                hello,
                is_connected,
            } => connect(owner(&mut agent, token)?, token, hello, *is_connected, now),
            AgentChange::Seen { id, error } => {
                if let Some(machine) = agent.machines.iter_mut().find(|machine| machine.id == *id) {
                    note_seen(machine, error, now);
                }
            }
            AgentChange::Renew {
                token,
                number,
                next,
            } => renew(&mut agent, token, *number, next, now)?,
        }
        if agent == *old {
            return Ok(CatalogReply::default());
        }
        let tokens = |agent: &Agent| -> Vec<_> {
            agent
                .machines
                .iter()
                .map(|machine| machine.token.clone())
                .collect()
        };
        let is_access = agent.invitations != old.invitations || tokens(&agent) != tokens(old);
        let mut after = Resource {
            spec: Some(agent.into()),
            ..before.clone()
        };
        if is_access {
            after.revision += 1;
            after.updated_at = Some(timestamp(now));
            after.updated_by = scope.actor.to_string();
            self.write_resource(scope, request_id, Some(&before), Some(after), rows)?;
        } else {
            // Only the state of a machine has changed, which concerns neither the journal nor access control.
            self.writes
                .put(resource_key(scope.tenant, &id), to_row(&after));
        }
        Ok(CatalogReply::changed(true))
    }
}

fn invite(agent: &mut Agent, hash: &Bytes, now: Timestamp) -> Result<(), Rejection> {
    if agent.invitations.iter().any(|known| known.hash == *hash) {
        return Ok(());
    }
    check_room(agent)?;
    // Old ones stay until there are too many, so that a machine learns why its invitation does not work.
    if agent.invitations.len() >= AGENT_INVITATIONS_MAX {
        agent.invitations.remove(0);
    }
    agent.invitations.push(MachineInvitation {
        hash: hash.clone(),
        expires_at: Some(timestamp(now.plus_millis(AGENT_INVITATION_MS))),
        used_by: String::new(),
    });
    Ok(())
}

fn check_room(agent: &Agent) -> Result<(), Rejection> {
    if agent.machines.len() >= AGENT_MACHINES_MAX {
        return Err(Rejection::LimitReached {
            what: "the number of the agent's machines",
            limit: AGENT_MACHINES_MAX as u64,
        });
    }
    Ok(())
}

fn join(
    agent: &mut Agent,
    invitation: &Bytes,
    (name, id): (&str, u64),
    token: &Bytes,
    now: Timestamp,
) -> Result<(), Rejection> {
    let unusable = |why: &str| {
        Rejection::invalid(
            "invitation",
            format!("{why}: get another one with `tidemill agent invite`"),
        )
    };
    let at = agent
        .invitations
        .iter()
        .position(|known| known.hash == *invitation);
    let at = at.ok_or_else(|| unusable("does not exist"))?;
    let MachineInvitation {
        used_by,
        expires_at,
        ..
    } = agent.invitations[at].clone();
    if !used_by.is_empty() {
        let is_repeated = owner(agent, token).is_ok_and(|machine| machine.name == used_by);
        return if is_repeated {
            Ok(())
        } else {
            Err(unusable(&format!(
                "was used already, by the machine {used_by:?}"
            )))
        };
    }
    let expires_at = expires_at.as_ref().map(micros).unwrap_or_default();
    if expires_at <= now {
        return Err(unusable(&format!("has expired at {expires_at}")));
    }
    if !is_machine_name(name) {
        let reason =
            format!("must have 1 to {MACHINE_NAME_CHARS_MAX} letters, digits, `-`, `_` and `.`");
        return Err(Rejection::invalid("machine", reason));
    }
    if agent.machines.iter().any(|machine| machine.name == name) {
        let reason = format!(
            "the agent has a machine {name:?} already: choose another name with --name, or run `tidemill agent remove AGENT {name}`"
        );
        return Err(Rejection::invalid("machine", reason));
    }
    check_new_token(agent, token)?;
    check_room(agent)?;
    name.clone_into(&mut agent.invitations[at].used_by);
    agent.machines.push(Machine {
        name: name.to_owned(),
        id,
        joined_at: Some(timestamp(now)),
        token: Some(MachineToken {
            hash: token.clone(),
            previous_hash: Bytes::new(),
            number: 1,
            issued_at: Some(timestamp(now)),
        }),
        ..Machine::default()
    });
    Ok(())
}

fn check_new_token(agent: &mut Agent, token: &Bytes) -> Result<(), Rejection> {
    if token.len() != HASH_BYTES || owner(agent, token).is_ok() {
        return Err(Rejection::invalid(
            "token_hash",
            "must be the SHA-256 of a new token",
        ));
    }
    Ok(())
}

/// Returns the machine with this token.
fn owner<'a>(agent: &'a mut Agent, hash: &Bytes) -> Result<&'a mut Machine, Rejection> {
    let is_own = |token: &MachineToken| {
        !hash.is_empty() && (token.hash == *hash || token.previous_hash == *hash)
    };
    let found = agent
        .machines
        .iter_mut()
        .find(|machine| machine.token.as_ref().is_some_and(is_own));
    found.ok_or_else(|| {
        Rejection::invalid("token", "belongs to no machine of the agent: join it again")
    })
}

/// Lets a process connect. The caller sees in `Machine.process` whether it may.
fn connect(
    machine: &mut Machine,
    token: &Bytes,
    hello: &MachineHello,
    is_connected: bool,
    now: Timestamp,
) {
    if machine.process != hello.process {
        if is_connected {
            let error = format!(
                "rejected a second process with this machine's token, on the host {}",
                hello.host
            );
            return note_seen(machine, &error, now);
        }
        // The time and not a counter: after the restore of a backup, a counter would give a number again.
        let number = u32::try_from(now.as_millis() / 1_000).unwrap_or(u32::MAX);
        if number == machine.process_number {
            // The process tries again in a moment.
            return;
        }
        machine.process = hello.process;
        machine.process_number = number.max(machine.process_number.saturating_add(1));
        machine.host = printable(&hello.host);
        machine.release = printable(&hello.release);
        machine.seen_at = None;
    }
    if is_old(machine.seen_at.as_ref(), now) {
        let own_ms = hello.now.map_or(now.as_millis(), |at| {
            at.seconds
                .saturating_mul(1_000)
                .saturating_add(i64::from(at.nanos) / 1_000_000)
        });
        machine.clock_ahead_ms = own_ms.saturating_sub(now.as_millis());
    }
    note_seen(machine, &hello.last_error, now);
    if let Some(own) = machine.token.as_mut().filter(|own| own.hash == *token) {
        own.previous_hash.clear();
    }
}

fn note_seen(machine: &mut Machine, error: &str, now: Timestamp) {
    if is_old(machine.seen_at.as_ref(), now) {
        machine.seen_at = Some(timestamp(now));
    }
    if !error.is_empty() && is_old(machine.last_error_at.as_ref(), now) {
        machine.last_error = printable(error);
        machine.last_error_at = Some(timestamp(now));
    }
}

fn is_old(noted_at: Option<&prost_types::Timestamp>, now: Timestamp) -> bool {
    noted_at.is_none_or(|at| micros(at) > now || now.millis_since(micros(at)) >= NOTED_EVERY_MS)
}

fn printable(text: &str) -> String {
    visible(text)
        .chars()
        .filter(|letter| !letter.is_control())
        .take(MACHINE_TEXT_CHARS_MAX)
        .collect()
}

fn renew(
    agent: &mut Agent,
    token: &Bytes,
    number: u64,
    next: &Bytes,
    now: Timestamp,
) -> Result<(), Rejection> {
    let own = owner(agent, token)?.token.clone().unwrap_or_default();
    if own.hash == *next {
        return Ok(());
    }
    check_new_token(agent, next)?;
    if own.number != number {
        return Err(Rejection::RevisionMismatch {
            expected: number,
            current: own.number,
        });
    }
    let issued_at = own.issued_at.as_ref().map(micros).unwrap_or_default();
    // A time in the future comes from a clock that was ahead. The token could not be renewed until then.
    if issued_at <= now && now.millis_since(issued_at) < MACHINE_TOKEN_AGE_MS_MIN {
        return Err(Rejection::invalid(
            "token_hash",
            "the token was issued a moment ago: renew it later",
        ));
    }
    // Otherwise, a copy that cannot connect could end the token of the original by renewing twice.
    if own.hash == *token && !own.previous_hash.is_empty() {
        return Err(Rejection::invalid(
            "token",
            "is new: connect with it before you renew it",
        ));
    }
    // The machine may die before it has stored the new token, so the one that it has must still work.
    owner(agent, token)?.token = Some(MachineToken {
        hash: next.clone(),
        previous_hash: token.clone(),
        number: number + 1,
        issued_at: Some(timestamp(now)),
    });
    Ok(())
}
