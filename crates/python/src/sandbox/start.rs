//! A process that a [`Sandbox`](super::Sandbox) has started confines itself, and becomes another program.

use std::{
    convert::Infallible,
    env,
    ffi::OsString,
    fs,
    io::{self, Write as _},
    os::{
        fd::{AsRawFd as _, RawFd},
        unix::process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use nix::sys::signal::SigSet;
use rustix::{
    io::dup,
    process::{
        Resource, Rlimit, Signal, getpid, getppid, getrlimit, nice, set_child_subreaper,
        set_parent_process_death_signal, setrlimit,
    },
    thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_no_new_privs},
};
use tidemill_types::limits::{PYTHON_PROCESS_FILES_MAX, PYTHON_WRITTEN_BYTES_MAX};

use super::{KEEPER, NAME, Program, calls, files, keeper};
use crate::watch::{STEPS_BELOW_NODE, threads_max};

/// If memory runs out, the kernel ends these processes before the server, which starts them with its own value.
const OOM_SCORE: &str = "500";
/// Follows the reason why nothing confines a program.
const UNCONFINED: &str = "So other people's code could read the keys of this machine. Use a kernel with Landlock \
                          (Linux 5.13 or later, with `landlock` in /sys/kernel/security/lsm). Or accept the risk: set \
                          `insecure_no_sandbox = true` in [python] of the node's configuration, or start `tidemill \
                          worker python` with --insecure-no-sandbox";

/// Maximum number of open files of each process. Those that start runs need one for each run.
pub(crate) const FILES_MAX: u64 = 4_096;
/// Only production gets the last one in this number of the threads of code. The watch must still be able to see too many
/// threads of the others, so this part is smaller than the quarter that it leaves (`watch/total.rs`).
const THREADS_PER_RESERVED: u64 = 8;

/// Called first in `main`. Returns `None` unless a [`Sandbox`](super::Sandbox) has started this process. Otherwise, the
/// process confines itself and becomes another program. It returns only if this has failed.
pub fn enter() -> Option<io::Error> {
    enter_as(true)
}

/// Does the same as [`enter`], but gives up no rights. For tests.
pub fn enter_unconfined() -> Option<io::Error> {
    enter_as(false)
}

fn enter_as(confines: bool) -> Option<io::Error> {
    let mut arguments = env::args_os().skip(1);
    let role = arguments.next()?;
    if role != NAME && role != KEEPER {
        return None;
    }
    let Some(start) = Start::read(arguments) else {
        let by_hand = "only Tidemill itself uses this";
        return Some(io::Error::new(io::ErrorKind::InvalidInput, by_hand));
    };
    let Err(error) = inherited().and_then(|inherited| {
        if role == KEEPER {
            keeper::keep(start, &inherited)
        } else {
            // Code must get neither the ports of the node nor the files that were open when the node was started.
            close(&inherited);
            start.run(confines)
        }
    });
    Some(error)
}

/// Returns the descriptors that this process has inherited besides its standard streams.
fn inherited() -> io::Result<Vec<RawFd>> {
    let folder = Path::new("/proc/self/fd");
    let names = fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name()));
    let mut names: Vec<OsString> = names.collect::<io::Result<_>>()?;
    // The list itself was open too, and is closed now. Another file may get its number.
    names.retain(|name| {
        let found = fs::symlink_metadata(folder.join(name));
        !found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    });
    let open = names.iter().filter_map(|name| name.to_str()?.parse().ok());
    Ok(open.filter(|descriptor: &RawFd| *descriptor > 2).collect())
}

/// Closes descriptors that nothing in this process owns.
pub(super) fn close(descriptors: &[RawFd]) {
    for &descriptor in descriptors {
        // Linux closes it even if it reports an error.
        let _ = nix::unistd::close(descriptor);
    }
}

