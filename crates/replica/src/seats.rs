//! Knows the leader of each partition, whether this node has a replica of it or not.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemill_types::{NodeId, PartitionId};
use tokio::{sync::watch, time::Instant};

use crate::{Group, Leadership, shared::ELECTION_MAX};

/// A leader of which this node knows only from others counts for this time.
pub(crate) const HEARD_LASTS: Duration = Duration::from_secs(3);

/// The leaders of all partitions. Their channels outlive the replicas on this node.
#[derive(Default)]
pub(crate) struct Seats {
    all: Mutex<BTreeMap<PartitionId, Seat>>,
    /// The terms of the partitions that this node leads, without the catalog.
    pub led: watch::Sender<BTreeMap<PartitionId, u64>>,
}

#[derive(Default)]
struct Seat {
    /// The id of the replica on this node, and the leader that it knows.
    own: Option<(u64, Leadership)>,
    heard: Option<(Leadership, Instant)>,
    reported: watch::Sender<Leadership>,
    leaderless_since: Option<Instant>,
}

impl Seats {
    /// Changes what is known about a partition, and reports the result.
    fn with<T>(&self, id: PartitionId, change: impl FnOnce(&mut Seat) -> T) -> T {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        let seat = all.entry(id).or_default();
        let result = change(seat);
        let own = seat.own.map(|(_, own)| own).unwrap_or_default();
        let now = match seat.heard {
            Some((heard, _)) if own.leader.is_none() || heard.term > own.term => heard,
            _ => own,
        };
        let since = seat.leaderless_since;
        seat.leaderless_since = now
            .leader
            .is_none()
            .then(|| since.unwrap_or_else(Instant::now));
        let replace = |reported: &mut _| std::mem::replace(reported, now) != now;
        if seat.reported.send_if_modified(replace) && !id.is_catalog() {
            self.led.send_if_modified(|led| match now.is_self {
                true => led.insert(id, now.term) != Some(now.term),
                false => led.remove(&id).is_some(),
            });
        }
        result
    }

    pub fn watch(&self, id: PartitionId) -> watch::Receiver<Leadership> {
        self.with(id, |seat| seat.reported.subscribe())
    }

    /// Forgets the leaders that have not been heard of for [`HEARD_LASTS`].
    pub fn forget_silent(&self) {
        let all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        let heard = all.iter().filter(|(_, seat)| seat.heard.is_some());
        let heard: Vec<_> = heard.map(|(id, _)| *id).collect();
        drop(all);
        for id in heard {
            self.with(id, |seat| {
                seat.heard.take_if(|(_, at)| at.elapsed() >= HEARD_LASTS)
            });
        }
    }

    pub fn leader(&self, id: PartitionId) -> Option<NodeId> {
        self.watch(id).borrow().leader
    }

    /// Returns whether no leader has been known for longer than an election takes.
    pub fn is_leaderless(&self, id: PartitionId) -> bool {
        let since = self.with(id, |seat| seat.leaderless_since);
        since.is_some_and(|since| since.elapsed() >= ELECTION_MAX)
    }

    /// Returns a task that reports the leader which a new replica knows, until [`Self::leave`].
    pub fn follow(self: &Arc<Self>, group: &Group) -> impl Future<Output = ()> + use<> {
        let (seats, id, replica) = (Arc::clone(self), group.id(), group.replica());
        let mut leadership = group.leadership();
        leadership.mark_changed();
        self.with(id, |seat| seat.own = Some((replica, Leadership::default())));
        async move {
            while leadership.changed().await.is_ok() {
                let now = *leadership.borrow_and_update();
                seats.with(id, |seat| match &mut seat.own {
                    Some((current, own)) if *current == replica => *own = now,
                    _ => {}
                });
            }
        }
    }

    /// Records that this node has no replica any more. Another node that leads still counts, so that calls to it continue.
    pub fn leave(&self, id: PartitionId) {
        self.with(id, |seat| {
            let last = *seat.reported.borrow();
            if seat.own.take().is_some() && last.leader.is_some() && !last.is_self {
                seat.heard = Some((last, Instant::now()));
            }
        });
    }

    /// Records that another node says that it leads. A former leader may still say so, and then has a lower term.
    pub fn hear(&self, id: PartitionId, leader: NodeId, term: u64) {
        let heard = Leadership {
            leader: Some(leader),
            is_self: false,
            term,
        };
        self.with(id, |seat| {
            if seat.heard.is_none_or(|(known, _)| known.term <= term) {
                seat.heard = Some((heard, Instant::now()));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn newest_leader_counts_until_it_is_silent() {
        let (seats, id) = (Seats::default(), PartitionId(1));
        let watched = seats.watch(id);
        for (node, term) in [(2, 4), (3, 5), (2, 4)] {
            seats.hear(id, NodeId(node), term);
        }
        assert_eq!(watched.borrow().leader, Some(NodeId(3)));
        tokio::time::advance(HEARD_LASTS).await;
        seats.forget_silent();
        assert_eq!((seats.leader(id), watched.borrow().leader), (None, None));
    }
}
