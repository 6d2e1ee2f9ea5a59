//! Reports damage of one partition's state. The first read, write or background job that finds damage notifies the
//! partition. The partition then stops on this node. Its rows may be intact on another node.
//!
//! A file remembers the damage. Otherwise, a restart would hide it until somebody reads the same rows again.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use crate::{StoreError, file};

/// The file beside a partition's state that says what damage was found in it.
const MARK: &str = "DAMAGED";

/// Called once, with a description of the damage.
type OnDamage = Arc<dyn Fn(&str) + Send + Sync>;

/// Remembers and reports the first damage. Every error of the state's database must pass through [`Self::noted`], so
/// that all damage is reported.
pub struct Damage {
    mark: PathBuf,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    found: Option<String>,
    call: Option<OnDamage>,
}

impl Damage {
    /// `dir` contains the states of the partition.
    pub fn new(dir: &Path) -> Self {
        Self {
            mark: dir.join(MARK),
            known: Mutex::default(),
        }
    }

    /// Runs `verify` if an earlier process has found damage. If all rows can be read now, the cause is gone, such as a
    /// faulty cable or a wrong mode of a file.
    pub fn check_again(
        &self,
        verify: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if !file::exists(&self.mark)? {
            return Ok(());
        }
        let mark = self.mark.display();
        tracing::warn!(%mark, "damage was found before this start, so all rows of the partition are read");
        verify()?;
        tracing::warn!(%mark, "the damage is gone: all rows can be read");
        fs::remove_file(&self.mark).map_err(|error| StoreError::path("remove", &self.mark, &error))
    }

    /// Returns the error unchanged. If it is the first damage, reports it.
    pub fn noted(&self, error: StoreError) -> StoreError {
        if let StoreError::Corrupt { what } = &error {
            let call = {
                let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
                if known.found.is_some() {
                    return error;
                }
                known.found = Some(what.clone());
                known.call.clone()
            };
            // Write the file before the report, because an operator may restart the node right after the report.
            if let Err(error) = file::replace(&self.mark, format!("{what}\n").as_bytes()) {
                tracing::warn!(%error, "the next start will not know about the damage");
            }
            if let Some(call) = call {
                call(what);
            }
        }
        error
    }

    /// Sets the callback for damage. Calls it immediately if damage was found earlier.
    pub fn report_to(&self, call: OnDamage) {
        let found = {
            let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
            known.call = Some(Arc::clone(&call));
            known.found.clone()
        };
        if let Some(what) = found {
            call(&what);
        }
    }
}
