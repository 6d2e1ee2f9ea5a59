//! Compares the wall clocks of the cluster's nodes. Each node reports its time to the others, so that a wrong clock is
//! detected.

use std::time::UNIX_EPOCH;

use futures::future::join_all;
use tidemill_types::{NodeId, Timestamp};
use tokio::time::Instant;

use crate::{directory::Directory, old_copies::ask_and_check};

/// Returns the time of this machine's wall clock.
#[allow(clippy::disallowed_methods)] // the only use in this crate
pub(crate) fn wall() -> Timestamp {
    let since = UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// The wall clock time of another node, and the local moment at which it was read.
#[derive(Clone, Copy, Debug)]
pub struct OthersClock {
    /// The other node.
    pub node: NodeId,
    /// Its wall clock.
    pub wall: Timestamp,
    /// The time that it used a few seconds ago, if it reports that.
    pub time: Option<Timestamp>,
    /// Accurate to half of the call's duration.
    pub at: Instant,
}

/// Asks the other members for their wall clock time, and notes their status, or that they do not answer.
pub(crate) async fn of_others(directory: &Directory) -> Vec<OthersClock> {
    let others: Vec<NodeId> = directory.other_members().collect();
    let reach = &directory.peers().reach;
    reach.keep(&others);
    directory.reports.all().retain(|id, _| others.contains(id));
    let answers = others.into_iter().map(|id| async move {
        let asked = Instant::now();
        let answer = ask_and_check(directory, id).await;
        reach.note(id, &answer, wall());
        let Ok(status) = answer else {
            directory.reports.all().remove(&id);
            return None;
        };
        let (wall_us, time_us) = (status.wall_clock_us, status.time_us);
        directory.reports.all().insert(id, status);
        // Nodes of older releases do not report their time.
        let is_reported = wall_us != 0;
        is_reported.then(|| OthersClock {
            node: id,
            wall: Timestamp(wall_us),
            time: (time_us != 0).then_some(Timestamp(time_us)),
            at: asked + asked.elapsed() / 2,
        })
    });
    join_all(answers).await.into_iter().flatten().collect()
}
