//! Creates certificates. Each cluster has a certificate authority (CA) of its own, which signs those of its nodes and
//! clients.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::ServerName;
use thiserror::Error;
use tidemill_replica::{any_node_name, node_name};
use tidemill_types::NodeId;

use super::{CLUSTER_NAMES, x509::Summary};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_DAYS: u32 = 3_650;
const CERTIFICATE_DAYS: u32 = 365;
/// The end of all names that no DNS server knows.
const DOMAIN: &str = ".tidemill.internal";
/// Every node is also valid under the names that clients on the same machine use.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate cannot be created.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct AuthorityError(String);

impl From<rcgen::Error> for AuthorityError {
    fn from(error: rcgen::Error) -> Self {
        Self(error.to_string())
    }
}

/// A certificate with its key, both in PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// The certificate authority of a cluster.
pub struct Authority {
    cluster: String,
    own: Issued,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates the authority of a new cluster. It is valid for ten years.
    ///
    /// # Errors
    /// No certificate can contain the cluster's name.
    pub fn create(cluster: &str) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate()?;
        let params = own_params(cluster)?;
        let certificate = params.self_signed(&key)?.pem();
        let own = Issued {
            certificate,
            key: key.serialize_pem(),
        };
        Self::new(cluster, own, key)
    }

    /// Loads an authority that [`create`](Self::create) has created.
    ///
    /// # Errors
    /// The texts are not the certificate and the key of such an authority.
    pub fn load(own: Issued) -> Result<Self, AuthorityError> {
        let summary = Summary::of_pem(&own.certificate);
        let names = summary.map(|summary| summary.names).unwrap_or_default();
        let cluster = names.iter().find_map(|name| name.strip_suffix(DOMAIN));
        let cluster = cluster.ok_or_else(|| {
            AuthorityError("the certificate is not from `tidemill cert create`".into())
        })?;
        let key = KeyPair::from_pem(&own.key)?;
        Self::new(cluster, own, key)
    }

    fn new(cluster: &str, own: Issued, key: KeyPair) -> Result<Self, AuthorityError> {
        Ok(Self {
            cluster: cluster.to_owned(),
            own,
            issuer: Issuer::new(own_params(cluster)?, key),
        })
    }

    /// Returns the certificate and the key of the authority itself.
    #[must_use]
    pub fn own(&self) -> &Issued {
        &self.own
    }

    /// Creates the certificate of a node. `hosts` are the names and addresses that clients use for it.
    ///
    /// # Errors
    /// A host is neither a name nor an address.
    pub fn node(&self, node: NodeId, hosts: &[String]) -> Result<Issued, AuthorityError> {
        let hosts: BTreeSet<_> = hosts.iter().map(String::as_str).chain(LOCAL).collect();
        let mut names = vec![node_name(&self.cluster, node), any_node_name(&self.cluster)];
        names.extend(hosts.into_iter().map(str::to_owned));
        self.issue(names)
    }

    /// Creates the certificate of a client. It names no node, so the peer port rejects it.
    ///
    /// # Errors
    /// No certificate can contain the name.
    pub fn client(&self, name: &str) -> Result<Issued, AuthorityError> {
        if name.contains('.') {
            let problem = format!("{name:?} is not allowed: use letters, digits and hyphens");
            return Err(AuthorityError(problem));
        }
        self.issue(vec![format!("{name}.client.{}{DOMAIN}", self.cluster)])
    }

    fn issue(&self, names: Vec<String>) -> Result<Issued, AuthorityError> {
        let key = KeyPair::generate()?;
        Ok(Issued {
            certificate: self.sign(names, &key)?,
            key: key.serialize_pem(),
        })
    }

    /// Creates a new certificate with the key and the names of an old one. Returns it in PEM format.
    ///
    /// # Errors
    /// The old certificate or its key cannot be read.
    pub fn renew(&self, old: &Issued) -> Result<String, AuthorityError> {
        let summary = Summary::of_pem(&old.certificate)
            .ok_or_else(|| AuthorityError("the old certificate cannot be read".into()))?;
        self.sign(summary.names, &KeyPair::from_pem(&old.key)?)
    }

    fn sign(&self, names: Vec<String>, key: &KeyPair) -> Result<String, AuthorityError> {
        if let Some(name) = names.iter().find(|name| !is_name(name)) {
            let problem = format!("{name:?} is neither a host name nor an IP address");
            return Err(AuthorityError(problem));
        }
        let is_node = names.contains(&any_node_name(&self.cluster));
        let mut params = params(names, CERTIFICATE_DAYS)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if is_node {
            let usages = &mut params.extended_key_usages;
            usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

fn is_name(name: &str) -> bool {
    ServerName::try_from(name).is_ok()
}

/// Returns the contents of the authority's own certificate. Its only name tells [`Authority::load`] the cluster.
fn own_params(cluster: &str) -> Result<CertificateParams, AuthorityError> {
    if !is_name(&node_name(cluster, NodeId(u64::MAX))) {
        let problem = format!("no certificate can name the cluster {cluster:?}: {CLUSTER_NAMES}");
        return Err(AuthorityError(problem));
    }
    let mut params = params(vec![format!("{cluster}{DOMAIN}")], AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

#[allow(clippy::disallowed_methods)] // certificates are created by commands, which have no other clock
fn params(names: Vec<String>, days: u32) -> Result<CertificateParams, AuthorityError> {
    // People see this name in lists. It may have only 64 characters.
    let short = names[0].split('.').next().unwrap_or_default().to_owned();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, short);
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    // The clocks of other machines may be late.
    let begin = date_time_ymd(1970, 1, 1) + now.saturating_sub(DAY);
    params.not_before = begin;
    params.not_after = begin + DAY * (days + 1);
    Ok(params)
}
