//! A node of the cluster, as all nodes know it.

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

    /// Checks the id and the addresses. The error names the invalid field and the allowed values.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.id.0 == 0 {
            return Err("member id must be 1 or more".into());
        }
        if self.peer.is_empty() {
            return Err(format!("member {}: peer must be host:port", self.id));
        }
        for (field, address) in [
            ("peer", &self.peer),
            ("grpc", &self.grpc),
            ("http", &self.http),
        ] {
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
