//! Sends the test request of a connection, on a node or at an agent.

use http::header::CONTENT_TYPE;
use tidemill_http::{
    Answer, Client, Credentials as Authentication, Failure, Request, Rules, Stage,
};
use tidemill_proto::v1::Connection;

use crate::{expired_on, login_url};

/// Sends the test request of a connection. A redirect to its login page counts as 401, as in a step. A large body is cut.
///
/// # Errors
/// There is no answer, or the server redirects to a web page.
pub async fn send_test(
    client: &Client,
    connection: &Connection,
    request: &Request,
    authentication: &Authentication,
) -> Result<Answer, Failure> {
    let request = Request {
        rules: Rules {
            expired_on: expired_on(connection),
            login: login_url(connection),
            ..Rules::default()
        },
        answer_bytes_max: 0,
        ..request.clone()
    };
    let answer = client.perform(&request, authentication, true).await?;
    if answer.is_success() && is_other_page(&request, &answer) {
        // The new URL is left out, because it may contain a session.
        let reason = format!(
            "{}: the server redirects to a web page, probably to a login. Check `auth`, or set `test.path` to a path \
             that the API answers",
            request.name()
        );
        // This stage means that nobody knows whether the server accepts the credentials.
        let stage = Stage::Body {
            status: answer.status,
        };
        return Err(Failure { stage, reason });
    }
    Ok(answer)
}

/// Returns true if the answer is HTML from another host or path than the request's.
fn is_other_page(request: &Request, answer: &Answer) -> bool {
    let (asked, found) = (&request.url, &answer.url);
    let is_moved = asked.host() != found.host()
        || asked.path().trim_end_matches('/') != found.path().trim_end_matches('/');
    let mut kinds = answer.headers.get_all(CONTENT_TYPE).iter();
    is_moved
        && kinds.any(|kind| {
            let kind = kind.to_str().unwrap_or_default();
            kind.to_ascii_lowercase().contains("html")
        })
}
