//! Connections with OAuth and with logins, on clusters of real nodes, with a provider that accepts each refresh token
//! once.

mod long_lived;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::{
    encoding::AsDer as _,
    rsa::{KeyPair, KeySize},
    signature::{KeyPair as _, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey},
};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use futures::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};
use tidemill_sdk::{
    Client, Outcome, TaskContext, TaskError, Worker,
    api::{AuthorizeConnectionRequest, ExecutionState, ListStepsRequest, StartExecutionRequest},
};
use tidemill_tests::{
    Api, Cli, Cluster, Reaction,
    http::send,
    token_provider::{Provider, form},
    until, within,
};

const KEY: &str = "0101010101010101010101010101010101010101010101010101010101010101";
/// Much longer than any test needs. A new leader waits for 20 s before it repeats a request for tokens.
const PATIENCE: Duration = Duration::from_secs(120);
/// Executions that run at the same time.
const AT_ONCE: usize = 20;

/// Starts nodes, a connection `ledger` with this `auth`, and a flow that uses it.
async fn start(nodes: usize, api: &Api, auth: Value) -> Result<Cluster> {
    let cluster = Cluster::builder(nodes).variable("TIDEMILL_SECRETS_KEY", KEY);
    let cluster = cluster.start().await?;
    apply_connection(&cluster, api, auth).await?;
    let flow = "name: call
graph:
  nodes:
    - id: call
      componentId: http
      function: request
      connection: ledger
      fields: {method: POST, path: /orders}
  edges: []
";
    cluster.client().await?.apply_and_start(flow).await?;
    Ok(cluster)
}

async fn apply_connection(cluster: &Cluster, api: &Api, auth: Value) -> Result<()> {
    apply_with_statuses(cluster, api, auth, &[]).await
}

async fn apply_with_statuses(
    cluster: &Cluster,
    api: &Api,
    auth: Value,
    expired: &[u16],
) -> Result<()> {
    let document = json!({
        "expiredStatus": expired,
        "name": "ledger",
        "baseUrl": api.url,
        "networks": ["127.0.0.0/8"],
        "auth": auth,
    });
    let cli = cluster.cli();
    let output = cli
        .run_with_input(&["apply", "-f", "-"], &document.to_string())
        .await?;
    output.success()?;
    Ok(())
}

/// Returns the `auth` of a connection whose provider has issued the first refresh token already.
fn refresh(provider: &Provider) -> Value {
    json!({
        "type": "oauth2",
        "grant": "refreshToken",
        "tokenUrl": format!("{}/token", provider.api.url),
        "clientId": "tidemill",
        "refreshToken": "refresh-0",
    })
}

/// Runs the flow once. Returns the code of the error if it fails.
async fn call(client: &Client) -> Result<Option<String>> {
    let request = StartExecutionRequest {
        flow: "call".to_owned(),
        ..StartExecutionRequest::default()
    };
    let ran = client.run(request, PATIENCE).await?;
    ensure!(ran.ended, "{ran:?}");
    if ran.execution.unwrap_or_default().state() == ExecutionState::Succeeded {
        return Ok(None);
    }
    let request = ListStepsRequest {
        execution_id: ran.execution_id,
        ..ListStepsRequest::default()
    };
    let steps = client.send(request).await?.steps;
    let error = steps.into_iter().find_map(|step| step.error);
    Ok(Some(error.context("an error")?.code))
}

/// Runs the flow many times at once, again and again, until the provider has got this number of refresh tokens.
async fn call_until_refreshed(client: &Client, provider: &Provider, count: usize) -> Result<()> {
    while provider.refreshed().len() < count {
        for error in join_all((0..AT_ONCE).map(|_| call(client))).await {
            ensure!(error?.is_none());
        }
    }
    Ok(())
}

fn has_no_duplicates(tokens: &[String]) -> bool {
    tokens.iter().collect::<BTreeSet<_>>().len() == tokens.len()
}

