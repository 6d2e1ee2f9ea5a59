//! A browser delivers the provider's answer after a later login.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_that_was_held_back_restores_no_roles() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, _) = start(1, provider.issuer()).await?;
    let node = cluster.node(1).http.clone();
    let bob = |group: &str| json!({ "sub": "b-1", "preferred_username": "bob", "groups": [group] });
    provider.set_claims(bob("developers"));
    Browser::open()?.log_in(&node, &node).await?;
    let (mut held, mut harmless) = (Browser::open()?, Browser::open()?);
    let held_back = held.begin(&node, "/").await?;

    provider.set_claims(bob("operators"));
    let harmless_back = harmless.begin(&node, "/").await?;
    let token = Browser::open()?.log_in(&node, &node).await?;
    let reduced = who_am_i(&cluster, &token).await?.permissions;

    // An older login with the same roles undoes nothing.
    let page = harmless.get(&node, &harmless_back).await?;
    ensure!(page.status == 200, "{}: {}", page.status, page.text);

    // This provider reads the claims when the code is exchanged. Others keep them with the code.
    provider.set_claims(bob("developers"));
    let page = held.get(&node, &held_back).await?;
    let is_rejected = page.status == 403 && page.text.contains("log in again");
    ensure!(is_rejected, "{}: {}", page.status, page.text);
    ensure!(held.token().is_err());
    ensure!(who_am_i(&cluster, &token).await?.permissions == reduced);

    // A new login counts.
    held.log_in(&node, &node).await?;
    ensure!(who_am_i(&cluster, &token).await?.permissions != reduced);
    Ok(())
}
