//! Starts Python, Node.js, and the programs that handle packages, with as few rights as possible.
//!
//! A process can restrict only itself, so our own program starts first: [`enter`] confines it, and then it becomes the
//! other program. Everything that this program starts stays confined. `files` uses Landlock, and leaves out rules that the
//! kernel does not know. `calls` allows the system calls that programs need. `keeper` stays outside, and ends everything
//! that the program has started. With `gate`, it also decides whether the program may create a file.

mod calls;
mod files;
mod gate;
mod keeper;
mod kept;
mod node;
mod start;

use std::{
    env,
    ffi::{OsStr, OsString},
    fs, io,
    net::Shutdown,
    os::{
        fd::OwnedFd,
        unix::{fs::MetadataExt as _, net::UnixStream, process::CommandExt as _},
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

pub(crate) use self::start::FILES_MAX;
use self::start::Start;
pub use self::{
    files::system_folder_of,
    kept::{Kept, Launch, Stop, remove_folder},
    node::{WITHOUT_PROGRAMS, node_prefix, node_reads},
    start::{enter, enter_unconfined},
};
use crate::{
    Environment, Language,
    watch::{self, Allowance, Place, Watched},
};

/// Some interpreters, such as those from conda-forge, have their own OpenSSL and need these files. The rest of `ssl` may hold
/// private keys.
pub(crate) const OPENSSL_PARTS: [&str; 4] = [
    "ssl/openssl.cnf",
    "ssl/cert.pem",
    "ssl/cacert.pem",
    "ssl/certs",
];
/// The first argument of a process that becomes a program in the sandbox.
const NAME: &str = "in-sandbox";
/// The first argument of a process that starts such a process, and ends everything that it starts.
const KEEPER: &str = "keep-sandbox";
/// Names a file with the certificates that programs trust.
const CERTIFICATES: &str = "SSL_CERT_FILE";
/// The package `requests` only knows this name for the same file.
const CERTIFICATES_OF_REQUESTS: &str = "REQUESTS_CA_BUNDLE";
/// Node.js trusts the certificates in this file besides its own.
pub const CERTIFICATES_OF_NODE: &str = "NODE_EXTRA_CA_CERTS";
/// git ends if `/etc/gitconfig` exists and cannot be read. That file may contain tokens, so git must skip it.
const WITHOUT_GITCONFIG: &str = "GIT_CONFIG_NOSYSTEM";
/// The variables that code gets, besides the addresses of proxies. All others could contain secrets of the server.
const VARIABLES: [&str; 2] = ["TZ", CERTIFICATES];
/// The variables with addresses of proxies, which may contain passwords.
const PROXIES: [&str; 8] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
];

/// How the processes with other people's code are confined.
#[derive(Clone, Debug)]
pub struct Sandbox {
    /// The program that calls [`enter`] first. Without it, there is no sandbox, so this is for tests.
    pub launcher: Option<PathBuf>,
    /// Whether code may run on machines that cannot confine it. It can then do whatever this process can.
    pub is_optional: bool,
}

/// A program that other people's code may control.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Program {
    /// The program itself. It may read this file.
    pub(crate) path: PathBuf,
    pub(crate) arguments: Vec<OsString>,
    /// Files and folders that it may read, besides those of the system.
    pub(crate) reads: Vec<PathBuf>,
    /// Files and folders that it may read and change.
    pub(crate) writes: Vec<PathBuf>,
    /// Whether everything that the program starts ends as soon as this process closes the other end of its standard input,
    /// if that is a socket. It also ends with the program. If this process was killed, the keeper then deletes `writes`.
    pub(crate) is_kept: bool,
    /// Whether the program gets further arguments: what the sandbox enforces, or `none: ` with the reason, and then the paths
    /// that it may read.
    pub(crate) gets_report: bool,
    /// Whether the program is kept, and is a single run. It then has the open files of a run, and prints everything to
    /// stderr, because its keeper reports its end on stdout.
    pub(crate) is_run: bool,
    /// Whether the program installs packages, whose files may be larger than those of a run. If it is kept, it prints
    /// everything to stderr.
    pub(crate) installs: bool,
    /// Whether the program leaves the last threads to the code of production.
    pub(crate) leaves_threads: bool,
}

