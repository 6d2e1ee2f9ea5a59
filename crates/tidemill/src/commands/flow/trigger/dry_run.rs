//! Shows how a flow would handle a webhook request, without starting anything.

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use tidemill_flow::webhook::{self, Headers, Method, Request, Secret};
use tidemill_sdk::api::{FlowStatus, GetFlowRequest, GetFlowVersionRequest};
use tidemill_types::{
    Timestamp,
    flow::{Authentication, SignatureScheme, WebhookSignature, WebhookTrigger},
    limits::MESSAGE_BYTES_MAX,
};

use super::request_file;
use crate::{
    context::Context,
    failure::{Failure, Problem},
    input, views,
};

/// Options that describe the request and its signature check.
#[derive(Args, Debug)]
pub struct DryRun {
    /// Show the message for a webhook request without starting anything.
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run: file with the request, or - for stdin.
    #[arg(
        long = "request",
        id = "request_file",
        value_name = "REQUEST",
        requires = "dry_run"
    )]
    request_file: Option<String>,
    /// Instead of --request: HTTP method [default: POST with a body, otherwise GET].
    #[arg(long, value_name = "GET|POST", requires = "dry_run", conflicts_with = "request_file", value_parser = ["GET", "POST"])]
    method: Option<String>,
    /// Instead of --request: path after the flow, such as /new?a=1.
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        requires = "dry_run",
        conflicts_with = "request_file"
    )]
    path: String,
    /// Instead of --request: a header; can be given several times.
    #[arg(
        long = "header",
        value_name = "NAME: VALUE",
        requires = "dry_run",
        conflicts_with = "request_file"
    )]
    headers: Vec<String>,
    /// Instead of --request: file with the body, or - for stdin.
    #[arg(
        long,
        value_name = "FILE|-",
        requires = "dry_run",
        conflicts_with = "request_file"
    )]
    body: Option<String>,
    /// Check the signature with the secret in this environment variable.
    #[arg(long, value_name = "VARIABLE", requires = "dry_run")]
    secret_env: Option<String>,
    /// Without a flow: signature scheme of the request.
    #[arg(long, value_name = "SCHEME", requires = "secret_env", conflicts_with = "flow", value_parser = ["standardWebhooks", "github", "stripe", "oih", "slack", "gitlab"])]
    scheme: Option<String>,
}

/// What the command line knows about the flow's webhook trigger.
struct KnownTrigger {
    trigger: WebhookTrigger,
    /// Why the server would reject every request, if it would.
    refusal: Option<String>,
}

impl DryRun {
    /// Asks the server only for the flow's trigger, and for nothing if no flow is named.
    pub async fn run(self, flow: Option<&str>, context: &Context) -> Result<(), Failure> {
        let request = self.request()?;
        let known = match flow {
            Some(flow) => Some(known(flow, context).await?),
            None => self.scheme.as_deref().map(|scheme| KnownTrigger {
                trigger: signed(scheme),
                refusal: None,
            }),
        };
        let Some(known) = known else {
            if self.secret_env.is_some() {
                return Err(Failure::usage("--secret-env needs a flow or --scheme"));
            }
            return message_alone(&request, context);
        };
        if known.refusal.is_none()
            && let Some(answer) = webhook::challenge(&known.trigger, &request.query)
        {
            let shown = json!({ "would_answer": 200, "body": answer });
            return context.output.document(&shown);
        }
        let (verdict, is_refused) = self.verdict(&known.trigger, &request)?;
        let trigger = &known.trigger;
        let message = webhook::message(&request, trigger, MESSAGE_BYTES_MAX);
        let lacks_token = trigger.authentication == Authentication::Token
            && request.headers.get("authorization").is_none();
        let (status, reason) = match (&known.refusal, is_refused, &message) {
            (Some(refusal), _, _) => (404, refusal.clone()),
            _ if lacks_token => {
                let reason = "the flow needs a token in the header `authorization: Bearer …`";
                (401, reason.to_owned())
            }
            (None, true, _) => (403, verdict.clone()),
            (None, false, Err(error)) => (error.status(), error.to_string()),
            (None, false, Ok(_)) => (200, String::new()),
        };
        let mut shown = json!({ "would_answer": status, "signature": verdict });
        if !reason.is_empty() {
            shown["error"] = reason.as_str().into();
        }
        if let Some(id) = request.request_id(trigger) {
            shown["request_id"] = id.into();
        }
        if let Ok(message) = message {
            shown["message"] = views::message(&message);
        }
        context.output.document(&shown)?;
        if status == 200 {
            return Ok(());
        }
        let refused = format!("the server would answer {status}: {reason}");
        Err(Failure::failed("REQUEST_REFUSED", refused))
    }

