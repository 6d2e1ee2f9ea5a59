//! The processes that run Python code.
//!
//! The host starts one [`Runner`] for each environment. On request, a runner forks a [`Process`] for each workflow, and
//! such a process forks another one for each run. The host holds a socket and a pipe of every process, and a leash, on which
//! the parent reports what happens to it. See `runner/main.py` for the other side.
//!
//! Runners and processes of workflows contain users' code. So they only start processes: `watch.rs` kills and counts them,
//! and `sandbox/keeper.rs` ends all of them when the runner or the host ends.

mod alone;

use std::fs::File;
use std::io::{self, IoSlice, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::{ffi::OsStrExt as _, net::UnixStream as Socket};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tidemill_types::limits::PYTHON_PRINTED_BYTES_MAX;
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::net::{UnixStream, unix::pipe};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::{
    frames,
    host::{Failure, Save, Work, lost},
    log::Log,
    sandbox::{Confined, FILES_MAX},
    signals,
    watch::{self, Allowance, Excess, Place, Watched},
};

/// Maximum size of the error text of a runner that is kept.
const COMPLAINT_BYTES_MAX: u64 = 4 * 1024;
/// Size of the report on the end of a process.
const END_BYTES: usize = 12;
/// Maximum time to wait for something that must happen at once, because the process has ended or was killed.
const GRACE: Duration = Duration::from_secs(5);
/// Size of the buffer for printed text.
const PRINTED_BYTES: usize = 32 * 1024;
/// After the end of a run, at most this number of buffers is read. A pipe has room for 2, but a program that the run has
/// left behind could print for ever.
const LEFTOVERS_MAX: usize = 32;

/// A process that imports the packages of an environment. Others are forked from it.
pub(crate) struct Runner {
    pub(crate) control: UnixStream,
    /// Whether it has imported all packages, and none has left a thread or a file. Forks would lack the thread, share an open
    /// file, and could not read a new one.
    pub(crate) is_clean: bool,
    /// Its process id.
    pub(crate) process: u32,
    pub(crate) place: Place,
    /// Whether it has ended, or starts no processes any more.
    has_ended: Arc<AtomicBool>,
    watched: Watched,
    _packages: Option<File>,
}

/// The first frame of a runner.
#[derive(Deserialize)]
struct Ready {
    is_clean: bool,
    process: u32,
}

impl Runner {
    /// Starts a runner, and waits until it has imported its modules. `work` is its folder, which is deleted after its end.
    /// `packages` keeps its environment from being deleted.
    ///
    /// # Errors
    /// `PYTHON_LOST` if no process was started, and a temporary `PYTHON_ENVIRONMENT` if the process has failed.
    pub(crate) async fn start(
        command: Confined,
        work: Work,
        packages: Option<File>,
        allowance: Allowance,
        time: Duration,
    ) -> Result<Self, Failure> {
        let no_socket = |error| lost(format!("cannot create a socket: {error}"));
        let (mut control, remote) = UnixStream::pair().map_err(no_socket)?;
        let remote = blocking(remote).map_err(no_socket)?;
        let (requests, remote_requests) = signals::pair().map_err(no_socket)?;
        let (place, is_kept) = (work.place(), command.is_kept());
        let (started, start) = oneshot::channel();
        let (ended, end) = oneshot::channel();
        let remotes = [remote.into(), remote_requests];
        let has_ended = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&has_ended);
        std::thread::Builder::new()
            .name("python-runner".into())
            .spawn(move || {
                let complaint = supervise(command, allowance, remotes, started);
                ends.store(true, Relaxed);
                let _ = ended.send(complaint);
                drop(work);
            })
            .and_then(|_| {
                // It ends with the last process of the runner, and at once if the kernel limits signals.
                let thread = std::thread::Builder::new().name("python-signals".into());
                thread.spawn(move || signals::serve(&requests))
            })
            .map_err(|error| lost(format!("cannot start a thread: {error}")))?;
        let starting = match start.await {
            Ok(Ok(started)) => started,
            Ok(Err(error)) => return Err(lost(format!("cannot start Python: {error}"))),
            Err(_) => return Err(lost("the thread that starts Python has ended".into())),
        };
        let ready = timeout(time, frames::read(&mut control, 0)).await;
        // After an error, the socket is closed, which ends the runner.
        match ready {
            Ok(Ok((ready, _))) => {
                let Ready { is_clean, process } = ready;
                let keeper = starting.process().filter(|_| is_kept);
                let parent = keeper.unwrap_or_else(std::process::id);
                // The process that keeps it does not count.
                let watched = watch::request(parent, allowance, Some(place.clone()));
                watched.set_process(process);
                watched.rest().await;
                if !watched.is_child() {
                    return Err(not_started("it has reported the id of another process"));
                }
                Ok(Self {
                    control,
                    is_clean,
                    process,
                    place,
                    has_ended,
                    watched,
                    _packages: packages,
                })
            }
            Ok(Err(error)) => {
                if let Some(excess) = starting.excess() {
                    return Err(not_started(&format!("it {}", excess.message)));
                }
                if error.kind() == io::ErrorKind::InvalidData {
                    return Err(not_started("it has written into the socket of the worker"));
                }
                drop(control);
                let complaint = timeout(GRACE, end).await;
                let complaint = complaint.ok().and_then(Result::ok).unwrap_or_default();
                if complaint.is_empty() {
                    return Err(not_started("it has ended without a message"));
                }
                Err(not_started(&complaint))
            }
            Err(_) => Err(not_started(&format!("it has not answered in {time:?}"))),
        }
    }

    /// Returns whether another runner must replace this one.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed) || self.watched.is_worn()
    }

    /// Notes that the runner starts no processes any more. It ends when nothing needs it.
    pub(crate) fn give_up(&self) {
        self.has_ended.store(true, Relaxed);
    }
}

