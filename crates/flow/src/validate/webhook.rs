//! Validates the values of `trigger.webhook`.

use tidemill_types::credential::is_credential_header;
use tidemill_types::flow::{
    FlowDuration, Reply, WebhookRateLimit, WebhookSignature, WebhookTrigger,
};
use tidemill_types::limits::{
    WEBHOOK_NAME_CHARS_MAX, WEBHOOK_ORIGINS_MAX, WEBHOOK_RATE_MAX, WEBHOOK_RATE_PER_MS_MAX,
    WEBHOOK_REPLY_MS_MAX, WEBHOOK_REPLY_MS_MIN, WEBHOOK_TOLERANCE_MS_MAX,
};

use super::Checker;
use crate::problem::{child, code};
use crate::respond::is_token;

impl Checker {
    pub(super) fn check_webhook(&mut self, pointer: &str, webhook: &WebhookTrigger) {
        if let Some(timeout) = webhook.timeout {
            let pointer = child(pointer, "timeout");
            if webhook.reply == Reply::Wait {
                let (least, most) = (WEBHOOK_REPLY_MS_MIN, WEBHOOK_REPLY_MS_MAX);
                let allowed = FlowDuration::from_ms(least)..=FlowDuration::from_ms(most);
                self.check_range(&pointer, timeout, allowed);
            } else {
                let message = "only with `reply: wait` does a caller wait";
                self.error(&pointer, code::CONFLICT, message);
            }
        }
        self.check_sender(pointer, webhook);
        if let Some(limit) = &webhook.rate_limit {
            self.check_rate_limit(&child(pointer, "rateLimit"), limit);
        }
        if let Some(signature) = &webhook.signature {
            self.check_signature(&child(pointer, "signature"), signature);
        }
    }

    /// Checks the options that depend on the sender of the requests.
    fn check_sender(&mut self, pointer: &str, webhook: &WebhookTrigger) {
        if let Some(header) = &webhook.request_id_header {
            let pointer = child(pointer, "requestIdHeader");
            let signature = webhook.signature.as_ref();
            if signature.is_some_and(|signature| signature.scheme.header().is_none()) {
                let message = "this signature scheme has its own id, `webhook-id`: leave it out";
                self.error(&pointer, code::CONFLICT, message);
            } else if is_secret_header(header, signature) {
                let message = "this header contains credentials, and request ids are not secret";
                self.error(&pointer, code::INVALID_VALUE, message);
            } else {
                self.check_header(&pointer, header);
            }
        }
        let origins = &webhook.allowed_origins;
        let of_origins = child(pointer, "allowedOrigins");
        self.check_count(&of_origins, origins.len(), WEBHOOK_ORIGINS_MAX);
        for (position, _) in origins
            .iter()
            .enumerate()
            .filter(|(_, text)| !is_origin(text))
        {
            let message = "must be `*`, or a scheme and a host without a path, such as `https://shop.example`";
            self.error(&child(&of_origins, position), code::INVALID_VALUE, message);
        }
        if let Some(challenge) = &webhook.challenge {
            self.check_text(
                &child(pointer, "challenge"),
                challenge,
                WEBHOOK_NAME_CHARS_MAX,
            );
        }
    }

    fn check_rate_limit(&mut self, pointer: &str, limit: &WebhookRateLimit) {
        let allowed = 1..=WEBHOOK_RATE_MAX;
        self.check_range(&child(pointer, "requests"), limit.requests, allowed.clone());
        if let Some(burst) = limit.burst {
            self.check_range(&child(pointer, "burst"), burst, allowed);
        }
        if let Some(per) = limit.per {
            let (least, most) = (1_000, WEBHOOK_RATE_PER_MS_MAX);
            let allowed = FlowDuration::from_ms(least)..=FlowDuration::from_ms(most);
            self.check_range(&child(pointer, "per"), per, allowed);
        }
    }

