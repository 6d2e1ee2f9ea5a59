//! Verifies the signatures of requests. All schemes except GitLab's use HMAC-SHA256 over the bytes as sent. Secrets and
//! signatures are compared in constant time.

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use hmac::{Hmac, KeyInit as _, Mac};
use sha2::Sha256;
use thiserror::Error;
use tidemill_types::{
    Timestamp,
    flow::{SignatureScheme, WebhookSignature},
    id::from_hex,
    limits::{WEBHOOK_SIGNATURES_MAX, WEBHOOK_TOLERANCE_MS_DEFAULT},
};

use super::{Headers, Method, Request};

const STANDARD_ID: &str = "webhook-id";
const STANDARD_TIMESTAMP: &str = "webhook-timestamp";
const STANDARD_SIGNATURE: &str = "webhook-signature";
const STANDARD_SECRET_PREFIX: &str = "whsec_";
const SLACK_TIMESTAMP: &str = "x-slack-request-timestamp";

/// Accepts base64 with or without padding, because some senders omit it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A secret that the sender and the server share. Debug output hides it.
#[derive(Clone)]
pub struct Secret {
    key: Vec<u8>,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(***)")
    }
}

/// Why a text is not a valid secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SecretError {
    /// The secret is empty, so anyone could sign requests.
    #[error("the secret is empty")]
    Empty,
    /// The secret is not in base64, as Standard Webhooks requires.
    #[error("the secret is not of the form `whsec_<base64>`")]
    NotBase64,
}

impl Secret {
    /// Parses a secret as its issuer displays it.
    ///
    /// # Errors
    /// [`SecretError`] if the secret is empty or not in the scheme's form.
    pub fn new(scheme: SignatureScheme, text: &str) -> Result<Self, SecretError> {
        let text = text.trim();
        let key = match scheme {
            SignatureScheme::StandardWebhooks => {
                let text = text.strip_prefix(STANDARD_SECRET_PREFIX).unwrap_or(text);
                BASE64.decode(text).map_err(|_| SecretError::NotBase64)?
            }
            // Stripe's secrets begin with `whsec_` too, but there the whole text is the key.
            SignatureScheme::Github
            | SignatureScheme::Stripe
            | SignatureScheme::Oih
            | SignatureScheme::Slack
            | SignatureScheme::Gitlab => text.as_bytes().to_vec(),
        };
        if key.is_empty() {
            return Err(SecretError::Empty);
        }
        Ok(Self { key })
    }

    fn is_signature(&self, parts: &[&[u8]], signature: &[u8]) -> bool {
        self.mac(parts).verify_slice(signature).is_ok()
    }

    /// Returns whether a text is the secret. Compares hashes, so that the duration shows neither the content nor the
    /// length of the secret.
    fn is(&self, text: &str) -> bool {
        let own = self.mac(&[&self.key]).finalize().into_bytes();
        self.is_signature(&[text.as_bytes()], &own)
    }

    fn mac(&self, parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac =
            Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC takes keys of any length");
        for part in parts {
            mac.update(part);
        }
        mac
    }
}

/// Why the signature of a request is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SignatureError {
    /// The request has no content that a signature could cover.
    #[error("this flow accepts only signed bodies: send a POST request with a body")]
    NoBody,
    /// The request has no header with this name.
    #[error("the signature is missing: no header {0}")]
    Missing(String),
    /// A header of the signature is malformed.
    #[error("the header {header} is not of the form {form}")]
    Malformed {
        /// Name of the header.
        header: String,
        /// The required form.
        form: &'static str,
    },
    /// The signed time is too far from the server's time.
    #[error(
        "the signed time is {seconds} s away from the server's; {tolerance_seconds} s are allowed"
    )]
    TimeOff {
        /// Difference between the two times.
        seconds: u64,
        /// Maximum difference.
        tolerance_seconds: u64,
    },
    /// No signature in the request matches.
    #[error("the signature is wrong")]
    Wrong,
}

/// Returns the name of the header that contains the signature, or `None` if requests are not signed.
pub(super) fn header_of(signature: Option<&WebhookSignature>) -> Option<&str> {
    let signature = signature?;
    match signature.scheme.header() {
        None => Some(STANDARD_SIGNATURE),
        Some(own) => Some(signature.header.as_deref().unwrap_or(own)),
    }
}

/// Returns the name of the header with the signed request id, if the scheme has one.
pub(super) fn signed_id_header(signature: Option<&WebhookSignature>) -> Option<&'static str> {
    (signature?.scheme == SignatureScheme::StandardWebhooks).then_some(STANDARD_ID)
}

