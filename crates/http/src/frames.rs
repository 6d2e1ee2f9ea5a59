//! Ends a connection by HTTP/2 whose server sends frames without end that bring no answer nearer.
//!
//! Interim answers (1xx), pings and unknown frames count for no other limit, and hyper does not show them. Each one takes time
//! on a thread that all callers share. So this reads the heads of the frames (RFC 9113, section 4.1) on their way.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use hyper::rt::{Read, Write};
use hyper_util::{
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Frames without data that a server may always send after a request.
const CREDIT_MIN: usize = 1_000;
/// Many requests must not save up for a flood.
const CREDIT_MAX: usize = 50_000;
/// Each frame of a request adds this, for requests that share a connection: headers, trailers, a reset and pings.
const CREDIT_PER_FRAME: usize = 8;
/// So many bytes of a request add one more, because a server may open its window in small steps.
const BYTES_PER_CREDIT: usize = 128;

const HEAD_BYTES: usize = 9;
/// Length of the text with which a client begins.
const PREFACE_BYTES: usize = 24;
const DATA: u8 = 0;
const HEADERS: u8 = 1;

/// Finds the frames in one direction.
#[derive(Default)]
struct Scanner {
    head: [u8; HEAD_BYTES],
    filled: usize,
    /// Bytes before the next head.
    skip: usize,
}

impl Scanner {
    /// Calls `found` with the type and the length of each frame whose head ends in these bytes.
    fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(u8, usize)) {
        while let Some((byte, rest)) = bytes.get(self.skip..).and_then(<[u8]>::split_first) {
            (bytes, self.skip) = (rest, 0);
            self.head[self.filled] = *byte;
            self.filled = (self.filled + 1) % HEAD_BYTES;
            if self.filled == 0 {
                let [high, middle, low, kind, ..] = self.head;
                self.skip = u32::from_be_bytes([0, high, middle, low]) as usize;
                found(kind, self.skip);
            }
        }
        self.skip -= bytes.len();
    }
}

/// Counts how many more frames without data the server may send.
struct Account {
    sent: Scanner,
    received: Scanner,
    /// `None` after one too many.
    credit: Option<usize>,
}

impl Account {
    fn new() -> Self {
        let sent = Scanner {
            skip: PREFACE_BYTES,
            ..Scanner::default()
        };
        Self {
            sent,
            received: Scanner::default(),
            credit: Some(CREDIT_MIN),
        }
    }

    fn send(&mut self, bytes: &[u8]) {
        self.sent.scan(bytes, |kind, length| {
            // Answers to pings earn nothing.
            if let (DATA | HEADERS, Some(credit)) = (kind, &mut self.credit) {
                let earned = CREDIT_PER_FRAME + length / BYTES_PER_CREDIT;
                *credit = CREDIT_MAX.min(CREDIT_MIN.max(*credit) + earned);
            }
        });
    }

    fn receive(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.received.scan(bytes, |kind, length| {
            if kind != DATA || length == 0 {
                self.credit = self.credit.and_then(|credit| credit.checked_sub(1));
            }
        });
        self.credit.map(drop).ok_or_else(|| {
            io::Error::other(format!(
                "the server has sent more than {CREDIT_MIN} interim answers (1xx) or other frames without data"
            ))
        })
    }
}

/// A connection after TLS. Only HTTP/2 has an account.
pub(crate) struct Counted<S> {
    stream: TokioIo<S>,
    account: Option<Account>,
}

impl<S: Connection> Counted<S> {
    pub fn new(stream: S) -> Self {
        Self {
            account: stream.connected().is_negotiated_h2().then(Account::new),
            stream: TokioIo::new(stream),
        }
    }
}

impl<S: Connection> Connection for Counted<S> {
    fn connected(&self) -> Connected {
        self.stream.inner().connected()
    }
}

impl<S: Read + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let account = self.account.as_mut();
        Poll::Ready(account.map_or(Ok(()), |account| {
            account.receive(&buffer.filled()[before..])
        }))
    }
}

impl<S: Write + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, parts))?;
        if let Some(account) = &mut self.account {
            let mut left = written;
            for part in parts {
                let part = &part[..left.min(part.len())];
                account.send(part);
                left -= part.len();
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PING: u8 = 6;

    fn frame(kind: u8, length: usize) -> Vec<u8> {
        let length_bytes = &u32::try_from(length).expect("short").to_be_bytes()[1..];
        [length_bytes, &[kind, 0, 0, 0, 0, 1], &vec![0xff; length]].concat()
    }

    #[test]
    fn frames_are_found_wherever_the_bytes_are_cut() {
        let frames = [(HEADERS, 5), (PING, 0), (DATA, 70_000), (200, 9)];
        let bytes = frames.map(|(kind, length)| frame(kind, length)).concat();
        for size in [1, 2, 8, 9, 10, 14, 4_096, bytes.len()] {
            let (mut scanner, mut found) = (Scanner::default(), Vec::new());
            for part in bytes.chunks(size) {
                scanner.scan(part, |kind, length| found.push((kind, length)));
            }
            assert_eq!(found, frames, "{size}");
        }
    }

    #[test]
    fn only_requests_earn_frames_without_data() {
        let mut account = Account::new();
        account.send(&[0; PREFACE_BYTES]);
        let pings = frame(PING, 8).repeat(CREDIT_MIN);
        for _ in 0..3 {
            account.send(&frame(HEADERS, 20));
            account.receive(&pings).expect("within the credit");
            let answer = frame(DATA, 1).repeat(2 * CREDIT_MAX);
            account.receive(&answer).expect("data is free");
        }
        account.send(&pings);
        assert!(account.receive(&pings).is_err());
    }
}
