//! `/answer/EXECUTION/STEP/KEY`: the address at which a step takes its answer, from a person or from another system.
//!
//! `GET` only shows a page, because mail scanners and link previews open every address. Both methods call `AnswerStep`,
//! and the partition's leader decides who may answer.

mod form;
mod words;

use std::{sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes, HttpBody as _},
    extract::{Path, State},
    http::{HeaderMap, HeaderValue, StatusCode},
    response::{IntoResponse as _, Response},
};
use serde_json::json;
use tidemill_access::SignedIn;
use tidemill_core::command::ANONYMOUS;
use tidemill_leader::{route::Origin, status::code_of};
use tidemill_proto::{
    convert::timestamp_from,
    v1::{AnswerStepRequest, AnswerStepResponse},
};
use tidemill_types::{
    Permissions, Scope, StepId, TenantId,
    limits::{LOGIN_BYTES_MAX, STEP_ANSWER_BYTES_MAX},
    scope::account,
};
use tokio::time::timeout;
use tonic::{Code, Status};

use self::words::Words;
use super::{Html, encoded, render_in};
use crate::{
    Caller, answer,
    json::Json,
    late::starting,
    rest::{HttpError, Query, Rest},
};

/// Maximum time to receive an answer.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The error codes of a step that has another answer, of one that takes none any more, and of an address without a step.
const ANSWERED: &str = "TM0122";
const ENDED: &str = "TM0123";
const NO_STEP: &str = "TM0104";
/// The leader rejects an outdated address like a missing execution, so its message can be wrong here.
const OUTDATED: &str = "this address no longer works: its execution was removed, or its step has a new address after a \
                        redrive with other data or a restore";

type Parts = Path<(String, String, String)>;

/// An address with a valid signature, and the caller who has used it.
struct Visit {
    step: StepId,
    key: String,
    caller: Caller,
}

/// `GET`: shows the form, or who has answered.
pub(super) async fn show(
    State(rest): State<Arc<Rest>>,
    parts: Parts,
    headers: HeaderMap,
) -> Response {
    let words = Words::of(&headers);
    let visit = match Visit::new(&rest, parts, rest.callers.person(&headers)).await {
        Ok(visit) => visit,
        Err(error) => return failed(words, None, error),
    };
    match visit.ask(None).await {
        Ok(question) => visit.page(words, StatusCode::OK, &question, None),
        Err(error) => failed(words, Some(&visit), error),
    }
}

/// `POST`: takes the answer. That is the form of our page if the query says so, and otherwise JSON. The content type
/// cannot tell, because curl and many systems send JSON as a form.
pub(super) async fn receive(
    State(rest): State<Arc<Rest>>,
    parts: Parts,
    query: Query,
    mut headers: HeaderMap,
    body: Body,
) -> Response {
    if query.get("from") != Some("page") {
        let visit = Visit::new(&rest, parts, rest.callers.caller(&mut headers)).await;
        return call_back(&rest, visit, body).await.into_response();
    }
    let words = Words::of(&headers);
    // `sender` ignores the login if a page of another site has sent the form.
    let visit = match Visit::new(&rest, parts, rest.callers.sender(&headers)).await {
        Ok(visit) => visit,
        Err(error) => return failed(words, None, error),
    };
    let sent = visit.receive(&rest, body).await.and_then(|sent| {
        let text = str::from_utf8(&sent).map_err(|_| HttpError::bad("the form is not UTF-8"))?;
        Query::parse(text)
    });
    match sent {
        Ok(sent) => match visit.submit(words, &sent).await {
            Ok(page) => page,
            Err(error) => failed(words, Some(&visit), error),
        },
        Err(error) => notice(words, error.status(), words.failed, Html::default()),
    }
}

async fn call_back(
    rest: &Rest,
    visit: Result<Visit, Status>,
    body: Body,
) -> Result<Response, HttpError> {
    let visit = visit?;
    let data = visit.receive(rest, body).await?;
    let taken = visit.ask(Some(data)).await.map_err(http_error)?;
    let wait = taken.wait.unwrap_or_default();
    let data = json!({
        "changed": taken.changed,
        "answeredBy": wait.answered_by,
        "answeredAt": wait.answered_at.map(|at| timestamp_from(&at).to_string()),
    });
    Ok(Json(json!({ "data": data })).into_response())
}

