//! Sends signals for the processes of a runner, on kernels that cannot limit whom a process signals (before Linux 6.12).
//!
//! There, the sandbox refuses all signals: code could end or stop the server and the code of others. So the processes
//! ask the host, which signals only what the asking process has started. The kernel tells who asks.

use std::{
    io::{self, IoSliceMut},
    mem::MaybeUninit,
    os::fd::OwnedFd,
};

use nix::unistd::{getpgid, getsid};
use rustix::{
    io::Errno,
    net::{
        AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags,
        SocketFlags, SocketType, recvmsg, send, socketpair, sockopt::set_socket_passcred,
    },
    process::{
        Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal,
        test_kill_process_group,
    },
};

use crate::watch::parent_of;

/// A request has the number of a process, or the negative number of a process group, and that of a signal.
const REQUEST_BYTES: usize = 8;
/// Maximum number of processes between one that asks and the one that gets the signal.
const GENERATIONS_MAX: usize = 100;

/// Returns the host's end and the processes' end of the socket for requests.
pub(crate) fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    let (own, remote) = socketpair(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        SocketFlags::CLOEXEC,
        None,
    )?;
    set_socket_passcred(&own, true)?;
    Ok((own, remote))
}

/// Answers requests until all processes with the other end have ended.
pub(crate) fn serve(socket: &OwnedFd) {
    loop {
        let mut request = [0; REQUEST_BYTES];
        let mut space =
            [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1), ScmCredentials(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut parts = [IoSliceMut::new(&mut request)];
        let received = recvmsg(socket, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC);
        let bytes = match received {
            Ok(message) => message.bytes,
            Err(Errno::INTR) => continue,
            Err(error) => {
                tracing::warn!(%error, "cannot receive requests for signals of Python code");
                return;
            }
        };
        let (mut asker, mut answer) = (None, None);
        for part in control.drain() {
            match part {
                RecvAncillaryMessage::ScmRights(descriptors) => answer = descriptors.last(),
                RecvAncillaryMessage::ScmCredentials(sender) => asker = Some(sender.pid),
                _ => {}
            }
        }
        // An empty message has a sender. The end of the socket has none.
        if bytes == 0 && asker.is_none() {
            return;
        }
        let (Some(asker), Some(answer)) = (asker, answer) else {
            continue;
        };
        let [target, signal] = [0, 4].map(|start| {
            let number = request[start..start + 4].try_into().expect("4 bytes");
            i32::from_ne_bytes(number)
        });
        let code = match signal_for(asker, target, signal) {
            Ok(()) => 0,
            Err(error) => error.raw_os_error(),
        };
        // The process may have sent anything as the place for the answer. This never waits.
        let _ = send(
            &answer,
            &code.to_ne_bytes(),
            SendFlags::DONTWAIT | SendFlags::NOSIGNAL,
        );
    }
}

/// Sends a signal that a process has asked for. Signal 0 only checks whether the target exists.
fn signal_for(asker: Pid, target: i32, signal: i32) -> Result<(), Errno> {
    let signal = match signal {
        0 => None,
        number => Some(Signal::from_named_raw(number).ok_or(Errno::INVAL)?),
    };
    let process = target.checked_abs().and_then(Pid::from_raw);
    let process = process.ok_or(Errno::INVAL)?;
    if target > 0 {
        // With this, the signal cannot reach a later process with the same number.
        let handle = pidfd_open(process, PidfdFlags::empty())?;
        if !has_started(asker, process) {
            return Err(Errno::PERM);
        }
        return signal.map_or(Ok(()), |signal| pidfd_send_signal(&handle, signal));
    }
    if !is_own_group(asker, process) && !has_started(asker, process) {
        return Err(Errno::PERM);
    }
    match signal {
        Some(signal) => kill_process_group(process, signal),
        None => test_kill_process_group(process),
    }
}

/// Returns whether a process is in this group, and outside the node's session. Inside, it could join the node's group.
fn is_own_group(asker: Pid, group: Pid) -> bool {
    // A group or session that began outside a container has the number 0 in it. `rustix` cannot return that number.
    let [asker, group] = [asker, group].map(|id| nix::unistd::Pid::from_raw(id.as_raw_pid()));
    getpgid(Some(asker)) == Ok(group)
        && getsid(Some(asker)).is_ok_and(|session| getsid(None) != Ok(session))
}

/// Returns whether a process is the other one, or has started it, perhaps through others.
fn has_started(first: Pid, process: Pid) -> bool {
    let mut process = Some(process);
    for _ in 0..GENERATIONS_MAX {
        match process {
            Some(found) if found == first => return true,
            Some(found) => process = parent_of(found),
            None => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::{
        io::{IoSlice, Read as _},
        os::{fd::AsFd, unix::net::UnixStream},
        process::{Child, Command},
    };

    use rustix::{
        net::{SendAncillaryBuffer, SendAncillaryMessage, sendmsg},
        process::getpid,
    };

    use super::*;

    fn pid(child: &Child) -> Pid {
        Pid::from_child(child)
    }

    #[test]
    fn requests_are_served_until_the_last_process_has_ended() {
        let (own, remote) = pair().expect("sockets");
        let server = std::thread::spawn(move || serve(&own));
        let ask = |request: &[u8], answers: &[OwnedFd]| {
            let answers: Vec<_> = answers.iter().map(AsFd::as_fd).collect();
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut rights = SendAncillaryBuffer::new(&mut space);
            rights.push(SendAncillaryMessage::ScmRights(&answers));
            let sent = sendmsg(
                &remote,
                &[IoSlice::new(request)],
                &mut rights,
                SendFlags::empty(),
            );
            sent.expect("sent");
        };
        // Code may send anything.
        ask(&[], &[]);
        ask(&[1; 100], &[]);
        let (answer, other) = UnixStream::pair().expect("sockets");
        let own = getpid().as_raw_nonzero().get().to_ne_bytes();
        ask(&[own, [0; 4]].concat(), &[other.into()]);
        let mut code = [1; 4];
        (&answer).read_exact(&mut code).expect("an answer");
        assert_eq!(code, [0; 4]);
        drop(remote);
        server.join().expect("no panic");
    }

    #[test]
    fn process_can_signal_only_what_it_has_started() {
        let sleep = || Command::new("sleep").arg("1000").spawn().expect("started");
        let (mut first, mut second) = (sleep(), sleep());
        let [one, other] = [&first, &second].map(pid);
        let raw = |process: Pid| process.as_raw_nonzero().get();
        let shared = -getpgid(None).expect("a group").as_raw().max(1);
        for (target, signal) in [
            (raw(other), 9),
            (raw(getpid()), 0),
            (1, 0),
            (-1, 0),
            (shared, 0),
        ] {
            let refused = signal_for(one, target, signal);
            assert_eq!(refused, Err(Errno::PERM), "{target}");
        }
        assert_eq!(signal_for(getpid(), raw(one), 99), Err(Errno::INVAL));
        assert_eq!(signal_for(getpid(), i32::MIN, 9), Err(Errno::INVAL));
        assert_eq!(signal_for(one, raw(one), 0), Ok(()));
        assert_eq!(signal_for(getpid(), raw(one), 9), Ok(()));
        assert_eq!(first.wait().expect("ended").code(), None);
        assert!(second.try_wait().expect("a child").is_none());
        second.kill().expect("ended");
        second.wait().expect("ended");
        assert_eq!(signal_for(getpid(), raw(other), 0), Err(Errno::SRCH));
    }
}
