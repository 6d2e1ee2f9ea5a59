//! The reasons for which an epoch ends.

use tidemill_core::{
    Culprit, Damage,
    proposer::{Failure, TICK},
};
use tidemill_replica::ProposeError;
use tokio::sync::oneshot;

use super::panic_history::Panic;

/// Why an epoch ended.
pub(super) enum EpochEnd {
    NotBegun(ProposeError),
    LostLeadership,
    Failed(ProposeError),
    Damaged(Damage),
    Panicked(Panic),
    /// Another epoch has begun, on this node or elsewhere. This epoch may have read rows of the new one.
    Superseded,
    Stopping,
    /// The partition's time was set back, so the decider must be built again.
    TimeSetBack,
    /// Nothing is in flight, so the leadership can be transferred. The sender reports this.
    SteppedAside(oneshot::Sender<()>),
}

impl From<Failure> for EpochEnd {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Damaged(damage) => Self::Damaged(damage),
            Failure::Panicked { during, reason } => Self::Panicked(Panic {
                digest: None,
                command: during,
                reason,
                culprit: None,
                owner: None,
            }),
            Failure::Superseded => Self::Superseded,
        }
    }
}

impl EpochEnd {
    /// Blames an execution or a flow for a failure of the decider. The partition continues without it, even if its rows are
    /// damaged. But if this node cannot read its disk, another node must lead.
    pub(super) fn blame(self, culprit: Option<Culprit>) -> Self {
        let Some(culprit) = culprit else {
            return self;
        };
        let reason = match self {
            Self::Damaged(damage) if !matches!(damage, Damage::Rows(_)) => damage.to_string(),
            Self::Panicked(Panic { reason, .. }) => reason,
            end => return end,
        };
        Self::Panicked(Panic {
            digest: Some(culprit.digest()),
            command: TICK,
            reason,
            culprit: Some(culprit),
            owner: None,
        })
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::NotBegun(_) => "not begun",
            Self::LostLeadership => "leadership lost",
            Self::Failed(_) => "proposal failed",
            Self::Damaged(_) => "rows damaged",
            Self::Panicked(_) => "logic panicked",
            Self::Superseded => "another epoch has begun",
            Self::Stopping => "stopping",
            Self::TimeSetBack => "time set back",
            Self::SteppedAside(_) => "another node is to lead",
        }
    }
}
