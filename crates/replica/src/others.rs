//! Asks the other nodes for their cluster and their settings, and looks for other clusters with the same name. These exist if
//! somebody has restored a backup on several nodes, or has not stopped the old cluster. Both do the same work, and nobody
//! would notice.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tidemill_proto::peer::v1::StatusResponse;
use tidemill_types::{DirectoryId, NodeId, PartitionId, Timestamp};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};
use tonic::{Code, Status};

use crate::{
    NoticeKey,
    adding::is_of_another_cluster,
    directory::Directory,
    handover::ask,
    limits::CONNECT_TIMEOUT,
    members::ask_address,
    network::{Notice, node_of_another_cluster},
    settings, standing,
};

/// Interval between two searches.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// How long a program at an old address may fail to identify itself. A new node does that while it starts.
const START_GRACE: Duration = Duration::from_secs(8);

/// What this node has found out about the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Others {
    /// A sentence for each node of another cluster with the same name.
    pub strangers: Vec<String>,
    /// The same for further ones that have called this node lately.
    pub callers: Vec<String>,
    /// When this node was restored from a backup in place of a cluster with the same name.
    pub restored_at: Option<Timestamp>,
    /// A sentence for each member whose clone has called this node lately.
    pub clones: Vec<String>,
    /// A sentence for each setting that differs between the nodes although it must not.
    pub differences: Vec<String>,
    /// The nodes without data that run at a known address, but are no members.
    pub waiting: Vec<NodeId>,
    /// Why members reject this node, by their ids. For example, they have lost their data.
    pub rejections: BTreeMap<NodeId, String>,
    /// The members at whose address a node of another cluster answers.
    pub displaced: Vec<NodeId>,
    /// The members whose release knows fewer levels than that of this node.
    pub older: Vec<NodeId>,
    /// The old addresses at which an unknown program listens, and since when.
    unknown_since: BTreeMap<String, Instant>,
}

/// Asks again and again. Runs until it is dropped.
pub(crate) async fn watch(directory: Arc<Directory>) {
    let mut tick = tokio::time::interval(INTERVAL);
    loop {
        tick.tick().await;
        ask_all(&directory).await;
    }
}

/// Asks all members, because a restored node can have the address of one of them. Also asks the other addresses in the
/// configuration, and those of the cluster that this node was restored from.
pub(crate) async fn ask_all(directory: &Directory) {
    let members = directory.members();
    if members.is_empty() {
        return;
    }
    // Without it, the nodes of another cluster could not recognise this one.
    directory.peers().set_origin(directory.origin());
    let own = directory.node();
    let others = members.iter().filter(|member| member.id != own);
    let of_members = others.map(|member| async move { (member, ask(directory, member.id).await) });
    let former = directory.former();
    let further = directory.config().neighbours.iter();
    let further = further.chain(&former.addresses);
    let further: BTreeSet<_> = further
        .filter(|address| members.iter().all(|member| member.peer != **address))
        // The configuration may still name a foreign address, which must not keep the node waiting either.
        .filter(|address| !(former.is_new && former.foreign.contains(address)))
        .collect();
    // The nodes of its own cluster reject a removed node, and may have the addresses of the old ones.
    let is_member =
        members.iter().any(|member| member.id == own) && directory.excluded().borrow().is_none();
    let before = &directory.others().unknown_since;
    let former = &former;
    let of_further = further.into_iter().map(|address| async move {
        let answer = ask_address(directory, address, None).await;
        let mut found = stranger(directory, address, &answer);
        // With new certificates, this node cannot talk to the old ones. But it can see that something is there.
        let is_unclear = is_member && answer.is_err() && former.addresses.contains(address);
        let mut unknown = None;
        if found.is_none() && is_unclear && is_open(address).await {
            notify(directory, address).await;
            let since = before.get(address).copied().unwrap_or_else(Instant::now);
            unknown = Some((address.clone(), since));
            let text = format!(
                "a program still answers at {address}, the address of a node of the old cluster"
            );
            found = counts_as_old(since, former.is_new).then_some((text, None));
        }
        let empty = answer.ok().filter(|status| status.nodes.is_empty());
        (found, (empty.map(|status| NodeId(status.node)), unknown))
    });
    let (of_members, of_further) = tokio::join!(join_all(of_members), join_all(of_further));
    let (strangers, (waiting, unknown)): (Vec<_>, (Vec<_>, Vec<_>)) =
        of_further.into_iter().unzip();
    let mut strangers: Vec<_> = strangers.into_iter().flatten().collect();
    let (mut rejections, mut older, mut displaced) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut settings = BTreeMap::from([(own, directory.settings())]);
    for (member, answer) in of_members {
        if let Some(stranger) = stranger(directory, &member.peer, &answer) {
            strangers.push(stranger);
            displaced.push(member.id);
            continue;
        }
        match answer {
            Ok(status) => {
                if status.level_max < directory.config().levels.max {
                    older.push(member.id);
                }
                settings.insert(member.id, status.settings);
            }
            Err(status) if status.code() == Code::PermissionDenied => {
                rejections.insert(member.id, status.message().to_owned());
            }
            Err(_) => {}
        }
    }
    // While a node stops, it knows no members any more, and would take them for strangers.
    if directory.get(PartitionId::CATALOG).is_none() {
        return;
    }
    strangers.sort();
    let mut known: Vec<_> = strangers.iter().filter_map(|(_, node)| *node).collect();
    let removed = directory.removed();
    // A removed node does no work of the old cluster, so it must not keep a restored one waiting.
    if former.is_new {
        strangers.retain(|(_, node)| node.is_none_or(|node| !removed.contains(&node)));
        known.extend(&removed);
    }
    let waiting = waiting.into_iter().flatten();
    let cluster = &directory.config().cluster;
    directory.set_others(Others {
        strangers: strangers.into_iter().map(|(text, _)| text).collect(),
        callers: directory.callers().sentences(cluster, &known),
        restored_at: former.restored_at,
        clones: directory.clones.sentences(),
        differences: settings::differences(&settings),
        waiting: waiting.filter(|node| !removed.contains(node)).collect(),
        rejections,
        displaced,
        older,
        unknown_since: unknown.into_iter().flatten().collect(),
    });
}

