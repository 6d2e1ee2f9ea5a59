//! A socket with buffers, and a reader of messages that never panics.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf as _, BytesMut};
use rustls::pki_types::ServerName;
use tidemill_connector::{Endpoint, Fault};
use tidemill_http::expiry_advice;
use tidemill_types::limits::SQL_MESSAGE_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;

use crate::fault;

const CHUNK_BYTES: usize = 16 * 1024;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub struct Wire {
    socket: Box<dyn Socket>,
    input: BytesMut,
    /// Sent while the next answer is awaited. Sending it all before would block when answers fill the socket.
    pub output: BytesMut,
    /// The server has answered all requests completely.
    pub is_idle: bool,
    /// The socket has failed, so the server will roll back by itself.
    pub is_lost: bool,
}

impl Wire {
    pub async fn connect(endpoint: &Endpoint, default_port: u16) -> Result<Self, Fault> {
        let host = endpoint.url.host_str().unwrap_or_default();
        let port = endpoint.url.port().unwrap_or(default_port);
        Ok(Self {
            socket: Box::new(endpoint.client.connect(host, port).await?),
            input: BytesMut::new(),
            output: BytesMut::new(),
            is_idle: false,
            is_lost: false,
        })
    }

    /// Starts TLS.
    pub async fn secure(&mut self, endpoint: &Endpoint) -> Result<(), Fault> {
        self.flush().await?;
        // Anyone on the network could have sent these bytes, and they would pass as encrypted ones.
        if !self.input.is_empty() {
            return Err(fault::protocol("it sent data before the TLS handshake"));
        }
        let host = endpoint
            .url
            .host_str()
            .unwrap_or_default()
            .trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(Fault::connection)?;
        let connector = TlsConnector::from(Arc::new(endpoint.client.tls_config()));
        let plain = std::mem::replace(&mut self.socket, Box::new(tokio::io::empty()));
        let socket = connector.connect(name, plain).await.map_err(|error| {
            if error.kind() != io::ErrorKind::InvalidData {
                return fault::lost(error);
            }
            let advice = expiry_advice(&error)
                .unwrap_or("If the database has an authority of its own, put it into `tls.ca`");
            fault::failed(
                "TLS_FAILED",
                format!("TLS with {host} failed: {error}. {advice}"),
            )
        })?;
        self.socket = Box::new(socket);
        Ok(())
    }

    pub async fn flush(&mut self) -> Result<(), Fault> {
        poll_fn(|context| self.poll_send(context))
            .await
            .map_err(|error| broken(&error))
    }

    /// Returns the next `length` bytes from the server.
    pub async fn take(&mut self, length: usize) -> Result<BytesMut, Fault> {
        if length > SQL_MESSAGE_BYTES_MAX {
            return Err(fault::too_large(format!(
                "the database sent a row or a message of more than {SQL_MESSAGE_BYTES_MAX} bytes: select less"
            )));
        }
        // Converting rows takes time, and many of them may be in the buffer.
        tokio::task::coop::consume_budget().await;
        while self.input.len() < length {
            let received = poll_fn(|context| self.poll_receive(context)).await;
            self.is_lost = received.is_err();
            received.map_err(|error| broken(&error))?;
        }
        Ok(self.input.split_to(length))
    }

    /// Frees the buffers before the socket waits in the pool.
    pub fn shrink(&mut self) {
        self.input = BytesMut::from(&self.input[..]);
        self.output = BytesMut::new();
    }

    /// Sends a last message if that is possible at once. Without it, servers log a warning for each closed socket.
    pub fn send_last(&mut self, message: &[u8]) {
        if self.is_idle {
            self.output.extend_from_slice(message);
            let _ = self.poll_send(&mut Context::from_waker(Waker::noop()));
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.output.advance(sent),
            }
        }
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = self.poll_send(context);
        let mut chunk = [0; CHUNK_BYTES];
        let mut chunk = ReadBuf::new(&mut chunk);
        // A server that closes the socket often sends the reason first, so reading has priority over a failed write.
        if Pin::new(&mut self.socket)
            .poll_read(context, &mut chunk)?
            .is_pending()
        {
            ready!(sent)?;
            return Poll::Pending;
        }
        if chunk.filled().is_empty() {
            return Poll::Ready(Err(io::Error::other("the other side closed it")));
        }
        self.input.extend_from_slice(chunk.filled());
        Poll::Ready(Ok(()))
    }
}

/// Describes an error of the socket. With TLS 1.3, a server refuses a certificate only after the handshake.
fn broken(error: &io::Error) -> Fault {
    match expiry_advice(error) {
        Some(advice) => fault::lost(format!("{error}. {advice}")),
        None => fault::lost(error),
    }
}

/// The unread part of a message.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn bytes(&mut self, length: usize) -> Result<&'a [u8], Fault> {
        let split = self.0.split_at_checked(length);
        let (taken, rest) = split.ok_or_else(|| fault::protocol("a message is too short"))?;
        self.0 = rest;
        Ok(taken)
    }

    /// Reads a number of at most 8 bytes, highest byte first.
    pub fn big(&mut self, length: usize) -> Result<u64, Fault> {
        Ok(self
            .bytes(length)?
            .iter()
            .fold(0, |sum, byte| (sum << 8) | u64::from(*byte)))
    }

    /// Reads a number of at most 8 bytes, lowest byte first.
    pub fn little(&mut self, length: usize) -> Result<u64, Fault> {
        Ok(self
            .bytes(length)?
            .iter()
            .rfold(0, |sum, byte| (sum << 8) | u64::from(*byte)))
    }

    /// Reads a text that ends with a zero byte or with the message.
    pub fn text(&mut self) -> String {
        let end = self
            .0
            .iter()
            .position(|byte| *byte == 0)
            .unwrap_or(self.0.len());
        let text = String::from_utf8_lossy(&self.0[..end]).into_owned();
        self.0 = self.0.get(end + 1..).unwrap_or_default();
        text
    }
}

#[cfg(test)]
mod tests {
    use rustls::{AlertDescription, CertificateError, Error};

    use super::*;

    #[test]
    fn error_says_which_certificate_has_expired() {
        for (error, expected) in [
            (
                Error::AlertReceived(AlertDescription::CertificateExpired),
                "`tls.certificate`",
            ),
            (
                Error::InvalidCertificate(CertificateError::Expired),
                "certificate of the server",
            ),
        ] {
            let message = broken(&io::Error::new(io::ErrorKind::InvalidData, error)).message;
            assert!(message.contains(expected), "{message}");
        }
    }
}
