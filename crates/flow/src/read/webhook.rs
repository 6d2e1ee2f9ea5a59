//! Reads `trigger.webhook`. Validation checks the values.

use tidemill_types::flow::{
    Authentication, Reply, SignatureScheme, WebhookRateLimit, WebhookSignature, WebhookTrigger,
};

use super::fields::{Object, Reader};
use crate::problem::child;

const WEBHOOK_KEYS: &[&str] = &[
    "reply",
    "timeout",
    "rateLimit",
    "signature",
    "authentication",
];
const RATE_LIMIT_KEYS: &[&str] = &["requests", "per", "burst"];
/// The settings that depend on the sender of the requests.
const SENDER_KEYS: &[&str] = &["requestIdHeader", "allowedOrigins", "challenge"];
const SIGNATURE_KEYS: &[&str] = &["scheme", "secret", "secretEnv", "tolerance", "header"];
const REPLIES: &[(&str, Reply)] = &[("async", Reply::Async), ("wait", Reply::Wait)];
const AUTHENTICATIONS: &[(&str, Authentication)] = &[
    ("open", Authentication::Open),
    ("token", Authentication::Token),
];

pub(super) fn read_webhook(reader: &mut Reader, object: &Object<'_>) -> WebhookTrigger {
    reader.reject_unknown_keys(object, &[WEBHOOK_KEYS, SENDER_KEYS].concat(), &[]);
    reader.reject_null(object, &["authentication", "signature"]);
    WebhookTrigger {
        reply: reader.choice(object, "reply", REPLIES).unwrap_or_default(),
        timeout: reader.duration(object, "timeout"),
        request_id_header: reader
            .string(object, "requestIdHeader")
            .map(|header| header.to_ascii_lowercase()),
        allowed_origins: read_origins(reader, object),
        challenge: reader.string(object, "challenge"),
        rate_limit: reader
            .child_object(object, "rateLimit")
            .map(|limit| read_rate_limit(reader, &limit)),
        signature: reader
            .child_object(object, "signature")
            .map(|signature| read_signature(reader, &signature)),
        authentication: reader
            .choice(object, "authentication", AUTHENTICATIONS)
            .unwrap_or_default(),
    }
}

fn read_origins(reader: &mut Reader, object: &Object<'_>) -> Vec<String> {
    let key = "allowedOrigins";
    let Some(value) = object.get(key) else {
        return Vec::new();
    };
    let pointer = object.at(key);
    let origins = reader.array(value, &pointer).into_iter().flatten();
    origins
        .enumerate()
        .map(|(position, origin)| {
            let origin = reader.text(origin, child(&pointer, position));
            // `*` is valid, so validation will not report the same problem again.
            origin.map_or_else(|| "*".to_owned(), |origin| origin.to_ascii_lowercase())
        })
        .collect()
}

fn read_rate_limit(reader: &mut Reader, object: &Object<'_>) -> WebhookRateLimit {
    reader.reject_unknown_keys(object, RATE_LIMIT_KEYS, &[]);
    reader.required(object, "requests");
    WebhookRateLimit {
        // A missing number has been reported above. 1 is valid, so validation will not report it again.
        requests: reader.integer(object, "requests").unwrap_or(1),
        per: reader.duration(object, "per"),
        burst: reader.integer(object, "burst"),
    }
}

fn read_signature(reader: &mut Reader, object: &Object<'_>) -> WebhookSignature {
    reader.reject_unknown_keys(object, SIGNATURE_KEYS, &[]);
    reader.required(object, "scheme");
    WebhookSignature {
        scheme: reader
            .choice(object, "scheme", &SignatureScheme::ALL)
            .unwrap_or_default(),
        secret: reader.string(object, "secret").unwrap_or_default(),
        secret_env: reader.string(object, "secretEnv").unwrap_or_default(),
        tolerance: reader.duration(object, "tolerance"),
        header: reader
            .string(object, "header")
            .map(|header| header.to_ascii_lowercase()),
    }
}
