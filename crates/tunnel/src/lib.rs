//! Carries a connection through a WebSocket (RFC 6455), for agents behind proxies that inspect TLS or pass only HTTP/1.1.
//!
//! Inside the WebSocket, both sides begin a TLS connection of their own. So the proxy can read nothing, and the agent checks
//! the certificate of the node as usual.
//!
//! Strangers reach [`accept`], so this crate reads the handshake itself: the library sets no limit for its size. Callers limit
//! its time.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use rustls::ServerConfig;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
    ReadBuf,
};
use tokio_rustls::TlsAcceptor;
use tokio_websockets::{ClientBuilder, Limits, Message, ServerBuilder, WebSocketStream};

/// The beginning of the request for a tunnel.
const REQUEST: &str = "GET /tunnel HTTP/1.1\r\n";
/// The answer to all other requests.
const REFUSAL: &str = "HTTP/1.1 404 Not Found\r\nConnection: close\r\nContent-Type: text/plain\r\n\r\n\
                       This is the gRPC port of Tidemill. The console and webhooks have another port.\n";
/// The headers that ask for a WebSocket, and that confirm it.
const UPGRADE: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\n";
/// RFC 6455, section 1.3.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Maximum size of the first line and the headers of a request or an answer.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of a message.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Number of pings that the other side may send, besides one each second. Their answers wait in memory until it reads them.
const PINGS_MAX: u64 = 10;

/// A connection in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Returns the stream with HTTP/2 of a caller that has not named this protocol in its TLS handshake. It is either the
/// connection itself, or inside a tunnel. The second value is true for a tunnel.
///
/// # Errors
/// The caller has sent something else, or has left.
pub async fn accept(
    connection: impl Duplex + 'static,
    tls: Arc<ServerConfig>,
) -> io::Result<(Box<dyn Duplex>, bool)> {
    let mut connection = BufReader::new(connection);
    if connection.fill_buf().await?.starts_with(b"PRI") {
        return Ok((Box::new(connection), false));
    }
    let tunnel = confirm(connection).await?;
    let mut inner = TlsAcceptor::from(tls).accept(tunnel).await?;
    // HTTP/2 has no timeout for the first byte.
    inner.fill_buf().await?;
    Ok((Box::new(inner), true))
}

/// Answers the request for a WebSocket.
async fn confirm<S: Duplex>(mut stream: S) -> io::Result<Tunnel<S>> {
    let head = read_head(&mut stream).await?;
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let key = headers.find(|(name, _)| name.eq_ignore_ascii_case("sec-websocket-key"));
    let Some((_, key)) = key.filter(|_| head.starts_with(REQUEST)) else {
        stream.write_all(REFUSAL.as_bytes()).await?;
        stream.shutdown().await?;
        return Err(io::Error::other("the request is not for a tunnel"));
    };
    let proof = format!("{}{KEY_SUFFIX}", key.trim());
    let proof = STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, proof.as_bytes()));
    let answer = format!(
        "HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}Sec-WebSocket-Accept: {proof}\r\n\r\n"
    );
    stream.write_all(answer.as_bytes()).await?;
    stream.flush().await?;
    Ok(Tunnel::new(
        ServerBuilder::new().limits(limits()).serve(stream),
    ))
}

/// Opens a tunnel to the node with this host and port. The caller must begin a TLS connection inside it.
///
/// # Errors
/// The node or a proxy has refused.
pub async fn connect<S: Duplex>(
    mut stream: S,
    authority: &str,
) -> io::Result<impl Duplex + use<S>> {
    let key = STANDARD.encode(rand::random::<[u8; 16]>());
    let request = format!(
        "{REQUEST}Host: {authority}\r\n{UPGRADE}Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    match read_status(&mut stream).await? {
        101 => Ok(Tunnel::new(
            ClientBuilder::new().limits(limits()).take_over(stream),
        )),
        status => Err(io::Error::other(format!(
            "the answer has the status {status}"
        ))),
    }
}

/// Reads an answer of HTTP/1.1 up to its body, and returns its status.
///
/// # Errors
/// The stream ends, or has no such answer.
pub async fn read_status(stream: &mut impl Duplex) -> io::Result<u16> {
    let head = read_head(stream).await?;
    let status = head
        .split_whitespace()
        .nth(1)
        .and_then(|status| status.parse().ok());
    status.ok_or_else(|| io::Error::other("its answer is not HTTP"))
}