/// The data that a process needs to become a confined program.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Start {
    /// The process that keeps this one, which ends with it. 0 if there is none.
    pub(super) keeper: u32,
    pub(super) is_optional: bool,
    pub(super) program: Program,
}

impl Start {
    pub(super) fn write(self) -> Vec<OsString> {
        let Program {
            path,
            arguments,
            reads,
            writes,
            is_kept,
            gets_report,
            is_run,
            installs,
            leaves_threads,
        } = self.program;
        let mut words: Vec<OsString> = vec![self.keeper.to_string().into()];
        let flags = [
            self.is_optional,
            is_kept,
            gets_report,
            is_run,
            installs,
            leaves_threads,
        ];
        words.extend(flags.map(|is_so| is_so.to_string().into()));
        for paths in [reads, writes] {
            words.push(paths.len().to_string().into());
            words.extend(paths.into_iter().map(OsString::from));
        }
        words.push(path.into());
        words.extend(arguments);
        words
    }

    /// Reads what [`write`](Self::write) has written.
    pub(super) fn read(mut words: impl Iterator<Item = OsString>) -> Option<Self> {
        let keeper = words.next()?.to_str()?.parse().ok()?;
        let is_optional = words.next()?.to_str()?.parse().ok()?;
        let is_kept = words.next()?.to_str()?.parse().ok()?;
        let gets_report = words.next()?.to_str()?.parse().ok()?;
        let is_run = words.next()?.to_str()?.parse().ok()?;
        let installs = words.next()?.to_str()?.parse().ok()?;
        let leaves_threads = words.next()?.to_str()?.parse().ok()?;
        let mut paths = || {
            let count: usize = words.next()?.to_str()?.parse().ok()?;
            Some(words.by_ref().take(count).map(PathBuf::from).collect())
        };
        let (reads, writes) = (paths()?, paths()?);
        Some(Self {
            keeper,
            is_optional,
            program: Program {
                path: words.next()?.into(),
                arguments: words.collect(),
                reads,
                writes,
                is_kept,
                gets_report,
                is_run,
                installs,
                leaves_threads,
            },
        })
    }

    /// Becomes the program. Returns only after an error.
    fn run(self, confines: bool) -> io::Result<Infallible> {
        let path = self.program.path.clone();
        self.become_program(confines)
            .map_err(|error| io::Error::other(format!("cannot start {}: {error}", path.display())))
    }

    fn become_program(self, confines: bool) -> io::Result<Infallible> {
        let program = self.program;
        // The process that keeps this one has blocked them.
        SigSet::all().thread_unblock()?;
        if self.keeper != 0 {
            end_with(self.keeper)?;
        }
        // Only the processes below a runner of Python are watched, not the other children of its keeper. The runner itself
        // would do this too late: Python runs the `.pth` files of packages first.
        if program.gets_report && !program.is_run {
            set_child_subreaper(Some(getpid()))?;
        }
        // Code must not keep the node from its work.
        nice(STEPS_BELOW_NODE)?;
        // Not every system allows this, and the program works without it.
        // Unlike `fs::write`, this cannot create a file, so the keeper does not hold it.
        let score = fs::File::options()
            .write(true)
            .open("/proc/self/oom_score_adj");
        drop(score.and_then(|mut score| score.write_all(OOM_SCORE.as_bytes())));
        limit_resources(&program);
        if program.is_run {
            lower(Resource::Nofile, PYTHON_PROCESS_FILES_MAX);
        }
        // The sandbox no longer allows this.
        give_up_privileges()?;
        let confined = if confines {
            confine(&program)
        } else {
            Err("it is switched off".to_owned())
        };
        let enforced = match confined {
            Ok(enforced) => enforced.to_owned(),
            Err(reason) if self.is_optional => format!("none: {reason}"),
            Err(reason) => {
                let message = format!("nothing confines it here: {reason}. {UNCONFINED}");
                return Err(io::Error::other(message));
            }
        };
        let mut command = Command::new(&program.path);
        command.args(&program.arguments);
        if program.gets_report {
            command.arg(enforced).args(files::readable(&program));
        }
        // Children of the code inherit standard input, so the socket of the host must be another descriptor. Node.js closes it
        // for them.
        let host = program.is_run.then(|| dup(io::stdin())).transpose()?;
        if let Some(host) = &host {
            command
                .env("TIDEMILL_HOST_SOCKET", host.as_raw_fd().to_string())
                .stdin(Stdio::null());
        }
        Err(command.exec())
    }
}

