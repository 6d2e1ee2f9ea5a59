//! Finds the problems that `cluster add`, `cluster remove` and a start from copies of disks leave behind.

use tidemill_steps::Node;
use tidemill_types::PartitionId;

use super::{Found, Kind};

pub(super) fn add(found: &mut Found, node: &Node) {
    if node.pause.lasts() {
        let text = "the node begins no steps because of `tidemill cluster remove`; if that has failed, they continue within half a minute";
        found.here(Kind::ChangeUnfinished, text);
    }
    // Older releases and the list `bootstrap` accept such addresses.
    if let Some(own) = node.replica.member(node.replica.node())
        && own.has_swapped_ports(
            node.config.grpc.port().into(),
            node.config.http.port().into(),
        )
    {
        let text = format!(
            "its addresses for gRPC ({}) and HTTP ({}) are swapped",
            own.grpc, own.http
        );
        found.here(Kind::AddressesSwapped, text);
    }
    let voters = |id| node.replica.nodes_of(PartitionId(id)).len();
    let voters: Vec<usize> = (0..=node.partition_count()).map(voters).collect();
    if let Some(text) = two_voters(&voters) {
        found.everywhere(Kind::TwoVoters, text);
    }
    if node.config.accept_old_copies.is_some() {
        let text = "`raft.accept_old_copies` is set, so the node would not notice an old copy of its disk, and after a restart it votes only when the other nodes have answered";
        found.here(Kind::AcceptsOldCopies, text);
    }
}

/// Names what has two voters, and so needs both. `voters` has their number for each partition, the catalog first.
pub(super) fn two_voters(voters: &[usize]) -> Option<String> {
    let ids = (0..voters.len()).filter(|id| voters[*id] == 2);
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    let what = match ids.as_slice() {
        [] => return None,
        [catalog, ..] if catalog == "0" => "the cluster has".to_owned(),
        [only] => format!("partition {only} has"),
        several => format!("the partitions {} have", several.join(", ")),
    };
    Some(format!(
        "{what} only two voters, so the failure of either one stops the work"
    ))
}
