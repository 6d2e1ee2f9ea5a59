//! Finds the problems that `cluster add` and `cluster remove` leave on this node.

use std::net::SocketAddr;

use tidemill_steps::Node;

use super::{Found, Kind};

pub(super) fn add(found: &mut Found, node: &Node) {
    if node.pause.lasts() {
        let text = "the node begins no steps because of `tidemill cluster remove`; if that has failed, they continue within half a minute";
        found.here(Kind::ChangeUnfinished, text);
    }
    // Any other difference may be intended, because a proxy can map ports.
    let has_port = |address: &str, of: SocketAddr| address.ends_with(&format!(":{}", of.port()));
    if let Some(own) = node.replica.member(node.replica.node())
        && has_port(&own.grpc, node.config.http)
        && has_port(&own.http, node.config.grpc)
        && node.config.grpc.port() != node.config.http.port()
    {
        let text = format!(
            "its addresses for gRPC ({}) and HTTP ({}) are swapped",
            own.grpc, own.http
        );
        found.here(Kind::AddressesSwapped, text);
    }
}
