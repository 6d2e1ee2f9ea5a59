//! Checks the certificates with which others connect to the peer port.

use std::sync::Arc;

use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::{danger::HandshakeSignatureValid, verify_server_name},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

/// Maximum number of certificates after that of the node. The search for a path tries them in every order, so a dozen with
/// the same name cost as much as hundreds of handshakes.
pub(super) const ISSUERS_MAX: usize = 4;

/// Accepts only certificates of nodes. The authority also signs those of clients, which could otherwise keep
/// connections open and send frames to the thread of Raft.
#[derive(Debug)]
pub(super) struct OnlyNodes {
    /// Checks that the authority has signed a certificate.
    pub signed: Arc<dyn ClientCertVerifier>,
    /// The name that the certificates of all nodes hold.
    pub name: String,
}

impl ClientCertVerifier for OnlyNodes {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.signed.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if issuers.len() > ISSUERS_MAX {
            return Err(Error::General(format!(
                "at most {ISSUERS_MAX} certificates may follow that of the node: move the others to the file `ca`"
            )));
        }
        let verified = self.signed.verify_client_cert(certificate, issuers, now)?;
        let name = ServerName::try_from(self.name.as_str());
        let name = name.map_err(|error| Error::General(error.to_string()))?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, &name)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}
