//! Nobody takes a private flow away from an alert without a warning.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_warns_when_an_alert_cannot_watch_private_flows() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.private_flow().await?;
    let bob = Token::new(&guarded.user("bob", "developer").await?)?;
    let bob = Client::builder(guarded.cluster.endpoints()).token(bob);
    let (ada, bob) = (&guarded.admin, &bob.connect().await?);
    let apply = async |client: &Client, start: &str| -> Result<(bool, bool)> {
        let alert = Alert {
            start: start.to_owned(),
            ..Alert::default()
        };
        let request = ApplyResourceRequest {
            resource: Some(resource("ops", alert.into())),
            ..ApplyResourceRequest::default()
        };
        let answer = client.send(request).await?;
        let is_right = |note: &String| note.contains("private flows of user:ada");
        ensure!(answer.notes.iter().all(is_right), "{answer:?}");
        Ok((answer.changed, !answer.notes.is_empty()))
    };
    assert_eq!(apply(ada, "a").await?, (true, false));
    assert_eq!(apply(bob, "a").await?, (false, false));
    assert_eq!(apply(bob, "b").await?, (true, true));
    // Now Ada cannot take the alert back without hiding a flow of Bob.
    let private = ApplyFlowRequest {
        document: MARKED.replace("marker-flow", "of-bob"),
        owners: vec![owner("user", "bob")],
        ..ApplyFlowRequest::default()
    };
    bob.send(private).await?;
    assert_eq!(apply(ada, "b").await?, (false, true));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_of_an_owner_names_the_alerts_that_lose_the_flow() -> Result<()> {
    let guarded = Guarded::start().await?;
    guarded.private_flow().await?;
    let cli = |token: &str| guarded.cluster.cli().with_token(token);
    let [carl, dora] = [
        guarded.user("carl", "tenant-admin").await?,
        guarded.user("dora", "tenant-admin").await?,
    ]
    .map(|token| cli(&token));
    let alert = "{name: tell-carl, alert: {start: notify}}";
    carl.run_with_input(&["apply", "-f", "-"], alert)
        .await?
        .success()?;
    let owners = [
        "flow",
        "owners",
        "marker-flow",
        "--add",
        "user:carl",
        "--add",
        "user:dora",
    ];
    dora.run(&owners).await?.success()?;
    for (owner, is_lost) in [("user:ada", false), ("user:carl", true)] {
        let removed = dora
            .run(&["flow", "owners", "marker-flow", "--remove", owner])
            .await?
            .success()?;
        ensure!(removed.stderr.contains("tell-carl") == is_lost, "{removed}");
    }
    Ok(())
}
