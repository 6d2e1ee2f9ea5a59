//! Keeps access control up to date with the catalog, which every node applies.

mod confirm;

use std::{sync::Arc, time::Duration};

use tidemill_core::Rows;
use tidemill_types::PartitionId;
use tokio::{
    pin,
    task::{JoinHandle, spawn_blocking},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{expiry, last_use, rows, table::Table};
use crate::{Access, Node};

/// A node rejects all tokens if it has had no leader of the catalog for this time. Other nodes may have revoked a token
/// in the meantime.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Open streams notice within this time that the node rejects all tokens.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Maximum duration of an attempt to catch up with the catalog.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// Delay after each attempt. Unknown tokens cause at most this many attempts, however many there are.
const PAUSE: Duration = Duration::from_millis(50);

/// Starts the tasks that keep the node's access control up to date until `stop` is cancelled.
pub fn follow(node: &Arc<Node>, stop: CancellationToken) -> JoinHandle<()> {
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let tasks = async {
            tokio::join!(
                replace_table(&node),
                stay_current(&node),
                confirm::regularly(&node.access, &node),
                report_regularly(&node),
                last_use::report(&node),
                expiry::warn(&node)
            )
        };
        stop.run_until_cancelled(tasks).await;
    })
}

/// Reads the accounts, roles and tokens of a tenant again after each change.
async fn replace_table(node: &Node) {
    let Some(group) = node.replica.group(PartitionId::CATALOG) else {
        // The catalog could not be opened, which `/ready` reports. This node therefore never catches up.
        return;
    };
    let mut applied = group.applied_changes();
    drop(group);
    let mut revision = 0;
    loop {
        applied.borrow_and_update();
        let catalog = rows::applied(&node.catalog);
        match rows::revision(&catalog) {
            Ok(newest) if newest == revision => {}
            Ok(_) => {
                // Reading thousands of rows, or freeing the old table, would block the other tasks of this thread.
                let access = Arc::clone(&node.access);
                let replaced = spawn_blocking(move || {
                    let before = access.table();
                    rows::table(&catalog, &before).map(|table| {
                        let read = table.revision;
                        access.replace(table);
                        read
                    })
                });
                match replaced.await {
                    Ok(Ok(read)) => revision = read,
                    Ok(Err(error)) => return stop_checking(node, &error),
                    Err(error) => return stop_checking(node, &error),
                }
            }
            Err(error) => return stop_checking(node, &error),
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Reads the accounts of a node that does not work yet, so that operators can sign in to see what it waits for.
pub async fn read_accounts(access: &Access, catalog: Arc<dyn Rows + Send + Sync>) {
    match spawn_blocking(move || rows::table(&*catalog, &Table::default())).await {
        Ok(Ok(table)) => access.replace(table),
        Ok(Err(error)) => tracing::warn!(%error, "the accounts cannot be read"),
        Err(error) => tracing::warn!(%error, "the accounts cannot be read"),
    }
}

/// Rejects all tokens from now on, because this node cannot read them.
fn stop_checking(node: &Node, error: &dyn std::fmt::Display) {
    node.access.set_current(false);
    tracing::error!(%error, "the node cannot read its accounts and tokens, so it rejects all tokens");
}

/// Lets the node check tokens while it has a leader of the catalog, and serves the requests with unknown tokens.
async fn stay_current(node: &Arc<Node>) {
    loop {
        // The node has just started, or has missed an unknown number of changes.
        while !catch_up(node).await {
            sleep(PAUSE).await;
        }
        if node.access.set_current(true) {
            tracing::debug!("the node checks tokens");
        }
        let lost = catalog_lost(node);
        pin!(lost);
        loop {
            tokio::select! {
                () = &mut lost => break,
                () = node.access.rounds.wanted() => {
                    node.access.rounds.run(catch_up(node)).await;
                    sleep(PAUSE).await;
                }
            }
        }
        if node.access.set_current(false) {
            tracing::warn!(
                "the node does not receive changes of the catalog, so it rejects all tokens"
            );
        }
    }
}

async fn report_regularly(node: &Node) {
    while node.access.needs_token() {
        sleep(REPORT_EVERY).await;
        node.access.report_if_behind();
    }
}

/// Waits until this node has had no leader of the catalog for [`SILENCE_MAX`], or until the catalog has stopped here.
async fn catalog_lost(node: &Node) {
    let mut leadership = node.catalog.leadership();
    loop {
        let has_leader = leadership.borrow_and_update().leader.is_some();
        if node.catalog.fault().is_some() {
            return;
        }
        let is_over = if has_leader {
            leadership.changed().await.is_err()
        } else {
            let leader = leadership.wait_for(|now| now.leader.is_some());
            !matches!(timeout(SILENCE_MAX, leader).await, Ok(Ok(_)))
        };
        if is_over {
            return;
        }
    }
}

/// Waits until this node enforces all changes that the catalog had committed before the call. Returns false if that
/// takes too long, or if the catalog has stopped on this node.
pub async fn catch_up(node: &Arc<Node>) -> bool {
    confirm::within(&node.access, node, CATCH_UP_MAX).await
}