/// A command that runs in the sandbox. It can only be started with limits for everything that it starts.
pub(crate) struct Confined {
    command: Command,
    is_kept: bool,
    written_bytes_max: Option<u64>,
    keep_free: Option<u64>,
    /// The folders in which it may write.
    writes: Vec<PathBuf>,
}

impl Confined {
    /// Returns the command, to set its variables, its streams and its folder.
    pub(crate) fn edit(&mut self) -> &mut Command {
        &mut self.command
    }

    /// Sets the maximum number of bytes that the program may write, if its allowance permits more. It ends earlier when the disk
    /// has only `keep_free` bytes left, because others write at the same time.
    pub(crate) const fn limit_written(&mut self, bytes: u64, keep_free: u64) {
        self.written_bytes_max = Some(bytes);
        self.keep_free = Some(keep_free);
    }

    /// Keeps a file open until the program has ended, even if this process is killed.
    pub(crate) fn hold(&mut self, lock: Stdio) {
        if self.is_kept {
            self.command.stdout(lock);
        } else {
            self.command.stdin(lock);
        }
    }

    /// Returns whether the command starts a process that starts the program, and ends after everything below it.
    pub(crate) const fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// Starts the program. The files in `place` count for it.
    pub(crate) fn spawn(
        mut self,
        allowance: Allowance,
        place: Option<Place>,
    ) -> io::Result<(Child, Watched)> {
        let child = self.command.spawn()?;
        let watched = watch::begin(child.id(), allowance, place);
        Ok((child, watched))
    }

    /// Starts a program that is killed when the result is dropped. It prints into pipes, but a kept one has none for stdout.
    pub(crate) fn spawn_async(
        self,
        mut allowance: Allowance,
    ) -> io::Result<(tokio::process::Child, Watched, Option<UnixStream>)> {
        if let Some(bytes) = self.written_bytes_max {
            allowance = allowance.with_written(bytes);
        }
        let mut command = tokio::process::Command::from(self.command);
        let leash = if self.is_kept {
            // Nobody kills the keeper: it must live until it has ended everything below it.
            allowance = allowance.with_keeper();
            let (leash, remote) = UnixStream::pair()?;
            // A program that reads its input must find the end. The keeper waits until both directions are closed.
            leash.shutdown(Shutdown::Write)?;
            command.stdin(OwnedFd::from(remote));
            Some(leash)
        } else {
            command.stdout(Stdio::piped()).kill_on_drop(true);
            None
        };
        let child = command.stderr(Stdio::piped()).spawn()?;
        let id = child.id().expect("nobody has waited for its end");
        let watched = watch::begin(id, allowance, None);
        watched.limit_disks(self.writes, self.keep_free);
        Ok((child, watched, leash))
    }

    /// Wraps a program of the system that runs no code of users, so it needs no sandbox.
    pub(crate) const fn without_sandbox(command: Command) -> Self {
        Self {
            command,
            is_kept: false,
            written_bytes_max: None,
            keep_free: None,
            writes: Vec::new(),
        }
    }
}

impl Sandbox {
    /// Returns the command that runs a program in the sandbox. The program gets no variables of this process.
    pub(crate) fn command(&self, program: Program) -> Confined {
        let is_kept = program.is_kept && self.launcher.is_some();
        let writes = program.writes.clone();
        let mut command = match &self.launcher {
            Some(launcher) => {
                let role = if program.is_kept { KEEPER } else { NAME };
                let start = Start {
                    keeper: 0,
                    is_optional: self.is_optional,
                    program,
                };
                let mut command = Command::new(launcher);
                command.arg(role).args(start.write());
                if is_kept {
                    // A worker kills its own group when its node ends. The keeper must survive that.
                    command.process_group(0);
                }
                command
            }
            None => {
                let mut command = Command::new(&program.path);
                command.args(&program.arguments);
                if program.gets_report {
                    command.arg("none: no launcher");
                }
                command
            }
        };
        command.env_clear().env(WITHOUT_GITCONFIG, "1");
        Confined {
            command,
            is_kept,
            written_bytes_max: None,
            keep_free: None,
            writes,
        }
    }

