//! A node of the cluster, as all nodes know it.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use tidemill_types::{DirectoryId, NodeId};

use crate::{limits::NAME_CHARS_MAX, raft::Peer};

/// A member of the cluster, with its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Id of the node.
    pub id: NodeId,
    /// Address of its peer port, as `host:port`.
    pub peer: String,
    /// Address of its gRPC port for clients, as `host:port`. Empty if unknown.
    pub grpc: String,
    /// Address of its HTTP port, as `host:port`. Empty if unknown.
    pub http: String,
    /// Whether the node votes. A learner only receives entries.
    pub voter: bool,
}

impl Member {
    /// Converts to the form in Raft's list of members, which also contains the data directory and the number of
    /// partitions.
    pub(crate) fn to_peer(&self, directory: DirectoryId, partitions: u16) -> Peer {
        Peer {
            peer: self.peer.clone(),
            grpc: self.grpc.clone(),
            http: self.http.clone(),
            directory,
            partitions,
            ..Peer::default()
        }
    }

    /// Returns whether each given address for clients has the port on which the node serves the other protocol. Any other
    /// difference may be intended, because a proxy can map ports.
    #[must_use]
    pub fn has_swapped_ports(&self, grpc_port: u32, http_port: u32) -> bool {
        let has_port = |address: &str, port| address.ends_with(&format!(":{port}"));
        grpc_port != http_port
            && has_port(&self.grpc, http_port)
            && (self.http.is_empty() || has_port(&self.http, grpc_port))
    }

    /// Checks that this node, if it is new, could call the members. A node that began alone has stored the address on which
    /// it listened. Adding would succeed, because the leader makes the calls, but the new node could never lead.
    pub(crate) fn check_reaches(&self, members: &[Self]) -> Result<(), String> {
        if members.iter().any(|member| member.id == self.id) {
            return Ok(());
        }
        let is_remote = self.ip().is_some_and(|ip| !ip.is_loopback());
        let unreachable = members.iter().find(|member| {
            member
                .ip()
                .is_some_and(|ip| ip.is_unspecified() || (is_remote && ip.is_loopback()))
        });
        let Some(Self { id, peer, .. }) = unreachable else {
            return Ok(());
        };
        Err(format!(
            "node {id} has the peer address {peer}, which other machines cannot call: first store its real addresses with \
             `tidemill cluster add {id} --peer HOST:PORT --grpc HOST:PORT --http HOST:PORT`, and then repeat this command"
        ))
    }

    /// Checks that the members could call this node. The one that is asked to add it may be the only one on its machine.
    pub(crate) fn check_is_reached(&self, members: &[Self]) -> Result<(), String> {
        let is_local =
            self.peer.starts_with("localhost:") || self.ip().is_some_and(|ip| ip.is_loopback());
        let is_remote = |ip: IpAddr| !ip.is_loopback() && !ip.is_unspecified();
        let mut others = members.iter().filter(|other| other.id != self.id);
        match others.find(|other| is_local && other.ip().is_some_and(is_remote)) {
            None => Ok(()),
            Some(other) => Err(format!(
                "member {}: peer {:?} works only on one machine, but node {} is at {}: give the address at which other machines \
                 reach the node",
                self.id, self.peer, other.id, other.peer
            )),
        }
    }

    /// Returns the IP address for peers, unless it is a name.
    fn ip(&self) -> Option<IpAddr> {
        self.peer
            .parse::<SocketAddr>()
            .ok()
            .map(|peer| peer.ip().to_canonical())
    }

    /// Rejects `0.0.0.0` and `::`. [`Self::check`] accepts them, because a node that begins alone knows no other address.
    pub(crate) fn check_specified(&self) -> Result<(), String> {
        for (field, address) in self.addresses() {
            let parsed = address.parse::<SocketAddr>();
            if parsed.is_ok_and(|parsed| parsed.ip().is_unspecified()) {
                return Err(format!(
                    "member {}: {field} {address:?} is only for listening: give the address at which other machines reach the node",
                    self.id
                ));
            }
        }
        Ok(())
    }

    fn addresses(&self) -> [(&'static str, &str); 3] {
        [
            ("peer", self.peer.as_str()),
            ("grpc", self.grpc.as_str()),
            ("http", self.http.as_str()),
        ]
    }

    /// Checks the id and the addresses. The error names the invalid field and the allowed values.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.id.0 == 0 {
            return Err("member id must be 1 or more".into());
        }
        if self.peer.is_empty() {
            return Err(format!("member {}: peer must be host:port", self.id));
        }
        for (field, address) in self.addresses() {
            if address.is_empty() {
                continue;
            }
            let port = address
                .rsplit_once(':')
                .map(|(_, port)| port.parse::<u16>());
            if address.len() > NAME_CHARS_MAX || !matches!(port, Some(Ok(1..))) {
                return Err(format!(
                    "member {}: {field} {address:?} must be host:port, at most {NAME_CHARS_MAX} characters",
                    self.id
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_that_is_only_for_listening_is_rejected() {
        for (grpc, is_accepted) in [
            ("0.0.0.0:7450", false),
            ("[::]:7450", false),
            ("10.0.0.2:7450", true),
            ("node2:7450", true),
            ("", true),
        ] {
            let member = Member {
                grpc: grpc.to_owned(),
                ..Member::default()
            };
            assert_eq!(member.check_specified().is_ok(), is_accepted, "{grpc}");
        }
    }

    #[test]
    fn new_node_is_rejected_while_it_could_not_call_a_member() {
        let member = |id, peer: &str| Member {
            id: NodeId(id),
            peer: peer.to_owned(),
            ..Member::default()
        };
        for (stored, id, peer, is_accepted) in [
            ("0.0.0.0:7470", 2, "10.0.0.2:7470", false),
            ("[::]:7470", 2, "node2:7470", false),
            ("127.0.0.1:7470", 2, "10.0.0.2:7470", false),
            ("127.0.0.1:7470", 2, "127.0.0.1:7471", true),
            ("127.0.0.1:7470", 2, "localhost:7471", true),
            ("node1:7470", 2, "10.0.0.2:7470", true),
            ("0.0.0.0:7470", 1, "10.0.0.1:7470", true),
        ] {
            let checked = member(id, peer).check_reaches(&[member(1, stored)]);
            assert_eq!(checked.is_ok(), is_accepted, "{stored}, {peer}");
        }
        for (stored, id, peer, is_accepted) in [
            ("10.0.0.1:7470", 2, "localhost:7470", false),
            ("10.0.0.1:7470", 2, "[::1]:7470", false),
            ("10.0.0.1:7470", 2, "[::ffff:127.0.0.1]:7470", false),
            ("10.0.0.1:7470", 2, "node2:7470", true),
            ("10.0.0.1:7470", 1, "localhost:7470", true),
            ("127.0.0.1:7470", 2, "localhost:7471", true),
        ] {
            let checked = member(id, peer).check_is_reached(&[member(1, stored)]);
            assert_eq!(checked.is_ok(), is_accepted, "{stored}, {peer}");
        }
    }
}
