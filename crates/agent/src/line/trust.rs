//! Which certificates the agent accepts from a node.

use std::{io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
};
use tidemill_types::Timestamp;

use crate::{AgentError, Folder, folder::CA};

/// The authorities whose certificates are accepted.
pub(crate) struct Trust(Arc<dyn ServerCertVerifier>);

/// Another dependency may enable a second provider. Without a choice, rustls would then panic.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

impl Trust {
    /// Trusts only the authorities in the folder's `ca.pem`, or those of the system if there is no such file.
    pub fn of(folder: &Folder) -> Result<Self, AgentError> {
        if let Some(pem) = folder.read(CA)? {
            return Self::only(&pem);
        }
        Ok(match rustls_platform_verifier::Verifier::new(provider()) {
            Ok(system) => Self(Arc::new(system)),
            // The system has no authorities.
            Err(_) => Self(Arc::new(Fixed { accepts: false })),
        })
    }

    /// Trusts only the authorities in a text in PEM format.
    pub fn only(pem: &str) -> Result<Self, AgentError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        Ok(Self(verifier.map_err(|_| {
            AgentError(format!("{CA} contains no certificate in PEM format"))
        })?))
    }

    /// Trusts everybody. Such a connection must carry nothing secret, and the caller must verify what it receives.
    pub fn anybody() -> Self {
        Self(Arc::new(Fixed { accepts: true }))
    }

    /// Returns the settings of connections that use this protocol.
    pub(super) fn into_config(self, protocol: &[u8]) -> Arc<ClientConfig> {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("the provider has the default versions");
        let mut config = builder
            .dangerous()
            .with_custom_certificate_verifier(self.0)
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.to_vec()];
        Arc::new(config)
    }
}

/// Says what to do about the usual errors of TLS.
pub(super) fn explain(error: io::Error) -> io::Error {
    let shown = |time: &UnixTime| {
        Timestamp::from_millis(i64::try_from(time.as_secs()).unwrap_or_default() * 1_000)
    };
    let Some(rustls::Error::InvalidCertificate(reason)) =
        error.get_ref().and_then(|inner| inner.downcast_ref())
    else {
        return error;
    };
    io::Error::other(match reason {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the certificate is not from the cluster's authority. \
             If the cluster has a new authority, replace ca.pem in the agent's folder"
                .to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => format!(
            "the certificate was valid until {}, and the clock of this machine shows {}",
            shown(not_after),
            shown(time)
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "the certificate is valid from {}, and the clock of this machine shows {}",
            shown(not_before),
            shown(time)
        ),
        other => other.to_string(),
    })
}

/// Accepts all certificates, or none.
#[derive(Debug)]
struct Fixed {
    accepts: bool,
}

impl ServerCertVerifier for Fixed {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.accepts {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn wrong_clock_shows_both_times() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let early = CertificateError::NotValidYetContext {
            time: at(0),
            not_before: at(1_800_000_000),
        };
        let text = explain(io::Error::other(rustls::Error::from(early))).to_string();
        assert!(
            text.contains("from 2027-01-15") && text.contains("shows 1970-01-01"),
            "{text}"
        );
    }
}
