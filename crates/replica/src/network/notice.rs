//! Tells an old node that a cluster was restored from a backup of its own, although their certificates do not fit.
//!
//! A restored cluster usually has a new CA, so neither side accepts a call of the other. But it has the old key for secrets.
//! So the restored node sends a few bytes without TLS, with a proof that it has this key. They only cause a warning.

use std::{net::IpAddr, sync::Arc};

use tidemill_rows::journal::payload_hash;
use tidemill_types::{DirectoryId, NodeId};
use tokio::{
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// The first byte of a notice. Neither TLS nor HTTP begins with it.
const MARK: u8 = 0xF7;
/// The mark, the sender's id and origin (big-endian), and the proof.
const BYTES: usize = 1 + 8 + 8 + 32;

/// A secret that nodes derive from a key for secrets, only for notices.
pub type NoticeKey = [u8; 32];

/// Receives a notice, with the address that it came from.
pub(crate) type OnNotice = Arc<dyn Fn(Notice, IpAddr) + Send + Sync>;

/// Says that a node of a restored cluster runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Notice {
    pub node: NodeId,
    /// The origin of the sender's cluster. So nobody can pass the notice on to this cluster itself.
    pub origin: DirectoryId,
    proof: [u8; 32],
}

impl Notice {
    pub fn new(key: &NoticeKey, cluster: &str, node: NodeId, origin: DirectoryId) -> Self {
        let (id, of) = (node.0.to_be_bytes(), origin.0.to_be_bytes());
        // The name is hashed first, so that the text has a fixed length and nobody can extend it.
        let cluster = payload_hash(cluster.as_bytes()).0;
        let proof = payload_hash(&[&key[..], &cluster, &id, &of].concat()).0;
        Self {
            node,
            origin,
            proof,
        }
    }

    /// Returns whether the sender has one of these keys, and a cluster with this name.
    pub fn is_proven(&self, keys: &[NoticeKey], cluster: &str) -> bool {
        // Compares hashes, so that the time of the comparison says nothing about the right proof.
        let proof = payload_hash(&self.proof);
        let expected = |key| Self::new(key, cluster, self.node, self.origin).proof;
        keys.iter().any(|key| payload_hash(&expected(key)) == proof)
    }

    /// Sends the notice as the only content of a connection.
    pub async fn send(&self, address: &str) -> io::Result<()> {
        let (node, origin) = (self.node.0.to_be_bytes(), self.origin.0.to_be_bytes());
        let bytes = [&[MARK][..], &node, &origin, &self.proof].concat();
        TcpStream::connect(address).await?.write_all(&bytes).await
    }

    /// Reads the notice with which a connection begins. Reads nothing if it begins with something else.
    pub(super) async fn receive(stream: &mut TcpStream) -> io::Result<Option<Self>> {
        let mut bytes = [0; BYTES];
        if stream.peek(&mut bytes[..1]).await? == 0 || bytes[0] != MARK {
            return Ok(None);
        }
        stream.read_exact(&mut bytes).await?;
        let mut rest = &bytes[1..];
        let node = NodeId(rest.read_u64().await?);
        let origin = DirectoryId(rest.read_u64().await?);
        let mut proof = [0; 32];
        proof.copy_from_slice(rest);
        Ok(Some(Self {
            node,
            origin,
            proof,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_counts_only_with_the_key_and_the_name_of_the_cluster() {
        let keys = [[1; 32], [2; 32]];
        let notice = Notice::new(&keys[1], "shop", NodeId(1), DirectoryId(7));
        assert!(notice.is_proven(&keys, "shop"));
        assert!(!notice.is_proven(&keys[..1], "shop"));
        assert!(!notice.is_proven(&[], "shop"));
        assert!(!notice.is_proven(&keys, "copy"));
        let (node, origin) = (NodeId(2), DirectoryId(8));
        assert!(!Notice { node, ..notice }.is_proven(&keys, "shop"));
        assert!(!Notice { origin, ..notice }.is_proven(&keys, "shop"));
    }
}
