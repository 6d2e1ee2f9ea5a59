//! One process of Node with the runner.

use std::{
    ffi::OsString,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::{Map, Value};
use tidemill_python::sandbox::{Kept, Stop, remove_folder};
use tidemill_sdk::TaskError;
use tidemill_types::limits::COMPLETION_BYTES_MAX;
use tokio::task::spawn_blocking;
use tokio_util::task::TaskTracker;

use crate::{Options, node::Node, packages::Installation};

const RUNNER: &str = include_str!("../runner/runner.cjs");
/// Maximum size of an answer. Its messages are JSON inside JSON, which at most doubles their size.
const ANSWER_BYTES_MAX: usize = 3 * COMPLETION_BYTES_MAX;
/// Let Node reach servers that only know TLS 1.0 or 1.1.
const LEGACY_TLS: [&str; 2] = ["--tls-min-v1.0", "--tls-cipher-list=DEFAULT:@SECLEVEL=0"];
/// Node prints this before it ends for lack of memory.
const NO_MEMORY: &str = "JavaScript heap out of memory";

/// Steps share a process only if all of this is equal, because components keep addresses and tokens in their modules.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Purpose {
    pub(crate) component: PathBuf,
    pub(crate) packages: Option<Installation>,
    /// Each environment has flows of its own.
    pub(crate) flow_id: String,
    /// 0 for a trial. Its draft must not change the modules of the active version.
    pub(crate) flow_version: u32,
    /// The fields and the settings of a trial, because all drafts have the same version.
    pub(crate) draft: Option<(Value, Map<String, Value>)>,
    pub(crate) node: String,
    pub(crate) connection: String,
    /// With new secrets, a process could print former ones, which the log would not hide.
    pub(crate) secrets: [Vec<String>; 2],
    pub(crate) has_legacy_tls: bool,
}

/// Ends with everything that it has started when it is dropped.
pub(crate) struct Process {
    /// `None` only while this is dropped.
    kept: Option<Kept>,
    work: PathBuf,
    endings: TaskTracker,
}

impl Process {
    /// Starts a process. Blocks. `endings` gets the task that waits for its end and deletes its folder.
    pub(crate) fn start(
        purpose: &Purpose,
        node: &Node,
        options: &Options,
        endings: TaskTracker,
    ) -> io::Result<Self> {
        let work = create_work(&options.folder)?;
        let runner = work.join("runner.cjs");
        let mut process = Self {
            kept: None,
            work,
            endings,
        };
        fs::write(&runner, RUNNER)?;
        // Node must collect its garbage before the sandbox kills it.
        let mut arguments = vec![OsString::from(format!(
            "--max-old-space-size={}",
            options.memory_mib * 3 / 4
        ))];
        if purpose.has_legacy_tls {
            arguments.extend(LEGACY_TLS.map(OsString::from));
        }
        let modules = purpose.packages.as_ref().map(|packages| &packages.modules);
        let folders = [&purpose.component].into_iter().chain(modules);
        arguments.push(runner.into());
        arguments.extend(folders.clone().map(OsString::from));
        let mut launch = node.launch(&process.work, arguments);
        launch.reads.extend(folders.cloned());
        launch.current.clone_from(&purpose.component);
        launch.memory_mib = Some(options.memory_mib);
        process.kept = Some(options.sandbox.launch(launch)?);
        Ok(process)
    }

    /// Runs a step. Returns the runner's answer and the log. After an error, the process is useless.
    pub(crate) async fn ask(
        &mut self,
        request: &[u8],
        options: &Options,
    ) -> (Result<Vec<u8>, TaskError>, String) {
        let kept = self.kept.as_mut().expect("it has started");
        let (answer, log) = kept
            .ask(Some(request), ANSWER_BYTES_MAX, options.time_limit)
            .await;
        let answer = answer.map_err(|mut stop| {
            if matches!(stop, Stop::Ended(_)) && log.contains(NO_MEMORY) {
                let message = format!("needed more than {} MiB of memory", options.memory_mib);
                stop = Stop::Excess {
                    is_memory: true,
                    message,
                };
            }
            let code = match stop {
                Stop::Ended(_) => "COMPONENT_CRASHED",
                Stop::Late => "COMPONENT_TIMEOUT",
                Stop::Excess {
                    is_memory: true, ..
                } => "COMPONENT_OUT_OF_MEMORY",
                Stop::Excess { .. } => "COMPONENT_LIMIT",
            };
            let reason = describe(&stop, options.time_limit);
            TaskError::retryable(
                code,
                format!("the component {reason}; it may have done a part of its work"),
            )
        });
        (answer, log)
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.kept.as_mut().is_none_or(Kept::has_ended)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let (kept, work) = (self.kept.take(), std::mem::take(&mut self.work));
        self.endings.spawn(async move {
            if let Some(kept) = kept {
                kept.end().await;
            }
            if let Ok(Err(error)) = spawn_blocking(move || remove_folder(&work)).await {
                tracing::warn!(%error, "cannot delete the temporary files of a component");
            }
        });
    }
}

/// Creates a folder for the temporary files of one program. Blocks.
pub(crate) fn create_work(folder: &Path) -> io::Result<PathBuf> {
    let all = folder.join("work");
    DirBuilder::new().recursive(true).mode(0o700).create(&all)?;
    Ok(tempfile::tempdir_in(all)?.keep())
}

/// Returns the words that follow the name of a program in a sentence.
pub(crate) fn describe(stop: &Stop, time_limit: Duration) -> String {
    match stop {
        Stop::Ended(Some(status)) => format!("has ended with the exit status {status}"),
        Stop::Ended(None) => "was killed".to_owned(),
        Stop::Late => format!("took more than {time_limit:?}"),
        Stop::Excess { message, .. } => message.clone(),
    }
}