/// Returns whether an unknown program counts as an old node. A node that still waits after its restore takes no risk.
fn counts_as_old(since: Instant, is_held: bool) -> bool {
    is_held || since.elapsed() >= START_GRACE
}

/// Tells the program at the address of an old node that this cluster runs. The old node may have any of the keys.
async fn notify(directory: &Directory, address: &str) {
    let (cluster, origin) = (&directory.config().cluster, directory.origin());
    for key in notice_keys(directory) {
        let notice = Notice::new(key, cluster, directory.node(), origin);
        // The next search sends it again.
        let _ = timeout(CONNECT_TIMEOUT, notice.send(address)).await;
    }
}

/// Records the sender of a notice, if it belongs to another cluster with the same name and the same key for secrets.
pub(crate) fn hear(directory: &Directory, notice: &Notice, from: IpAddr) {
    // A node without data may wait to be added to the restored cluster.
    let is_other = ![DirectoryId(0), notice.origin].contains(&directory.origin());
    if is_other && notice.is_proven(notice_keys(directory), &directory.config().cluster) {
        directory.callers().note(notice.node, from);
    }
}

fn notice_keys(directory: &Directory) -> &[NoticeKey] {
    let tls = directory.config().tls.as_ref();
    tls.map_or(&[], |tls| &tls.notice_keys)
}

/// Returns whether a program accepts connections at an address.
async fn is_open(address: &str) -> bool {
    let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connection, Ok(Ok(_)))
}

/// Returns a sentence and the id of the node if the answer comes from a node of another cluster.
fn stranger(
    directory: &Directory,
    address: &str,
    answer: &Result<StatusResponse, Status>,
) -> Option<(String, Option<NodeId>)> {
    let node = match answer {
        // Below the level `Feature::Origin`, only the members tell the clusters apart.
        Ok(status) => is_of_another_cluster(directory, status).then_some(status.node),
        Err(status) => node_of_another_cluster(status),
    }?;
    let cluster = &directory.config().cluster;
    let text = standing::of_another_cluster(&format!("{node} at {address}"), cluster);
    Some((text, Some(NodeId(node))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn program_at_an_old_address_has_time_to_start() {
        let since = Instant::now();
        assert!(counts_as_old(since, true));
        tokio::time::advance(INTERVAL).await;
        assert!(!counts_as_old(since, false));
        tokio::time::advance(INTERVAL).await;
        assert!(counts_as_old(since, false));
    }
}
