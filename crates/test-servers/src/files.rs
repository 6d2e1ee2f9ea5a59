//! Servers for files: OpenSSH for SFTP, and moto for S3.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use tempfile::TempDir;

use crate::free_address;

const START_MAX: Duration = Duration::from_secs(120);
const SSHD: &str = "/usr/sbin/sshd";

/// OpenSSH. The account that runs the test can log in with a key.
pub struct Sshd {
    pub port: u16,
    pub user: String,
    /// The fingerprint of the server's key.
    pub host_key: String,
    /// An empty folder for the files of the test.
    pub folder: PathBuf,
    _running: Running,
    home: TempDir,
}

impl Sshd {
    /// Starts a server with an ed25519 host key.
    #[must_use]
    pub fn start() -> Self {
        Self::start_with("ed25519", "")
    }

    /// Starts a server with a host key of this type, and with these arguments for its `internal-sftp`.
    #[must_use]
    pub fn start_with(host_key_type: &str, sftp_arguments: &str) -> Self {
        Self::start_configured(host_key_type, sftp_arguments, "")
    }

    /// Like [`start_with`](Self::start_with), with one more line for `sshd_config`.
    #[must_use]
    pub fn start_configured(host_key_type: &str, sftp_arguments: &str, option: &str) -> Self {
        assert!(
            Path::new(SSHD).exists(),
            "install the package openssh-server"
        );
        // Only root needs this folder, and only root can create it.
        let _ = fs::create_dir_all("/run/sshd");
        let home = tempfile::tempdir().expect("a temporary folder");
        let (key, folder) = (home.path().join("host"), home.path().join("files"));
        fs::create_dir(&folder).expect("a folder");
        create_key(&key, host_key_type);
        let printed = output(Command::new("ssh-keygen").arg("-lf").arg(&key));
        // A program other than the tests may take the port before the server does.
        for _ in 0..5 {
            let port = free_address().port();
            let (path, config) = (home.path().display(), home.path().join("config"));
            let text = format!(
                "ListenAddress 127.0.0.1:{port}\nHostKey {path}/host\nAuthorizedKeysFile {path}/user.pub\n\
                 PidFile none\nStrictModes no\nUsePAM no\nSubsystem sftp internal-sftp {sftp_arguments}\n{option}\n"
            );
            fs::write(&config, text).expect("a configuration");
            if let Some((running, _)) = Running::start(
                SSHD,
                &["-De", "-f", &config.to_string_lossy()],
                "Server listening",
            ) {
                return Self {
                    port,
                    user: output(Command::new("id").arg("-un")),
                    host_key: printed.split(' ').nth(1).expect("a fingerprint").to_owned(),
                    folder,
                    _running: running,
                    home,
                };
            }
        }
        panic!("sshd does not start");
    }

    /// Creates a private key of this type, such as `ed25519`. From now on, the server accepts only this key.
    #[must_use]
    pub fn new_key(&self, key_type: &str) -> String {
        let path = self.home.path().join("user");
        let _ = fs::remove_file(&path);
        create_key(&path, key_type);
        fs::read_to_string(path).expect("a key")
    }

    /// Returns the `baseUrl` of [`folder`](Self::folder).
    #[must_use]
    pub fn url(&self) -> String {
        format!("sftp://127.0.0.1:{}{}", self.port, self.folder.display())
    }
}

/// An imitation of S3 with one empty bucket. It accepts all keys, and checks no signature.
pub struct S3 {
    pub port: u16,
    _running: Running,
}

impl S3 {
    pub const BUCKET: &str = "files";

    #[must_use]
    pub fn start() -> Self {
        let program = output(&mut Command::new(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../.ci/s3.sh"
        )));
        let started = Running::start(
            &program,
            &["-H", "127.0.0.1", "-p", "0"],
            "Running on http://127.0.0.1:",
        );
        let (running, rest) =
            started.expect("moto starts; install it with `pip install 'moto[server]'`");
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        let server = Self {
            port: digits.parse().expect("a port"),
            _running: running,
        };
        let answer = server.request("PUT", "");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        server
    }

    /// Sends a request without a body, and returns the whole answer. `rest` follows the name of the bucket.
    #[must_use]
    pub fn request(&self, method: &str, rest: &str) -> String {
        let (port, bucket) = (self.port, Self::BUCKET);
        let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("moto listens");
        socket.set_read_timeout(Some(START_MAX)).expect("a timeout");
        let head = format!(
            "{method} /{bucket}{rest} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\nContent-Length: 0\r\n\r\n"
        );
        socket.write_all(head.as_bytes()).expect("moto reads");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).expect("moto answers");
        answer
    }

    /// Returns the `endpoint` of a connection.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }
}

struct Running(Child);

impl Running {
    /// Waits until the program logs `ready`, and returns the rest of that line. Returns `None` if it ends before.
    fn start(program: &str, arguments: &[&str], ready: &'static str) -> Option<(Self, String)> {
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", program])
            .args(arguments);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut running = Self(command.spawn().expect("install the package util-linux"));
        let log = BufReader::new(running.0.stderr.take().expect("a pipe"));
        // Only the first such line is needed.
        let (sender, receiver) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                eprintln!("{line}");
                if let Some((_, rest)) = line.split_once(ready) {
                    let _ = sender.try_send(rest.to_owned());
                }
            }
        });
        Some((running, receiver.recv_timeout(START_MAX).ok()?))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn create_key(path: &Path, key_type: &str) {
    let mut command = Command::new("ssh-keygen");
    command
        .args(["-q", "-N", "", "-t", key_type, "-f"])
        .arg(path);
    if key_type == "rsa" {
        // The default size takes seconds.
        command.args(["-b", "2048"]);
    }
    output(&mut command);
}

fn output(command: &mut Command) -> String {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
