//! PostgreSQL and MariaDB. Each has the database `shop`, which the account `tidemill` owns. Nothing is flushed to disk.

mod mariadb;
mod postgres;

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use crate::free_address;

pub use self::{mariadb::MariaDb, postgres::Postgres};

const USER: &str = "tidemill";
const PASSWORD: &str = "tide-secret";
/// The user and the group `nobody`. Neither database runs as root.
const NOBODY: u32 = 65_534;

/// A certificate and its key, in PEM format.
pub struct ServerCertificate {
    pub certificate: String,
    pub key: String,
}

/// A folder, and the server that runs in it.
struct Server {
    folder: TempDir,
    is_root: bool,
    port: u16,
    child: Option<Child>,
    /// The signal that ends the server at once.
    signal: &'static str,
}

impl Server {
    fn new(signal: &'static str, tls: Option<&ServerCertificate>) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let is_root = folder.path().metadata().expect("its owner").uid() == 0;
        let server = Self {
            folder,
            is_root,
            port: 0,
            child: None,
            signal,
        };
        server.own(server.folder.path());
        if let Some(tls) = tls {
            server.write("server.crt", &tls.certificate);
            server.write("server.key", &tls.key);
        }
        server
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("a new file");
        self.own(self.path(name).as_ref());
    }

    fn own(&self, path: &Path) {
        let mode = if path.is_dir() { 0o700 } else { 0o600 };
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("an own file");
        if self.is_root {
            chown(path, Some(NOBODY), Some(NOBODY)).expect("root may do that");
        }
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("setpriv");
        if self.is_root {
            command
                .args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")])
                .arg("--clear-groups");
        }
        command
            .args(["--pdeathsig", "KILL"])
            .arg(program)
            .current_dir(self.folder.path());
        command
    }

    /// Starts the server and waits until `probe` succeeds. Tries again if another process takes the port first.
    fn start(&mut self, command: impl Fn(&Self) -> Command, probe: impl Fn(&Self) -> Command) {
        let deadline = Instant::now() + Duration::from_secs(120);
        for _ in 0..3 {
            self.port = free_address().port();
            let log = File::create(self.path("log")).expect("a new file");
            let child = command(self)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn();
            self.child = Some(child.expect("setpriv, of the package util-linux"));
            while self
                .child
                .as_mut()
                .is_some_and(|child| matches!(child.try_wait(), Ok(None)))
            {
                if probe(self)
                    .output()
                    .is_ok_and(|output| output.status.success())
                {
                    return;
                }
                assert!(
                    Instant::now() < deadline,
                    "the database did not start: {}",
                    self.log()
                );
                thread::park_timeout(Duration::from_millis(100));
            }
        }
        panic!("the database ended: {}", self.log());
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let Some(child) = &mut self.child else { return };
        if matches!(child.try_wait(), Ok(None)) {
            let _ = Command::new("sh")
                .arg("-c")
                .arg(format!("kill -{} {}", self.signal, child.id()))
                .status();
            let _ = child.wait();
        }
    }
}

/// Finds a program in `folders` or in `PATH`.
fn program(name: &str, folders: Vec<PathBuf>, package: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut files = folders
        .into_iter()
        .chain(std::env::split_paths(&path))
        .map(|folder| folder.join(name));
    files
        .find(|file| file.exists())
        .unwrap_or_else(|| panic!("{name} is missing: install the package {package}"))
}

/// Runs a command that must succeed, and returns its output.
fn output(command: &mut Command) -> String {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout)
        .trim_end_matches('\n')
        .to_owned()
}
