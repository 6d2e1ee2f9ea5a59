//! Finds the problems that `cluster add` and `cluster remove` leave on this node.

use tidemill_steps::Node;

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
}
