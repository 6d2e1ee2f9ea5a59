//! Python code at agents. The nodes of these tests run no code themselves.

use tidemill_tests::CliOutput;

use super::*;

/// Posts its order to the API, and counts its runs in a setting.
const CODE: &str = r#"
import json, urllib.request

def workflow(ctx, _request, settings):
    print("the key is", settings.get("key"))
    body = json.dumps({"n": _request["n"], "key": ctx.idempotency_key}).encode()
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(settings["api"], body)
    try:
        open(settings.get("file", "/none")).read()
        can_read = True
    except OSError:
        can_read = False
    if _request["n"] == 0:
        settings["first"] = "done"
    return {"can_read": can_read, "first": settings.get("first")}
"#;

impl Site {
    /// Pushes [`CODE`] as the flow `stock`.
    async fn push(&self, api: &Api, comment: &str, options: &[&str]) -> Result<CliOutput> {
        let folder = tempfile::tempdir()?;
        let (file, settings) = (
            folder.path().join("stock.py"),
            folder.path().join("settings.json"),
        );
        std::fs::write(&file, format!("{CODE}# {comment}\n"))?;
        std::fs::write(&settings, json!({ "api": api.url }).to_string())?;
        let (file, settings) = (file.display().to_string(), settings.display().to_string());
        let args = [&["code", "push", &file, "--settings", &settings], options].concat();
        self.cluster.cli().run(&args).await
    }

    async fn count_stock(&self, number: u64) -> Result<String> {
        Ok(self
            .client
            .start("stock", &json!({ "n": number }))
            .await?
            .execution_id)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn code_runs_only_on_machines_whose_owner_allows_it() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, token()).await?;
    let (cli, grpc) = (site.cluster.cli(), &site.cluster.node(1).grpc);
    let pushed = site
        .push(&api, "1", &["--connection", "erp"])
        .await?
        .success()?;
    ensure!(
        pushed.stderr.contains("nobody has tried the code"),
        "{pushed}"
    );
    let _strict = site.join("warehouse", "strict", grpc).await?;
    let refused = site.push(&api, "2", &[]).await?;
    ensure!(
        refused.code != 0 && refused.stderr.contains("`code = true`"),
        "{refused}"
    );
    let first = site.count_stock(0).await?;
    let steps = cli.run(&["execution", "steps", &first]).await?.success()?;
    ensure!(
        steps.stdout.contains("whose machines run no code"),
        "{steps}"
    );

    let _office = site
        .join_with("office", "pc", grpc, &["--allow-code"])
        .await?;
    let machine = site
        .join_with("warehouse", "open", grpc, &["--allow-code"])
        .await?;
    let step = site.ended(&first).await?;
    ensure!(
        (step.state(), &*step.worker, step.attempt) == (StepState::Succeeded, "warehouse/open", 1),
        "{step:?}\n{}",
        machine.log()
    );

    // Later pushes keep the place. The code gets its settings, but not the token of the machine.
    site.push(&api, "3", &[]).await?.success()?;
    let file = format!("file={}", machine.file("token").display());
    cli.run(&["code", "settings", "stock", &file])
        .await?
        .success()?;
    let secret = "canary-of-the-code";
    cli.run_with_input(&["code", "settings", "stock", "--secret", "key"], secret)
        .await?
        .success()?;
    let step = site.ended(&site.count_stock(1).await?).await?;
    let output: Value = serde_json::from_slice(
        &step
            .output
            .first()
            .with_context(|| format!("{step:?}"))?
            .data,
    )?;
    ensure!(
        output == json!({ "can_read": false, "first": "done" }),
        "{output}"
    );
    let logs = cli.run(&["code", "logs", "stock"]).await?.success()?;
    ensure!(logs.stdout.contains("the key is ***"), "{logs}");
    ensure!(!machine.log().contains(secret) && orders(&api) == [0, 1]);
    ensure!(
        api.received()
            .iter()
            .all(|request| !request.headers.contains_key("authorization"))
    );

    cli.run(&["deploy", "stock", "--back"]).await?.success()?;

    // Code of `staging` must not follow its connection to the agent of production.
    let apply = async |text| {
        cli.run_with_input(&["apply", "-f", "-"], text)
            .await?
            .success()
    };
    apply("{name: staging, environment: {}}").await?;
    apply("{name: lab@staging, agent: {}}").await?;
    apply("{name: erp@staging, connection: {agent: lab@staging}}").await?;
    cli.run(&["flow", "start", "stock@staging"])
        .await?
        .success()?;
    apply("{name: erp@staging, connection: {agent: warehouse}}").await?;
    let started = site
        .client
        .start("stock@staging", &json!({ "n": 2 }))
        .await?;
    site.fails(&started.execution_id, "CONNECTION_AT_AGENT")
        .await?;

