//! Steps that wait for room in the backlog.

use anyhow::{Result, ensure};
use tidemill_tests::Cluster;

const FLOW: &str = "
name: nested
graph:
  nodes:
    - {id: a, componentId: transform, function: jsonata, fields: {expression: '[1, 2]', items: true}}
    - {id: b, componentId: transform, function: jsonata, fields: {expression: '[1..10]', items: true}}
    - {id: c, componentId: nobody, function: f}
  edges: [{source: a, target: b}, {source: b, target: c}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_says_that_it_waits_for_the_backlog() -> Result<()> {
    let cluster = Cluster::builder(1)
        .settings("[limits]\nflow_backlog = 10")
        .start()
        .await?;
    let cli = cluster.cli();
    cli.run_with_input(&["apply", "-f", "-"], FLOW)
        .await?
        .success()?;
    cli.json(&["flow", "publish", "nested"]).await?;
    cli.json(&["flow", "start", "nested", "--without-workers"])
        .await?;
    let started = cli
        .run(&["execution", "start", "nested"])
        .await?
        .success()?;
    let steps = cli
        .run(&["execution", "steps", started.stdout.trim()])
        .await?;
    ensure!(
        steps
            .stdout
            .matches("waits for other pending steps")
            .count()
            == 1,
        "{steps}"
    );
    Ok(())
}
