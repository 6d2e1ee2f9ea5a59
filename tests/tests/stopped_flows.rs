//! Starts of a stopped flow that has got a new version since its stop.

use anyhow::{Result, ensure};
use tidemill_tests::{Cli, Cluster, cli::CliOutput};

/// Starts a cluster in which version 1 of `f` has run. Version 2 equals the draft, and has another message and a schedule.
async fn start() -> Result<Cluster> {
    let cluster = Cluster::builder(1).start().await?;
    let cli = cluster.cli();
    let first = "name: f
graph: {nodes: [{id: a, componentId: log, function: write, fields: {message: good}}]}
";
    let second = first.replace("good", "bad") + "trigger: {schedule: {cron: '30 2 * * *'}}";
    let publish = ["flow", "apply", "-", "--publish"];
    cli.run_with_input(&publish, first).await?.success()?;
    for line in ["flow start f", "flow stop f"] {
        run(&cli, line).await?.success()?;
    }
    cli.run_with_input(&publish, &second).await?.success()?;
    Ok(cluster)
}

async fn run(cli: &Cli, line: &str) -> Result<CliOutput> {
    cli.run(&line.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_compares_with_the_version_that_ran_last() -> Result<()> {
    let cluster = start().await?;
    let cli = cluster.cli();
    let plan = run(&cli, "deploy f --flow-version 2 --dry-run").await?;
    let expected = "  compared with version 1, which ran last
  changed nodes: a
  the flow loses its webhook
  the schedule changes
  the schedule runs first at ";
    ensure!(plan.stdout.contains(expected), "{plan}");
    let same = run(&cli, "deploy f --flow-version 1 --dry-run").await?;
    ensure!(same.stdout.trim() == "f: would start version 1", "{same}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_needs_a_version_if_the_newest_one_did_not_run_last() -> Result<()> {
    let cluster = start().await?;
    let cli = cluster.cli();
    let rejected = run(&cli, "flow start f").await?;
    ensure!(rejected.code == 1, "{rejected}");
    for option in ["--flow-version 1", "--flow-version 2"] {
        ensure!(rejected.stderr.contains(option), "{rejected}");
    }
    ensure!(cli.json(&["flow", "get", "f"]).await?["active_version"] == 0);
    for line in [
        "flow start f --flow-version 2",
        "flow stop f",
        "flow start f",
    ] {
        run(&cli, line).await?.success()?;
    }
    ensure!(cli.json(&["flow", "get", "f"]).await?["active_version"] == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shown_version_comes_with_the_command_that_starts_it_by_id() -> Result<()> {
    let cluster = start().await?;
    let cli = cluster.cli();
    let flow = cli.json(&["flow", "get", "f"]).await?;
    let id = flow["id"].as_str().unwrap_or_default();
    let shown = run(&cli, "flow get f --document --flow-version 0").await?;
    let command = format!("flow start {id} --flow-version 2");
    ensure!(shown.stderr.contains(&command), "{shown}");
    run(&cli, &command).await?.success()?;
    Ok(())
}
