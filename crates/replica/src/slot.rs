//! A partition as the layers above see it, while its replicas come to this node and leave it.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tidemill_types::PartitionId;
use tokio::sync::watch;

use crate::{Group, Leadership, Replica, directory::Directory};

/// The place of one partition on this node. It is empty while the node has no replica.
#[derive(Clone)]
pub struct Slot {
    id: PartitionId,
    directory: Arc<Directory>,
    /// The catalog never moves. Requests may still read it while the node stops.
    catalog: Option<Group>,
}

impl Replica {
    /// Says whether the leaders on this node must wait, because too few nodes have confirmed its time since its start.
    pub fn set_awaits_clocks(&self, awaits: bool) {
        self.directory.awaits_clocks.store(awaits, Relaxed);
    }

    /// Sets the time that this node uses, which it reports to the others beside its wall clock.
    pub fn set_time(&self, time: tidemill_types::Timestamp) {
        self.directory.time_us.store(time.0, Relaxed);
    }

    /// Says whether another node has a much later clock, and too few run to tell which one is right.
    pub fn set_clock_may_be_behind(&self, may: bool) {
        self.directory.clock_may_be_behind.store(may, Relaxed);
    }

    /// Returns the place of a partition on this node.
    #[must_use]
    pub fn slot(&self, id: PartitionId) -> Slot {
        Slot {
            id,
            directory: Arc::clone(&self.directory),
            catalog: self.group(id).filter(|_| id.is_catalog()),
        }
    }
}

impl Slot {
    /// Returns the number of the partition.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Returns the replica that is open now.
    #[must_use]
    pub fn group(&self) -> Option<Group> {
        self.catalog.clone().or_else(|| self.directory.get(self.id))
    }

    /// Returns whether the next batch should wait until this node has checked its free disk space again.
    #[must_use]
    pub fn awaits_space_check(&self) -> bool {
        self.directory.space().is_spent()
    }

    /// Returns whether this node's disk has at most a quarter more than its reserve free.
    #[must_use]
    pub fn is_near_reserve(&self) -> bool {
        self.directory.space().is_near_reserve()
    }

    /// See [`Replica::leadership`].
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.directory.seats.watch(self.id)
    }

    /// Returns whether this node has known no leader for longer than an election takes.
    #[must_use]
    pub fn is_leaderless(&self) -> bool {
        self.directory.seats.is_leaderless(self.id)
    }

    /// Returns why the replica has stopped, or could not be opened.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.directory.fault(self.id)
    }

    /// See [`Replica::set_awaits_clocks`].
    #[must_use]
    pub fn awaits_clocks(&self) -> bool {
        self.directory.awaits_clocks.load(Relaxed)
    }

    /// See [`Replica::set_clock_may_be_behind`].
    #[must_use]
    pub fn clock_may_be_behind(&self) -> bool {
        self.directory.clock_may_be_behind.load(Relaxed)
    }

    /// See [`Replica::level`].
    #[must_use]
    pub fn level(&self) -> u32 {
        self.directory.level()
    }
}