async fn read_head(stream: &mut impl Duplex) -> io::Result<String> {
    // One byte at a time, because the following ones belong to the tunnel.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= HEAD_BYTES_MAX {
            return Err(io::Error::other("its headers are too long"));
        }
        head.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

fn limits() -> Limits {
    Limits::default().max_payload_len(Some(MESSAGE_BYTES_MAX))
}

/// The bytes in the binary messages of a WebSocket.
struct Tunnel<S> {
    socket: WebSocketStream<S>,
    /// The rest of the last message.
    unread: Bytes,
    opened_at: Instant,
    pings: u64,
}

impl<S> Tunnel<S> {
    fn new(socket: WebSocketStream<S>) -> Self {
        Self {
            socket,
            unread: Bytes::new(),
            opened_at: Instant::now(),
            pings: 0,
        }
    }
}

impl<S: Duplex> AsyncRead for Tunnel<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            let Some(message) = ready!(self.socket.poll_next_unpin(cx)) else {
                break;
            };
            let message = message.map_err(io::Error::other)?;
            self.pings += u64::from(message.is_ping());
            if self.pings > PINGS_MAX + self.opened_at.elapsed().as_secs() {
                return Poll::Ready(Err(io::Error::other("too many pings")));
            }
            if message.is_binary() {
                self.unread = message.into_payload().into();
            }
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: Duplex> AsyncWrite for Tunnel<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.socket.poll_ready_unpin(cx)).map_err(io::Error::other)?;
        let part = &bytes[..bytes.len().min(MESSAGE_BYTES_MAX)];
        let sent = self
            .socket
            .start_send_unpin(Message::binary(Bytes::copy_from_slice(part)));
        Poll::Ready(sent.map(|()| part.len()).map_err(io::Error::other))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_flush_unpin(cx).map_err(io::Error::other)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Closing the WebSocket would wait for the other side. The TLS connection inside has announced its end already.
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(self.socket.get_mut()).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    /// The request in section 1.3 of the RFC.
    const EXAMPLE: &str =
        "GET /tunnel HTTP/1.1\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

    #[tokio::test]
    async fn more_bytes_than_a_message_has_arrive_in_order() {
        let (near, far) = duplex(1_000);
        let (near, far) = tokio::join!(connect(near, "node:7450"), confirm(far));
        let (mut near, mut far) = (near.expect("open"), far.expect("open"));
        let sent: Vec<u8> = (0..3 * MESSAGE_BYTES_MAX)
            .map(|at| (at % 251) as u8)
            .collect();
        let mut received = Vec::new();
        let write = async {
            near.write_all(&sent).await?;
            near.shutdown().await
        };
        tokio::try_join!(write, far.read_to_end(&mut received)).expect("passed");
        assert!(received == sent);
    }

    #[tokio::test]
    async fn stranger_can_fill_the_memory_neither_with_headers_nor_with_pings() {
        let (mut stranger, node) = duplex(2 * HEAD_BYTES_MAX);
        stranger
            .write_all(&[b'a'; HEAD_BYTES_MAX + 1])
            .await
            .expect("sent");
        let error = confirm(node).await.err().expect("an error");
        assert!(error.to_string().contains("too long"), "{error}");

        let (mut stranger, node) = duplex(HEAD_BYTES_MAX);
        stranger.write_all(EXAMPLE.as_bytes()).await.expect("sent");
        let mut tunnel = confirm(node).await.expect("open");
        let answer = read_head(&mut stranger).await.expect("an answer");
        assert!(answer.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{answer}");
        let ping = [0x89, 0x80, 0, 0, 0, 0];
        stranger.write_all(&ping.repeat(1_000)).await.expect("sent");
        let error = tunnel.read_u8().await.expect_err("an error");
        assert!(error.to_string().contains("too many pings"), "{error}");
    }

    #[tokio::test]
    async fn browser_learns_that_this_is_the_wrong_port() {
        let (mut browser, node) = duplex(HEAD_BYTES_MAX);
        let request = EXAMPLE.replace("/tunnel", "/console/");
        browser.write_all(request.as_bytes()).await.expect("sent");
        assert!(confirm(node).await.is_err());
        assert_eq!(read_status(&mut browser).await.expect("an answer"), 404);
    }
}
