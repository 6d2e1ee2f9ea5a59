//! A user from single sign-on accepts an invitation.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_after_an_invitation_ends_the_roles_of_groups() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, token) = start(1, provider.issuer()).await?;
    let node = cluster.node(1).http.clone();
    let bob = json!({ "sub": "b-1", "preferred_username": "bob", "groups": ["developers"] });
    provider.set_claims(bob);
    Browser::open()?.log_in(&node, &node).await?;

    let mut invite = cluster.cli().command(&["user", "invite", "bob"]);
    invite.env("TIDEMILL_TOKEN", &token);
    let link = String::from_utf8(invite.output().await?.stdout)?;
    let (_, invitation) = link.trim().split_once("?token=").context("no link")?;
    let password = PASSWORD.replace(' ', "+");
    let form = format!("token={invitation}&password={password}&again={password}");
    let headers = [
        ("content-type", "application/x-www-form-urlencoded"),
        ("sec-fetch-site", "same-origin"),
    ];
    let answer = send(&node, "POST /login/invitation", &headers, form.as_bytes()).await?;
    ensure!(answer.status == 303, "{answer:?}");

    let admin = client(&cluster, &token).await?;
    let identity = user(&admin, "bob").await.and_then(|bob| bob.identity);
    let grants = identity.context("no identity")?.grants;
    ensure!(grants.is_empty(), "{grants:?}");
    Ok(())
}
