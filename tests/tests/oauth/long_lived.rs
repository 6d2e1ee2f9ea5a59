//! Tokens that only a person can replace, because their provider issues no refresh tokens.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_refusal_fails_its_step_and_leaves_the_token_to_the_others() -> Result<()> {
    let refuses = AtomicBool::new(true);
    let api = Api::start(move |_, request| match &*request.path {
        "/token" => Reaction::ok(
            json!({"access_token": "long", "token_type": "Bearer", "expires_in": 5_000_000}),
        ),
        _ if refuses.swap(false, SeqCst) => Reaction::status(401, json!({})),
        _ => Reaction::ok(json!({})),
    })
    .await?;
    let auth = json!({
        "type": "oauth2",
        "grant": "authorizationCode",
        "authorizationUrl": format!("{}/authorize", api.url),
        "tokenUrl": format!("{}/token", api.url),
        "clientId": "tidemill",
    });
    let cluster = start(1, &api, auth).await?;
    let (cli, client) = (cluster.cli(), cluster.client().await?);
    let answer = cli.json(&["connection", "authorize", "ledger"]).await?;
    let url = answer["url"].as_str().context("an address")?;
    let query = form(url.split_once('?').context("a query")?.1);
    let back = format!("GET /oauth/callback?code=c&state={}", query["state"]);
    ensure!(send(&cluster.node(1).http, &back, &[], b"").await?.status == 200);

    let error = call(&client).await?;
    ensure!(
        error.as_deref() == Some("CONNECTION_NEEDS_AUTHORIZATION"),
        "{error:?}"
    );
    ensure!(call(&client).await?.is_none());
    ensure!(status(&cli).await?["state"] == "ready");
    Ok(())
}
