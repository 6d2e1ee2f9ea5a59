//! Confirms with the catalog's leader that this node's table is fresh.
//!
//! A tenant's deadline moves only if the table has all its changes that were committed before the leader was asked. The
//! deadline counts from that question, so no delay makes a revoked token work for more than [`UNCONFIRMED_MAX`].

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
    time::Duration,
};

use tidemill_leader::peer::PeerCall as _;
use tidemill_node::engine::Turns;
use tidemill_proto::peer::v1::GetAccessRevisionRequest;
use tidemill_types::TenantId;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{PAUSE, SILENCE_MAX};
use crate::{Access, Node, rows};

/// A node rejects the tokens of a tenant if it has not caught up with the leader for this time. Heartbeats do not prove that
/// it has: a paused process finds old ones in its sockets, and a node with a slow disk still receives new ones.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(10);
/// Time from the start of a successful confirmation to the start of the next.
const CONFIRM_EVERY: Duration = Duration::from_secs(2);
/// Pause after a confirmation that has failed.
const CONFIRM_AGAIN: Duration = Duration::from_millis(250);

/// The revisions of the accounts in the catalog. Each method returns `None` if it cannot find the answer.
pub(super) trait Revisions {
    /// Asks the leader for the newest revision.
    fn committed(&self) -> impl Future<Output = Option<u64>> + Send;

    /// Returns the revision that this node has applied. The table may be older.
    fn applied(&self) -> Option<u64>;

    /// Returns the tenants with applied changes after this revision.
    fn changed_after(&self, known: u64) -> impl Future<Output = Option<BTreeSet<TenantId>>> + Send;
}

impl Revisions for Arc<Node> {
    async fn committed(&self) -> Option<u64> {
        if self.catalog.fault().is_some() {
            return None;
        }
        let newest = GetAccessRevisionRequest {}.ask_catalog(self).await.ok()?;
        Some(newest.revision)
    }

    fn applied(&self) -> Option<u64> {
        rows::revision(&rows::applied(&self.catalog)).ok()
    }

    async fn changed_after(&self, known: u64) -> Option<BTreeSet<TenantId>> {
        static TURNS: LazyLock<Turns> = LazyLock::new(Turns::default);
        let catalog = rows::applied(&self.catalog);
        let changed = TURNS.run(move || {
            let revision = rows::revision(&catalog).ok()?;
            rows::changed_tenants(&catalog, known, revision).ok()?
        });
        changed.await.ok()?
    }
}

/// Keeps the deadlines of the tenants in the future, as far as the table allows it.
pub(super) async fn regularly(access: &Access, catalog: &impl Revisions) {
    while access.needs_token() {
        let next = Instant::now() + CONFIRM_EVERY;
        if within(access, catalog, SILENCE_MAX).await {
            sleep_until(next).await;
        } else {
            sleep(CONFIRM_AGAIN).await;
        }
    }
}

/// Confirms the table once. Returns whether that has succeeded for all tenants within this time.
pub(super) async fn within(access: &Access, catalog: &impl Revisions, time: Duration) -> bool {
    matches!(timeout(time, confirm(access, catalog)).await, Ok(Some(())))
}

async fn confirm(access: &Access, catalog: &impl Revisions) -> Option<()> {
    let until = Instant::now() + UNCONFIRMED_MAX;
    let newest = catalog.committed().await?;
    // The table usually follows at once. Otherwise, the unchanged tenants need not wait for it.
    while timeout(PAUSE, access.enforces(newest)).await.is_err() {
        // Older rows may not show yet that a tenant has changed.
        if catalog.applied()? < newest {
            continue;
        }
        let known = access.table().revision;
        if let Some(changed) = catalog.changed_after(known).await {
            access.confirm_except(&changed, until);
        }
        break;
    }
    access.enforces(newest).await;
    access.confirm(until);
    Some(())
}

#[cfg(test)]
mod tests;