/// Gives up the rights that the program does not need. Returns what the runner reports: with `files`, it also asks the
/// host to send its signals.
fn confine(program: &Program) -> Result<&'static str, String> {
    let limits_signals = files::confine(program)?;
    let restricted = calls::restrict(!limits_signals);
    restricted.map_err(|reason| format!("the kernel does not filter system calls: {reason}"))?;
    Ok(if limits_signals {
        "files, signals"
    } else {
        "files"
    })
}

/// Takes the privileges of root from this process and from everything that it starts. With them, code could create a
/// device to read the disk, or read the memory of other runs.
fn give_up_privileges() -> io::Result<()> {
    let held = capabilities(None)?.permitted;
    if held.is_empty() {
        return Ok(());
    }
    // Without this, the next program of root would get all privileges again.
    set_no_new_privs(true)?;
    // The environments may be in a folder of another user, such as a volume of a container.
    let kept = held & CapabilitySet::DAC_OVERRIDE;
    set_capabilities(
        None,
        CapabilitySets {
            effective: kept,
            permitted: kept,
            inheritable: CapabilitySet::empty(),
        },
    )?;
    Ok(())
}

/// Limits the open files of each process. The kernel counts descriptors that are on their way through sockets for each
/// user, and compares their number with this limit. So code cannot use up the higher number of the server.
///
/// Lets code start at most half of the processes and threads that the system allows, so that the server can always start
/// its own. All code together shares this number. The kernel does not enforce it for root, but `watch/total.rs` does.
/// Code can reach this number between two looks of the watch, again and again. So other environments get a lower one than
/// production: the kernel compares the same count with the limit of the process that asks.
///
/// The kernel also counts queued signals and POSIX timers for each user, so code gets half of them too. A smaller limit
/// would not protect other runs: the kernel would compare it with the count of all runs together.
///
/// Some systems let users raise priorities. Code may not, because the host lowers those of greedy runs.
///
/// Programs that run users' code cannot write larger files than a run may write in all.
fn limit_resources(program: &Program) {
    let files = getrlimit(Resource::Nofile).maximum;
    lower(Resource::Nofile, files.unwrap_or(FILES_MAX).min(FILES_MAX));
    for nothing in [Resource::Core, Resource::Nice, Resource::Rtprio] {
        lower(nothing, 0);
    }
    if program.is_kept && !program.installs {
        lower(Resource::Fsize, PYTHON_WRITTEN_BYTES_MAX);
    }
    let threads = threads_max();
    let left = if program.leaves_threads {
        threads / THREADS_PER_RESERVED
    } else {
        0
    };
    lower(Resource::Nproc, threads - left);
    if let Some(most) = getrlimit(Resource::Sigpending).current {
        lower(Resource::Sigpending, most / 2);
    }
}

fn lower(kind: Resource, most: u64) {
    let limit = Rlimit {
        current: Some(most),
        maximum: Some(most),
    };
    // An error means that there is a lower limit already.
    let _ = setrlimit(kind, limit);
}

/// Lets the kernel kill this process when the thread that has started it ends.
fn end_with(parent: u32) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let present = getppid().map(|process| process.as_raw_nonzero().get().unsigned_abs());
    if present == Some(parent) {
        return Ok(());
    }
    // It ended before the kernel knew what to do.
    Err(io::Error::other(
        "the process that has started this one has ended",
    ))
}
