//! Finds out why a request got no complete answer, and whether it had been sent.

use std::{error::Error, io, time::Duration};

use hyper_util::client::legacy;
use rustls::{AlertDescription, InvalidMessage};
use thiserror::Error;

use crate::{address::AddressError, resolver::NameError};

type Cause = dyn Error + 'static;

/// How far a failed request came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The request itself is invalid. Nothing was sent.
    Request,
    /// The connection may not reach the address. Nothing was sent.
    Address,
    /// The host's name has no address. Nothing was sent.
    Name,
    /// This machine lacks memory, a free port or a file for the request. Nothing was sent.
    Busy,
    /// No connection could be opened, or it was closed before the request began. Nothing was sent.
    Connect,
    /// One side did not accept the other's certificate. The server has not read the request.
    Certificate,
    /// The request was sent, at least in part, but not answered.
    Sent,
    /// The answer began with this status and then broke off.
    Body {
        /// The HTTP status.
        status: u16,
    },
    /// The answer exceeds a limit.
    TooLarge {
        /// The HTTP status.
        status: u16,
    },
    /// The answer is complete, but it is not what its headers say.
    Unreadable {
        /// The HTTP status.
        status: u16,
    },
}

/// A request without a complete answer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{reason}")]
pub struct Failure {
    /// How far the request came.
    pub stage: Stage,
    /// Description of the failure. The text contains no header and no query.
    pub reason: String,
}

impl Failure {
    pub(crate) fn new(stage: Stage, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { stage, reason }
    }

    /// Explains an error that came instead of an answer. `may_be_sent` is true if a connection was open.
    pub(crate) fn without_answer(error: &Cause, may_be_sent: bool) -> Self {
        let is_unconnected = !may_be_sent || find(error).is_some_and(legacy::Error::is_connect);
        let stage = if find::<AddressError>(error).is_some() {
            Stage::Address
        } else if find::<NameError>(error).is_some() {
            Stage::Name
        } else if find::<rustls::Error>(error).is_some_and(is_about_certificates) {
            Stage::Certificate
        } else if is_unconnected && find::<io::Error>(error).is_some_and(is_about_this_machine) {
            Stage::Busy
        } else if is_unconnected || was_never_begun(error) {
            Stage::Connect
        } else {
            Stage::Sent
        };
        Self::new(stage, reason(error))
    }

    /// Explains an error in the body of an answer.
    pub(crate) fn in_body(error: &Cause, status: u16) -> Self {
        Self::new(Stage::Body { status }, reason(error))
    }

    /// Creates the failure of a request whose time was up.
    #[must_use]
    pub fn timed_out(stage: Stage, timeout: Duration) -> Self {
        let what = match stage {
            Stage::Connect => "no connection",
            Stage::Body { .. } => "the answer was not complete",
            _ => "no answer",
        };
        Self::new(stage, format!("{what} after {timeout:?}"))
    }
}

/// Returns true if no connection could be opened because this machine has no free port or no file for it. A port stays
/// in use for a minute after its connection has ended, so a few hundred requests a second to one address can use up all.
fn is_about_this_machine(error: &io::Error) -> bool {
    const TOO_MANY_FILES: [i32; 2] = [23, 24];
    let code = error.raw_os_error();
    error.kind() == io::ErrorKind::AddrNotAvailable
        || code.is_some_and(|code| TOO_MANY_FILES.contains(&code))
}

/// Returns true if the connection was closed before it took the request.
fn was_never_begun(error: &Cause) -> bool {
    find::<hyper::Error>(error).is_some_and(|error| error.is_canceled() || error.is_closed())
}

/// Returns true if the handshake failed for a reason that another attempt does not change. With TLS 1.3, a server
/// refuses the client's certificate only after the client has sent its request, but before it reads this request.
fn is_about_certificates(error: &rustls::Error) -> bool {
    match error {
        rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented => true,
        rustls::Error::AlertReceived(alert) => matches!(
            alert,
            AlertDescription::AccessDenied
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRequired
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError
                // Servers with TLS 1.2 use it if the client has no certificate.
                | AlertDescription::HandshakeFailure
                | AlertDescription::UnknownCA
                | AlertDescription::UnsupportedCertificate
        ),
        _ => false,
    }
}

/// Returns the innermost cause. The texts around it only say that a request failed, and may contain the URL.
fn reason(error: &Cause) -> String {
    // The first bytes of an answer without TLS. The text of rustls speaks of a corrupt message.
    let no_tls = rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType);
    if find::<rustls::Error>(error) == Some(&no_tls) {
        return "the server does not speak TLS on this port: perhaps the address must begin with http://"
            .to_owned();
    }
    let last = causes(error).last();
    last.map_or_else(|| "the request failed".to_owned(), ToString::to_string)
}

pub(crate) fn find<E: Error + 'static>(error: &Cause) -> Option<&E> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Returns an error and its causes, the outermost first. `io::Error` names the cause of its content as its own, so its
/// content needs a look of its own.
fn causes(error: &Cause) -> impl Iterator<Item = &Cause> {
    std::iter::successors(Some(error), |&cause| {
        let content = cause
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        match content {
            Some(content) => Some(content as &Cause),
            None => cause.source(),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[tokio::test]
    async fn machine_without_a_free_port_is_busy() {
        // This machine does not have the address, so the system answers as if all ports were in use.
        let mut connector = legacy::connect::HttpConnector::new();
        connector.set_local_address(Some(IpAddr::from([192, 0, 2, 1])));
        let client = legacy::Client::builder(hyper_util::rt::TokioExecutor::new());
        let client = client.build::<_, String>(connector);
        let sent = client
            .get(http::Uri::from_static("http://127.0.0.1:1"))
            .await;
        let error = sent.expect_err("no connection");
        assert_eq!(Failure::without_answer(&error, false).stage, Stage::Busy);
    }
}
