//! Lets a new connection to the peer port take the place of an unfinished handshake.
//!
//! Only nodes can finish a handshake there. Strangers could otherwise hold all places, or all those of an address that they
//! share with a node. The public ports do not use this: everybody can finish a handshake there, and then stay.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    sync::{Arc, Weak},
};

use tidemill_shares::Share;
use tidemill_types::address::network;
use tokio::task::AbortHandle;

/// The handshakes in progress of each network, oldest first.
#[derive(Default)]
pub(super) struct Unfinished(HashMap<IpAddr, VecDeque<Handshake>>);

struct Handshake {
    task: AbortHandle,
    share: Weak<Share<IpAddr>>,
}

impl Unfinished {
    pub(super) fn add(&mut self, address: IpAddr, task: AbortHandle, share: Weak<Share<IpAddr>>) {
        self.forget_finished();
        let handshakes = self.0.entry(network(address)).or_default();
        handshakes.push_back(Handshake { task, share });
    }

    /// Ends the oldest handshake of the network that has the most, and returns its share. The oldest of all could be that of a
    /// distant node.
    pub(super) fn displace(&mut self) -> Option<Arc<Share<IpAddr>>> {
        self.forget_finished();
        let heaviest = self.0.values_mut().max_by_key(|all| all.len())?;
        let oldest = heaviest.pop_front()?;
        let share = oldest.share.upgrade();
        oldest.task.abort();
        share
    }

    fn forget_finished(&mut self) {
        self.0.retain(|_, handshakes| {
            handshakes.retain(|handshake| !handshake.task.is_finished());
            !handshakes.is_empty()
        });
    }
}
