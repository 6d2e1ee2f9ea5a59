//! Remembers the credentials of requests to a bucket, so that errors can hide them. S3 repeats a session token that it
//! rejects. The environment is not enough to find them: a machine or a pod with a role fetches its own, and renews them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use object_store::{
    CredentialProvider,
    aws::{AwsCredential, AwsCredentialProvider},
};

/// The newest credentials, and those before them. A request may still run while they are renewed.
#[derive(Clone, Debug, Default)]
pub struct UsedKeys(Arc<Mutex<[Option<Arc<AwsCredential>>; 2]>>);

impl UsedKeys {
    /// Returns a provider that gives out the credentials of `source`, and records them here.
    pub fn record(&self, source: AwsCredentialProvider) -> AwsCredentialProvider {
        let used = self.clone();
        Arc::new(Recorder { source, used })
    }

    /// Replaces the secret keys and the session tokens in a text.
    pub fn hide(&self, text: String) -> String {
        let mut secrets = Vec::new();
        for keys in self.lock().iter().flatten() {
            secrets.push(keys.secret_key.clone());
            secrets.extend(keys.token.clone());
        }
        match tidemill_http::hidden(text.as_bytes(), &secrets) {
            Some(hidden) => String::from_utf8_lossy(&hidden).into_owned(),
            None => text,
        }
    }

    fn note(&self, keys: &Arc<AwsCredential>) {
        let mut used = self.lock();
        if used[0].as_ref() != Some(keys) {
            used.swap(0, 1);
            used[0] = Some(Arc::clone(keys));
        }
    }

    fn lock(&self) -> MutexGuard<'_, [Option<Arc<AwsCredential>>; 2]> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct Recorder {
    source: AwsCredentialProvider,
    used: UsedKeys,
}

impl CredentialProvider for Recorder {
    type Credential = AwsCredential;

    // The trait is declared with `async_trait`, which gives it this signature.
    fn get_credential<'own, 'call>(
        &'own self,
    ) -> BoxFuture<'call, object_store::Result<Arc<AwsCredential>>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(async move {
            let keys = self.source.get_credential().await?;
            self.used.note(&keys);
            Ok(keys)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_stays_hidden_after_its_renewal() {
        let used = UsedKeys::default();
        for token in ["first-token", "second-token", "second-token"] {
            used.note(&Arc::new(AwsCredential {
                key_id: "id".to_owned(),
                secret_key: "key".to_owned(),
                token: Some(token.to_owned()),
            }));
        }
        let text = used.hide("first-token, second-token".to_owned());
        assert_eq!(text, "***, ***");
    }
}
