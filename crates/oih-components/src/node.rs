//! Finds Node and npm.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tidemill_python::sandbox::{
    CERTIFICATES_OF_NODE, Launch, certificates_of_node, node_prefix, node_reads,
};
use tokio::{process::Command, time::timeout};

/// The oldest major version that the runner works with. Components run unmodified, and may use what later versions have removed.
const VERSION_MIN: u32 = 20;
/// Maximum time in which Node reports its version.
const ANSWER: Duration = Duration::from_secs(60);

/// An installation of Node.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The program itself. The one on the `PATH` may be the script of a version manager.
    pub(crate) path: PathBuf,
    pub(crate) version: String,
    /// The bytes that its processes leave free on the disk.
    keep_free: u64,
}

impl Node {
    pub(crate) async fn find(program: &Path, keep_free: u64) -> Result<Self, String> {
        let mut command = Command::new(program);
        command.args(["-p", "process.versions.node + ' ' + process.execPath"]);
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let problem = |reason: String| {
            let program = program.display();
            format!("components need Node {VERSION_MIN} or later, but `{program}` {reason}")
        };
        let output = timeout(ANSWER, output).await;
        let output = output.map_err(|_| problem("does not answer".into()))?;
        let output = output.map_err(|error| problem(format!("does not start: {error}")))?;
        if !output.status.success() {
            let hint = "Under systemd, it needs `MemoryDenyWriteExecute=no`";
            return Err(problem(format!("has ended with {}. {hint}", output.status)));
        }
        let text = String::from_utf8_lossy(&output.stdout);
        let (version, path) = text.trim_end().split_once(' ').unwrap_or_default();
        match version
            .split('.')
            .next()
            .and_then(|major| major.parse().ok())
        {
            Some(VERSION_MIN..) => Ok(Self {
                path: path.into(),
                version: version.to_owned(),
                keep_free,
            }),
            _ => Err(problem(format!("has the version {version:?}"))),
        }
    }

    /// Returns the script of npm: the one that came with this Node, or else the one on the `PATH`. Blocks.
    pub(crate) fn npm(&self) -> Option<PathBuf> {
        let own = node_prefix(&self.path).join("lib/node_modules/npm/bin/npm-cli.js");
        let path = env::var_os("PATH").unwrap_or_default();
        let others = env::split_paths(&path).map(|folder| folder.join("npm"));
        let mut files = [own]
            .into_iter()
            .chain(others)
            .filter_map(|file| file.canonicalize().ok());
        files.find(|file| file.ends_with("npm-cli.js"))
    }

    /// Returns how to start Node in the folder `work`. It gets no variable that could contain a secret of the worker.
    pub(crate) fn launch(&self, work: &Path, arguments: Vec<OsString>) -> Launch {
        let mut path = OsString::from(self.path.parent().unwrap_or(Path::new("/bin")));
        path.push(":/usr/local/bin:/usr/bin:/bin");
        let mut variables = vec![
            ("PATH", path),
            ("LANG", "C.UTF-8".into()),
            ("NODE_ENV", "production".into()),
        ];
        let mut reads = node_reads(&self.path);
        if let Some(file) = certificates_of_node() {
            reads.push(file.clone());
            variables.push((CERTIFICATES_OF_NODE, file.into()));
        }
        Launch {
            path: self.path.clone(),
            arguments,
            variables,
            reads,
            work: work.to_owned(),
            current: work.to_owned(),
            memory_mib: None,
            keep_free: self.keep_free,
        }
    }
}