    /// Returns the command that runs code with the program of an environment, in the folder `work`, the only one in
    /// which it may write.
    ///
    /// The code may read the environment, the system's programs, and arguments that are absolute paths. The program gets
    /// further arguments: what the sandbox enforces, or `none: ` with the reason, and then the paths that it may read.
    pub(crate) fn code(
        &self,
        environment: &Environment,
        work: &Path,
        arguments: &[&OsStr],
        is_production: bool,
    ) -> Confined {
        let files = arguments.iter().map(Path::new);
        let files = files.filter(|file| file.is_absolute()).map(Path::to_owned);
        let mut reads = environment.reads.clone();
        reads.extend(env::var_os(CERTIFICATES).map(PathBuf::from));
        let is_node = environment.language == Language::JavaScript;
        let of_node = certificates_of_node().filter(|_| is_node);
        reads.extend(of_node.clone());
        reads.extend(files);
        let mut confined = self.command(Program {
            path: environment.program.clone(),
            arguments: arguments.iter().map(OsString::from).collect(),
            reads,
            writes: vec![work.to_owned()],
            is_kept: true,
            gets_report: true,
            is_run: is_node,
            installs: false,
            leaves_threads: !is_production,
        });
        let command = confined.edit();
        for name in VARIABLES {
            if let Some(value) = env::var_os(name) {
                command.env(name, value);
            }
        }
        if let Some(file) = env::var_os(CERTIFICATES) {
            command.env(CERTIFICATES_OF_REQUESTS, file);
        }
        if let Some(file) = of_node {
            command.env(CERTIFICATES_OF_NODE, file);
        }
        for name in PROXIES {
            if let Ok(value) = env::var(name) {
                command.env(name, without_password(&value));
                if is_node {
                    // Otherwise `fetch` ignores the proxy.
                    command.env("NODE_USE_ENV_PROXY", "1");
                }
            }
        }
        let language = env::var_os("LANG").unwrap_or_else(|| "C.UTF-8".into());
        command.env("LANG", language).env("PATH", path(environment));
        command.env("HOME", work).env("TMPDIR", work);
        // In a group of its own, it does not get the Ctrl-C that is meant for us. We end it.
        command.current_dir(work).process_group(0);
        confined
    }
}

/// Returns the file with further certificates for Node.js, which ignores the usual variable.
#[must_use]
pub fn certificates_of_node() -> Option<PathBuf> {
    let file = env::var_os(CERTIFICATES_OF_NODE).or_else(|| env::var_os(CERTIFICATES));
    file.and_then(|file| std::path::absolute(file).ok())
}

