//! Lists, reads and writes files in buckets, in folders and by SFTP.
//!
//! Every function can be repeated, unless its node has `idempotent: false`. A file never appears half-written, and the
//! source of a move is deleted only after its target is complete.

mod bucket;
mod faults;
mod folder;
mod list;
mod path;
mod place;
mod pool;
mod read;
mod sftp;
mod store;
mod write;

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use serde::{Deserialize, Deserializer};
use tidemill_connector::{Call, Connector, Endpoint, Fault, Piece, Pieces, Reply, Verdict};
use tidemill_types::sharing::Tier;

use crate::{bucket::Parsers, path::FilePath, pool::Pool};

/// The component `file`.
#[derive(Default)]
pub struct Files {
    pool: Pool,
    parsers: Parsers,
}

impl Files {
    async fn test_store(&self, endpoint: &Endpoint) -> Result<String, Fault> {
        let testing = async {
            let lease = self.pool.lease(endpoint).await?;
            let result = lease.store.test().await;
            lease.end(result)
        };
        within(Duration::from_secs(30), Box::pin(testing)).await
    }

    /// Makes a change that must not be repeated, because somebody else collects or replaces the files.
    async fn at_most_once(
        &self,
        call: &Call,
        change: impl Future<Output = Result<Reply, Fault>>,
    ) -> Result<Reply, Fault> {
        let unknown = |reason: &str| {
            Fault::unknown(format!(
                "{reason}. The step may have taken effect: ask the other side before you run it again"
            ))
        };
        if call.may_have_run {
            return Err(unknown("the result of an earlier attempt is lost"));
        }
        // A store that is down from the beginning leaves no doubt.
        let begun = Instant::now();
        let time_left = || call.timeout.saturating_sub(begun.elapsed());
        let removes = ["move", "delete"].contains(&&*call.function);
        for (endpoint, needs_base) in [(&call.endpoint, removes), (&call.second, false)] {
            if let Some(endpoint) = endpoint {
                check_base(
                    within(time_left(), self.test_store(endpoint)).await,
                    needs_base,
                )?;
            }
        }
        within(time_left(), change)
            .await
            .map_err(|fault| match fault.verdict {
                Verdict::Retry => unknown(&fault.message),
                // The target may be written already.
                Verdict::Expired if call.function == "move" => unknown(&fault.message),
                _ => fault,
            })
    }
}

impl Connector for Files {
    async fn run(&self, call: &Call) -> Result<Reply, Fault> {
        let pool = &self.pool;
        let running = async {
            match call.function.as_str() {
                "list" => list::list(pool, call).await,
                "read" => read::read(pool, call).await,
                "write" => write::write(pool, call).await,
                "copy" | "move" => write::transfer(pool, call).await,
                "delete" => write::delete(pool, call).await,
                _ => Err(Fault::field(
                    "function",
                    "must be `list`, `read`, `write`, `copy`, `move` or `delete`",
                )),
            }
        };
        let attempt = async {
            if call.is_idempotent || ["list", "read"].contains(&&*call.function) {
                return within(call.timeout, Box::pin(running)).await;
            }
            self.at_most_once(call, Box::pin(running)).await
        };
        self.parsers.attempt(call.tier, Box::pin(attempt)).await
    }

    async fn test(&self, endpoint: &Endpoint) -> Result<String, Fault> {
        // Each test has a connector of its own, so the turns must belong to the process.
        static PARSERS: LazyLock<Parsers> = LazyLock::new(Parsers::default);
        let testing = Box::pin(self.test_store(endpoint));
        PARSERS.attempt(Tier::default(), testing).await
    }
}

impl Pieces for Files {
    async fn piece(
        &self,
        endpoint: &Endpoint,
        path: &str,
        offset: u64,
        bytes_max: usize,
        timeout: Duration,
    ) -> Result<Piece, Fault> {
        let path = FilePath::parse("path", path)?;
        let reading = async {
            let lease = self.pool.lease(endpoint).await?;
            let result = lease.store.read(&path, offset, bytes_max).await;
            lease.end(result)
        };
        let (bytes, state) = within(timeout, Box::pin(reading)).await?;
        Ok(Piece {
            bytes,
            size: state.size,
            fingerprint: state.fingerprint(),
            version: state.version(),
        })
    }
}

/// Judges the test of a store. A lasting refusal does not count, because not every account may look at its base.
fn check_base(tested: Result<String, Fault>, must_exist: bool) -> Result<(), Fault> {
    match tested {
        Err(fault) if fault.verdict != Verdict::Failed => Err(fault),
        Err(fault) if must_exist && fault.code == faults::FOLDER_NOT_FOUND => Err(fault),
        _ => Ok(()),
    }
}

async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| {
        let message = format!("the store has not finished after {timeout:?}; a large file needs a longer `timeout`");
        Err(Fault::new(Verdict::Retry, "FILE_TIMED_OUT", message))
    })
}

/// Runs work that waits for a disk or computes for long.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| Err(faults::store(Verdict::Retry, "the work was interrupted")))
}

/// Reads a field for which null means the default.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Reads a field for which null must not count as missing.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}
