//! Certificates: which servers a connection trusts, and how it identifies itself.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, RootCertStore,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use rustls_platform_verifier::Verifier;
use secrecy::{ExposeSecret as _, SecretString};

use crate::chain::ShortSearch;

/// The TLS settings of a connection. All texts are in PEM format.
#[derive(Clone, Default)]
pub struct Tls {
    /// Certificate authorities to trust in addition to those of the machine. Empty if there are none.
    pub ca: String,
    /// The client certificate, followed by its issuers. Empty if there is none.
    pub certificate: String,
    /// The private key of the client certificate.
    pub key: Option<SecretString>,
}

/// Returns advice if a socket has failed because the certificate of either side has expired.
#[must_use]
pub fn expiry_advice(error: &io::Error) -> Option<&'static str> {
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => Some("Renew the certificate of the server, or check the clock of this machine"),
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            Some("The server says that `tls.certificate` of the connection has expired: renew it")
        }
        _ => None,
    }
}

/// Creates the TLS settings of clients. Clients without an authority of their own share one list of the machine's
/// authorities, because reading it takes 2 ms and 120 KB.
pub(crate) struct Trust {
    provider: Arc<CryptoProvider>,
    machine: OnceLock<Option<Arc<ShortSearch>>>,
}

impl Trust {
    pub fn new() -> Self {
        Self {
            // Another dependency may enable a second provider. Without a choice, rustls would then panic.
            provider: Arc::new(aws_lc_rs::default_provider()),
            machine: OnceLock::new(),
        }
    }

    /// Returns the settings for rustls. May read files.
    pub fn config(&self, tls: &Tls) -> Result<ClientConfig, String> {
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let builder = if tls.ca.is_empty() {
            match self.machine() {
                Some(verifier) => builder
                    .dangerous()
                    .with_custom_certificate_verifier(verifier),
                None => builder.with_root_certificates(RootCertStore::empty()),
            }
        } else {
            let own = certificates("tls.ca", &tls.ca)?;
            let verifier = Verifier::new_with_extra_roots(own, Arc::clone(&self.provider))
                .map_err(|error| format!("`tls.ca` cannot be used: {error}"))?;
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(ShortSearch(verifier)))
        };
        let mut config = match &tls.key {
            None if tls.certificate.is_empty() => builder.with_no_client_auth(),
            Some(key) if !tls.certificate.is_empty() => {
                let chain = certificates("tls.certificate", &tls.certificate)?;
                // The reason is left out, because it may quote the key.
                let key = PrivateKeyDer::from_pem_slice(key.expose_secret().as_bytes())
                    .map_err(|_| "`tls.key` is not a private key in PEM format")?;
                builder
                    .with_client_auth_cert(chain, key)
                    .map_err(|error| format!("`tls.key` does not fit `tls.certificate`: {error}"))?
            }
            _ => return Err("`tls.certificate` and `tls.key` belong together: set both".into()),
        };
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }

    fn machine(&self) -> Option<Arc<ShortSearch>> {
        let verifier = self.machine.get_or_init(|| {
            let verifier = Verifier::new(Arc::clone(&self.provider));
            let logged = verifier.inspect_err(|error| {
                tracing::warn!(
                    %error,
                    "this machine has no certificate authorities, so only connections with `tls.ca` can use https"
                );
            });
            logged.ok().map(ShortSearch).map(Arc::new)
        });
        verifier.clone()
    }
}

fn certificates(field: &str, pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(format!("`{field}` contains no certificate in PEM format")),
    }
}
