//! Requests to the provider of single sign-on: its documents, its keys, and the token for a code.
//!
//! A node sends none before somebody logs in, so a provider that is down does not prevent a start. All answers are
//! limited in size and time.

#[cfg(test)]
pub(super) mod tests;

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, bail, ensure};
use jsonwebtoken::{
    Algorithm, DecodingKey, Header, Validation, decode, decode_header,
    jwk::{Jwk, KeyAlgorithm, PublicKeyUse},
};
use reqwest::{Certificate, Client, RequestBuilder, StatusCode, header, redirect::Policy};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tidemill_node::config::{SingleSignOn, is_encrypted_or_local};
use tidemill_types::limits::PROVIDER_ANSWER_BYTES_MAX;
use tokio::{sync::Mutex, time::Instant};
use url::{Url, form_urlencoded};

use super::{
    claims::Claims,
    pending::Pending,
    secrets::{Secrets, basic_login},
};

/// Maximum time for one request and its whole answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// The documents are read again after this time, because the provider may have withdrawn a key.
const DOCUMENTS_KEPT: Duration = Duration::from_secs(60 * 60);
/// A token with an unknown key causes the documents to be read again only if they are older than this.
const UNKNOWN_KEY_PAUSE: Duration = Duration::from_secs(60);
/// After a failure, all logins fail for this time without another request.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
/// Maximum length of a text from the provider in an error message.
pub(super) const REASON_CHARS_MAX: usize = 200;

/// The accepted signatures, all with public keys. With a secret key, everybody who knows the client's secret could
/// sign; and if the public key counted as a secret one, everybody could.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
    Algorithm::ES256,
    Algorithm::ES384,
    Algorithm::EdDSA,
];

/// The provider of single sign-on.
pub struct Provider {
    pub(super) options: SingleSignOn,
    /// Where the provider sends its answers.
    redirect_url: String,
    http: Client,
    known: Mutex<Known>,
}

/// The results of the last requests for the documents.
#[derive(Default)]
struct Known {
    documents: Option<Arc<Documents>>,
    failure: Option<(Instant, String)>,
}

/// The document that the provider publishes about itself.
pub(super) struct Documents {
    read_at: Instant,
    authorization_endpoint: Url,
    token_endpoint: Url,
    accepts_secret_in_body: bool,
    /// Whether each answer names the issuer (RFC 9207).
    pub names_issuer: bool,
    keys: Vec<Jwk>,
}

/// The document at `/.well-known/openid-configuration`.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(default)]
    authorization_response_iss_parameter_supported: bool,
}

#[derive(Deserialize)]
struct Keys {
    keys: Vec<Value>,
}

/// The answer to a code.
#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

impl Provider {
    /// Prepares requests to the provider, but sends none. Reads files, so it must not run on a thread of the runtime.
    pub(super) fn new(options: SingleSignOn, redirect_url: String) -> anyhow::Result<Self> {
        let mut http = Client::builder()
            .timeout(ANSWER_MAX)
            .redirect(Policy::none())
            .user_agent("tidemill");
        if let Some(file) = &options.ca_file {
            let shown = file.display();
            let key = "access.single_sign_on.ca_file";
            let pem = std::fs::read(file).with_context(|| format!("{key}: cannot read {shown}"))?;
            let certificates = Certificate::from_pem_bundle(&pem);
            let certificates = certificates.with_context(|| format!("{key}: {shown}"))?;
            ensure!(
                !certificates.is_empty(),
                "{key}: {shown} has no certificate"
            );
            http = http.tls_certs_merge(certificates);
        }
        let http = http.build();
        Ok(Self {
            http: http.context("access.single_sign_on: cannot prepare TLS")?,
            options,
            redirect_url,
            known: Mutex::default(),
        })
    }

    /// Returns the provider's documents, and reads them if necessary.
    pub(super) async fn documents(&self) -> anyhow::Result<Arc<Documents>> {
        self.documents_within(DOCUMENTS_KEPT).await
    }

    /// Returns documents that are not older than `kept`. Logins at the same time share one request.
    async fn documents_within(&self, kept: Duration) -> anyhow::Result<Arc<Documents>> {
        let mut known = self.known.lock().await;
        if let Some(documents) = &known.documents
            && documents.read_at.elapsed() < kept
        {
            return Ok(Arc::clone(documents));
        }
        if let Some((at, reason)) = &known.failure
            && at.elapsed() < FAILURE_PAUSE
        {
            bail!("{reason}");
        }
        match self.read_documents().await {
            Ok(documents) => {
                let documents = Arc::new(documents);
                known.documents = Some(Arc::clone(&documents));
                known.failure = None;
                Ok(documents)
            }
            Err(error) => {
                known.failure = Some((Instant::now(), format!("{error:#}")));
                Err(error)
            }
        }
    }

    async fn read_documents(&self) -> anyhow::Result<Documents> {
        let issuer = &self.options.issuer;
        let address = issuer.trim_end_matches('/');
        let address = endpoint(&format!("{address}/.well-known/openid-configuration"))?;
        let secrets = Secrets::of_client(&self.options);
        let discovery: Discovery = self.read(self.http.get(address.clone()), &secrets).await?;
        ensure!(
            discovery.issuer == *issuer,
            "access.single_sign_on.issuer: is {issuer:?}, but the document at {address} names {:?}",
            discovery.issuer
        );
        let keys = endpoint(&discovery.jwks_uri)?;
        let keys: Keys = self.read(self.http.get(keys), &secrets).await?;
        let methods = discovery.token_endpoint_auth_methods_supported;
        Ok(Documents {
            read_at: Instant::now(),
            authorization_endpoint: endpoint(&discovery.authorization_endpoint)?,
            token_endpoint: endpoint(&discovery.token_endpoint)?,
            accepts_secret_in_body: methods.iter().any(|method| method == "client_secret_post"),
            names_issuer: discovery.authorization_response_iss_parameter_supported,
            // Providers may publish keys of kinds that we do not know. They sign no token for us.
            keys: keys
                .keys
                .into_iter()
                .filter_map(|key| serde_json::from_value(key).ok())
                .collect(),
        })
    }

