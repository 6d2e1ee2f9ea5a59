//! Sends the test request of a connection, on a node or at an agent.

use tidemill_http::{
    Answer, Client, Credentials as Authentication, Failure, Request, Rules, Stage, is_other_page,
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
    // The client of the steps would reuse a socket or a TLS session, and so miss an expired certificate.
    let client = client.fresh().await.map_err(|problem| Failure {
        stage: Stage::Request,
        reason: problem.message,
    })?;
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidemill_http::{Clients, Method, Target, Url};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    /// Answers all requests of a socket with this status.
    async fn serve(mut socket: TcpStream, status: u16) -> std::io::Result<()> {
        let answer = format!("HTTP/1.1 {status} Status\r\ncontent-length: 0\r\n\r\n");
        loop {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(socket.read_u8().await?);
            }
            socket.write_all(answer.as_bytes()).await?;
        }
    }

    #[tokio::test]
    async fn each_test_opens_a_socket_of_its_own() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        tokio::spawn(async move {
            for status in [200, 201] {
                let (socket, _) = listener.accept().await.expect("a socket");
                tokio::spawn(serve(socket, status));
            }
        });
        let target = || Target {
            networks: vec!["127.0.0.0/8".parse().expect("a network")],
            ..Target::default()
        };
        let client = Clients::new("test").client("test", 1, target).await;
        let client = client.expect("the target is valid");
        let request = Request {
            method: Method::GET,
            url: Url::parse(&url).expect("a URL"),
            shown_path: "/".into(),
            headers: Vec::new(),
            body: None,
            idempotency: None,
            is_idempotent: false,
            rules: Rules::default(),
            timeout: Duration::from_secs(60),
            answer_bytes_max: 0,
        };
        let connection = Connection::default();
        for status in [200, 201] {
            let answer = send_test(&client, &connection, &request, &Authentication::None).await;
            let answer = answer.map_err(|failure| failure.reason);
            assert_eq!(answer.map(|answer| answer.status), Ok(status));
        }
    }
}
