//! The code of flows. Tasks have only its hash, so the worker asks the server once for each version.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use serde::Deserialize;
use tidemill_types::limits::PYTHON_WORKFLOWS_MAX;
use tokio::sync::OnceCell;

/// Why the server has not sent the code of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoCode {
    /// It has rejected the request, for this reason.
    Rejected(String),
    /// Another node may answer soon.
    Unavailable,
}

/// The node's `fields`, as a task has them.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Fields {
    /// Hash of the source, the requirements and the Python version.
    pub code: String,
    pub file: String,
    pub python: Option<String>,
    pub time_ms: Option<u64>,
    pub memory_mib: Option<u64>,
    /// The names in the flow's `input`.
    #[serde(default)]
    pub declared: Vec<String>,
}

/// The node's `fields` that tasks lack.
#[derive(Deserialize)]
struct Missing {
    source: String,
    requirements: Option<String>,
}

/// A version of the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub source: Arc<str>,
    pub requirements: Arc<str>,
}

/// A version that the worker knows, or is asking for.
#[derive(Default)]
struct Known {
    source: Arc<OnceCell<Source>>,
    /// Number of the last use, counted over all versions.
    last_use: u64,
}

#[derive(Default)]
struct Versions {
    by_hash: HashMap<String, Known>,
    uses: u64,
}

/// The versions that tasks have needed last. Their number is that of the workflows that can be loaded, which need far
/// more memory.
#[derive(Default)]
pub struct Sources {
    versions: Mutex<Versions>,
}

impl Sources {
    /// Returns the code with this hash. Awaits `fields`, the answer to `GetTaskFields`, only if the code is unknown. Tasks with
    /// the same code share one request.
    pub async fn get(
        &self,
        code: &str,
        fields: impl Future<Output = Result<Bytes, NoCode>>,
    ) -> Result<Source, NoCode> {
        let fetch = async {
            let fields: Missing = serde_json::from_slice(&fields.await?)
                .map_err(|error| NoCode::Rejected(format!("fields: {error}")))?;
            Ok(Source {
                source: fields.source.into(),
                requirements: fields.requirements.unwrap_or_default().into(),
            })
        };
        self.known(code).get_or_try_init(|| fetch).await.cloned()
    }

    fn known(&self, code: &str) -> Arc<OnceCell<Source>> {
        let mut versions = self.versions.lock().unwrap_or_else(PoisonError::into_inner);
        let Versions { by_hash, uses } = &mut *versions;
        if !by_hash.contains_key(code) && by_hash.len() >= PYTHON_WORKFLOWS_MAX {
            let oldest = by_hash.iter().min_by_key(|(_, known)| known.last_use);
            if let Some(oldest) = oldest.map(|(code, _)| code.clone()) {
                by_hash.remove(&oldest);
            }
        }
        *uses += 1;
        let known = by_hash.entry(code.to_owned()).or_default();
        known.last_use = *uses;
        Arc::clone(&known.source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn code_that_was_not_used_for_the_longest_time_is_forgotten() {
        let sources = Sources::default();
        let source = Source {
            source: "x = 1".into(),
            requirements: "".into(),
        };
        for number in 0..PYTHON_WORKFLOWS_MAX {
            let known = sources.known(&number.to_string());
            known.set(source.clone()).expect("not set yet");
        }
        // Needs no request, because the code is known.
        assert_eq!(
            sources.get("0", async { Err(NoCode::Unavailable) }).await,
            Ok(source)
        );
        assert!(sources.known("new").get().is_none());
        let versions = sources.versions.lock().expect("no panic");
        assert_eq!(versions.by_hash.len(), PYTHON_WORKFLOWS_MAX);
        assert!(versions.by_hash.contains_key("0") && !versions.by_hash.contains_key("1"));
    }

    #[test]
    fn optional_fields_may_be_missing_or_null() {
        let fields = r#"{"code": "c", "file": "a.py", "python": null, "timeMs": 5}"#;
        let fields: Fields = serde_json::from_str(fields).expect("valid");
        assert_eq!((fields.python, fields.time_ms), (None, Some(5)));
        let missing: Missing = serde_json::from_str(r#"{"source": "x"}"#).expect("valid");
        assert_eq!(missing.requirements, None);
    }
}