impl Visit {
    /// Checks the address. Only then finds the caller, who needs neither a login nor a token.
    async fn new(
        rest: &Rest,
        Path((execution, step, key)): Parts,
        signed_in: impl Future<Output = Result<Caller, Status>>,
    ) -> Result<Self, Status> {
        let gateway = rest.callers.gateway.get().ok_or_else(starting)?;
        let step = execution.parse().ok().zip(step.parse().ok());
        let wrong = || Status::not_found("this address is incomplete or wrong");
        let step = step.map(|(execution, step)| StepId { execution, step });
        let step = step.ok_or_else(wrong)?;
        gateway
            .node
            .check_address_key(step, &key)?
            .ok_or_else(wrong)?;
        let without_token = |scope| {
            let signed_in = SignedIn::without_token(scope);
            Caller::new(Arc::clone(gateway), Origin::Client, signed_in)
        };
        let caller = match signed_in.await {
            _ if !rest.callers.access.needs_token() => without_token(Scope::open()),
            Ok(caller) => caller,
            // Other systems may send credentials of their own.
            Err(error)
                if matches!(error.code(), Code::Unauthenticated | Code::PermissionDenied) =>
            {
                without_token(Scope {
                    actor: ANONYMOUS.into(),
                    permissions: Permissions::default(),
                    ..Scope::open()
                })
            }
            Err(error) => return Err(error),
        };
        Ok(Self { step, key, caller })
    }

    fn path(&self) -> String {
        let StepId { execution, step } = self.step;
        format!("/answer/{execution}/{step}/{}", self.key)
    }

    /// Receives the body. Strangers have room only for a small one, so a larger one needs a place among the REST requests.
    async fn receive(&self, rest: &Rest, body: Body) -> Result<Bytes, HttpError> {
        let most = body.size_hint().upper();
        let is_small = most.is_some_and(|most| most <= LOGIN_BYTES_MAX as u64);
        let _place = if is_small {
            None
        } else {
            let party = (TenantId::ALL, self.step.execution.to_string().into());
            Some(
                rest.places
                    .try_take(party)
                    .ok_or_else(HttpError::overloaded)?,
            )
        };
        timeout(
            BODY_TIMEOUT,
            crate::received::whole(body, STEP_ANSWER_BYTES_MAX),
        )
        .await
        .map_err(|_| HttpError::too_slow())?
        .ok_or_else(|| HttpError::too_large(STEP_ANSWER_BYTES_MAX))
    }

    /// Sends an answer. Without one, only asks what the step waits for.
    async fn ask(&self, data: Option<Bytes>) -> Result<AnswerStepResponse, Status> {
        let request = AnswerStepRequest {
            execution_id: self.step.execution.to_string(),
            step: Some(self.step.step),
            key: self.key.clone(),
            only_show: data.is_none(),
            data: data.unwrap_or_default(),
            ..AnswerStepRequest::default()
        };
        answer(&self.caller, request).await
    }

