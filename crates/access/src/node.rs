//! The handles of a node that access control and secrets need.

use std::{ops::Deref, sync::Arc};

use crate::{Access, secrets::Secrets};

/// A node with its access control and its secrets.
pub struct Node {
    /// The node below this layer.
    pub below: Arc<tidemill_leader::Node>,
    /// Finds the callers of requests.
    pub access: Arc<Access>,
    /// Encrypts and decrypts the secrets of resources.
    pub secrets: Secrets,
}

impl Deref for Node {
    type Target = Arc<tidemill_leader::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl AsRef<tidemill_leader::Node> for Node {
    fn as_ref(&self) -> &tidemill_leader::Node {
        self
    }
}