/// Returns the failure of a runner that has not become ready. The machine may be overloaded, but a package may be the cause as
/// well. So it is not `PYTHON_LOST`, which the host and a check would repeat while the author waits.
fn not_started(reason: &str) -> Failure {
    let message = format!("Python has not started: {reason}");
    Failure {
        is_temporary: true,
        ..Failure::new("PYTHON_ENVIRONMENT", message)
    }
}

/// Starts a runner, and waits for its end, and for that of everything that it has started. Returns its error text.
fn supervise(
    mut command: Confined,
    allowance: Allowance,
    [control, signals]: [OwnedFd; 2],
    started: oneshot::Sender<io::Result<Watched>>,
) -> String {
    let command_line = command.edit();
    command_line.stdin(Stdio::from(control));
    command_line.stdout(Stdio::from(signals));
    command_line.stderr(Stdio::piped());
    // This also drops the command, which has the runner's ends of the sockets.
    let (mut child, watched) = match command.spawn(allowance, None) {
        Ok(spawned) => spawned,
        Err(error) => {
            let _ = started.send(Err(error));
            return String::new();
        }
    };
    let _ = started.send(Ok(watched));
    let mut complaint = Vec::new();
    if let Some(mut errors) = child.stderr.take() {
        // Both end with the runner.
        let mut first = errors.by_ref().take(COMPLAINT_BYTES_MAX);
        let _ = first.read_to_end(&mut complaint);
        let _ = io::copy(&mut errors, &mut io::sink());
    }
    let complaint = String::from_utf8_lossy(&complaint).trim().to_owned();
    match child.wait() {
        Ok(status) if status.success() => {}
        Ok(status) => tracing::warn!(%status, complaint, "a Python runner has ended"),
        Err(error) => tracing::warn!(%error, "cannot wait for a Python runner"),
    }
    complaint
}

/// A process for a workflow or for a run. It is killed when this is dropped.
pub(crate) struct Process {
    pub(crate) socket: UnixStream,
    /// Everything that the process prints.
    pub(crate) output: pipe::Receiver,
    pub(crate) leash: Leash,
}

impl Process {
    /// Asks the process `parent` at the other end of `control` to fork another one, with a folder inside its own.
    ///
    /// # Errors
    /// The other process has ended. Nothing was started.
    pub(crate) async fn fork(
        control: &UnixStream,
        parent: u32,
        place: &Place,
        allowance: Allowance,
    ) -> io::Result<Self> {
        let (socket, remote_socket) = UnixStream::pair()?;
        let (leash, remote_leash) = UnixStream::pair()?;
        let (remote_output, output) = pipe::pipe()?;
        let remote_socket = blocking(remote_socket)?;
        let remote_output = remote_output.into_blocking_fd()?;
        let descriptors = [
            remote_socket.as_fd(),
            remote_output.as_fd(),
            remote_leash.as_fd(),
        ];
        let place = place.next();
        let watched = watch::request(parent, allowance, Some(place.clone()));
        send(control, place.name().as_bytes(), &descriptors).await?;
        Ok(Self {
            socket,
            output,
            leash: Leash {
                socket: leash,
                place,
                watched: Some(watched),
                keeper: None,
                peak_mib: 0,
            },
        })
    }
}

