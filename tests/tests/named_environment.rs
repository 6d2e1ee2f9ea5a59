//! A command for one environment does not change another one: docs/environments.md.

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::api::DeleteResourceRequest;
use tidemill_tests::{Cli, Cluster, cli::CliOutput};

const DOCUMENTS: &str = "name: staging
environment: {description: For tests}
---
{name: f, graph: {nodes: [{id: a, componentId: wait, function: message, waitFor: {signal: paid, key: a}}]}}
";

/// Starts a node on which the flow `f` runs in `staging` and in `default`.
async fn start() -> Result<Cluster> {
    let cluster = Cluster::builder(1).start().await?;
    let cli = cluster.cli();
    let apply = ["apply", "-f", "-", "--start", "--environment", "staging"];
    cli.run_with_input(&apply, DOCUMENTS).await?.success()?;
    run(&cli, "deploy --from staging").await?.success()?;
    Ok(cluster)
}

async fn run(cli: &Cli, line: &str) -> Result<CliOutput> {
    cli.run(&line.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_in_default_is_rejected_while_another_environment_has_the_flow() -> Result<()> {
    let cluster = start().await?;
    let cli = cluster.cli();
    for line in ["flow stop f", "flow stop f@staging"] {
        run(&cli, line).await?.success()?;
    }
    for command in ["flow delete", "delete flow"] {
        let rejected = run(&cli, &format!("{command} f --environment default")).await?;
        let has_hint = rejected.stderr.contains("`tidemill flow delete f` without");
        ensure!(rejected.code == 1 && has_hint, "{rejected}");
    }
    for name in ["staging", "default"] {
        let line = format!("flow delete f --environment {name}");
        run(&cli, &line).await?.success()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_by_id_is_rejected_if_the_option_names_another_environment() -> Result<()> {
    let cluster = start().await?;
    let cli = cluster.cli();
    let started = run(&cli, "execution start f").await?.success()?;
    let execution = started.stdout.trim();
    let found = cli.json(&["execution", "get", execution]).await?;
    let flow = found["flow_id"].as_str().context("the id of the flow")?;
    let note = "belongs to the environment default, not to staging";
    for line in [
        format!("--environment staging signal drop {flow}"),
        format!("flow stop {flow} --environment staging"),
        format!("deploy {flow} --back --environment staging"),
        format!("execution cancel {execution} --environment staging"),
    ] {
        let rejected = run(&cli, &line).await?;
        ensure!(
            rejected.code == 2 && rejected.stderr.contains(note),
            "{rejected}"
        );
    }
    for line in [
        format!("signal drop {flow} --environment default"),
        format!("execution get {execution} --environment staging"),
    ] {
        run(&cli, &line).await?.success()?;
    }
    let mut cancel = cli.command(&["execution", "cancel", execution]);
    let output = cancel
        .env("TIDEMILL_ENVIRONMENT", "staging")
        .output()
        .await?;
    let stderr = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() && stderr.contains(note), "{stderr}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resource_of_default_can_be_named_with_its_environment() -> Result<()> {
    let cluster = start().await?;
    let cli = cluster.cli();
    let document = "{name: crm, connection: {baseUrl: 'https://crm.example'}}";
    cli.run_with_input(&["apply", "-f", "-"], document)
        .await?
        .success()?;
    let request = DeleteResourceRequest {
        kind: "connection".into(),
        name: "crm@default".into(),
        ..DeleteResourceRequest::default()
    };
    let error = cluster
        .client()
        .await?
        .send(request)
        .await
        .err()
        .context("an error")?;
    ensure!(error.to_string().contains("@default"), "{error}");
    let deleted = run(&cli, "delete connection crm@default --environment staging")
        .await?
        .success()?;
    ensure!(deleted.stdout.contains("crm: deleted"), "{deleted}");
    Ok(())
}
