//! Limits the time for the preface of HTTP/2.
//!
//! hyper sends pings only after the preface. So a caller that disappears earlier would keep its place for ever, and a stranger
//! could collect all places from addresses that it has only for a moment.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::FutureExt as _;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// The first bytes of each HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Maximum time for the whole preface.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection whose reads fail if the preface is late.
pub struct PrefaceTimeout<S> {
    stream: S,
    missing_bytes: usize,
    /// `None` after the preface, and for HTTP/1.1.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> PrefaceTimeout<S> {
    /// Starts the time, unless the connection uses HTTP/1.1, which has a timeout of its own.
    #[must_use]
    pub fn new(stream: S, is_http2: bool) -> Self {
        Self {
            stream,
            missing_bytes: PREFACE.len(),
            deadline: is_http2.then(|| Box::pin(sleep(PREFACE_TIMEOUT))),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefaceTimeout<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        let Some(deadline) = &mut this.deadline else {
            return read;
        };
        if read.is_pending() {
            return deadline
                .poll_unpin(cx)
                .map(|()| Err(io::ErrorKind::TimedOut.into()));
        }
        let received = buf.filled().len() - before;
        this.missing_bytes = this.missing_bytes.saturating_sub(received);
        if this.missing_bytes == 0 {
            this.deadline = None;
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefaceTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
        time::timeout,
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_connection_ends_only_if_its_preface_is_incomplete() {
        for (sent, is_http2, ends) in [
            (0, true, true),
            (PREFACE.len() - 1, true, true),
            (PREFACE.len(), true, false),
            (0, false, false),
        ] {
            let (mut client, server) = duplex(64);
            let mut server = PrefaceTimeout::new(server, is_http2);
            client.write_all(&PREFACE[..sent]).await.expect("sent");
            let mut received = Vec::new();
            let read = timeout(PREFACE_TIMEOUT * 2, server.read_to_end(&mut received)).await;
            assert_eq!(matches!(read, Ok(Err(_))), ends, "{sent} bytes");
        }
    }
}
