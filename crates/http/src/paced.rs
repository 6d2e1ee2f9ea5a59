//! A socket whose reader lets other tasks run, however fast the other side sends.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use hyper_util::client::legacy::connect::{Connected, Connection};
use tidemill_shares::Share;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A task reads this much before others have their turn. The runtime counts only calls, and one call can read 400 KB.
const TURN_BYTES: usize = 32 * 1024;

pub(crate) struct Paced {
    socket: TcpStream,
    is_proxy: bool,
    /// Without a place, the connection is closed after its request.
    place: Option<Share<String>>,
    /// Bytes that may be read in this turn.
    left: usize,
}

impl Paced {
    pub fn new(socket: TcpStream, is_proxy: bool, place: Option<Share<String>>) -> Self {
        Self {
            socket,
            is_proxy,
            place,
            left: TURN_BYTES,
        }
    }
}

impl Connection for Paced {
    fn connected(&self) -> Connected {
        let connected = self.socket.connected().proxy(self.is_proxy);
        if self.place.is_none() {
            connected.poison();
        }
        connected
    }
}

impl AsyncRead for Paced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.left == 0 {
            self.left = TURN_BYTES;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.socket.poll_read_ready(context))?;
        let room = buffer.remaining().min(self.left);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);
        self.left -= read;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Paced {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn reader_waits_after_its_turn_although_more_has_arrived() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let socket = TcpStream::connect(listener.local_addr().expect("an address")).await;
        let mut paced = Paced::new(socket.expect("a socket"), false, None);
        let (mut sender, _) = listener.accept().await.expect("a socket");
        tokio::spawn(async move { sender.write_all(&[7; TURN_BYTES + 1]).await });
        paced
            .read_exact(&mut [0; TURN_BYTES])
            .await
            .expect("a turn");
        paced.socket.peek(&mut [0]).await.expect("one more byte");
        let (mut byte, mut context) = ([0], Context::from_waker(Waker::noop()));
        let read = Pin::new(&mut paced).poll_read(&mut context, &mut ReadBuf::new(&mut byte));
        assert!(read.is_pending());
        assert_eq!(paced.read_u8().await.expect("the next turn"), 7);
    }
}
