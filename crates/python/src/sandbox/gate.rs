//! Keeps code from using up the files (inodes) of a disk.
//!
//! Code can create them faster than anybody counts and deletes them, and the store ends the node if it cannot create a file. So the
//! kernel holds each call that may create one until the keeper has looked at the disk: see seccomp_unotify(2). The keeper reads no
//! argument of the call, so code cannot change one after the check.
//!
//! When files become scarce, the keeper answers slowly. That fails nobody, and gives the host time to end the code with the most files
//! (`watch/disk/share.rs`). The keeper refuses only the last ones.

#![allow(
    clippy::disallowed_methods,
    reason = "this process has no runtime, so it may sleep"
)]

use std::{
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::PathBuf,
    thread,
    time::Duration,
};

use rustix::{process::nice, thread::set_no_new_privs};
use seccompy::{
    FilterWithListenerFlags, ReceiveNotificationError, continue_syscall, fail_syscall,
    receive_notification, send_response, set_filter_with_listener,
};

use super::calls;
use crate::watch::{STEPS_BELOW_NODE, Supply};

/// Time for each new file while they are scarce.
const PAUSE: Duration = Duration::from_millis(2);
#[allow(clippy::cast_possible_truncation, reason = "the number is 28")]
const NO_SPACE: u16 = libc::ENOSPC.unsigned_abs() as u16;

/// Holds the calls of this thread, and of everything that it starts, which may create files in these folders.
///
/// Does nothing if the kernel refuses. It allows only one such listener for a process, and some containers have their own.
pub(super) fn guard(folders: Vec<PathBuf>) -> io::Result<()> {
    let Some(listener) = listen() else {
        return Ok(());
    };
    thread::Builder::new().spawn(move || answer(&listener, &folders))?;
    Ok(())
}

fn listen() -> Option<OwnedFd> {
    let filter = calls::creations().ok()?;
    set_no_new_privs(true).ok()?;
    let install = |ignore_non_fatal_signals| {
        let flags = FilterWithListenerFlags {
            ignore_non_fatal_signals,
            ..FilterWithListenerFlags::default()
        };
        set_filter_with_listener(flags, &filter).ok()
    };
    // Before Linux 5.19, each signal with a handler interrupts a call that waits for its answer.
    install(true).or_else(|| install(false))
}

/// Returns only after an error. The listener is closed then, and the kernel refuses all these calls.
fn answer(listener: &OwnedFd, folders: &[PathBuf]) {
    // Code can keep this thread busy. On Linux, this changes only the priority of the thread.
    let _ = nice(STEPS_BELOW_NODE);
    let supply = || folders.iter().map(|folder| Supply::of(folder)).min();
    loop {
        let call = match receive_notification(listener.as_raw_fd()) {
            Ok(call) => call,
            Err(
                ReceiveNotificationError::Interrupted
                | ReceiveNotificationError::Unknown(libc::EINTR),
            ) => continue,
            Err(ReceiveNotificationError::Unknown(_)) => return,
        };
        let mut left = supply();
        if left != Some(Supply::Plenty) {
            thread::sleep(PAUSE);
            // Other keepers may have given the rest away in the meantime.
            left = supply();
        }
        let answer = match left {
            Some(Supply::UsedUp) => fail_syscall(call, NO_SPACE),
            _ => continue_syscall(call),
        };
        // An error means that the caller no longer waits.
        let _ = send_response(listener.as_raw_fd(), answer);
    }
}
