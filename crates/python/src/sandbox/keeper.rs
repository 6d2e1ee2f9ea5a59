//! Stays above a program in the sandbox, and ends everything that it has started.
//!
//! This process runs no code of users, and the sandbox lets nobody signal it. All orphans become its children, so none can
//! hide. It ends them when the program has ended, and when the host has closed its socket, also because it was killed. Then
//! nobody else deletes their files, so this process does.
//!
//! It inherits the ports of the node from its worker, and keeps them open until all its code has ended. Otherwise, code could
//! take them after a crash of the node, and get the tokens of clients.

#![allow(
    clippy::disallowed_methods,
    reason = "this process has no runtime, so it may sleep"
)]

use std::{
    convert::Infallible,
    io::{self, Write as _, stderr, stdin, stdout},
    os::fd::{AsFd as _, RawFd},
    process::{Command, exit},
    thread,
    time::Duration,
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::SigSet,
};
use rustix::{
    io::Errno,
    process::{Pid, WaitOptions, WaitStatus, getpid, getppid, set_child_subreaper, wait},
    thread::set_name,
};

use super::{
    NAME, gate,
    start::{Start, close},
};
use crate::{
    remove::remove,
    watch::{cpu_ms_of_children, end_all_children},
};

/// This program.
const PROGRAM: &str = "/proc/self/exe";
/// Time for killed processes to end.
const PAUSE: Duration = Duration::from_millis(1);

/// Starts the program, and ends with its exit status. Returns only after an error.
pub(super) fn keep(mut start: Start, inherited: &[RawFd]) -> io::Result<Infallible> {
    // Service managers may signal all processes, but only the host decides when to end.
    SigSet::all().thread_block()?;
    set_child_subreaper(Some(getpid()))?;
    let (host, folders) = (getppid(), start.program.writes.clone());
    // A name of its own, so that nobody ends it by the name of the server.
    let _ = set_name(c"python-keeper");
    start.keeper = std::process::id();
    let is_run = start.program.is_run;
    let mut command = Command::new(PROGRAM);
    // The standard output is the leash of a run, or the lock of an environment. The program gets neither.
    if is_run || start.program.installs {
        command.stdout(stderr());
    }
    gate::guard(folders.clone())?;
    let child = command.arg(NAME).args(start.write()).spawn()?;
    thread::Builder::new().spawn(|| {
        has_host_ended(PollTimeout::NONE);
        end_all_children();
    })?;
    let status = wait_for(Pid::from_child(&child))?;
    // A process may start while others are killed. The next round kills it.
    while wait_for_ended() {
        end_all_children();
        thread::sleep(PAUSE);
    }
    // Deleting files can take seconds, and the next node may be waiting for the ports.
    close(inherited);
    if is_run {
        // An error means that the host is no longer interested.
        let _ = report(status);
    }
    if getppid() != host {
        for folder in folders {
            // After an error, the next host deletes it.
            let _ = remove(&folder);
        }
    }
    // A program that was killed at the wish of the host has not failed.
    let killed = i32::from(!has_host_ended(PollTimeout::ZERO));
    exit(status.exit_status().unwrap_or(killed));
}

/// Tells the host how a run has ended, as a runner of Python does on the leash (`process.rs`).
fn report(status: WaitStatus) -> io::Result<()> {
    let signal = status.terminating_signal().map(|signal| -signal);
    let status = signal.or(status.exit_status()).unwrap_or_default();
    let cpu_ms = u32::try_from(cpu_ms_of_children()).unwrap_or(u32::MAX);
    // The host has seen the memory itself.
    let parts = [status.cast_unsigned(), cpu_ms, 0].map(u32::to_be_bytes);
    stdout().write_all(parts.as_flattened())?;
    stdout().flush()
}

/// Returns whether the host closes the other end of the standard input within this time. Bytes there are for the program.
fn has_host_ended(within: PollTimeout) -> bool {
    let input = stdin();
    // The end is always reported.
    let mut waits = [PollFd::new(input.as_fd(), PollFlags::empty())];
    loop {
        match poll(&mut waits, within) {
            Err(nix::errno::Errno::EINTR) => {}
            ready => return ready != Ok(0),
        }
    }
}

/// Waits for the end of a child, and for those of all orphans until then.
fn wait_for(child: Pid) -> io::Result<WaitStatus> {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((ended, status))) if ended == child => return Ok(status),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Removes all ended children. Returns whether there are others.
fn wait_for_ended() -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}
