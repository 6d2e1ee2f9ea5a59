//! Writes commands and reads answers, with or without TLS. The callers limit the time.
//!
//! lettre's connection is not used: it reads a line of any length into memory, keeps the bytes that arrive before
//! STARTTLS, and accepts no settings for rustls.

use std::{io, ops::Range, sync::Arc};

use secrecy::{ExposeSecret, SecretString};
use serde_json::json;
use tidemill_connector::{Endpoint, Fault, Verdict};
use tidemill_types::limits::{MAIL_ANSWER_BYTES_MAX, MAIL_QUOTE_CHARS_MAX};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{self, AlertDescription, pki_types::ServerName},
};

const NO_ANSWER: &str = "MAIL_NO_ANSWER";

trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// A socket to a mail server.
pub(crate) struct Wire {
    stream: BufReader<Box<dyn Stream>>,
    /// Answers contain `***` in place of these texts.
    secrets: Vec<SecretString>,
}

/// An answer with a status from 200 to 599.
pub(crate) struct Answer {
    pub status: u16,
    /// Without their statuses. One or more.
    pub lines: Vec<String>,
}

impl Wire {
    pub fn new(socket: TcpStream) -> Self {
        Self {
            stream: BufReader::new(Box::new(socket)),
            secrets: Vec::new(),
        }
    }

    pub async fn encrypt(self, endpoint: &Endpoint, host: &str) -> Result<Self, Fault> {
        // Anybody on the way could have added these bytes, to pass them off as encrypted answers.
        if !self.stream.buffer().is_empty() {
            return Err(invalid("the server has sent data before TLS began"));
        }
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|_| Fault::connection("the host of `baseUrl` is no valid name"))?;
        let connector = TlsConnector::from(Arc::new(endpoint.client.tls_config()));
        let stream = connector.connect(name, self.stream.into_inner()).await;
        Ok(Self {
            stream: BufReader::new(Box::new(stream.map_err(broken)?)),
            secrets: self.secrets,
        })
    }

    /// Removes a secret from later answers.
    pub fn hide(&mut self, secret: &str) {
        if !secret.is_empty() {
            self.secrets.push(secret.into());
        }
    }

    /// Call this after the login. Later answers repeat the addresses of a flow, so stars would confirm a guessed password.
    pub fn stop_hiding(&mut self) {
        self.secrets.clear();
    }

    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.stream.write_all(bytes).await.map_err(broken)?;
        self.stream.flush().await.map_err(broken)
    }

    pub async fn ask(&mut self, line: &str) -> Result<Answer, Fault> {
        self.write(format!("{line}\r\n").as_bytes()).await?;
        self.read().await
    }

    pub async fn read(&mut self) -> Result<Answer, Fault> {
        let mut limited = (&mut self.stream).take(MAIL_ANSWER_BYTES_MAX as u64);
        let mut lines = Vec::new();
        loop {
            let mut line = Vec::new();
            limited.read_until(b'\n', &mut line).await.map_err(broken)?;
            if !line.ends_with(b"\n") {
                return Err(match limited.limit() {
                    0 => invalid(&format!(
                        "the server's answer has more than {MAIL_ANSWER_BYTES_MAX} bytes"
                    )),
                    _ => Fault::new(
                        Verdict::Retry,
                        NO_ANSWER,
                        "the server has closed the connection",
                    ),
                });
            }
            let parts = split(line.trim_ascii_end());
            let (status, is_last, text) =
                parts.ok_or_else(|| invalid("the server's answer is not SMTP"))?;
            let mut text = String::from_utf8_lossy(text).into_owned();
            // The encoded forms come last and may contain the others.
            for secret in self.secrets.iter().rev() {
                text = text.replace(secret.expose_secret(), "***");
            }
            lines.push(text.replace(char::is_control, " "));
            if is_last {
                return Ok(Answer { status, lines });
            }
        }
    }

    pub async fn close(mut self) {
        // The outcome is known already.
        let _ = self.stream.shutdown().await;
    }
}

impl Answer {
    /// Returns a fault with `code` unless the status is `wanted`. `subject` names the thing that the server has judged.
    pub fn require(
        self,
        wanted: Range<u16>,
        code: &'static str,
        subject: &str,
    ) -> Result<Self, Fault> {
        let (verdict, verb) = match self.status {
            status if wanted.contains(&status) => return Ok(self),
            400..500 => (Verdict::Retry, "cannot accept"),
            500.. => (Verdict::Failed, "has refused"),
            _ => return Err(self.unexpected()),
        };
        let answer = self.quote(&self.lines.join(" "));
        let fault = Fault::new(
            verdict,
            code,
            format!("the server {verb} {subject}: {answer}"),
        );
        Err(fault.with_details(json!({"status": self.status, "answer": answer})))
    }

    pub fn unexpected(&self) -> Fault {
        invalid(&format!(
            "the server's answer does not fit the command: {}",
            self.last_line()
        ))
    }

    pub fn last_line(&self) -> String {
        self.quote(self.lines.last().map_or("", String::as_str))
    }

    fn quote(&self, text: &str) -> String {
        let whole = format!("{} {text}", self.status);
        whole
            .trim_end()
            .chars()
            .take(MAIL_QUOTE_CHARS_MAX)
            .collect()
    }
}

/// Returns the fault of an attempt whose time is over.
pub(crate) fn late() -> Fault {
    Fault::new(
        Verdict::Retry,
        NO_ANSWER,
        "the server has not answered in time",
    )
}

/// Returns the status of a line, whether it is the last line of its answer, and its text.
fn split(line: &[u8]) -> Option<(u16, bool, &[u8])> {
    let (digits, rest) = line.split_at_checked(3)?;
    let status = str::from_utf8(digits).ok()?.parse().ok();
    let status = status.filter(|status| (200..600).contains(status))?;
    match rest {
        [] => Some((status, true, rest)),
        [b' ', text @ ..] => Some((status, true, text)),
        [b'-', text @ ..] => Some((status, false, text)),
        _ => None,
    }
}

fn invalid(message: &str) -> Fault {
    Fault::new(Verdict::Retry, "MAIL_ANSWER_INVALID", message)
}

/// Judges all errors of the socket, because with TLS 1.3 a server refuses a certificate only after the handshake.
fn broken(error: io::Error) -> Fault {
    use AlertDescription::{BadRecordMac, InternalError};
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage, PeerIncompatible};

    let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(InvalidCertificate(_)) => "If the server has an authority of its own, set `tls.ca`",
        Some(InvalidMessage(_)) => {
            "Servers that begin without TLS, usually on port 587, need `smtp://`"
        }
        Some(PeerIncompatible(_)) => "The server needs TLS 1.2 or 1.3",
        Some(AlertReceived(alert)) if !matches!(alert, InternalError | BadRecordMac) => {
            "If the server wants a certificate, set `tls.certificate` and `tls.key`"
        }
        _ => {
            return Fault::new(
                Verdict::Retry,
                NO_ANSWER,
                format!("the connection was lost: {error}"),
            );
        }
    };
    let advice = tidemill_http::expiry_advice(&error).unwrap_or(advice);
    Fault::new(
        Verdict::Failed,
        "TLS_FAILED",
        format!("TLS has failed: {error}. {advice}"),
    )
}
