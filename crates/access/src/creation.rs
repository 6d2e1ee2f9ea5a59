//! Lets a person decide that a new cluster begins.
//!
//! Nodes without data cannot know whether there is no cluster yet, or whether their disks are not mounted. So they wait
//! until somebody runs `tidemill cluster create`. The command leaves a file in the data directory, which works on every
//! system, before there are any accounts, and only for users who can change the data anyway.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use tidemill_store::StoreIdentity;
use tokio::{
    fs::{remove_file, try_exists},
    time::{sleep, timeout},
};

use crate::admin;

/// Name of the file in the data directory.
const FILE: &str = "CREATE_CLUSTER";
/// Interval between two checks whether the cluster exists.
const CHECKED_EVERY: Duration = Duration::from_millis(200);

/// Asks the node with this data directory to create a cluster. Returns whether the cluster exists after `wait`. Otherwise,
/// the node creates it later, as soon as all other nodes run, unless it [withdraws](withdraw) the request.
///
/// # Errors
/// No node has been started with this data directory, it cannot be changed, or the node has withdrawn the request.
pub async fn ask(data_dir: &Path, wait: Duration) -> anyhow::Result<bool> {
    let started = async {
        while !data_dir.exists() || StoreIdentity::read(data_dir)?.is_none() {
            sleep(CHECKED_EVERY).await;
        }
        anyhow::Ok(())
    };
    let started = timeout(wait, started).await;
    started.with_context(|| {
        let dir = data_dir.display();
        format!("no node uses {dir}: start the node, then run this command again")
    })??;
    let file = path(data_dir);
    fs::write(&file, "").with_context(|| file.display().to_string())?;
    let created = async {
        // A node that has joined its cluster just before the request does not look for the file again.
        while file.exists() && !exists(data_dir) {
            sleep(CHECKED_EVERY).await;
        }
    };
    let is_answered = timeout(wait, created).await.is_ok();
    if is_answered {
        withdraw(data_dir).await;
    }
    anyhow::ensure!(
        !is_answered || data_dir.join(admin::SOCKET).exists(),
        "the node has created no cluster, because it has found one or was restarted: see its log"
    );
    Ok(is_answered)
}

/// Forgets the request. It may have been a mistake, and must not create a cluster months later, when all disks are missing.
pub async fn withdraw(data_dir: &Path) {
    let _ = remove_file(path(data_dir)).await;
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

/// Returns whether a node with this data directory runs, and belongs to a cluster.
#[must_use]
pub fn exists(data_dir: &Path) -> bool {
    // A node that was killed leaves the file behind.
    std::os::unix::net::UnixStream::connect(data_dir.join(admin::SOCKET)).is_ok()
}

/// Returns whether somebody has asked this node to create a cluster.
pub async fn is_asked(data_dir: &Path) -> bool {
    try_exists(path(data_dir)).await.unwrap_or(false)
}

/// Answers a waiting request on a node that has just joined its cluster, and then returns. A later command sees for itself
/// that the cluster [exists].
pub async fn answer(data_dir: PathBuf) {
    while is_asked(&data_dir).await {
        // People create an administrator next, so answer only when that is possible.
        let socket = data_dir.join(admin::SOCKET);
        if try_exists(socket).await.unwrap_or(false) {
            withdraw(&data_dir).await;
            return;
        }
        sleep(CHECKED_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn command_waits_until_the_node_has_created_the_cluster() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path().join("data");
        let error = ask(&dir, Duration::ZERO).await.expect_err("no node");
        assert!(error.to_string().contains("start the node"), "{error}");
        assert!(!is_asked(&dir).await);

        fs::create_dir(&dir).expect("a folder");
        let identity = StoreIdentity::new("c", tidemill_types::NodeId(1));
        let identity = serde_json::to_vec(&identity).expect("JSON");
        fs::write(dir.join("IDENTITY"), identity).expect("written");
        let wait = Duration::from_millis(1);
        assert!(!ask(&dir, wait).await.expect("asked"), "nobody answers");
        assert!(is_asked(&dir).await);

        fs::write(dir.join(admin::SOCKET), "").expect("written");
        let asked = ask(&dir, Duration::from_secs(20));
        let (created, ()) = tokio::join!(asked, answer(dir.clone()));
        assert!(created.expect("asked") && !is_asked(&dir).await);
    }

    #[tokio::test]
    async fn command_needs_no_answer_after_the_node_has_stopped_answering() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path();
        let identity = StoreIdentity::new("c", tidemill_types::NodeId(1));
        let identity = serde_json::to_vec(&identity).expect("JSON");
        fs::write(dir.join("IDENTITY"), identity).expect("written");
        answer(dir.to_owned()).await;

        let _socket = tokio::net::UnixListener::bind(dir.join(admin::SOCKET)).expect("bound");
        assert!(ask(dir, Duration::ZERO).await.expect("asked"));
        assert!(!is_asked(dir).await);
    }

    #[test]
    fn answer_leaves_the_disk_to_a_blocking_thread() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path();
        for name in [FILE, admin::SOCKET] {
            fs::write(dir.join(name), "").expect("written");
        }
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().max_blocking_threads(1).build();
        runtime.expect("a runtime").block_on(async {
            let (_release, released) = tokio::sync::oneshot::channel::<()>();
            let _occupied = tokio::task::spawn_blocking(move || released.blocking_recv());
            tokio::select! {
                biased;
                () = answer(dir.to_owned()) => {}
                () = std::future::ready(()) => {}
            }
            assert!(path(dir).exists());
        });
    }
}