async fn status(cli: &Cli) -> Result<Value> {
    let found = cli.json(&["get", "connection", "ledger"]).await?;
    Ok(found["connection"]["status"].clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_is_renewed_once_for_all_nodes_and_calls() -> Result<()> {
    let provider = Provider::start(5).await?;
    let cluster = start(3, &provider.api, refresh(&provider)).await?;
    let client = cluster.client().await?;
    // The first calls need a token at the same time, and later it expires while many calls run.
    call_until_refreshed(&client, &provider, 3).await?;
    let refreshed = provider.refreshed();
    ensure!(has_no_duplicates(&refreshed), "{refreshed:?}");
    ensure!(!provider.is_revoked());
    let status = status(&cluster.cli()).await?;
    ensure!(status["state"] == "ready", "{status}");
    ensure!(status["expiresAt"].is_string(), "{status}");
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_waits_until_the_api_accepts_a_new_token() -> Result<()> {
    let provider = Provider::start(3_600).await?;
    provider.refuse(2);
    let cluster = start(1, &provider.api, refresh(&provider)).await?;
    let error = call(&cluster.client().await?).await?;
    ensure!(error.is_none(), "{error:?}");
    let received = provider.api.received();
    let calls = received.iter().filter(|request| request.path == "/orders");
    ensure!(calls.count() == 3, "{received:?}");
    ensure!(provider.refreshed().len() == 1, "the token is too new");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_server_does_not_get_the_token_of_the_next_one() -> Result<()> {
    let (release, is_released) = tokio::sync::watch::channel(false);
    let former = Api::start(move |_, request| match &*request.path {
        "/token" => Reaction::ok(json!({"access_token": "former", "token_type": "bearer"})),
        _ => Reaction::RefusesWhen(is_released.clone()),
    })
    .await?;
    let next = Provider::start(3_600).await?;
    let mut auth = refresh(&next);
    auth["tokenUrl"] = json!(format!("{}/token", former.url));
    let cluster = start(1, &former, auth).await?;
    let client = cluster.client().await?;
    let running = tokio::spawn(async move { call(&client).await });
    until("the former server holds a request", async || {
        (former.received().len() == 2).then_some(())
    })
    .await?;
    apply_connection(&cluster, &next.api, refresh(&next)).await?;
    release.send(true)?;
    let error = running.await??;
    ensure!(former.received().len() == 2, "{:?}", former.received());
    ensure!(error.is_none(), "{error:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_leader_finishes_a_renewal() -> Result<()> {
    let provider = Provider::start(3_600).await?;
    provider.hang_at(1);
    let mut cluster = start(3, &provider.api, refresh(&provider)).await?;
    let client = cluster.client().await?;
    let running = tokio::spawn({
        let client = client.clone();
        async move { call(&client).await }
    });
    until("a request for tokens", async || {
        (provider.refreshed().len() == 1).then_some(())
    })
    .await?;
    let leader = cluster.leader_of(0).await?;
    cluster.node_mut(leader).kill()?;
    // The next leader repeats the request, although no call needs it to.
    within(PATIENCE, "the same request again", async || {
        (provider.refreshed().len() == 2).then_some(())
    })
    .await?;
    let refreshed = provider.refreshed();
    ensure!(refreshed == ["refresh-0", "refresh-0"], "{refreshed:?}");
    // This call may have been running on the node that was killed.
    running.await??;
    let error = call(&client).await?;
    ensure!(error.is_none(), "{error:?}");
    ensure!(provider.refreshed().len() == 2 && !provider.is_revoked());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn person_authorizes_a_connection_in_a_browser() -> Result<()> {
    let provider = Provider::start(3_600).await?;
    let auth = json!({
        "type": "oauth2",
        "grant": "authorizationCode",
        "authorizationUrl": format!("{}/authorize", provider.api.url),
        "tokenUrl": format!("{}/token", provider.api.url),
        "clientId": "tidemill",
        "scopes": ["orders.write"],
    });
    let cluster = start(3, &provider.api, auth).await?;
    let (cli, client) = (cluster.cli(), cluster.client().await?);
    let needed = Some("CONNECTION_NEEDS_AUTHORIZATION".to_owned());
    ensure!(call(&client).await? == needed);
    ensure!(status(&cli).await?["state"] == "needsAuthorization");

    let answer = cli.json(&["connection", "authorize", "ledger"]).await?;
    let url = answer["url"].as_str().context("an address")?;
    let (_, query) = url.split_once('?').context("a query")?;
    let query = form(query);
    ensure!(query["scope"] == "orders.write", "{query:?}");
    provider.expect(&query["code_challenge"]);
    let redirect = &query["redirect_uri"];
    ensure!(redirect.ends_with("/oauth/callback"), "{redirect}");
    ensure!(status(&cli).await?["authorizationExpiresAt"].is_string());
    // Any node accepts the browser, and the code counts once.
    let path = format!("/oauth/callback?code=c&state={}", query["state"]);
    // The code of another provider is not passed on without a question.
    let other = format!("GET {path}&iss=https://other.example");
    let page = send(&cluster.node(1).http, &other, &[], b"").await?;
    ensure!(page.status == 409, "{page:?}");
    for (node, expected) in [(1, 200), (2, 400)] {
        let address = &cluster.node(node).http;
        let page = send(address, &format!("GET {path}"), &[], b"").await?;
        ensure!(page.status == expected, "{page:?}");
    }
    ensure!(call(&client).await?.is_none());
    ensure!(status(&cli).await?["state"] == "ready");
    ensure!(status(&cli).await?["authorizationExpiresAt"].is_null());
    // The step that has failed before runs again, with all others that died of the same error.
    let code = "CONNECTION_NEEDS_AUTHORIZATION";
    let again = ["execution", "redrive", "--error", code];
    for count in [1, 0] {
        let redriven = cli.json(&again).await?;
        let expected = json!({ "executions": count, "redriven": count, "skipped": 0 });
        ensure!(redriven == expected, "{redriven}");
    }
    let table = cli.run(&["connection", "list"]).await?.success()?.stdout;
    ensure!(
        table.contains("ledger") && !table.contains("needs"),
        "{table}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_connection_says_that_somebody_must_authorize_it() -> Result<()> {
    let provider = Provider::start(1).await?;
    let cluster = start(1, &provider.api, refresh(&provider)).await?;
    let (cli, client) = (cluster.cli(), cluster.client().await?);
    ensure!(call(&client).await?.is_none());
    provider.revoke();
    until("the connection needs an authorization", async || {
        // The token is still valid for a moment, but the API refuses it.
        call(&client).await.ok()?;
        let status = status(&cli).await.ok()?;
        (status["state"] == "needsAuthorization").then_some(())
    })
    .await?;
    let status = status(&cli).await?;
    ensure!(
        status["problem"].to_string().contains("Token is revoked"),
        "{status}"
    );
    let refreshed = provider.refreshed().len();
    let needed = Some("CONNECTION_NEEDS_AUTHORIZATION".to_owned());
    ensure!(call(&client).await? == needed);
    ensure!(provider.refreshed().len() == refreshed);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_begins_with_a_login() -> Result<()> {
    for (token, header, expected) in [
        ("{% $response.body.key %}", "authorization", "Token t1"),
        ("", "cookie", "sid=c1; lang=en"),
    ] {
        let api = Api::start(move |_, request| {
            if request.path != "/login" {
                let is_valid = request
                    .headers
                    .get(header)
                    .is_some_and(|own| own == expected);
                return Reaction::status(if is_valid { 200 } else { 401 }, json!({}));
            }
            let is_right = request.json() == json!({ "user": "ada", "password": "s3cret" });
            Reaction::Answer {
                status: if is_right { 200 } else { 403 },
                headers: vec![
                    ("set-cookie", "sid=c1; HttpOnly".to_owned()),
                    ("set-cookie", "lang=en; Path=/".to_owned()),
                ],
                body: json!({ "key": "t1" }),
            }
        })
        .await?;
        let auth = json!({
            "type": "session",
            "username": "ada",
            "password": "s3cret",
            "prefix": "Token",
            "login": { "path": "/login", "usernameField": "user", "token": token },
        });
        let cluster = start(1, &api, auth).await?;
        let client = cluster.client().await?;
        for _ in 0..2 {
            ensure!(call(&client).await?.is_none(), "{:?}", api.received());
        }
        let logins = api
            .received()
            .into_iter()
            .filter(|one| one.path == "/login");
        ensure!(logins.count() == 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signed_jwt_is_exchanged_for_a_token_in_a_header_of_its_own() -> Result<()> {
    let key = KeyPair::generate(KeySize::Rsa2048)?;
    let public = key.public_key().as_ref().to_vec();
    let claims_of = move |body: &str| -> Option<Value> {
        let form = form(body);
        let (text, signature) = form.get("assertion")?.rsplit_once('.')?;
        let public = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, &public);
        public
            .verify(text.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?)
            .ok()?;
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text.split_once('.')?.1).ok()?).ok()
    };
    let api = Api::start(move |_, request| match claims_of(&request.body) {
        Some(claims) if claims["exp"].as_u64() > claims["iat"].as_u64() => {
            let token = ["iss", "sub", "aud", "scope"]
                .map(|name| claims[name].as_str().unwrap_or_default());
            Reaction::ok(json!({ "access_token": token.join("-"), "expires_in": 3_600 }))
        }
        _ if request
            .headers
            .get("x-token")
            .is_some_and(|token| token == "robot-ada-crm-read") =>
        {
            Reaction::ok(json!({}))
        }
        _ => Reaction::status(400, json!({})),
    })
    .await?;
    // As it stands in the JSON file of a service account.
    let der = STANDARD.encode(key.as_der()?.as_ref());
    let pem = format!(r"-----BEGIN PRIVATE KEY-----\n{der}\n-----END PRIVATE KEY-----\n");
    for (key, error) in [
        (pem.as_str(), None),
        ("no key", Some("CONNECTION_NEEDS_AUTHORIZATION")),
    ] {
        let auth = json!({
            "type": "oauth2", "grant": "jwt", "tokenUrl": format!("{}/token", api.url), "key": key, "name": "X-Token",
            "clientId": "robot", "username": "ada", "scopes": ["read"], "parameters": { "aud": "crm" },
        });
        let cluster = start(1, &api, auth).await?;
        assert_eq!(call(&cluster.client().await?).await?.as_deref(), error);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_page_is_no_answer_to_a_post() -> Result<()> {
    // A new session gets a minute before it is replaced, so the API accepts the same one in the end.
    let api = Api::start(|number, request| {
        let (status, name, value) = match request.path.as_str() {
            "/orders" if number < 3 => (302, "location", "/login/?next=/orders"),
            "/orders" => (302, "location", "/orders/7"),
            _ => (200, "set-cookie", "sid=1"),
        };
        Reaction::Answer {
            status,
            headers: vec![(name, value.to_owned())],
            body: json!({}),
        }
    })
    .await?;
    let auth = json!({
        "type": "session",
        "username": "ada",
        "password": "s3cret",
        "login": { "path": "/login" },
    });
    let cluster = start(1, &api, auth.clone()).await?;
    let client = cluster.client().await?;
    let code = call(&client).await?;
    ensure!(code.as_deref() == Some("HTTP_OUTCOME_UNKNOWN"), "{code:?}");
    apply_with_statuses(&cluster, &api, auth, &[302]).await?;
    ensure!(call(&client).await?.is_none());
    let paths: Vec<_> = api.received().into_iter().map(|one| one.path).collect();
    let expected = ["/login", "/orders", "/orders", "/orders", "/orders/7"];
    ensure!(paths == expected, "{paths:?}");
    Ok(())
}

/// Takes a minute, because younger sessions are not replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn test_logs_in_again_when_it_is_sent_to_the_login_page() -> Result<()> {
    let api = Api::start(|number, request| {
        let is_first = request
            .headers
            .get("cookie")
            .is_some_and(|own| own == "sid=0");
        let (status, header) = match request.path.as_str() {
            "/" if is_first => (302, ("location", "/login".to_owned())),
            _ => (200, ("set-cookie", format!("sid={number}"))),
        };
        Reaction::Answer {
            status,
            headers: vec![header],
            body: json!({}),
        }
    })
    .await?;
    let login = json!({ "path": "/login" });
    let auth =
        json!({ "type": "session", "username": "ada", "password": "s3cret", "login": login });
    let cluster = start(1, &api, auth).await?;
    let (cli, test) = (cluster.cli(), ["connection", "test", "ledger"]);
    let refused = cli.run(&test).await?;
    ensure!(refused.stderr.contains("answered 401"), "{refused}");
    within(PATIENCE, "the test logs in again", async || {
        (cli.run(&test).await.ok()?.code == 0).then_some(())
    })
    .await
}

/// Takes a minute, because younger sessions are not replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_session_of_a_worker_is_replaced_despite_a_maintenance_page() -> Result<()> {
    let api = Api::start(|number, _| match number {
        1 => Reaction::ok(json!("down for maintenance")),
        _ => Reaction::ok(json!({ "key": format!("t{number}") })),
    })
    .await?;
    let login = json!({ "path": "/login", "token": "{% $response.body.key %}" });
    let auth =
        json!({ "type": "session", "username": "ada", "password": "s3cret", "login": login });
    let cluster = start(1, &api, auth).await?;
    let (cli, client) = (cluster.cli(), cluster.client().await?);
    let worker = Worker::builder(cluster.endpoints()).function(
        "w",
        "f",
        async |task: TaskContext| {
            match task.credentials().expect("a connection").headers["authorization"].as_str() {
                "Bearer t0" => Err(TaskError::retryable("REFUSED", "the session has ended")),
                _ => Ok(Outcome::none()),
            }
        },
    );
    let working = tokio::spawn(worker.run_until(std::future::pending()));
    let flow = "{name: call, graph: {nodes: [{id: a, componentId: w, function: f, connection: ledger, retry: {maxAttempts: 2}}]}}";
    until("the worker is refused", async || {
        client.apply_and_start(flow).await.ok()?;
        call(&client).await.ok()?
    })
    .await?;
    within(PATIENCE, "a retry causes a login", async || {
        call(&client).await.ok()?;
        let status = status(&cli).await.ok()?;
        status["problem"]
            .as_str()?
            .contains("login.token")
            .then_some(())
    })
    .await?;
    ensure!(status(&cli).await?["state"] != "needsAuthorization");
    assert_eq!(api.received().len(), 2);
    for _ in 0..2 {
        cli.run(&["connection", "authorize", "ledger"])
            .await?
            .success()?;
        assert_eq!(api.received().len(), 3);
    }
    assert_eq!(call(&client).await?, None);
    working.abort();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn problem_hides_the_header_with_the_client_secret() -> Result<()> {
    let api = Api::start(|_, request| {
        let reason = format!("rejected: {}", request.headers["authorization"]);
        // Some providers send errors with 200, and the HTTP client hides secrets only in other answers.
        Reaction::status(
            200,
            json!({ "error": "invalid_client", "error_description": reason }),
        )
    })
    .await?;
    let auth = json!({
        "type": "oauth2", "grant": "clientCredentials", "tokenUrl": api.url,
        "clientId": "tidemill", "clientSecret": "s3cret", "clientAuth": "header",
    });
    let cluster = start(1, &api, auth).await?;
    call(&cluster.client().await?).await?;
    let problem = status(&cluster.cli()).await?["problem"].to_string();
    let secret = STANDARD.encode("tidemill:s3cret");
    ensure!(
        problem.contains("rejected: ") && !problem.contains(&secret),
        "{problem}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_stores_a_running_renewal_before_it_stops() -> Result<()> {
    let (release, is_released) = tokio::sync::watch::channel(false);
    let api = Api::start(move |_, _| {
        let tokens = json!({ "access_token": "a", "refresh_token": "refresh-1" });
        Reaction::When(is_released.clone(), tokens)
    })
    .await?;
    let cluster = Cluster::builder(3).variable("TIDEMILL_SECRETS_KEY", KEY);
    let mut cluster = cluster
        .variable("TIDEMILL_DRAIN_NOTICE", "1s")
        .start()
        .await?;
    let auth = json!({
        "type": "oauth2", "grant": "refreshToken", "tokenUrl": api.url,
        "clientId": "tidemill", "refreshToken": "refresh-0",
    });
    apply_connection(&cluster, &api, auth).await?;
    let client = cluster.client().await?;
    let request = AuthorizeConnectionRequest {
        name: "ledger".into(),
        ..AuthorizeConnectionRequest::default()
    };
    // No step waits for this renewal, and its caller leaves.
    tokio::select! {
        answer = client.send(request) => anyhow::bail!("answered before the provider: {answer:?}"),
        asked = until("a request for tokens", async || api.received().first().map(|_| ())) => asked?,
    }
    for id in 1..=3 {
        cluster.node(id).signal(Signal::TERM)?;
    }
    until("the leader waits", async || {
        (1..=3).find(|id| {
            cluster
                .node(*id)
                .log_text()
                .contains("waiting for renewals")
        })
    })
    .await?;
    release.send(true)?;
    for id in 1..=3 {
        cluster.node_mut(id).await_end(PATIENCE).await?;
    }
    let requests = api.received().len();
    for id in 1..=3 {
        cluster.node_mut(id).launch()?;
    }
    let cli = cluster.cli();
    within(PATIENCE, "the connection has tokens", async || {
        status(&cli).await.ok()?["renewedAt"]
            .is_string()
            .then_some(())
    })
    .await?;
    ensure!(api.received().len() == requests, "the answer was lost");
    Ok(())
}
