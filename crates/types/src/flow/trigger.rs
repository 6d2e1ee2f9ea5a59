//! The trigger of a flow: what starts its executions.

use serde::Serialize;

use crate::duration::FlowDuration;
use crate::schedule::ScheduleSpec;

/// The `trigger` of a document. It has at most one of `schedule` and `webhook`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Trigger {
    /// Starts executions at the times of a schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleSpec>,
    /// Starts executions by requests to `/hook/{flowId}`. A flow without a trigger accepts requests too, with the
    /// defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhook: Option<WebhookTrigger>,
    /// Whether the document has `webhook: false`. Only clients and other flows can then start the flow.
    #[serde(
        rename = "webhook",
        skip_serializing_if = "std::ops::Not::not",
        serialize_with = "negated"
    )]
    pub has_no_webhook: bool,
    /// Whether `tidemill mcp` offers the flow to assistants.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tool: bool,
}

/// The name of the tool that is no flow.
pub const OWN_TOOL: &str = "tidemill_result";

fn negated<S: serde::Serializer>(flag: &bool, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bool(!flag)
}

impl Trigger {
    /// Returns whether no trigger is set.
    pub fn is_empty(&self) -> bool {
        self.schedule.is_none() && self.webhook.is_none() && !self.has_no_webhook && !self.tool
    }
}

/// How webhook requests are checked and answered.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WebhookTrigger {
    /// When the caller gets the response.
    #[serde(skip_serializing_if = "Reply::is_async")]
    pub reply: Reply,
    /// With `reply: wait`: how long the caller waits before it gets 504.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<FlowDuration>,
    /// Header in which the sender names each delivery, such as `x-github-delivery`. It makes a request safe to repeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id_header: Option<String>,
    /// Websites whose pages may call the webhook, such as `https://shop.example`. `*` means all of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_origins: Vec<String>,
    /// Query parameter with which the sender checks the webhook, such as `hub.challenge`. The response to such a request
    /// is the value of the parameter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub challenge: Option<String>,
    /// Rate limit for the requests to each node. `None` means the server's limit for one flow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<WebhookRateLimit>,
    /// How request signatures are checked. `None` means that requests are not signed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signature: Option<WebhookSignature>,
    /// Whether callers need an account.
    #[serde(skip_serializing_if = "Authentication::is_open")]
    pub authentication: Authentication,
}

impl WebhookTrigger {
    /// Returns a text that names the required token and signature checks. Nodes compare it, so it must be the same in all releases.
    pub fn guard(&self) -> String {
        let account = match self.authentication {
            Authentication::Open => "open",
            Authentication::Token => "token",
        };
        let Some(WebhookSignature {
            scheme,
            secret,
            secret_env,
            ..
        }) = &self.signature
        else {
            return account.to_owned();
        };
        let mut names = SignatureScheme::ALL.iter();
        let scheme = names
            .find(|(_, known)| known == scheme)
            .map_or("", |(name, _)| name);
        format!("{account} {scheme} {secret:?} {secret_env:?}")
    }
}

/// The rate at which each node accepts requests: a token bucket of size `burst` that refills evenly.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WebhookRateLimit {
    /// Number of requests per period.
    pub requests: u32,
    /// The period; default: one second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per: Option<FlowDuration>,
    /// Number of requests that may arrive at once; default: `requests`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
}

/// How a request proves that its sender knows the secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WebhookSignature {
    /// The signature scheme.
    pub scheme: SignatureScheme,
    /// Name of the secret in the server's configuration (`webhook.secrets`). The secret itself is never part of a
    /// document, because documents are shown, exported and kept for ever.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub secret: String,
    /// Alternative to `secret`: the server's environment variable that holds the secret.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub secret_env: String,
    /// Maximum difference between the signed time and the server's time. Only for schemes that sign a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerance: Option<FlowDuration>,
    /// Header with the signature, if it differs from the scheme's header. Only for schemes with one header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
}

/// Signature schemes. All except [`Gitlab`](Self::Gitlab) use HMAC-SHA256.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum SignatureScheme {
    /// Standard Webhooks 1.0: `webhook-id`, `webhook-timestamp` and `webhook-signature`.
    #[default]
    StandardWebhooks,
    /// GitHub: `x-hub-signature-256: sha256=<hex>` of the body.
    Github,
    /// Stripe: `stripe-signature: t=<seconds>,v1=<hex>` of time and body.
    Stripe,
    /// Open Integration Hub: `x-hmac: <base64>` of the body.
    Oih,
    /// Slack: `x-slack-signature: v0=<hex>` of `x-slack-request-timestamp` and body.
    Slack,
    /// GitLab: `x-gitlab-token` contains the secret itself.
    Gitlab,
}

impl SignatureScheme {
    /// All schemes with their names in documents.
    pub const ALL: [(&'static str, SignatureScheme); 6] = [
        ("standardWebhooks", SignatureScheme::StandardWebhooks),
        ("github", SignatureScheme::Github),
        ("stripe", SignatureScheme::Stripe),
        ("oih", SignatureScheme::Oih),
        ("slack", SignatureScheme::Slack),
        ("gitlab", SignatureScheme::Gitlab),
    ];

    /// Returns whether the scheme signs a time, which allows the server to reject old requests.
    pub const fn signs_time(self) -> bool {
        matches!(self, Self::StandardWebhooks | Self::Stripe | Self::Slack)
    }

    /// Returns the header with the signature, or `None` if the scheme uses several headers.
    pub const fn header(self) -> Option<&'static str> {
        match self {
            Self::StandardWebhooks => None,
            Self::Github => Some("x-hub-signature-256"),
            Self::Stripe => Some("stripe-signature"),
            Self::Oih => Some("x-hmac"),
            Self::Slack => Some("x-slack-signature"),
            Self::Gitlab => Some("x-gitlab-token"),
        }
    }
}

/// Whether the callers of a webhook need an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Authentication {
    /// Everybody may call the webhook.
    #[default]
    Open,
    /// The caller needs a token of the flow's tenant, with the permission `webhooks.execute`.
    Token,
}

impl Authentication {
    fn is_open(&self) -> bool {
        *self == Authentication::Open
    }
}

/// When the caller of a webhook gets the response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Reply {
    /// As soon as the execution is committed.
    #[default]
    Async,
    /// When a `respond` node or the end of the execution provides the response.
    Wait,
}

impl Reply {
    fn is_async(&self) -> bool {
        *self == Reply::Async
    }
}
