//! Remembers the nodes of other clusters with the same name that have called this node. An old cluster does not know the
//! addresses of the one that was restored from its backup, so it cannot ask them.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_types::NodeId;
use tokio::time::Instant;

use crate::{others::INTERVAL, standing};

/// How long a call is remembered. The caller may miss two of its searches.
pub(crate) const KEPT: Duration = INTERVAL.saturating_mul(3);
/// Maximum number of callers that are remembered. A few are enough to warn an operator.
const CALLERS_MAX: usize = 16;

/// The address and the time of the last call, by the id that the caller has in its own cluster.
#[derive(Debug, Default)]
pub(crate) struct Callers(Mutex<BTreeMap<NodeId, (IpAddr, Instant)>>);

impl Callers {
    fn recent(&self) -> MutexGuard<'_, BTreeMap<NodeId, (IpAddr, Instant)>> {
        let mut callers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        callers.retain(|_, (_, at)| at.elapsed() < KEPT);
        callers
    }

    /// Records a call.
    pub fn note(&self, node: NodeId, address: IpAddr) {
        let mut callers = self.recent();
        if callers.len() < CALLERS_MAX || callers.contains_key(&node) {
            callers.insert(node, (address.to_canonical(), Instant::now()));
        }
    }

    /// Returns a sentence for each recent caller. Forgets the `known` ones, which this node has found by itself.
    pub fn sentences(&self, cluster: &str, known: &[NodeId]) -> Vec<String> {
        let mut callers = self.recent();
        callers.retain(|node, _| !known.contains(node));
        let sentence = |(node, (address, _)): (&NodeId, &(IpAddr, Instant))| {
            standing::of_another_cluster(&format!("{node} at {address}"), cluster)
        };
        callers.iter().map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn few_callers_are_named_until_they_stop_calling() {
        let (callers, address) = (Callers::default(), IpAddr::from([10, 0, 0, 7]));
        for node in 1..100 {
            callers.note(NodeId(node), address);
        }
        assert_eq!(callers.sentences("shop", &[]).len(), CALLERS_MAX);
        tokio::time::advance(KEPT / 2).await;
        callers.note(NodeId(2), address);
        callers.note(NodeId(3), address);
        tokio::time::advance(KEPT / 2).await;
        let expected = "node 2 at 10.0.0.7 belongs to another cluster that is also called \"shop\"";
        assert_eq!(callers.sentences("shop", &[NodeId(3)]), [expected]);
        tokio::time::advance(KEPT / 2).await;
        assert!(callers.sentences("shop", &[]).is_empty());
    }
}