/// Checks that the sender of a request knows the secret. If the scheme signs a time, also checks that the request is
/// recent.
///
/// The signature covers the body, and neither the method nor the path or the query. So only a `POST` request with a body
/// counts as signed. Otherwise, somebody who has seen the signature of a body could send the same text as the query of a
/// `GET` request, or any query with the signature of an empty body.
///
/// # Errors
/// [`SignatureError`] if the request must be rejected.
pub fn verify(
    signature: &WebhookSignature,
    secret: &Secret,
    request: &Request,
    now: Timestamp,
) -> Result<(), SignatureError> {
    let headers = &request.headers;
    let signed: &[u8] = &request.body;
    let signs_body = signature.scheme != SignatureScheme::Gitlab;
    if signs_body && (request.method != Method::Post || signed.is_empty()) {
        return Err(SignatureError::NoBody);
    }
    let tolerance_ms = signature
        .tolerance
        .map_or(WEBHOOK_TOLERANCE_MS_DEFAULT, |tolerance| tolerance.ms);
    if signature.scheme == SignatureScheme::StandardWebhooks {
        return verify_standard(secret, headers, signed, now, tolerance_ms);
    }
    let header = header_of(Some(signature)).expect("the scheme has one");
    let given = required(headers, header)?;
    match signature.scheme {
        SignatureScheme::Stripe => verify_stripe(secret, header, given, signed, now, tolerance_ms),
        SignatureScheme::Github => {
            let form = "`sha256=<64 hex digits>`";
            let digest = given.strip_prefix("sha256=").and_then(from_hex::<32>);
            let digest = digest.ok_or_else(|| malformed(header, form))?;
            is_right(secret.is_signature(&[signed], &digest))
        }
        SignatureScheme::Oih => {
            let form = "base64, or hex digits, of 32 bytes";
            let text = given.strip_prefix("sha256=").unwrap_or(given);
            let digest = from_hex::<32>(text)
                .map(Vec::from)
                .or_else(|| BASE64.decode(text).ok());
            let digest = digest.ok_or_else(|| malformed(header, form))?;
            is_right(secret.is_signature(&[signed], &digest))
        }
        SignatureScheme::Slack => {
            let time = required(headers, SLACK_TIMESTAMP)?;
            check_time(SLACK_TIMESTAMP, time, now, tolerance_ms)?;
            let digest = given.strip_prefix("v0=").and_then(from_hex::<32>);
            let digest = digest.ok_or_else(|| malformed(header, "`v0=<64 hex digits>`"))?;
            is_right(secret.is_signature(&[b"v0:", time.as_bytes(), b":", signed], &digest))
        }
        SignatureScheme::Gitlab => is_right(secret.is(given)),
        SignatureScheme::StandardWebhooks => unreachable!("returned above"),
    }
}

fn verify_standard(
    secret: &Secret,
    headers: &Headers,
    signed: &[u8],
    now: Timestamp,
    tolerance_ms: u64,
) -> Result<(), SignatureError> {
    required(headers, STANDARD_ID)?;
    // It becomes the request id as it is. If spaces around it were not signed, a recorded request could be repeated with them.
    let id = headers.get(STANDARD_ID).unwrap_or_default();
    // Dots separate the signed parts. With a time in the id, the same bytes could be divided into another id, time and body.
    let is_time = |part: &str| {
        let past = 1_000_000_000..=now.plus_millis(tolerance_ms).as_millis() / 1_000;
        part.parse()
            .is_ok_and(|seconds: i64| past.contains(&seconds))
    };
    if id.split('.').skip(1).any(is_time) {
        return Err(malformed(
            STANDARD_ID,
            "ID, without a past time in seconds after a dot",
        ));
    }
    let time = required(headers, STANDARD_TIMESTAMP)?;
    let signatures = required(headers, STANDARD_SIGNATURE)?;
    check_time(STANDARD_TIMESTAMP, time, now, tolerance_ms)?;
    let parts = [id.as_bytes(), b".", time.as_bytes(), b".", signed];
    // While a sender replaces its secret, it signs each request with both the old and the new one.
    let is_signed = signatures
        .split([' ', '\t'])
        .map(|signature| signature.trim_end_matches(','))
        .filter_map(|signature| signature.strip_prefix("v1,"))
        .take(WEBHOOK_SIGNATURES_MAX)
        .filter_map(|signature| BASE64.decode(signature).ok())
        .any(|digest| secret.is_signature(&parts, &digest));
    is_right(is_signed)
}

fn verify_stripe(
    secret: &Secret,
    header: &str,
    given: &str,
    signed: &[u8],
    now: Timestamp,
    tolerance_ms: u64,
) -> Result<(), SignatureError> {
    let fields = || {
        given
            .split(',')
            .filter_map(|field| field.trim().split_once('='))
    };
    let time = fields()
        .find(|(name, _)| *name == "t")
        .map(|(_, time)| time);
    let time = time.ok_or_else(|| malformed(header, "`t=<seconds>,v1=<hex>`"))?;
    check_time(header, time, now, tolerance_ms)?;
    let parts = [time.as_bytes(), b".", signed];
    let is_signed = fields()
        .filter(|(name, _)| *name == "v1")
        .take(WEBHOOK_SIGNATURES_MAX)
        .filter_map(|(_, signature)| from_hex::<32>(signature))
        .any(|digest| secret.is_signature(&parts, &digest));
    is_right(is_signed)
}

fn check_time(
    header: &str,
    seconds: &str,
    now: Timestamp,
    tolerance_ms: u64,
) -> Result<(), SignatureError> {
    let at = seconds
        .parse::<i64>()
        .ok()
        .and_then(|seconds| seconds.checked_mul(1_000))
        .ok_or_else(|| malformed(header, "seconds since 1970"))?;
    let away_ms = now.as_millis().abs_diff(at);
    if away_ms > tolerance_ms {
        return Err(SignatureError::TimeOff {
            seconds: away_ms / 1_000,
            tolerance_seconds: tolerance_ms / 1_000,
        });
    }
    Ok(())
}

fn required<'h>(headers: &'h Headers, name: &str) -> Result<&'h str, SignatureError> {
    headers
        .get(name)
        .map(str::trim)
        .filter(|value| !value.is_empty())
        .ok_or_else(|| SignatureError::Missing(name.to_owned()))
}

fn malformed(header: &str, form: &'static str) -> SignatureError {
    SignatureError::Malformed {
        header: header.to_owned(),
        form,
    }
}

fn is_right(is_signed: bool) -> Result<(), SignatureError> {
    if is_signed {
        Ok(())
    } else {
        Err(SignatureError::Wrong)
    }
}
