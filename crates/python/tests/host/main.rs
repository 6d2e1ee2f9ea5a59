//! Runs workflows with the `python3` of this machine, most of them without a sandbox.

mod attacks;
mod contract;
mod durable;
#[cfg(target_os = "linux")]
mod escapes;
#[cfg(target_os = "linux")]
mod javascript;
mod packages;
mod runs;
#[cfg(target_os = "linux")]
mod sandbox;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rustix::process::Pid;
use serde_json::{Map, Value};
use tempfile::TempDir;
use tidemill_python::{
    Call, Code, Environment, Host, HostOptions, Kind, Language, Payload, Report, Sandbox,
};

/// A host with an environment that has no packages.
struct Workshop {
    host: Host,
    environment: Environment,
    _folder: TempDir,
}

impl Workshop {
    fn new() -> Self {
        Self::with_checks(false)
    }

    /// Runs the code in the sandbox.
    fn confined() -> Self {
        Self::with(false, env!("CARGO_BIN_EXE_python-launcher"), 0)
    }

    /// With `is_strict`, the host checks files as on the machine of their author.
    fn with_checks(is_strict: bool) -> Self {
        Self::with(is_strict, env!("CARGO_BIN_EXE_python-unconfined"), 0)
    }

    /// `keep_free` is the free space on the disk that others need.
    fn with(is_strict: bool, launcher: &str, keep_free: u64) -> Self {
        // `python3` may be a script that chooses an interpreter with variables that workflows do not get.
        static PYTHON: LazyLock<[PathBuf; 2]> = LazyLock::new(|| {
            let mut python = Command::new("python3");
            python.args([
                "-c",
                "import sys; print(sys.executable); print(sys.base_prefix)",
            ]);
            let output = python.output().expect("python3 is installed");
            let paths = String::from_utf8(output.stdout).expect("UTF-8");
            let (program, folder) = paths.trim().split_once('\n').expect("2 lines");
            [program, folder].map(PathBuf::from)
        });
        let [program, modules] = PYTHON.clone();
        // `/tmp` may be in memory, and the kernel does not count what is written there.
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let environment = folder.path().join("environment");
        std::fs::create_dir(&environment).expect("a folder");
        Self {
            host: Host::new(HostOptions {
                folder: folder.path().to_owned(),
                sandbox: Sandbox {
                    launcher: Some(launcher.into()),
                    is_optional: launcher.ends_with("unconfined"),
                },
                keep_free,
                is_strict,
            }),
            environment: Environment {
                installed_at: std::time::UNIX_EPOCH,
                id: "test".into(),
                reads: vec![environment.clone(), modules],
                folder: environment,
                language: Language::Python,
                program,
                version: "3".into(),
            },
            _folder: folder,
        }
    }

    /// Puts these files with these contents among the packages.
    fn install(&mut self, files: &[(&str, &str)]) {
        let environment = &mut self.environment;
        let mut venv = Command::new(&environment.program);
        venv.args(["-m", "venv", "--without-pip"]);
        let created = venv.arg(&environment.folder).status();
        assert!(created.expect("it runs").success());
        environment.program = environment.folder.join("bin/python");
        let mut versions = std::fs::read_dir(environment.folder.join("lib")).expect("a folder");
        let version = versions.next().expect("one version").expect("readable");
        for (name, content) in files {
            let file = version.path().join("site-packages").join(name);
            std::fs::write(file, content).expect("written");
        }
    }

    async fn call(&self, code: &Code, call: Call) -> Report {
        self.host.call(&self.environment, code, call, &|_| ()).await
    }

    /// Runs a workflow that takes a request with this body.
    async fn run(&self, code: &Code, data: Value) -> Report {
        self.call(code, request(data)).await
    }
}

fn code(source: &str) -> Code {
    Code {
        id: source.into(),
        group: String::new(),
        is_production: true,
        file: "signup.py".into(),
        source: source.into(),
    }
}

fn request(data: Value) -> Call {
    Call {
        durable: Default::default(),
        request: Payload {
            data: data.to_string().into(),
            ..Payload::default()
        },
        settings: Map::new(),
        secrets: Vec::new(),
        declared: Vec::new(),
        time: Duration::from_secs(60),
        memory_mib: 512,
    }
}

/// Returns the data of a successful run.
fn data(report: &Report) -> Value {
    let answer = report.result.as_ref().expect("the run succeeds");
    serde_json::from_slice(&answer.payload.data).expect("JSON")
}

/// Returns code and message of a failed run.
fn failure(report: &Report) -> (&'static str, &str) {
    let failure = report.result.as_ref().expect_err("the run fails");
    (failure.code, &failure.message)
}

/// Returns the process with this id.
fn pid(process: &Value) -> Pid {
    let id = process.as_i64().and_then(|id| i32::try_from(id).ok());
    id.and_then(Pid::from_raw).expect("a process id")
}

/// Waits until a process is gone.
async fn wait_for_end(process: &Value) {
    let path = format!("/proc/{process}/stat");
    let since = Instant::now();
    loop {
        // Nobody may have reaped an orphan yet, if this test runs in a container without an init process.
        let stat = std::fs::read_to_string(Path::new(&path)).unwrap_or_default();
        let state = stat.rsplit(") ").next().unwrap_or_default();
        if state.is_empty() || state.starts_with('Z') {
            return;
        }
        assert!(
            since.elapsed().as_secs() < 30,
            "{process} still runs: {stat}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
