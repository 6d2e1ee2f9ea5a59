//! A session whose requests end when its stream does.
//!
//! The library never ends a request that is made just while its session ends, such as the `close` after a failed read.

use futures::{FutureExt as _, channel::oneshot, future::Shared};
use russh_sftp::client::{RawSftpSession, error::Error};
use tokio::io::{AsyncRead, AsyncWrite};

use super::guard::Guard;

pub struct Session {
    raw: RawSftpSession,
    /// Closes when the library drops the stream.
    ended: Shared<oneshot::Receiver<()>>,
}

impl Session {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Self {
        let (guard, ended) = Guard::new(stream);
        let ended = ended.shared();
        let raw = RawSftpSession::new(guard);
        // The default of 10 s is too short for the last of many blocks on a slow line.
        raw.set_timeout(300);
        Self { raw, ended }
    }

    /// Sends a request, and returns its answer.
    pub async fn ask<'a, T, F: Future<Output = Result<T, Error>>>(
        &'a self,
        request: impl FnOnce(&'a RawSftpSession) -> F,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            answer = request(&self.raw) => answer,
            _ = self.ended.clone() => Err(Error::UnexpectedBehavior("session closed".into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, time::Duration};

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn forgotten_request_ends_with_the_stream() {
        let session = Session::new(tokio::io::empty());
        let asked = session.ask(|_| pending::<Result<(), Error>>());
        let answer = tokio::time::timeout(Duration::from_secs(60), asked).await;
        assert!(answer.expect("an end").is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_write_ends_with_the_session() {
        let (near, mut far) = tokio::io::duplex(1);
        let (session, second) = (Session::new(near), Duration::from_secs(1));
        let asked = tokio::time::timeout(second, session.ask(RawSftpSession::init));
        assert!(asked.await.is_err());
        drop(session);
        // Paused time passes only when all tasks wait.
        tokio::time::sleep(second).await;
        assert!(
            far.write_all(b"x").await.is_err(),
            "the stream is still held"
        );
    }
}
