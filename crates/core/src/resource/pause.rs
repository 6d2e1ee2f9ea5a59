//! Pauses of connections. A pause is a resource of its own, so that applying the connection again does not end it, and operators
//! need no permission to change connections.

use tidemill_api::v1::{Connection, Pause};
use tidemill_flow::code;
use tidemill_types::{Timestamp, duration::FlowDuration, limits::CONNECTION_PAUSE_MS_MAX};

use super::{Change, Problems, Resource, micros};
use crate::{DecideError, Rejection};

impl Resource for Pause {
    const READ: &'static str = "flows.read";
    const WRITE: &'static str = "flows.control";
    const IN_ENVIRONMENT: bool = true;

    fn validate(&self, problems: &mut Problems) {
        problems.text("/pause/reason", &self.reason);
        if self.until.is_none() {
            problems.error(
                "/pause/until",
                code::MISSING,
                "is missing: the time at which the pause ends",
            );
        }
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        let Some(pause) = change.after else {
            return Ok(());
        };
        if change.resources.get::<Connection>(change.name)?.is_none() {
            let reason = format!("there is no connection {:?}", change.name);
            return Err(Rejection::invalid("/name", reason).into());
        }
        let now = change.resources.now();
        // The client has computed the end with its own clock. A pause that is over would also replace one that runs.
        if paused_until(pause) <= now
            && change.before.map(|before| before.until) != Some(pause.until)
        {
            let reason = format!(
                "must be after {now}, which is the time of the cluster: check the clock of your machine"
            );
            return Err(Rejection::invalid("/pause/until", reason).into());
        }
        if paused_until(pause) > now.plus_millis(CONNECTION_PAUSE_MS_MAX) {
            let reason = format!(
                "must be at most {} from now",
                FlowDuration::from_ms(CONNECTION_PAUSE_MS_MAX)
            );
            return Err(Rejection::invalid("/pause/until", reason).into());
        }
        Ok(())
    }
}

/// Returns when a pause ends.
#[must_use]
pub fn paused_until(pause: &Pause) -> Timestamp {
    pause.until.as_ref().map(micros).unwrap_or_default()
}