/// Sends a short message with 3 descriptors.
async fn send(
    control: &UnixStream,
    message: &[u8],
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    control
        .async_io(Interest::WRITABLE, || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
            let mut rights = SendAncillaryBuffer::new(&mut space);
            let fits = rights.push(SendAncillaryMessage::ScmRights(descriptors));
            assert!(fits, "the space is for 3 descriptors");
            let message = [IoSlice::new(message)];
            Ok(sendmsg(
                control,
                &message,
                &mut rights,
                SendFlags::NOSIGNAL,
            )?)
        })
        .await?;
    Ok(())
}

/// A frame for a process, and the limits for its answer.
pub(crate) struct Question<'a, H> {
    pub(crate) head: &'a H,
    pub(crate) parts: &'a [&'a [u8]],
    pub(crate) body_bytes_max: usize,
    pub(crate) time: Duration,
    /// Gets the checkpoints that come before the answer.
    pub(crate) save: Option<&'a Save>,
}

/// The head of a frame from a process.
pub(crate) trait Frame: DeserializeOwned + Send + 'static {
    /// Returns a name if the frame is a checkpoint and not the answer.
    fn checkpoint(&mut self) -> Option<String> {
        None
    }
}

/// The result of a question to a process.
pub(crate) enum Outcome<T> {
    Answered(T, Bytes),
    /// The process has ended without an answer.
    Ended(Option<End>),
    /// The process took too long, and was killed.
    Late(Option<End>),
    /// The parent has not reported the process in time, nor its end afterwards. The process has not got the question.
    NotBegun,
    /// The process printed too much, and was killed.
    Loud,
    /// A checkpoint of the process was not stored, so the process was killed.
    Refused(Failure),
}

impl Process {
    /// Sends a frame, and waits for the answer. Meanwhile, reads everything that the process prints.
    pub(crate) async fn ask<T: Frame>(
        &mut self,
        question: Question<'_, impl Serialize>,
        log: &mut Log<'_>,
    ) -> Outcome<T> {
        let mut printed = vec![0; PRINTED_BYTES];
        // No code runs before its process is watched.
        let mut outcome = match timeout(question.time, self.leash.begin()).await {
            Ok(true) => self.talk(question, log, &mut printed).await,
            Ok(false) => Outcome::Ended(None),
            Err(_) => Outcome::NotBegun,
        };
        if matches!(
            outcome,
            Outcome::Late(_) | Outcome::NotBegun | Outcome::Loud | Outcome::Refused(_)
        ) {
            self.leash.kill();
            let killed = timeout(GRACE, self.leash.end()).await.ok().flatten();
            // A parent that reports the end works, so the time was only too short.
            if killed.is_some() && matches!(outcome, Outcome::Late(_) | Outcome::NotBegun) {
                outcome = Outcome::Late(killed);
            }
        }
        // The process has printed this before it has answered or ended. tokio may not know yet that it is there.
        for _ in 0..LEFTOVERS_MAX {
            match rustix::io::read(&self.output, &mut printed[..]) {
                Ok(count) if count > 0 => log.add(&printed[..count]),
                _ => break,
            }
        }
        outcome
    }

    async fn talk<T: Frame>(
        &mut self,
        question: Question<'_, impl Serialize>,
        log: &mut Log<'_>,
        printed: &mut [u8],
    ) -> Outcome<T> {
        let Self {
            socket,
            output,
            leash,
        } = self;
        let answer = async {
            frames::write(socket, question.head, question.parts).await?;
            loop {
                let (mut head, body) = frames::read::<T>(socket, question.body_bytes_max).await?;
                let Some((name, save)) = head.checkpoint().zip(question.save) else {
                    return io::Result::Ok(Outcome::Answered(head, body));
                };
                if let Err(failure) = save(name, body).await {
                    return Ok(Outcome::Refused(failure));
                }
                frames::write(socket, &serde_json::Map::new(), &[]).await?;
            }
        };
        let end = leash.end();
        let late = sleep(question.time);
        tokio::pin!(answer, end, late);
        let mut may_answer = true;
        let mut may_print = true;
        let mut printed_bytes = 0;
        loop {
            tokio::select! {
                answer = &mut answer, if may_answer => match answer {
                    Ok(outcome) => return outcome,
                    // It has closed the socket, and probably ends.
                    Err(_) => may_answer = false,
                },
                count = output.read(&mut *printed), if may_print => match count {
                    Ok(count) if count > 0 => {
                        log.add(&printed[..count]);
                        printed_bytes += count as u64;
                        if printed_bytes > PYTHON_PRINTED_BYTES_MAX {
                            return Outcome::Loud;
                        }
                    }
                    _ => may_print = false,
                },
                end = &mut end => {
                    // If it has answered before, the answer is in the socket's buffer.
                    if may_answer && let Ok(Ok(outcome)) = timeout(GRACE, answer).await {
                        return outcome;
                    }
                    return Outcome::Ended(end);
                }
                () = &mut late => return Outcome::Late(None),
            }
        }
    }
}