    fn check_signature(&mut self, pointer: &str, signature: &WebhookSignature) {
        let scheme = signature.scheme;
        match (signature.secret.as_str(), signature.secret_env.as_str()) {
            ("", "") => {
                let message =
                    "`secret` (a name in the server's configuration) or `secretEnv` is missing";
                self.error(pointer, code::MISSING, message);
            }
            ("", name) => self.check_secret_env(&child(pointer, "secretEnv"), name),
            (name, "") => self.check_secret(&child(pointer, "secret"), name),
            _ => {
                let message = "`secret` and `secretEnv` are two secrets: keep one of them";
                self.error(&child(pointer, "secretEnv"), code::CONFLICT, message);
            }
        }
        if let Some(tolerance) = signature.tolerance {
            let pointer = child(pointer, "tolerance");
            if scheme.signs_time() {
                let (least, most) = (1_000, WEBHOOK_TOLERANCE_MS_MAX);
                let allowed = FlowDuration::from_ms(least)..=FlowDuration::from_ms(most);
                self.check_range(&pointer, tolerance, allowed);
            } else {
                let message =
                    "this scheme signs no time: only `standardWebhooks`, `stripe` and `slack` do";
                self.error(&pointer, code::CONFLICT, message);
            }
        }
        if let Some(header) = &signature.header {
            let pointer = child(pointer, "header");
            if scheme.header().is_none() {
                let message = "this scheme's headers have fixed names: leave it out";
                self.error(&pointer, code::CONFLICT, message);
            } else {
                self.check_header(&pointer, header);
            }
        }
    }

    fn check_header(&mut self, pointer: &str, name: &str) {
        let is_name = !name.is_empty() && name.bytes().all(is_token);
        if !is_name || name.len() > WEBHOOK_NAME_CHARS_MAX {
            let message = format!(
                "must be the name of a header: letters, digits and `-`, at most {WEBHOOK_NAME_CHARS_MAX}"
            );
            self.error(pointer, code::INVALID_VALUE, message);
        }
    }

    fn check_secret(&mut self, pointer: &str, name: &str) {
        if name.len() > WEBHOOK_NAME_CHARS_MAX || !name.bytes().all(is_token) {
            let message = format!(
                "must be the name of a secret in the server's configuration (letters, digits, `-`, `_` and `.`, at \
                 most {WEBHOOK_NAME_CHARS_MAX}); the secret itself does not belong into a flow"
            );
            self.error(pointer, code::INVALID_VALUE, message);
        }
    }

    fn check_secret_env(&mut self, pointer: &str, name: &str) {
        let mut bytes = name.bytes();
        let is_name = bytes
            .next()
            .is_some_and(|first| first.is_ascii_alphabetic() || first == b'_')
            && bytes.all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && name.len() <= WEBHOOK_NAME_CHARS_MAX;
        if !is_name {
            let message = format!(
                "must be the name of the environment variable that holds the secret (letters, digits and `_`, at \
                 most {WEBHOOK_NAME_CHARS_MAX}); the secret itself does not belong into a flow"
            );
            self.error(pointer, code::INVALID_VALUE, message);
        }
    }
}

/// Returns whether requests have a secret in this header.
fn is_secret_header(name: &str, signature: Option<&WebhookSignature>) -> bool {
    let own = signature.and_then(|signature| signature.header.as_deref());
    is_credential_header(name) || own == Some(name)
}

/// Returns whether a browser could send this text as the origin of a page.
fn is_origin(text: &str) -> bool {
    /// A host name has at most 253 bytes (RFC 1035), and a port needs 6. Nodes keep the origins of many flows in memory.
    const SITE_BYTES_MAX: usize = 259;
    let site = ["https://", "http://"]
        .iter()
        .find_map(|scheme| text.strip_prefix(scheme));
    let is_site = |site: &str| {
        let has_host = !site.is_empty() && !site.starts_with(':');
        has_host
            && site.len() <= SITE_BYTES_MAX
            && site
                .bytes()
                .all(|byte| is_token(byte) || b"[]:".contains(&byte))
    };
    text == "*" || site.is_some_and(is_site)
}
