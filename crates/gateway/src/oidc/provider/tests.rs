//! Tests of the requests to the provider, and of the signatures of its tokens.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use axum::{Router, http::Uri};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use futures::future::join_all;
use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::{json::Json, oidc::tests::options};

/// A provider that runs in this process, and the number of requests that it has received.
pub(in crate::oidc) struct Local {
    pub provider: Provider,
    pub requests: Arc<AtomicUsize>,
}

impl Local {
    /// Starts a provider. `changes` replaces fields of its document.
    pub async fn start(changes: Value, keys: Vec<Value>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let issuer = format!("http://{}", listener.local_addr().expect("it has one"));
        let mut document = json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/login"),
            "token_endpoint": format!("{issuer}/token"),
            "jwks_uri": format!("{issuer}/keys"),
        });
        for (name, value) in changes.as_object().expect("an object") {
            document[name] = value.clone();
        }
        let requests = Arc::new(AtomicUsize::new(0));
        let received = Arc::clone(&requests);
        let routes = Router::new().fallback(move |uri: Uri| {
            received.fetch_add(1, SeqCst);
            let answer = match uri.path() {
                "/keys" => json!({ "keys": keys }),
                _ => document.clone(),
            };
            async move { Json(answer) }
        });
        tokio::spawn(async move { axum::serve(listener, routes).await });
        let options = SingleSignOn {
            issuer,
            ..options()
        };
        let provider = Provider::new(options, "http://localhost/back".into());
        Self {
            provider: provider.expect("valid options"),
            requests,
        }
    }

    fn requests(&self) -> usize {
        self.requests.load(SeqCst)
    }

    async fn rejection(&self, token: &str) -> String {
        let verified = self.provider.verify(token).await;
        format!("{:#}", verified.expect_err("rejected"))
    }
}

/// Returns a token without its signature.
fn unsigned(header: Value, claims: Value) -> String {
    let part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
    format!("{}.{}", part(header), part(claims))
}

/// Returns documents with these keys. Their values do not matter here.
fn documents(keys: Value) -> Documents {
    let url = Url::parse("https://id.example.com").expect("a URL");
    Documents {
        read_at: Instant::now(),
        authorization_endpoint: url.clone(),
        token_endpoint: url,
        accepts_secret_in_body: false,
        names_issuer: false,
        keys: serde_json::from_value(keys).expect("keys"),
    }
}

fn token(algorithm: Algorithm, key: Option<&str>) -> Header {
    Header {
        kid: key.map(str::to_owned),
        ..Header::new(algorithm)
    }
}

#[test]
fn key_must_have_the_name_and_the_kind_of_the_token() {
    let rsa = |id: &str, of: Value| json!({ "kty": "RSA", "kid": id, "n": "AQAB", "e": "AQAB", "use": of });
    let documents = documents(json!([
        rsa("encrypts", json!("enc")),
        rsa("signs", json!("sig")),
        { "kty": "oct", "kid": "secret", "k": "AQAB" },
        { "kty": "EC", "crv": "P-256", "kid": "curve", "x": "AQAB", "y": "AQAB", "alg": "ES256" },
    ]));
    for (algorithm, id, expected) in [
        (Algorithm::RS256, Some("signs"), true),
        (Algorithm::PS256, Some("signs"), true),
        (Algorithm::RS256, None, true),
        (Algorithm::ES256, Some("curve"), true),
        (Algorithm::RS256, Some("encrypts"), false),
        (Algorithm::RS256, Some("curve"), false),
        (Algorithm::ES384, Some("curve"), false),
        (Algorithm::ES256, Some("signs"), false),
        (Algorithm::RS256, Some("secret"), false),
        (Algorithm::RS256, Some("unknown"), false),
    ] {
        let key = documents.key(&token(algorithm, id));
        assert_eq!(key.is_some(), expected, "{algorithm:?} {id:?}");
    }
}

#[test]
fn token_without_a_key_name_needs_a_single_suitable_key() {
    let key = json!({ "kty": "RSA", "n": "AQAB", "e": "AQAB" });
    let token = token(Algorithm::RS256, None);
    assert!(documents(json!([key])).key(&token).is_some());
    assert!(documents(json!([key, key])).key(&token).is_none());
}