    /// Returns the address at the provider where the person logs in.
    pub(super) fn login_url(&self, documents: &Documents, pending: &Pending) -> Url {
        let mut url = documents.authorization_endpoint.clone();
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.options.client_id),
            ("redirect_uri", &self.redirect_url),
            ("scope", &self.options.scopes),
            ("state", &pending.state),
            ("nonce", &pending.nonce),
            ("code_challenge", &pending.challenge()),
            ("code_challenge_method", "S256"),
        ]);
        url
    }

    /// Returns the claims of the token that the provider gives for a code. The provider accepts each code once. Only
    /// the signature of the token is checked.
    pub(super) async fn claims(
        &self,
        code: &str,
        pending: &Pending,
        secrets: &Secrets,
    ) -> anyhow::Result<Claims> {
        let documents = self.documents().await?;
        let SingleSignOn {
            client_id,
            client_secret,
            ..
        } = &self.options;
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &self.redirect_url),
            ("code_verifier", &pending.verifier),
        ];
        let mut request = self.http.post(documents.token_endpoint.clone());
        // Prefer the body. In the header, providers disagree on how to encode special characters.
        if documents.accepts_secret_in_body {
            fields.extend([
                ("client_id", &**client_id),
                ("client_secret", client_secret.expose()),
            ]);
        } else {
            let (user, password) = basic_login(&self.options);
            request = request.basic_auth(user, Some(password));
        }
        let request = request
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form(&fields));
        let tokens: Tokens = self.read(request, secrets).await?;
        self.verify(&tokens.id_token).await
    }

    /// Checks the signature of a token, and returns its claims.
    async fn verify(&self, token: &str) -> anyhow::Result<Claims> {
        let header = decode_header(token).context("the token cannot be read")?;
        ensure!(
            ALGORITHMS.contains(&header.alg),
            "the token has a signature of the kind {:?}, which is not accepted",
            header.alg
        );
        let mut key = self.documents().await?.key(&header);
        if key.is_none() {
            // The provider may have a new key.
            key = self.documents_within(UNKNOWN_KEY_PAUSE).await?.key(&header);
        }
        let key = key.with_context(|| {
            let id = header.kid.unwrap_or_default();
            format!("the provider does not publish the key {id:?} of the token")
        })?;
        let mut validation = Validation::new(header.alg);
        // `claims::check` checks the claims: more of them, and with our clock.
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let token = decode(token, &key, &validation).context("the token has no valid signature")?;
        Ok(token.claims)
    }

    /// Sends a request and reads the answer, which must be JSON.
    async fn read<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
        secrets: &Secrets,
    ) -> anyhow::Result<T> {
        let request = request.header(header::ACCEPT, "application/json").build()?;
        let url = request.url().clone();
        let answer = async {
            let mut answer = self
                .http
                .execute(request)
                .await
                .map_err(reqwest::Error::without_url)?;
            let status = answer.status();
            let mut body = Vec::new();
            while let Some(part) = answer.chunk().await.map_err(reqwest::Error::without_url)? {
                ensure!(
                    body.len() + part.len() <= PROVIDER_ANSWER_BYTES_MAX,
                    "the answer has more than {PROVIDER_ANSWER_BYTES_MAX} bytes"
                );
                body.extend_from_slice(&part);
            }
            ensure!(
                status == StatusCode::OK,
                "status {status}{}",
                reason(&body, secrets)
            );
            serde_json::from_slice(&body).context("the answer has not the expected format")
        };
        answer
            .await
            .with_context(|| format!("the provider has not answered {url} as expected"))
    }
}

impl Documents {
    /// Returns the key that a token names. A token without a name needs that there is only one suitable key.
    fn key(&self, token: &Header) -> Option<DecodingKey> {
        let is_suitable = |key: &&Jwk| {
            let common = &key.common;
            let is_named = token.kid.is_none() || common.key_id == token.kid;
            let algorithm = common.key_algorithm;
            is_named
                && common.public_key_use != Some(PublicKeyUse::Encryption)
                && algorithm.is_none_or(|algorithm| algorithm == KeyAlgorithm::from(token.alg))
        };
        let keys = self.keys.iter().filter(is_suitable);
        let mut keys = keys
            .filter_map(|key| DecodingKey::from_jwk(key).ok())
            .filter(|key| key.family() == token.alg.family());
        let key = keys.next();
        let is_ambiguous = token.kid.is_none() && keys.next().is_some();
        key.filter(|_| !is_ambiguous)
    }
}

/// Reads the address of a part of the provider.
fn endpoint(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text).with_context(|| format!("the address {text:?} is invalid"))?;
    ensure!(
        is_encrypted_or_local(&url),
        "the address {url} must begin with https://"
    );
    Ok(url)
}

fn form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields)
        .finish()
}

/// Returns the reason that an answer with an error gives, such as `: invalid_grant`.
fn reason(body: &[u8], secrets: &Secrets) -> String {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    let texts = ["error", "error_description"].into_iter();
    let texts = texts.filter_map(|key| answer[key].as_str());
    let reason: String = texts.flat_map(|text| [": ", text]).collect();
    shortened(&reason, secrets)
}

/// Returns the beginning of a text from the provider, without secrets.
pub(super) fn shortened(text: &str, secrets: &Secrets) -> String {
    secrets.hide(text).chars().take(REASON_CHARS_MAX).collect()
}
