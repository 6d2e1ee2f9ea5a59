//! Limits the search for a path through the certificates that a server sends.
//!
//! The search tries certificates with the same name in every order, on a thread that serves all tenants. A dozen of them cost
//! as much as hundreds of handshakes. Many honest servers send superfluous certificates, so these are ignored, not rejected.

use rustls::{
    DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use rustls_platform_verifier::Verifier;

/// Maximum number of certificates that count after that of the server.
const ISSUERS_MAX: usize = 32;
/// Maximum number of these that have the name of an earlier one, as cross-signed authorities do.
const NAMESAKES_MAX: usize = 3;

/// Verifies servers with a limited choice of their issuers.
#[derive(Debug)]
pub(crate) struct ShortSearch(pub Verifier);

impl ServerCertVerifier for ShortSearch {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0
            .verify_server_cert(certificate, &candidates(issuers), name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Returns the issuers that the search may try.
fn candidates<'a>(issuers: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    // Only reads the names: nobody trusts this store.
    let mut parsed = RootCertStore::empty();
    let mut candidates = Vec::new();
    let mut namesakes = 0;
    for issuer in issuers.iter().take(ISSUERS_MAX) {
        if candidates.contains(issuer) || parsed.add(issuer.clone()).is_err() {
            continue;
        }
        if let Some((last, earlier)) = parsed.roots.split_last()
            && earlier.iter().any(|other| other.subject == last.subject)
        {
            namesakes += 1;
            if namesakes > NAMESAKES_MAX {
                continue;
            }
        }
        candidates.push(issuer.clone());
    }
    candidates
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn named(name: &str) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");
        certificate.der().clone()
    }

    #[test]
    fn search_tries_few_issuers_with_the_same_name() {
        let mut sent: Vec<_> = (0..15).map(|_| named("same")).collect();
        sent.push(named("other"));
        let tried = candidates(&sent);
        assert_eq!(tried.len(), NAMESAKES_MAX + 2);
        assert_eq!(tried.last(), sent.last());
    }

    #[test]
    fn search_tries_the_first_issuers_of_a_long_chain() {
        let sent: Vec<_> = (0..40)
            .map(|number| named(&format!("ca {number}")))
            .collect();
        assert_eq!(candidates(&sent), &sent[..ISSUERS_MAX]);
    }
}