    /// Answers the step with what a person has entered, and returns the next page.
    async fn submit(&self, words: &Words, sent: &Query) -> Result<Response, Status> {
        let question = self.ask(None).await?;
        let wrong = |problem| self.page(words, StatusCode::BAD_REQUEST, &question, problem);
        if question
            .wait
            .as_ref()
            .is_none_or(|wait| wait.form.is_empty())
        {
            return Ok(wrong(None));
        }
        let data = match form::read(words, &question.fields, sent) {
            Ok(data) => data,
            Err(field) => return Ok(wrong(Some((sent, field)))),
        };
        match self.ask(Some(data.to_string().into())).await {
            Ok(taken) => Ok(self.page(words, StatusCode::OK, &taken, None)),
            Err(error) if code_of(&error).as_deref() == Some(ANSWERED) => {
                let question = self.ask(None).await?;
                Ok(self.page(words, StatusCode::CONFLICT, &question, None))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the page of a step. `problem` has what the person has entered, and the name of the wrong field.
    fn page(
        &self,
        words: &Words,
        status: StatusCode,
        question: &AnswerStepResponse,
        problem: Option<(&Query, &str)>,
    ) -> Response {
        let wait = question.wait.clone().unwrap_or_default();
        let mut content = Html::default();
        if !question.description.is_empty() {
            content = content
                .raw("<p class=\"lines\">")
                .text(&question.description)
                .raw("</p>");
        }
        if let Some(at) = &wait.answered_at {
            let by = account(&wait.answered_by).map_or(words.somebody, |(_, name)| name);
            content = match status {
                StatusCode::CONFLICT => content.error(Some(words.too_late)),
                _ if question.changed => content.paragraph(words.thanks),
                _ => content.paragraph(words.answered),
            };
            content = content
                .fact(words.answered_by, by)
                .fact(words.answered_at, &time(at));
        } else if wait.form.is_empty() {
            content = content.paragraph(words.for_systems);
        } else {
            let wrong = problem.map(|(_, field)| format!("{} {field}", words.check_field));
            content = content
                .error(wrong.as_deref())
                .raw("<form method=\"post\" action=\"")
                .text(&self.path())
                .raw("?from=page\">");
            let entered = problem.map(|(sent, _)| sent);
            content = form::inputs(content, words, &question.fields, entered)
                .raw("<button>")
                .text(words.send)
                .raw("</button></form>");
        }
        if let Some(until) = &wait.until {
            content = content.fact(words.until, &time(until));
        }
        notice(words, status, &question.title, content)
    }
}

impl Html {
    fn paragraph(self, text: &str) -> Self {
        self.raw("<p>").text(text).raw("</p>")
    }

    fn fact(self, name: &str, value: &str) -> Self {
        self.raw("<dl class=\"fact\"><dt>")
            .text(name)
            .raw("</dt><dd>")
            .text(value)
            .raw("</dd></dl>")
    }
}

/// Formats a time to the minute. A page without scripts does not know the person's time zone.
fn time(at: &prost_types::Timestamp) -> String {
    let text = timestamp_from(at).to_string();
    let minute = text.get(.."2026-12-24T18:00".len()).unwrap_or(&text);
    format!("{} UTC", minute.replace('T', " "))
}

fn http_error(error: Status) -> HttpError {
    match code_of(&error).as_deref() {
        Some(ENDED) => HttpError::new(StatusCode::GONE, error.message()),
        Some(NO_STEP) => HttpError::new(StatusCode::GONE, OUTDATED),
        _ => error.into(),
    }
}

/// Returns the page for a request that has failed.
fn failed(words: &Words, visit: Option<&Visit>, error: Status) -> Response {
    let error = http_error(error);
    let (title, text) = match (error.status(), visit) {
        (StatusCode::FORBIDDEN, Some(visit)) if !visit.caller.scope.is_account() => {
            // Not a redirect: a browser that comes from another site sends its login only after a click here.
            let login = format!("/login?next={}", encoded(&visit.path()));
            let content = Html::default().paragraph(words.needs_login);
            let content = content.link(&login, words.log_in);
            return notice(words, StatusCode::FORBIDDEN, words.log_in, content);
        }
        (StatusCode::FORBIDDEN, _) => (words.not_allowed, words.needs_role),
        (StatusCode::NOT_FOUND, _) => (words.failed, words.wrong_address),
        (StatusCode::GONE, _) => (words.closed, words.waits_no_more),
        _ => (words.failed, words.try_again),
    };
    let mut page = notice(
        words,
        error.status(),
        title,
        Html::default().paragraph(text),
    );
    error.add_retry_after(page.headers_mut());
    page
}

fn notice(words: &Words, status: StatusCode, title: &str, content: Html) -> Response {
    let mut page = render_in(words.language, status, title, &Html::default(), &content);
    // Somebody may paste the address where search engines find it.
    let robots = HeaderValue::from_static("noindex");
    page.headers_mut().insert("x-robots-tag", robots);
    page
}
