//! Sends everything that nodes and proxies may claim about a caller, from outside. No port may believe any of it.

use super::*;

/// The address from which a caller seems to come, the account that a proxy has checked, and the user for whom a node
/// acts. `1 0 ffffffffffffffff` stands for every permission in the tenant `default`.
const CLAIMS: &[(&str, &str)] = &[
    ("tidemill-scope", "1 0 ffffffffffffffff user:ada"),
    ("tidemill-cluster", "test"),
    ("tidemill-node", "1"),
    ("tidemill-directory", "1"),
    ("tidemill-group", "0"),
    ("x-forwarded-for", "127.0.0.1"),
    ("x-forwarded-user", "ada"),
    ("x-forwarded-proto", "https"),
    ("x-real-ip", "127.0.0.1"),
    ("x-remote-user", "ada"),
    ("x-auth-request-user", "ada"),
    ("forwarded", "for=127.0.0.1;proto=https"),
    ("via", "1.1 localhost"),
    ("x-http-method-override", "GET"),
    ("x-original-url", "/live"),
    ("x-request-id", "1"),
    ("sec-fetch-site", "same-origin"),
    ("cookie", "tidemill=ada; session=ada"),
];

/// Calls a method with all claims. Returns the message or the error.
async fn claim(address: &str, call: &Call) -> Result<Status> {
    let mut channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
    let length = u32::try_from(call.message.len())?.to_be_bytes();
    let body = [&[0][..], &length, &call.message].concat();
    let mut request = types::Request::post(call.path)
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    for (name, value) in CLAIMS {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::new(axum::body::Body::from(body)))?;
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
    let response = channel.call(request).await?;
    Status::from_header_map(response.headers()).context("the call was answered")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_about_a_caller_are_believed_on_no_port() -> Result<()> {
    let guarded = Guarded::start().await?;
    for node in &guarded.cluster.nodes {
        for call in calls() {
            let status = claim(&node.grpc, &call).await?;
            ensure!(
                status.code() == Code::Unauthenticated,
                "{}: {status:?}",
                call.path
            );
        }
        // Other nodes send these claims to the peer port, so only nodes may connect to it. Before that, this call created
        // a token of the administrator.
        let token = TokenSpec {
            owner: Some(Owner::User("ada".into())),
            ..TokenSpec::default()
        };
        let create = CreateTokenRequest {
            name: format!("stolen-{}", node.id),
            token: Some(token),
            request_id: String::new(),
        };
        let create = Call {
            path: "/tidemill.v1.AccessService/CreateToken",
            message: create.encode_to_vec(),
            permission: "access.write",
        };
        let refused = claim(&node.peer, &create);
        let refused = tokio::time::timeout(Duration::from_secs(20), refused).await?;
        ensure!(refused.is_err(), "the peer port answers: {refused:?}");
        for (line, permission) in ROUTES {
            let mut headers = vec![("content-type", "application/json")];
            headers.extend(CLAIMS);
            let answer = http::send(&node.http, line, &headers, b"{}").await?;
            ensure!(answer.status == 401, "{line} ({permission}): {answer:?}");
        }
    }
    let request = ListResourcesRequest {
        kind: "token".to_owned(),
        page: None,
    };
    let tokens = guarded.admin.send(request).await?.resources;
    let stolen = tokens.iter().find(|token| token.name.starts_with("stolen"));
    ensure!(stolen.is_none(), "{stolen:?}");
    Ok(())
}
