//! Keeps the level of the cluster. The leader of the catalog raises it as soon as all members know a higher one. A node
//! that does not know the level must not work. See `tidemill_types::level`.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tidemill_proto::peer::v1::StatusResponse;
use tidemill_types::{PartitionId, level::Levels};

use crate::{
    StartError, change::raise_level, directory::Directory, group::Group, handover::ask,
    space::INTERVAL, standing, words::numbered,
};

/// Pause between the first attempts to set the level, while a new cluster elects its first leader.
const EARLY_PAUSE: Duration = Duration::from_millis(50);
/// Number of these attempts: for 10 seconds.
const EARLY_ATTEMPTS: u32 = 200;

/// Returns the levels that another node has reported.
pub(crate) fn levels_of(status: &StatusResponse) -> Levels {
    Levels {
        min: status.level_min,
        max: status.level_max,
    }
}

/// Checks that this node can work at the level of its cluster, and remembers level and origin for its connections. For the
/// level, a change that is not committed yet counts too.
pub(crate) async fn check(directory: &Directory) -> Result<(), StartError> {
    let stored = directory.stored_membership().await?;
    let level = standing::level(stored.membership());
    directory.peers().set_level(level);
    directory.peers().set_origin(directory.origin());
    let Some(level) = level else {
        return Ok(());
    };
    let refusal = directory.config().levels.refusal("this node", level);
    refusal.map_or(Ok(()), |why| Err(StartError::Level(why)))
}

/// Raises the level when that is possible. Runs until it is dropped. Call [`check`] first.
pub(crate) async fn follow(directory: Arc<Directory>) {
    let mut last_reason = String::new();
    let mut early_attempts = 0..EARLY_ATTEMPTS;
    loop {
        // The calls of a new cluster should name its origin soon, and `check` sets it.
        let is_early = directory.level() == 0 && early_attempts.next().is_some();
        let pause = if is_early { EARLY_PAUSE } else { INTERVAL };
        tokio::time::sleep(pause).await;
        let Some(catalog) = directory.get(PartitionId::CATALOG) else {
            continue;
        };
        // This node has passed the same check at its start. But the cluster may have reached a new level while the node
        // was stopped, and the node receives that change only now.
        if let Err(StartError::Level(why)) = check(&directory).await {
            if let Some(store) = directory.store() {
                store.fail_stop(&why);
            }
            return;
        }
        if directory.level() >= directory.config().levels.max
            || !catalog.leadership().borrow().is_self
        {
            continue;
        }
        match raise(&directory, &catalog).await {
            Ok(()) => last_reason.clear(),
            Err(reason) if reason == last_reason => {}
            Err(reason) => {
                tracing::info!("the upgrade of the cluster is not complete: {reason}");
                last_reason = reason;
            }
        }
    }
}

/// Raises the level to the highest one that all members know. If there is none, returns the members that lack it.
async fn raise(directory: &Directory, catalog: &Group) -> Result<(), String> {
    let level = directory.level();
    let mut known = directory.config().levels.max;
    let others = directory.other_members();
    let answers = others.map(|id| async move { (id, ask(directory, id).await) });
    let (mut old, mut silent) = (Vec::new(), Vec::new());
    for (id, answer) in join_all(answers).await {
        match answer.as_ref().map(levels_of) {
            Ok(levels) if levels.max > level => known = known.min(levels.max),
            Ok(_) => old.push(id),
            Err(_) => silent.push(id),
        }
    }
    let missing = [("older release on", old), ("no answer from", silent)];
    let missing = missing.iter().filter(|(_, nodes)| !nodes.is_empty());
    let missing: Vec<_> = missing
        .map(|(what, nodes)| format!("{what} {}", numbered("node", nodes)))
        .collect();
    if !missing.is_empty() {
        return Err(missing.join(", "));
    }
    if raise_level(catalog.raft(), known, directory.id()).await? {
        tracing::info!(
            level = known,
            "the upgrade of the cluster is complete: all nodes know the new features"
        );
    }
    Ok(())
}