    fn request(&self) -> Result<Request, Failure> {
        if let Some(file) = &self.request_file {
            return request_file::read(file);
        }
        if self.method.is_none() && self.path.is_empty() && self.body.is_none() {
            let usage = "--dry-run needs a request: --request FILE, or --method, --path, --header and --body";
            return Err(Failure::usage(usage));
        }
        let body = match &self.body {
            Some(file) => Bytes::from(input::read(file, MESSAGE_BYTES_MAX)?),
            None => Bytes::new(),
        };
        let is_post = match self.method.as_deref() {
            Some(method) => method == "POST",
            None => self.body.is_some(),
        };
        let (path, query) = self.path.split_once('?').unwrap_or((&self.path, ""));
        let suffix = path.trim_start_matches('/');
        if suffix.contains('/') {
            return Err(Failure::usage(
                "--path: only one segment may follow the flow, such as /new?a=1",
            ));
        }
        let headers: Vec<(&str, &str)> = self
            .headers
            .iter()
            .map(|header| {
                let pair = header.split_once(':');
                pair.map(|(name, value)| (name.trim(), value.trim()))
                    .ok_or_else(|| Failure::usage(format!("--header: not NAME: VALUE: {header}")))
            })
            .collect::<Result<_, _>>()?;
        Ok(Request {
            method: if is_post { Method::Post } else { Method::Get },
            suffix: suffix.to_owned(),
            query: query.to_owned(),
            headers: headers.into_iter().collect::<Headers>(),
            body,
        })
    }

    /// Returns the result of the signature check, and whether the server would reject the request because of it.
    fn verdict(
        &self,
        trigger: &WebhookTrigger,
        request: &Request,
    ) -> Result<(String, bool), Failure> {
        let Some(signature) = &trigger.signature else {
            return Ok(("not required".into(), false));
        };
        let Some(variable) = &self.secret_env else {
            let text = "not checked: name the variable that holds the secret with --secret-env";
            return Ok((text.into(), false));
        };
        let secret = std::env::var(variable)
            .map_err(|error| error.to_string())
            .and_then(|text| {
                Secret::new(signature.scheme, &text).map_err(|error| error.to_string())
            })
            .map_err(|reason| Failure::failed("SECRET", format!("{variable}: {reason}")))?;
        Ok(match webhook::verify(signature, &secret, request, now()) {
            Ok(()) => ("valid".into(), false),
            Err(error) => (error.to_string(), true),
        })
    }
}

/// Prints the message for a request when no flow is known.
fn message_alone(request: &Request, context: &Context) -> Result<(), Failure> {
    let message = webhook::message(request, &WebhookTrigger::default(), MESSAGE_BYTES_MAX);
    let message = message.map_err(|error| {
        let problem = Problem {
            file: String::new(),
            pointer: String::new(),
            code: error.status().to_string(),
            message: error.to_string(),
        };
        let refused = format!("the server would answer {}", error.status());
        Failure::invalid("INVALID_REQUEST", refused, vec![problem])
    })?;
    context.output.document(&views::message(&message))
}

fn signed(scheme: &str) -> WebhookTrigger {
    let known = SignatureScheme::ALL
        .into_iter()
        .find(|(name, _)| *name == scheme);
    WebhookTrigger {
        signature: known.map(|(_, scheme)| WebhookSignature {
            scheme,
            ..WebhookSignature::default()
        }),
        ..WebhookTrigger::default()
    }
}

/// Reads the webhook trigger of a flow from its active version, or from its draft if it is inactive.
async fn known(flow: &str, context: &Context) -> Result<KnownTrigger, Failure> {
    let client = context.client().await?;
    let request = GetFlowRequest { flow: flow.into() };
    let found = client.send(request).await?.flow.unwrap_or_default();
    let is_active = found.status() == FlowStatus::Active;
    let text = if is_active {
        let request = GetFlowVersionRequest {
            flow: found.id.clone(),
            version: found.active_version,
        };
        let answer = client.send(request).await?;
        answer.version.unwrap_or_default().document
    } else {
        found.document
    };
    let unreadable = || Failure::failed("DOCUMENT", "the flow's document cannot be read");
    let value: Value = serde_json::from_str(&text).map_err(|_| unreadable())?;
    let document = tidemill_flow::parse_value(&value).map_err(|_| unreadable())?;
    let trigger = document.webhook();
    let refusal = if trigger.is_none() {
        Some("the flow accepts no webhook requests: its trigger says so, or it has a schedule")
    } else if is_active {
        None
    } else {
        Some("the flow is not active")
    };
    Ok(KnownTrigger {
        trigger: trigger.unwrap_or_default(),
        refusal: refusal.map(str::to_owned),
    })
}

#[allow(
    clippy::disallowed_methods,
    reason = "signatures carry a time that is compared with the wall clock"
)]
fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let ms = since.map_or(0, |since| since.as_millis());
    Timestamp::from_millis(i64::try_from(ms).unwrap_or(i64::MAX))
}
