//! The file with the authorities that a client trusts.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rustls::{
    DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
};

/// A file such as `ca.pem`. The client reads it again for each new connection, so a running program follows a change of the
/// authority. While the file is missing or invalid, its last valid content counts.
#[derive(Clone, Debug)]
pub struct CaFile {
    pub(crate) verifier: Arc<dyn ServerCertVerifier>,
    pub(crate) server_name: Option<String>,
}

impl CaFile {
    /// Reads the file for the first time.
    ///
    /// # Errors
    /// If the file cannot be read, or contains no certificate in PEM format.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let last = Mutex::new(read(&path)?);
        Ok(Self {
            verifier: Arc::new(Verifier { path, last }),
            server_name: None,
        })
    }

    /// Requires this name in the certificate of the server, instead of the host of the endpoint. `None` requires the host.
    #[must_use]
    pub fn server_name(mut self, name: Option<String>) -> Self {
        self.server_name = name;
        self
    }
}

fn read(path: &Path) -> io::Result<Arc<WebPkiServerVerifier>> {
    let pem = fs::read(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.map_err(io::Error::other)?);
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
    verifier.map_err(|_| io::Error::other("the file contains no certificate in PEM format"))
}

/// Leaves all checks to rustls, and only replaces its authorities.
#[derive(Debug)]
struct Verifier {
    path: PathBuf,
    last: Mutex<Arc<WebPkiServerVerifier>>,
}

impl Verifier {
    fn last(&self) -> MutexGuard<'_, Arc<WebPkiServerVerifier>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let mut last = self.last();
        // A pipe can be read only once.
        if self.path.is_file() {
            match read(&self.path) {
                Ok(new) => *last = new,
                Err(error) => {
                    tracing::warn!(%error, file = ?self.path, "cannot read the authority again");
                }
            }
        }
        last.verify_server_cert(own, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.last().verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.last().verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.last().supported_verify_schemes()
    }
}