    // Without the connection, it needs a worker of the nodes.
    let refused = site.push(&api, "4", &["--connection", ""]).await?;
    ensure!(refused.stderr.contains("TM0107"), "{refused}");
    ensure!(!refused.stderr.contains("--without-workers"), "{refused}");
    site.cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn code_runs_once_when_the_line_is_cut_and_again_when_the_agent_is_killed() -> Result<()> {
    let (api, gate) = erp(false).await?;
    let site = Site::start(1, &api, token()).await?;
    let line = Line::to(&site.cluster.node(1).grpc, false).await?;
    let mut machine = site
        .join_with("warehouse", "server-1", &line.address, &["--allow-code"])
        .await?;
    site.push(&api, "1", &["--connection", "erp"])
        .await?
        .success()?;
    let cut = site.count_stock(1).await?;
    await_orders(&api, 1).await?;
    line.wire.send(Wire::Broken)?;
    machine.await_log("has no connection").await?;
    gate.send(true)?;
    let waiting = site.count_stock(2).await?;
    site.await_agent("the agent is absent", |agent| !agent.connected)
        .await?;
    line.wire.send(Wire::Whole)?;
    site.all_succeed(&[cut, waiting]).await?;
    ensure!(orders(&api) == [1, 2], "{:?}", orders(&api));

    gate.send(false)?;
    let killed = site.count_stock(3).await?;
    await_orders(&api, 3).await?;
    machine.signal(Signal::KILL)?;
    machine.await_end().await?;
    gate.send(true)?;
    machine.run()?;
    site.all_succeed(&[killed]).await?;
    ensure!(orders(&api) == [1, 2, 3, 3], "{:?}", orders(&api));
    // The API can tell the repeated order from the others.
    let received = api.received().into_iter();
    let mut keys: Vec<_> = received.map(|one| one.json()["key"].clone()).collect();
    keys.dedup();
    ensure!(keys.len() == 3, "{keys:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_takes_only_the_code_that_it_can_run_and_kills_what_is_cancelled() -> Result<()> {
    let (api, gate) = erp(false).await?;
    let site = Site::start(1, &api, token()).await?;
    let cli = site.cluster.cli();
    let mut machine = site
        .join_with(
            "warehouse",
            "server-1",
            &site.cluster.node(1).grpc,
            &["--allow-code"],
        )
        .await?;
    machine.signal(Signal::TERM)?;
    machine.await_end().await?;
    let settings = std::fs::read_to_string(machine.file("agent.toml"))?;
    std::fs::write(
        machine.file("agent.toml"),
        settings + "code_concurrency = 1\n",
    )?;
    machine.run()?;
    site.push(&api, "1", &["--connection", "erp"])
        .await?
        .success()?;
    let mut ids = Vec::new();
    for number in 1..=3 {
        ids.push(site.count_stock(number).await?);
    }
    await_orders(&api, 1).await?;
    site.await_agent("two steps wait", |agent| agent.waiting_steps == 2)
        .await?;
    for id in [&ids[1], &ids[0]] {
        cli.run(&["execution", "cancel", id]).await?.success()?;
    }
    machine.await_log("a step was cancelled").await?;
    // `http` steps have places of their own.
    let order = site.order(9..10).await?;
    await_orders(&api, 3).await?;
    gate.send(true)?;
    site.all_succeed(&[&ids[2..], &order].concat()).await?;
    ensure!(orders(&api) == [1, 3, 9], "{:?}", orders(&api));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_runs_code_without_a_restart_once_its_folder_is_repaired() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, token()).await?;
    let grpc = &site.cluster.node(1).grpc;
    let mut machine = site
        .join_with("warehouse", "pc", grpc, &["--allow-code"])
        .await?;
    site.push(&api, "1", &["--connection", "erp"])
        .await?
        .success()?;
    machine.signal(Signal::TERM)?;
    machine.await_end().await?;
    // Like a full disk, this file keeps the agent from creating its folder for packages.
    let packages = machine.file("python");
    std::fs::remove_dir_all(&packages)?;
    std::fs::write(&packages, "")?;
    machine.run()?;
    // This `http` step proves that the agent has connected without code.
    site.all_succeed(&site.order(1..2).await?).await?;
    let waiting = site.count_stock(2).await?;
    std::fs::remove_file(&packages)?;
    site.all_succeed(&[waiting]).await
}
