//! Runs any program in the sandbox, with the limits of Python code. The worker for components starts Node with it.

use std::{
    env,
    ffi::OsString,
    io,
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use tidemill_types::limits::PYTHON_PRINTED_BYTES_MAX;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixStream, unix::pipe},
    process::{Child, Command},
    time::sleep,
};

use super::{CERTIFICATES, PROXIES, Program, Sandbox, VARIABLES, without_password};
use crate::{
    log::Log,
    watch::{self, Allowance, Place, Watched},
};

/// Size of a pipe's buffer, unless a program enlarges it.
const PIPE_BYTES: usize = 64 * 1024;
/// Maximum number of reads after an answer. A program that keeps printing would never leave the pipe empty.
const LAST_READS_MAX: usize = 16;

/// A program, and the files that it may use besides those of the system.
#[derive(Debug)]
pub struct Launch {
    pub path: PathBuf,
    pub arguments: Vec<OsString>,
    /// Its variables, besides those for proxies, certificates and the time zone.
    pub variables: Vec<(&'static str, OsString)>,
    pub reads: Vec<PathBuf>,
    /// The only folder in which it may write. It is deleted if this process is killed.
    pub work: PathBuf,
    /// The folder in which it starts.
    pub current: PathBuf,
    /// Maximum memory, with everything that it starts. `None` for a program that installs packages.
    pub memory_mib: Option<u64>,
    /// Free space on the disk that others need, in bytes.
    pub keep_free: u64,
}

/// Why a program has not answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It has ended with this exit status.
    Ended(Option<i32>),
    Late,
    /// It has exceeded a limit. `message` follows its name in a sentence.
    Excess {
        is_memory: bool,
        message: String,
    },
}

/// A running program. Its standard input is a socket. The program ends with everything that it has started when this is
/// dropped, or when this process is killed.
pub struct Kept {
    socket: UnixStream,
    output: pipe::Receiver,
    keeper: Child,
    watched: Watched,
}

impl Sandbox {
    /// Starts a program. Call this within a Tokio runtime.
    ///
    /// # Errors
    /// The launcher cannot be started. If it cannot start the program, it prints the reason and ends.
    pub fn launch(&self, launch: Launch) -> io::Result<Kept> {
        // An installation may have more files than a run, so it gets no place.
        let place = match launch.memory_mib {
            Some(_) => Some(Place::without_runs(
                launch.work.canonicalize()?,
                launch.keep_free,
            )),
            None => None,
        };
        let mut reads = launch.reads;
        reads.extend(env::var_os(CERTIFICATES).map(PathBuf::from));
        let program = Program {
            path: launch.path,
            arguments: launch.arguments,
            reads,
            writes: vec![launch.work.clone()],
            is_kept: true,
            ..Program::default()
        };
        let mut command = self.command(program).command;
        let known = |name| Some((name, env::var(name).ok()?));
        command.envs(VARIABLES.into_iter().filter_map(known));
        let proxies = PROXIES.into_iter().filter_map(known);
        command.envs(proxies.map(|(name, address)| (name, without_password(&address))));
        command
            .env("HOME", &launch.work)
            .env("TMPDIR", &launch.work);
        command.envs(launch.variables);
        let (socket, remote) = UnixStream::pair()?;
        let remote = remote.into_std()?;
        remote.set_nonblocking(false)?;
        let (printed, output) = pipe::pipe()?;
        let printed = printed.into_blocking_fd()?;
        command.stdin(OwnedFd::from(remote));
        command.stdout(printed.try_clone()?).stderr(printed);
        command.current_dir(launch.current).process_group(0);
        // Nobody kills the keeper: it must live until it has ended everything below it.
        let keeper = Command::from(command).spawn()?;
        let id = keeper.id().expect("nobody has waited for its end");
        let allowance = launch.memory_mib.map_or(Allowance::build(), Allowance::run);
        let watched = watch::begin(id, allowance.with_keeper(), place);
        if launch.memory_mib.is_none() {
            watched.limit_disks(vec![launch.work], Some(launch.keep_free));
        }
        Ok(Kept {
            socket,
            output,
            keeper,
            watched,
        })
    }
}

impl Kept {
    /// Sends a request, and waits for the answer. Both begin with their length, in 4 bytes and big-endian. Also returns the
    /// beginning and the end of the text that the program has printed. Without a request, waits for the end of the program.
    pub async fn ask(
        &mut self,
        request: Option<&[u8]>,
        answer_bytes_max: usize,
        time: Duration,
    ) -> (Result<Vec<u8>, Stop>, String) {
        let mut log = Log::new(&|_| {});
        let mut printed = vec![0; PIPE_BYTES];
        let (mut printed_bytes, mut may_print, mut may_answer) = (0, true, true);
        let answer = async {
            exchange(&mut self.socket, request?, answer_bytes_max)
                .await
                .ok()
        };
        let late = sleep(time);
        tokio::pin!(answer, late);
        let result = loop {
            tokio::select! {
                biased;
                answer = &mut answer, if may_answer => match answer {
                    Some(answer) => break answer,
                    None => may_answer = false,
                },
                // The socket ends with the program, so an answer that it has sent before is read first.
                status = self.keeper.wait(), if !may_answer => {
                    break Err(Stop::Ended(status.ok().and_then(|status| status.code())));
                }
                () = &mut late => break Err(Stop::Late),
                count = self.output.read(&mut printed), if may_print => match count {
                    Ok(count) if count > 0 => {
                        log.add(&printed[..count]);
                        printed_bytes += count as u64;
                        if printed_bytes > PYTHON_PRINTED_BYTES_MAX {
                            let message = format!("printed more than {} MiB", PYTHON_PRINTED_BYTES_MAX >> 20);
                            break Err(Stop::Excess { is_memory: false, message });
                        }
                    }
                    _ => may_print = false,
                },
            }
        };
        // tokio may not know yet what the program has printed last.
        for _ in 0..LAST_READS_MAX {
            match rustix::io::read(&self.output, &mut printed[..]) {
                Ok(count) if count > 0 => log.add(&printed[..count]),
                _ => break,
            }
        }
        let result = result.map_err(|stop| match self.watched.excess() {
            Some(excess) => Stop::Excess {
                is_memory: excess.is_memory,
                message: excess.message.clone(),
            },
            None => stop,
        });
        (result, log.finish())
    }

    /// Returns whether the program has ended.
    pub fn has_ended(&mut self) -> bool {
        !matches!(self.keeper.try_wait(), Ok(None))
    }

    /// Ends the program with everything that it has started, and waits for that.
    pub async fn end(mut self) {
        drop(self.socket);
        // An error means that somebody has waited for it already.
        let _ = self.keeper.wait().await;
    }
}

/// Fails with the outer error if the program has ended.
async fn exchange(
    socket: &mut UnixStream,
    request: &[u8],
    bytes_max: usize,
) -> io::Result<Result<Vec<u8>, Stop>> {
    let length = u32::try_from(request.len()).map_err(io::Error::other)?;
    socket.write_u32(length).await?;
    socket.write_all(request).await?;
    let length = socket.read_u32().await? as usize;
    if length > bytes_max {
        let message = format!("answered with more than {bytes_max} bytes");
        return Ok(Err(Stop::Excess {
            is_memory: false,
            message,
        }));
    }
    let mut answer = vec![0; length];
    socket.read_exact(&mut answer).await?;
    Ok(Ok(answer))
}

/// Deletes a folder in which a program has written, however deep it is. Blocks.
///
/// # Errors
/// The system refuses to delete something.
pub fn remove_folder(folder: &Path) -> io::Result<()> {
    crate::remove::remove(folder)
}
