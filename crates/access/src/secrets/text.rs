//! Encrypts and decrypts single texts that are no fields of a resource: the tokens of connections.

use std::sync::Arc;

use secrecy::SecretString;
use tidemill_leader::checks::CheckResult;
use tonic::Status;

use super::{Place, rows};
use crate::Node;

impl Node {
    /// Encrypts a text with the newest seal of its tenant. Works on every node.
    pub async fn seal(self: &Arc<Self>, place: Place<'_>, clear: &str) -> Result<String, Status> {
        let seal = self.newest_seal(place.tenant).await?;
        Ok(seal.encrypt(place, clear))
    }

    /// Decrypts a text that [`seal`](Self::seal) has encrypted for this place.
    pub fn open(&self, place: Place<'_>, sealed: &str) -> CheckResult<SecretString> {
        let seals = rows::seals(&rows::applied(&self.catalog), place.tenant)?;
        Ok(self.secrets.open(&seals, place, sealed)?)
    }
}