/// Reports the begin and the end of a process, and can kill it.
pub(crate) struct Leash {
    socket: UnixStream,
    pub(crate) place: Place,
    /// `None` after the process was killed.
    watched: Option<Watched>,
    /// `None` if the process is a fork, or was killed.
    keeper: Option<alone::Keeper>,
    /// The most memory that it was seen with before it was killed.
    peak_mib: u64,
}

/// How a process has ended, and what it has used together with the processes that it has waited for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    /// The exit status, or the negative number of a signal.
    pub(crate) status: i32,
    pub(crate) cpu: Duration,
    pub(crate) memory_mib: u64,
}

impl Leash {
    /// Waits until the process has begun. Returns `false` if its parent could not start it.
    pub(crate) async fn begin(&mut self) -> bool {
        let Some(watched) = &self.watched else {
            return false;
        };
        if watched.process().is_none() {
            let Ok(process) = self.socket.read_u32().await else {
                return false;
            };
            watched.set_process(process);
        }
        true
    }

    /// Returns the id of the process. `None` if it has not begun.
    pub(crate) fn process(&self) -> Option<u32> {
        self.watched.as_ref()?.process()
    }

    /// Returns whether the kernel confirms the id that the parent has reported.
    pub(crate) fn is_child(&self) -> bool {
        self.watched.as_ref().is_some_and(Watched::is_child)
    }

    /// Returns whether another process must replace this one.
    pub(crate) fn is_worn(&self) -> bool {
        self.watched.as_ref().is_none_or(Watched::is_worn)
    }

    /// Notes that the process only waits for requests from now on.
    pub(crate) async fn rest(&self) {
        if let Some(watched) = &self.watched {
            watched.rest().await;
        }
    }

    /// Returns the limit for which the process was killed.
    pub(crate) fn excess(&self) -> Option<&Excess> {
        self.watched.as_ref()?.excess()
    }

    /// Waits for the end of the process. Returns `None` if nobody knows how it has ended, because its parent has ended
    /// too, or could not start it.
    pub(crate) async fn end(&mut self) -> Option<End> {
        let mut report = [0; END_BYTES];
        self.socket.read_exact(&mut report).await.ok()?;
        let [status, cpu_ms, memory_mib] = [0, 4, 8].map(|start| {
            let bytes = report[start..start + 4].try_into().expect("4 bytes");
            u32::from_be_bytes(bytes)
        });
        let seen_mib = self
            .watched
            .as_ref()
            .map_or(self.peak_mib, Watched::peak_mib);
        Some(End {
            status: status.cast_signed(),
            cpu: Duration::from_millis(cpu_ms.into()),
            memory_mib: seen_mib.max(memory_mib.into()),
        })
    }

    /// Kills the process with everything that it has started. Its end is reported nevertheless.
    pub(crate) fn kill(&mut self) {
        if let Some(watched) = self.watched.take() {
            self.peak_mib = watched.peak_mib();
        }
        self.keeper = None;
    }
}

/// Converts a socket for another process, which expects that its calls wait.
fn blocking(socket: UnixStream) -> io::Result<Socket> {
    let socket = socket.into_std()?;
    socket.set_nonblocking(false)?;
    Ok(socket)
}

/// Raises this process's limit of open files for `runs` runs at once, as far as that is allowed. Shells and systemd start
/// processes with a limit of 1,024.
pub fn allow_files(runs: u32) {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = files_for(runs);
    let most = limit.maximum.map_or(wanted, |most| most.min(wanted));
    limit.current = limit.current.map(|current| current.max(most));
    // This cannot fail, because the hard limit stays.
    let _ = setrlimit(Resource::Nofile, limit);
}

fn files_for(runs: u32) -> u64 {
    /// For the loaded workflows and everything else. The kernel also compares the limit with all descriptors that this user
    /// has on their way through sockets, and code can exceed its own limit by a whole message.
    const FILES: u64 = 2 * FILES_MAX;
    const FILES_PER_RUN: u64 = 4;
    FILES + FILES_PER_RUN * u64::from(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_can_send_descriptors_when_code_has_sent_all_that_it_may() {
        /// `SCM_MAX_FD` of Linux.
        const DESCRIPTORS_PER_MESSAGE: u64 = 253;
        assert!(files_for(1) > FILES_MAX + DESCRIPTORS_PER_MESSAGE);
    }
}
