//! A password gives no permissions that the person who has set it could not give.

use serde_json::json;
use tidemill_sdk::api::{GetStatusRequest, SetPasswordRequest, WhoAmIResponse};

use super::*;

const PASSWORD: &str = "correct horse battery";

fn administrator() -> Spec {
    Spec::User(User {
        grants: vec![Grant {
            role: "admin".to_owned(),
            environments: Vec::new(),
        }],
        ..User::default()
    })
}

impl Guarded {
    async fn client(&self, token: &str) -> Result<Client> {
        let client = Client::builder(self.cluster.endpoints()).token(Token::new(token)?);
        Ok(client.connect().await?)
    }

    /// Logs in as `vic`.
    async fn log_in(&self) -> Result<(Client, WhoAmIResponse)> {
        let body = json!({ "username": "vic", "password": PASSWORD }).to_string();
        let headers = [("content-type", "application/json")];
        let node = &self.cluster.node(1).http;
        let answer = http::send(node, "POST /login", &headers, body.as_bytes()).await?;
        let token = answer.json()["token"].as_str().map(str::to_owned);
        let token = token.with_context(|| format!("status {}", answer.status))?;
        let client = self.client(&token).await?;
        let caller = client.send(WhoAmIRequest {}).await?;
        Ok((client, caller))
    }
}

async fn set_password(client: &Client) -> Result<()> {
    let request = SetPasswordRequest {
        user: "vic".to_owned(),
        password: PASSWORD.to_owned(),
        ..SetPasswordRequest::default()
    };
    client.send(request).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn password_from_a_weaker_account_stays_limited_when_its_user_becomes_an_administrator()
-> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.user("vic", "viewer").await?;
    let eve = guarded.user("eve", "tenant-admin").await?;
    set_password(&guarded.client(&eve).await?).await?;

    let promote = ApplyResourceRequest {
        resource: Some(resource("vic", administrator())),
        ..ApplyResourceRequest::default()
    };
    let notes = guarded.admin.send(promote).await?.notes.join(" ");
    ensure!(notes.contains("tidemill user invite vic"), "{notes}");

    let (client, caller) = guarded.log_in().await?;
    let cluster = "cluster.read".to_owned();
    ensure!(caller.withheld.contains(&cluster), "{caller:?}");
    ensure!(!caller.permissions.contains(&cluster), "{caller:?}");
    let refused = client.send(GetStatusRequest {}).await;
    let refused = refused.err().context("the login is limited")?.to_string();
    ensure!(refused.contains("new invitation"), "{refused}");

    set_password(&guarded.admin).await?;
    let (client, caller) = guarded.log_in().await?;
    ensure!(caller.withheld.is_empty(), "{caller:?}");
    client.send(GetStatusRequest {}).await?;
    Ok(())
}