/// Returns the address of a proxy without user and password.
fn without_password(address: &str) -> String {
    let Some((before, host)) = address.rsplit_once('@') else {
        return address.to_owned();
    };
    let scheme = before.split_once("://").map(|(scheme, _)| scheme);
    let scheme = scheme.filter(|scheme| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    scheme.map_or_else(|| host.to_owned(), |scheme| format!("{scheme}://{host}"))
}

/// Returns the server's `PATH`, with the programs of the environment first.
fn path(environment: &Environment) -> OsString {
    let own = environment.program.parent().map(Path::to_owned);
    let path = env::var_os("PATH").unwrap_or_default();
    let others = env::split_paths(&path).filter(|folder| folder.is_absolute());
    env::join_paths(own.into_iter().chain(others)).unwrap_or_default()
}

/// Identifies the files with which the system resolves names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SystemFiles([Option<(u64, u64)>; 2]);

/// Returns the present files. Landlock allows files, not names: when another program replaces one of these files, such as
/// after a change of the network, a process that was started before cannot read the new one.
pub fn system_files() -> SystemFiles {
    SystemFiles(["/etc/resolv.conf", "/etc/hosts"].map(|file| {
        let file = fs::metadata(file).ok()?;
        Some((file.dev(), file.ino()))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment() -> Environment {
        Environment {
            installed_at: std::time::UNIX_EPOCH,
            id: "1".into(),
            folder: "/e".into(),
            language: Language::Python,
            program: "/e/bin/python".into(),
            version: "3.11.7".into(),
            reads: vec!["/e".into(), "/opt/python".into()],
        }
    }

    fn sandbox(launcher: Option<&str>) -> Sandbox {
        Sandbox {
            launcher: launcher.map(PathBuf::from),
            is_optional: false,
        }
    }

    #[test]
    fn launcher_gets_everything_that_it_needs_to_become_python() {
        let arguments = ["-I", "/runner.py", ""].map(OsStr::new);
        let sandbox = sandbox(Some("/proc/self/exe"));
        let mut command = sandbox.code(&environment(), Path::new("/w"), &arguments, false);
        let command = command.edit();
        assert_eq!(command.get_program(), "/proc/self/exe");
        assert_eq!(command.get_current_dir(), Some(Path::new("/w")));
        let mut words = command.get_args().map(OsStr::to_owned);
        assert_eq!(words.next().as_deref(), Some(OsStr::new(KEEPER)));
        let start = Start::read(words).expect("complete");
        assert!(!start.is_optional);
        let program = start.program;
        assert!(program.is_kept && program.gets_report && program.leaves_threads);
        assert_eq!(program.writes, [Path::new("/w")]);
        assert!(program.reads.starts_with(&environment().reads));
        assert!(program.reads.contains(&"/runner.py".into()));
        assert_eq!(program.path, Path::new("/e/bin/python"));
        assert_eq!(program.arguments, arguments);
    }

    #[test]
    fn keeper_of_an_installation_has_its_own_process_group() {
        let program = Program {
            is_kept: true,
            installs: true,
            ..Program::default()
        };
        let mut command = sandbox(Some("/bin/true")).command(program);
        let mut keeper = command.edit().spawn().expect("started");
        let id = rustix::process::Pid::from_child(&keeper);
        // A process that has ended keeps its group until its parent waits for it.
        let id = nix::unistd::Pid::from_raw(id.as_raw_pid());
        let group = nix::unistd::getpgid(Some(id));
        keeper.wait().expect("ended");
        assert_eq!(group, Ok(id));
    }

    #[test]
    fn python_gets_no_other_variables() {
        let sandbox = sandbox(None);
        let mut command = sandbox.code(&environment(), Path::new("/w"), &[OsStr::new("-V")], true);
        let command = command.edit();
        let words: Vec<&OsStr> = command.get_args().collect();
        assert_eq!(words, ["-V", "none: no launcher"]);
        let known = [
            "LANG",
            "PATH",
            "HOME",
            "TMPDIR",
            CERTIFICATES_OF_REQUESTS,
            WITHOUT_GITCONFIG,
        ];
        let known: Vec<&str> = known.into_iter().chain(VARIABLES).chain(PROXIES).collect();
        for (name, value) in command.get_envs() {
            let name = name.to_str().expect("UTF-8");
            assert!(known.contains(&name), "{name}");
            if name == "PATH" {
                let path = value.expect("a value").to_string_lossy();
                assert!(path.starts_with("/e/bin"), "{path}");
            }
        }
    }

    #[test]
    fn python_gets_the_address_of_a_proxy_without_its_password() {
        for (address, expected) in [
            ("http://proxy:3128", "http://proxy:3128"),
            ("http://ada:s3cret@proxy:3128/", "http://proxy:3128/"),
            ("http://ada:p@ss://word@proxy", "http://proxy"),
            ("ada:s3cret@proxy:3128", "proxy:3128"),
            ("ada:s3c://ret@proxy:3128", "proxy:3128"),
            ("localhost,.example.com", "localhost,.example.com"),
        ] {
            assert_eq!(without_password(address), expected);
        }
    }

    #[test]
    fn incomplete_arguments_are_refused() {
        let incomplete: [&[&str]; 4] = [
            &[],
            &["x", "false", "true", "true"],
            &["1", "maybe"],
            &[
                "1", "true", "false", "true", "true", "false", "false", "1", "/a", "1", "/w",
            ],
        ];
        for words in incomplete {
            let words = words.iter().map(OsString::from);
            assert_eq!(Start::read(words), None);
        }
    }
}
