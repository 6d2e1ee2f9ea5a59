//! Signs the addresses at which steps take their answers, and checks them.
//!
//! The signature follows from a root key and the step. So no row contains it, it survives restarts, and every node can
//! check it without asking a leader. An address is valid as long as its root key is in the configuration. New addresses get
//! the key that protects the cluster's secrets, because all nodes have that one, also while an operator brings them a new one.

use aws_lc_rs::{constant_time::verify_slices_are_equal, hmac};
use data_encoding::HEXLOWER;
use tidemill_core::command::ADDRESS_KEY_PREFIX;
use tidemill_leader::actor::AskError;
use tidemill_types::{StepId, Timestamp};

use super::{Secrets, needed_key};
use crate::{Node, public_url};

/// Size of a signature. Nobody can guess 128 bits.
const SIGNATURE_BYTES: usize = 16;

impl Node {
    /// Returns the address of a step that was created at this time. Returns `None` if this node has no key for secrets.
    pub fn answer_url(&self, step: StepId, created_at: Timestamp) -> Option<String> {
        let root = needed_key(self);
        let key = self
            .secrets
            .address_key(root.as_deref(), step, created_at)?;
        let StepId { execution, step } = step;
        Some(format!(
            "{}/answer/{execution}/{step}/{key}",
            public_url(self)
        ))
    }

    /// Checks the secret part of a step's address. If it is valid, returns when the step was created.
    ///
    /// # Errors
    /// If this node lacks the key of the cluster. The address may be valid then, so its caller must not give up.
    pub fn check_address_key(
        &self,
        step: StepId,
        key: &str,
    ) -> Result<Option<Timestamp>, AskError> {
        let checked = self.secrets.check_address_key(step, key);
        let is_missing = |root| !self.secrets.roots.ids().contains(&root);
        if checked.is_none() && needed_key(self).is_some_and(is_missing) {
            let reason = "this node cannot check addresses, because it lacks the key for secrets";
            return Err(AskError::Unavailable(reason.to_owned()));
        }
        Ok(checked)
    }
}

impl Secrets {
    /// Returns the secret part of a step's address, signed by the root key with this id. Without it, the first one signs.
    fn address_key(
        &self,
        root: Option<&str>,
        step: StepId,
        created_at: Timestamp,
    ) -> Option<String> {
        let at = self
            .roots
            .ids()
            .iter()
            .position(|id| Some(id.as_str()) == root);
        let signature = sign(
            &self.roots.address_keys().nth(at.unwrap_or(0))?,
            step,
            created_at,
        );
        let bytes = [&created_at.0.to_be_bytes()[..], &signature].concat();
        Some(format!("{ADDRESS_KEY_PREFIX}{}", HEXLOWER.encode(&bytes)))
    }

    fn check_address_key(&self, step: StepId, key: &str) -> Option<Timestamp> {
        let digits = key.strip_prefix(ADDRESS_KEY_PREFIX)?;
        let bytes = HEXLOWER.decode(digits.as_bytes()).ok()?;
        let (time, given) = bytes.split_first_chunk()?;
        let created_at = Timestamp(i64::from_be_bytes(*time));
        let fits = |key| verify_slices_are_equal(&sign(&key, step, created_at), given).is_ok();
        self.roots.address_keys().any(fits).then_some(created_at)
    }
}

fn sign(key: &hmac::Key, step: StepId, created_at: Timestamp) -> Vec<u8> {
    let (number, time) = (step.step.to_be_bytes(), created_at.0.to_be_bytes());
    let signed = [&step.execution.0[..], &number, &time].concat();
    hmac::sign(key, &signed).as_ref()[..SIGNATURE_BYTES].to_vec()
}

#[cfg(test)]
mod tests {
    use tidemill_types::ExecutionId;

    use super::{super::RootKeys, *};

    fn secrets(keys: &[&str]) -> Secrets {
        let keys: Vec<String> = keys.iter().map(|pair| pair.repeat(32)).collect();
        Secrets::new(RootKeys::parse(&keys.join(" ")).expect("keys"))
    }

    #[test]
    fn address_fits_only_its_step_and_survives_a_new_root_key() {
        let execution = ExecutionId([7; 16]);
        let (step, at) = (StepId { execution, step: 3 }, Timestamp(0x42));
        let old = secrets(&["ab"]);
        let key = old.address_key(None, step, at).expect("a key");
        assert_eq!(old.check_address_key(step, &key), Some(at));
        let both = secrets(&["cd", "ab"]);
        assert_eq!(both.check_address_key(step, &key), Some(at));
        // Until the secrets are rotated, a node that has only the old key accepts the addresses of one with both.
        let signed = both.address_key(Some(&old.roots.ids()[0]), step, at);
        assert_eq!(signed.as_ref(), Some(&key));
        assert_eq!(secrets(&["cd"]).check_address_key(step, &key), None);

        let execution = ExecutionId([8; 16]);
        for other in [StepId { step: 4, ..step }, StepId { execution, ..step }] {
            assert_eq!(old.check_address_key(other, &key), None);
        }
        let other_time = key.replacen("42", "43", 1);
        for wrong in [&other_time, &key[..key.len() - 2], &key[..20], ""] {
            assert_eq!(old.check_address_key(step, wrong), None, "{wrong}");
        }
        assert_eq!(Secrets::default().address_key(None, step, at), None);
    }
}