#[test]
fn no_secret_key_is_accepted() {
    for algorithm in [Algorithm::HS256, Algorithm::HS384, Algorithm::HS512] {
        assert!(!ALGORITHMS.contains(&algorithm));
    }
}

#[test]
fn addresses_of_the_provider_must_be_encrypted() {
    assert!(endpoint("https://id.example.com/token").is_ok());
    for address in ["http://id.example.com/token", "file:///etc/passwd", "token"] {
        assert!(endpoint(address).is_err(), "{address}");
    }
}

#[test]
fn error_of_the_provider_is_shortened() {
    let body = json!({ "error": "invalid_grant", "error_description": "x".repeat(999) });
    let secrets = Secrets::of_client(&options());
    let reason = reason(body.to_string().as_bytes(), &secrets);
    assert!(reason.starts_with(": invalid_grant: xxx"), "{reason}");
    assert_eq!(reason.len(), REASON_CHARS_MAX);
    assert_eq!(super::reason(b"<html>", &secrets), "");
}

#[tokio::test]
async fn logins_at_the_same_time_share_the_requests_for_the_documents() {
    let local = Local::start(json!({}), Vec::new()).await;
    let logins = (0..10).map(|_| local.provider.documents());
    for documents in join_all(logins).await {
        assert!(documents.is_ok());
    }
    assert_eq!(local.requests(), 2);
}

#[tokio::test]
async fn document_of_another_issuer_is_rejected_and_not_read_again_at_once() {
    let changes = json!({ "issuer": "https://id.example.com" });
    let local = Local::start(changes, Vec::new()).await;
    for _ in 0..3 {
        let error = local.provider.documents().await.err().expect("rejected");
        assert!(
            error.to_string().contains("single_sign_on.issuer"),
            "{error}"
        );
    }
    assert_eq!(local.requests(), 1);
}

#[tokio::test]
async fn answer_that_is_too_large_is_rejected() {
    let large = json!({ "more": "x".repeat(PROVIDER_ANSWER_BYTES_MAX) });
    let local = Local::start(large, Vec::new()).await;
    let error = local.provider.documents().await.err().expect("rejected");
    assert!(
        format!("{error:#}").contains("more than 1048576 bytes"),
        "{error:#}"
    );
}

#[tokio::test]
async fn unknown_keys_cause_one_request_a_minute() {
    let local = Local::start(json!({}), Vec::new()).await;
    let token = unsigned(json!({ "alg": "RS256", "kid": "new" }), json!({})) + ".AAAA";
    for requests in [2, 4, 6] {
        for _ in 0..5 {
            let error = local.rejection(&token).await;
            assert!(
                error.contains("does not publish the key \"new\""),
                "{error}"
            );
            assert_eq!(local.requests(), requests);
        }
        tokio::time::pause();
        tokio::time::advance(UNKNOWN_KEY_PAUSE).await;
        tokio::time::resume();
    }
}

#[tokio::test]
async fn only_a_token_with_the_signature_of_the_provider_is_accepted() {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key");
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let key = json!({
        "kty": "EC",
        "crv": "P-256",
        "kid": "1",
        "x": URL_SAFE_NO_PAD.encode(x),
        "y": URL_SAFE_NO_PAD.encode(y),
    });
    let local = Local::start(json!({}), vec![key]).await;
    let header = json!({ "alg": "ES256", "kid": "1" });
    let sign = |text: String| {
        let signature = pair.sign(&SystemRandom::new(), text.as_bytes());
        let signature = URL_SAFE_NO_PAD.encode(signature.expect("signed"));
        (text, signature)
    };
    let (text, signature) = sign(unsigned(header.clone(), json!({ "sub": "ada" })));
    let claims = local.provider.verify(&format!("{text}.{signature}")).await;
    assert_eq!(claims.expect("accepted")["sub"], "ada");

    let other = unsigned(header, json!({ "sub": "eve" }));
    let error = local.rejection(&format!("{other}.{signature}")).await;
    assert!(error.contains("no valid signature"), "{error}");
    for algorithm in ["none", "HS256"] {
        let header = json!({ "alg": algorithm, "kid": "1" });
        let (text, signature) = sign(unsigned(header, json!({ "sub": "eve" })));
        for signature in ["", &signature] {
            let error = local.rejection(&format!("{text}.{signature}")).await;
            assert!(error.contains("the token"), "{error}");
        }
    }
}
