//! Records failures of a decider, and the commands, executions and flows that are quarantined because of them.
//!
//! The actor rejects quarantined commands. Their rows make the next leader reject them too. Executions and flows are set
//! aside: see `partition/aside.rs`.

use std::{collections::BTreeSet, fmt};

use sha2::{Digest as _, Sha256};
use tidemill_rows::{
    Hash, Stored as _,
    journal::{NewRecord, kind},
    key::{self, Table},
    table::{QuarantineRow, quarantine_key},
};
use tidemill_types::{ExecutionId, FlowId, TenantId};

use crate::{
    DecideError, Rejection,
    command::Restarted,
    write_buffer::{Damage, Rows, WriteBuffer},
};

/// The `actor` of journal records about changes that no client requested.
const SYSTEM: &str = "system";

/// The execution or flow that a decider was working on when it failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Culprit {
    /// A timer, a step or a lease of this execution.
    Execution(ExecutionId),
    /// The schedule of this flow, or a long operation on its rows.
    Flow(FlowId),
}

impl fmt::Display for Culprit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Execution(id) => write!(f, "execution {id}"),
            Self::Flow(id) => write!(f, "flow {id}"),
        }
    }
}

impl Culprit {
    /// Returns the execution or flow that a row is about. `None` if it is about a command.
    #[must_use]
    pub fn of(row: &QuarantineRow) -> Option<Self> {
        let execution = row.execution.map(Self::Execution);
        execution.or_else(|| row.flow.map(Self::Flow))
    }

    /// Returns the digest in the key of its row.
    #[must_use]
    pub fn digest(&self) -> Hash {
        Hash(Sha256::digest(self.to_string()).into())
    }
}

/// The executions and flows that a decider leaves alone, and the one that it works on.
#[derive(Debug, Default)]
pub(crate) struct Aside {
    pub culprits: BTreeSet<Culprit>,
    /// Further executions whose versions do not compile. They need no rows: each leader of this build fails in the same way.
    pub unreported: BTreeSet<Culprit>,
    pub works_on: Option<Culprit>,
}

impl Aside {
    /// Reads what earlier leaders of the same build have set aside.
    pub fn recover(writes: &WriteBuffer, build: &str, rows: &dyn Rows) -> Result<Self, Damage> {
        let mut aside = Self::default();
        let prefix = key::prefix(writes.partition(), Table::Quarantine);
        for (_, row) in writes.scan_prefix(rows, &prefix)? {
            let row = QuarantineRow::from_bytes(row)?;
            if row.build == build {
                aside.culprits.extend(Culprit::of(&row));
            }
        }
        Ok(aside)
    }
}

/// Rejects a command about one flow or execution that has found damaged rows: the others are still intact.
///
/// # Panics
/// If the command has already changed something. Only a new epoch can take that back. It rejects the command when that
/// happens again.
pub(crate) fn contain<T>(
    reply: Result<T, DecideError>,
    is_unchanged: bool,
) -> Result<T, DecideError> {
    match reply {
        Err(DecideError::Damaged(damage)) if !matches!(damage, Damage::Rows(_)) => {
            assert!(is_unchanged, "the command has found damaged rows: {damage}");
            Err(Rejection::Damaged(damage.to_string()).into())
        }
        reply => reply,
    }
}

/// Records that the decider panicked and was restarted. If requested, also quarantines the command that caused the
/// panic and deletes expired quarantines.
pub(crate) fn note(
    writes: &mut WriteBuffer,
    panic: Restarted,
    rows: &dyn Rows,
) -> Result<(), Damage> {
    let Restarted {
        digest,
        command,
        reason,
        quarantine,
        build,
        ..
    } = panic;
    if quarantine {
        delete_expired(writes, &build, rows)?;
        let row = QuarantineRow {
            at: writes.now(),
            command: command.clone(),
            reason,
            build,
            ..QuarantineRow::default()
        };
        writes.put(quarantine_key(writes.partition(), digest), row.to_bytes());
    }
    writes.record(&NewRecord {
        kind: if quarantine {
            kind::COMMAND_QUARANTINED
        } else {
            kind::PARTITION_RESTARTED
        },
        actor: SYSTEM,
        detail: &command,
        payload_hash: Some(digest),
        ..NewRecord::default()
    });
    Ok(())
}

/// Records that an execution or a flow is set aside.
pub(crate) fn set_aside(
    writes: &mut WriteBuffer,
    culprit: Culprit,
    (tenant, flow): (TenantId, Option<FlowId>),
    reason: &str,
    build: &str,
) {
    let execution = match culprit {
        Culprit::Execution(id) => Some(id),
        Culprit::Flow(_) => None,
    };
    let row = QuarantineRow {
        at: writes.now(),
        reason: reason.to_owned(),
        build: build.to_owned(),
        execution,
        flow,
        ..QuarantineRow::default()
    };
    let key = quarantine_key(writes.partition(), culprit.digest());
    writes.put(key, row.to_bytes());
    writes.record(&NewRecord {
        tenant,
        flow,
        execution,
        // The message of a panic may contain data, and nobody can remove it from the journal.
        detail: &culprit.to_string(),
        ..NewRecord::of(kind::WORK_SET_ASIDE, SYSTEM)
    });
}

/// Deletes the row of an execution or a flow that is not set aside any more.
pub(crate) fn release(writes: &mut WriteBuffer, culprit: Culprit) {
    writes.delete(quarantine_key(writes.partition(), culprit.digest()));
}

/// Deletes the rows that mean nothing to a server of this build any more.
pub(crate) fn delete_expired(
    writes: &mut WriteBuffer,
    build: &str,
    rows: &dyn Rows,
) -> Result<(), Damage> {
    let now = writes.now();
    let prefix = key::prefix(writes.partition(), Table::Quarantine);
    for (key, row) in writes.scan_prefix(rows, &prefix)? {
        if QuarantineRow::from_bytes(row)?.left_ms(build, now) == 0 {
            writes.delete(key);
        }
    }
    Ok(())
}
