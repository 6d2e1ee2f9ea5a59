//! Certificates for the connections between nodes that have none in files.
//!
//! With access control, a call between nodes names the user for whom it acts. So only nodes may use the peer port, and
//! not every program that can reach it. A node without certificate files makes a certificate for itself at each start.
//! Its names contain a code that only somebody with a key in `[secrets]` can calculate, so it proves that the node has
//! this key. Unlike a code in each message, this needs no clock, and nobody can use a recorded message again.

use std::sync::Arc;

use anyhow::Context as _;
use aws_lc_rs::hmac;
use data_encoding::HEXLOWER;
use rcgen::{CertificateParams, KeyPair};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{
        CryptoProvider, aws_lc_rs::default_provider, verify_tls12_signature, verify_tls13_signature,
    },
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use tidemill_replica::{PeerTls, any_node_name, node_name};
use tidemill_types::NodeId;
use tokio::sync::watch;

use super::{CLUSTER_NAMES, x509::Summary};

/// The end of a name that contains a code.
const PROOF: &str = ".proof.tidemill.internal";
/// Number of bytes of a code. A label of a name has room for 63 characters.
const CODE_BYTES: usize = 24;

/// Returns the settings for the connections of a node that has one of these keys. During a change of the keys, two nodes
/// need only one key in common.
pub fn peers(keys: Vec<hmac::Key>, cluster: &str, node: NodeId) -> anyhow::Result<PeerTls> {
    let provider = Arc::new(default_provider());
    let (certificate, key) = certificate(&keys, cluster, node)
        .with_context(|| format!("cluster_name: {CLUSTER_NAMES}"))?;
    let proof = Arc::new(Proof {
        keys,
        provider: Arc::clone(&provider),
    });
    let mut port = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::clone(&proof) as _)
        .with_single_cert(vec![certificate.clone()], key.clone_key().into())?;
    let mut calls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous() // the verifier below is our own
        .with_custom_certificate_verifier(proof)
        .with_client_auth_cert(vec![certificate], key.into())?;
    for protocols in [&mut port.alpn_protocols, &mut calls.alpn_protocols] {
        *protocols = vec![b"h2".to_vec()];
    }
    Ok(PeerTls {
        port: watch::Sender::new(Arc::new(port)).subscribe(),
        calls: watch::Sender::new(Arc::new(calls)).subscribe(),
        has_authority: false,
        is_new: true,
        notice_keys: Vec::new(),
        handshakes: None,
    })
}

fn certificate(
    keys: &[hmac::Key],
    cluster: &str,
    node: NodeId,
) -> anyhow::Result<(CertificateDer<'static>, PrivatePkcs8KeyDer<'static>)> {
    let own = KeyPair::generate()?;
    let sign = |names: Vec<String>| -> anyhow::Result<_> {
        let signed = CertificateParams::new(names)?.self_signed(&own)?;
        Ok(signed.der().clone())
    };
    let mut names = vec![node_name(cluster, node), any_node_name(cluster)];
    // The codes depend only on the public key, which this first certificate already has.
    let first = sign(names.clone())?;
    names.extend(
        keys.iter()
            .map(|key| code(key, &first))
            .collect::<Result<Vec<_>, _>>()?,
    );
    Ok((sign(names)?, own.serialize_der().into()))
}

/// Returns the name with which a certificate proves that its owner has this key.
fn code(key: &hmac::Key, certificate: &CertificateDer<'_>) -> Result<String, Error> {
    let public = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
    let code = hmac::sign(key, &public);
    Ok(HEXLOWER.encode(&code.as_ref()[..CODE_BYTES]) + PROOF)
}

/// Accepts certificates that prove that their owner has one of the keys.
#[derive(Debug)]
struct Proof {
    keys: Vec<hmac::Key>,
    provider: Arc<CryptoProvider>,
}

impl Proof {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let names = Summary::of(certificate).map(|summary| summary.names);
        let names = names.unwrap_or_default();
        for key in &self.keys {
            if names.contains(&code(key, certificate)?) {
                return Ok(());
            }
        }
        Err(CertificateError::UnknownIssuer.into())
    }
}

impl ServerCertVerifier for Proof {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Proof {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    fn key(byte: u8) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &[byte; 32])
    }

    /// Returns whether node 1 with one list of keys can call node 2 with the other list, under this name.
    async fn can_call(caller: &[u8], called: &[u8], name: &str) -> bool {
        let keys = |keys: &[u8]| keys.iter().map(|byte| key(*byte)).collect();
        let caller = peers(keys(caller), "orders", NodeId(1)).expect("settings");
        let called = peers(keys(called), "orders", NodeId(2)).expect("settings");
        let (near, far) = duplex(4096);
        let acceptor = TlsAcceptor::from(called.port.borrow().clone());
        let connector = TlsConnector::from(caller.calls.borrow().clone());
        let name = ServerName::try_from(name.to_owned()).expect("a name");
        // In TLS 1.3, the caller learns only from the answer whether its own certificate was accepted.
        let answer = async { acceptor.accept(far).await?.write_all(b"x").await };
        let call = async { connector.connect(name, near).await?.read_u8().await };
        let (answered, called) = tokio::join!(answer, call);
        answered.is_ok() && called.is_ok()
    }

    #[tokio::test]
    async fn nodes_need_a_key_in_common_and_the_right_name() {
        let second = "node-2.orders.tidemill.internal";
        let any = "node.orders.tidemill.internal";
        let cases: [(&[u8], &[u8], &str, bool); 7] = [
            (&[1], &[1], second, true),
            (&[1], &[1], any, true),
            (&[1], &[1], "node-3.orders.tidemill.internal", false),
            (&[1], &[2], second, false),
            (&[], &[], second, false),
            // While the key is changed, some nodes have both.
            (&[2, 1], &[1], second, true),
            (&[2], &[2, 1], second, true),
        ];
        for (caller, called, name, expected) in cases {
            let can = can_call(caller, called, name).await;
            assert_eq!(can, expected, "{caller:?} {called:?} {name}");
        }
    }

    #[test]
    fn copied_code_proves_nothing() {
        let (known, _) = certificate(&[key(1)], "orders", NodeId(1)).expect("a certificate");
        let names = Summary::of(&known).expect("readable").names;
        let own = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(names).expect("names");
        let forged = params.self_signed(&own).expect("a certificate");
        let proof = Proof {
            keys: vec![key(1)],
            provider: Arc::new(default_provider()),
        };
        assert!(proof.check(&known).is_ok());
        assert!(proof.check(forged.der()).is_err());
    }
}
