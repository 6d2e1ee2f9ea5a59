//! Writes log lines to standard error, on a thread of its own.
//!
//! Code that logs never waits for the process that reads standard error. If that process stops reading, lines are
//! dropped and counted, but no leader is delayed.

use std::{
    io::{BufWriter, Write},
    sync::{Mutex, OnceLock, PoisonError},
};

use tidemill_types::limits::LOG_LINES_WAITING_MAX;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};

/// Writes the waiting lines when it is dropped. It is a global variable so that any code can write them before it ends
/// the process.
static WRITER: Mutex<Option<WorkerGuard>> = Mutex::new(None);
static DROPPED: OnceLock<ErrorCounter> = OnceLock::new();

/// Returns the writer for the process's log layer.
pub(super) fn writer() -> NonBlocking {
    let (writer, guard) = to(std::io::stderr());
    *WRITER.lock().unwrap_or_else(PoisonError::into_inner) = Some(guard);
    // A process uses only its first logger, so the counter of the first one stays.
    let _ = DROPPED.set(writer.error_counter());
    writer
}

fn to(output: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    // Waiting lines are written together, with one system call instead of one for each line.
    NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(LOG_LINES_WAITING_MAX)
        .thread_name("log-lines")
        .finish(BufWriter::new(output))
}

/// Writes the waiting lines and drops all later ones. Call it just before the process ends. Waits at most 1 second.
pub fn finish() {
    let guard = WRITER.lock().unwrap_or_else(PoisonError::into_inner).take();
    drop(guard);
}

/// Returns the number of lines that were dropped because too many were waiting, or their statement wrote too much.
pub fn dropped() -> usize {
    DROPPED.get().map_or(0, ErrorCounter::dropped_lines) + super::budget::dropped()
}

#[cfg(test)]
mod tests {
    use std::{io, sync::mpsc};

    use super::*;

    /// A slow reader. It accepts nothing until the test resumes it, and then returns all bytes to the test.
    struct Stalled {
        resume: mpsc::Receiver<()>,
        written: mpsc::SyncSender<Vec<u8>>,
    }

    impl Write for Stalled {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // The end of the channel resumes the reader as well.
            let _ = self.resume.recv();
            self.written
                .send(bytes.to_vec())
                .map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn logging_never_blocks_and_dropped_lines_are_counted() {
        let (resume, resumed) = mpsc::sync_channel(0);
        let (written, parts) = mpsc::sync_channel(2 * LOG_LINES_WAITING_MAX);
        let (mut writer, guard) = to(Stalled {
            resume: resumed,
            written,
        });
        let line = [b'x'; 9_000]; // longer than the buffer, so the first line already blocks the writer thread
        for _ in 0..LOG_LINES_WAITING_MAX + 10 {
            writer.write_all(&line).expect("writing never fails");
        }
        let dropped = writer.error_counter().dropped_lines();
        // The thread may or may not have taken the first line from the queue by now.
        assert!((9..=10).contains(&dropped), "{dropped}");
        drop(resume);
        drop((writer, guard));
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        assert_eq!(
            bytes,
            (LOG_LINES_WAITING_MAX + 10 - dropped) * line.len(),
            "all other lines are written"
        );
    }
}
