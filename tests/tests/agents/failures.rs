//! The table "When something fails" in docs/agents.md.

use tidemill_sdk::api::AgentState;

use super::*;

const UNKNOWN: &str = "HTTP_OUTCOME_UNKNOWN";

fn running(agent: &AgentState) -> u64 {
    agent
        .machines
        .iter()
        .map(|machine| machine.running_steps)
        .sum()
}

/// Cuts the line while requests run and others are on their way, and kills the leader meanwhile. Nobody is told of the
/// cut during `silence`.
async fn cut_the_line(silence: Duration) -> Result<()> {
    let (api, gate) = erp(false).await?;
    let mut site = Site::start(3, &api, token()).await?;
    let mut ids = site.order(0..3).await?;
    let partition = ids[0].parse::<tidemill_types::ExecutionId>()?.partition().0;
    let leader = site.cluster.leader_of(partition.into()).await?;
    let line = Line::to(&site.cluster.node(leader % 3 + 1).grpc, false).await?;
    let machine = site.join("warehouse", "server-1", &line.address).await?;
    ids.extend(site.order(3..10).await?);
    await_orders(&api, 10).await?;

    line.wire.send(Wire::Silent)?;
    ids.extend(site.order(10..15).await?);
    site.await_agent("tasks are sent into the cut line", |agent| {
        running(agent) > 10
    })
    .await?;
    gate.send(true)?;
    if silence.is_zero() {
        line.wire.send(Wire::Broken)?;
    }
    machine.await_log("has no connection").await?;
    site.await_agent("the agent is absent", |agent| agent.absent_since.is_some())
        .await?;
    site.cluster.node_mut(leader).kill()?;
    ids.extend(site.order(15..40).await?);
    tokio::time::sleep(silence).await;
    for id in [&ids[0], &ids[39]] {
        let absent = site
            .step(id)
            .await?
            .absent_agent
            .context("an absent agent")?;
        ensure!(
            absent.name == "warehouse" && absent.since.is_some(),
            "{absent:?}"
        );
    }
    let agent = site
        .await_agent("the steps wait", |agent| agent.waiting_steps >= 25)
        .await?;
    ensure!(
        !agent.connected && agent.waiting_steps + running(&agent) == 40 && orders(&api).len() == 10,
        "{agent:?}"
    );

    let counting = site.cluster.leader_of(1).await?;
    let counting = site.cluster.node(counting);
    counting
        .await_metric("tidemill_agents_absent", site::PATIENCE, |absent| {
            absent == 1.0
        })
        .await?;

    // A file that cannot be read must not cost the results.
    std::fs::create_dir(machine.file("upgrade.toml"))?;
    line.wire.send(Wire::Whole)?;
    site.all_succeed(&ids)
        .await
        .with_context(|| machine.log())?;
    ensure!(orders(&api) == Vec::from_iter(0..40), "{:?}", orders(&api));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_post_arrives_once_when_the_line_is_cut_and_the_leader_dies() -> Result<()> {
    cut_the_line(Duration::ZERO).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes 18 minutes; the tests of `core` cut the line for a day"]
async fn each_post_arrives_once_when_the_line_is_cut_for_longer_than_a_lease() -> Result<()> {
    cut_the_line(Duration::from_secs(17 * 60)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_of_a_killed_agent_is_not_repeated_and_a_stopped_agent_finishes_its_posts()
-> Result<()> {
    let (api, gate) = erp(false).await?;
    let site = Site::start(1, &api, token()).await?;
    let mut machine = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    let read = "{name: read, graph: {nodes: [{id: a, componentId: http, function: request, connection: erp, fields: {path: /stock}}]}}";
    site.client.apply_and_start(read).await?;
    let get = site.client.start("read", &json!({})).await?.execution_id;
    let lost = site.order(0..1).await?;
    until("both requests run", async || {
        (api.received().len() == 2).then_some(())
    })
    .await?;
    machine.signal(Signal::KILL)?;
    machine.await_end().await?;
    machine.run()?;
    site.fails(&lost[0], UNKNOWN).await?;
    until("the GET is repeated", async || {
        (api.received().len() == 3).then_some(())
    })
    .await?;

    let mut ids = site.order(1..4).await?;
    await_orders(&api, 4).await?;
    machine.signal(Signal::TERM)?;
    ids.extend(site.order(4..10).await?);
    machine.await_log("the agent stops").await?;
    gate.send(true)?;
    ensure!(machine.await_end().await?.success(), "{}", machine.log());
    machine.run()?;
    ids.push(get);
    site.all_succeed(&ids).await?;
    ensure!(orders(&api) == Vec::from_iter(0..10), "{:?}", orders(&api));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_machines_take_turns_and_one_continues_when_the_other_is_removed() -> Result<()> {
    let (api, gate) = erp(false).await?;
    let site = Site::start(1, &api, token()).await?;
    let (cli, grpc) = (site.cluster.cli(), &site.cluster.node(1).grpc);
    let mut first = site.join("warehouse", "server-1", grpc).await?;
    let lost = site.order(0..1).await?;
    await_orders(&api, 1).await?;
    let _second = site.join("warehouse", "server-2", grpc).await?;
    cli.run(&["agent", "remove", "warehouse", "server-1"])
        .await?
        .success()?;
    ensure!(
        first.await_end().await?.code() == Some(1) && first.log().contains("was removed"),
        "{}",
        first.log()
    );
    ensure!(!first.file("token").exists());
    site.fails(&lost[0], UNKNOWN).await?;

    // Each machine runs a limited number of steps at once.
    let _third = site.join("warehouse", "server-3", grpc).await?;
    let most = u64::from(tidemill_types::limits::MACHINE_STEPS_MAX);
    let ids = site.order(1..2 * most + 6).await?;
    await_orders(&api, usize::try_from(most)? + 2).await?;
    let agent = site
        .await_agent("both have steps", |agent| {
            agent
                .machines
                .iter()
                .all(|machine| machine.running_steps > 0)
        })
        .await?;
    ensure!(
        agent.waiting_steps >= 5
            && agent
                .machines
                .iter()
                .all(|machine| machine.running_steps <= most),
        "{agent:?}"
    );
    gate.send(true)?;
    site.all_succeed(&ids).await?;
    ensure!(orders(&api) == Vec::from_iter(0..2 * most + 6));
    let tested = cli.run(&["connection", "test", "erp"]).await?.success()?;
    ensure!(
        tested.stdout.contains("server-2: status") && tested.stdout.contains("server-3: status"),
        "{tested}"
    );
    let refused = cli.run(&["agent", "remove", "warehouse"]).await?;
    ensure!(
        refused.stderr.contains("is used by connection \"erp\""),
        "{refused}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_machines_keep_no_login_from_the_other_and_a_test_names_them() -> Result<()> {
    let api = Api::start(|_, _| Reaction::ok(json!({ "token": "t" }))).await?;
    let login = json!({ "path": "/login", "token": "{% $response.body.token %}" });
    let auth =
        json!({ "type": "session", "username": "tidemill", "password": SECRET, "login": login });
    let site = Site::start(1, &api, token()).await?;
    let mut machines = Vec::new();
    for name in ["awake", "frozen-1", "frozen-2", "frozen-3"] {
        machines.push(
            site.join("warehouse", name, &site.cluster.node(1).grpc)
                .await?,
        );
    }
    machines[1..]
        .iter()
        .try_for_each(|machine| machine.signal(Signal::STOP))?;
    site.apply(json!({ "name": "erp", "connection": { "agent": "warehouse", "baseUrl": api.url, "auth": auth } })).await?;
    let tested = site
        .cluster
        .cli()
        .run(&["connection", "test", "erp"])
        .await?;
    ensure!(
        tested.stdout.contains("ok      awake: status")
            && tested.stdout.contains("FAILED  frozen-1"),
        "{tested}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_machine_is_rejected_while_the_original_is_connected() -> Result<()> {
    let (api, gate) = erp(false).await?;
    let site = Site::start(1, &api, token()).await?;
    let mut original = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    let ids = site.order(0..1).await?;
    await_orders(&api, 1).await?;
    let mut copy = Machine::new(site.cluster.cli())?;
    for name in ["token", "agent.toml"] {
        std::fs::copy(original.file(name), copy.file(name))?;
    }
    copy.run()?;
    copy.await_log("is connected already").await?;
    let is_noted = |agent: &AgentState| {
        agent.machines[0]
            .machine
            .as_ref()
            .is_some_and(|machine| machine.last_error.contains("a second process"))
    };
    site.await_agent("the copy is noted", is_noted).await?;
    gate.send(true)?;
    site.all_succeed(&ids).await?;

    // A machine that is restored from a backup continues.
    original.signal(Signal::KILL)?;
    original.await_end().await?;
    copy.await_log("the agent is connected").await?;
    site.all_succeed(&site.order(1..2).await?).await?;
    ensure!(orders(&api) == [0, 1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_steps_fail_after_the_time_of_their_agent_or_follow_their_connection() -> Result<()>
{
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, json!({})).await?;
    let ids = site.order(0..1).await?;
    site.apply(json!({ "name": "warehouse", "agent": { "failAfter": "1s" } }))
        .await?;
    let message = site.fails(&ids[0], "AGENT_ABSENT").await?;
    ensure!(
        message.contains("\"warehouse\" was connected for 1s"),
        "{message}"
    );

    site.apply(json!({ "name": "warehouse", "agent": {} }))
        .await?;
    let ids = site.order(1..2).await?;
    site.apply(
        json!({ "name": "erp", "connection": { "baseUrl": api.url, "networks": ["127.0.0.0/8"] } }),
    )
    .await?;
    ensure!(site.ended(&ids[0]).await?.worker == "node-1" && orders(&api) == [1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folder_belongs_to_one_process_and_one_machine_until_that_is_removed() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, token()).await?;
    let cli = site.cluster.cli();
    let mut machine = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    let line = cli
        .run(&["agent", "invite", "office"])
        .await?
        .success()?
        .stdout;
    let join: Vec<&str> = line
        .split_whitespace()
        .skip(1)
        .chain(["--no-run", "--name", "pc"])
        .collect();
    let refusal = async |machine: &Machine, args: &[&str]| {
        anyhow::Ok(String::from_utf8(
            machine.command(args).output().await?.stderr,
        )?)
    };
    for args in [&join[..], &["agent", "run"]] {
        let refused = refusal(&machine, args).await?;
        ensure!(
            refused.contains("an agent runs with the folder"),
            "{refused}"
        );
    }
    // It outlives its terminal.
    machine.signal(Signal::HUP)?;
    site.all_succeed(&site.order(0..1).await?).await?;
    machine.signal(Signal::TERM)?;
    ensure!(machine.await_end().await?.success());
    let refused = refusal(&machine, &join).await?;
    ensure!(
        refused.contains("belongs to the machine warehouse/server-1"),
        "{refused}"
    );
    cli.run(&["agent", "remove", "warehouse", "server-1"])
        .await?
        .success()?;
    let (upgrade, settings) = (machine.file("upgrade.toml"), machine.file("agent.toml"));
    std::fs::write(&upgrade, "")?;
    std::fs::write(settings, "upgrades = true\n")?;
    let said = refusal(&machine, &join).await?;
    ensure!(
        said.contains("`upgrades = true`") && !upgrade.exists(),
        "{said}"
    );
    cli.run(&["agent", "remove", "office", "pc"])
        .await?
        .success()?;
    let refused = refusal(&machine, &join).await?;
    ensure!(refused.contains("was used already"), "{refused}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_that_stops_delivers_the_tokens_that_it_has_asked_for() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let (gate, is_open) = watch::channel(false);
    let tokens = json!({ "access_token": "access", "refresh_token": "second" });
    let provider = Api::start(move |_, _| Reaction::When(is_open.clone(), tokens.clone())).await?;
    let auth = json!({ "type": "oauth2", "grant": "clientCredentials", "tokenUrl": provider.url, "clientId": "a", "clientSecret": SECRET });
    let site = Site::start(1, &api, auth).await?;
    let mut machine = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    let ids = site.order(0..1).await?;
    until("the provider is asked", async || provider.received().pop()).await?;
    machine.signal(Signal::TERM)?;
    machine.await_log("the agent stops").await?;
    gate.send(true)?;
    machine.await_end().await?;
    machine.run()?;
    site.all_succeed(&ids).await?;
    ensure!(provider.received().len() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_that_is_cancelled_while_it_waits_for_a_token_is_not_sent() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let (gate, is_open) = watch::channel(false);
    let tokens = json!({ "access_token": "access" });
    let provider = Api::start(move |_, _| Reaction::When(is_open.clone(), tokens.clone())).await?;
    let auth = json!({ "type": "oauth2", "grant": "clientCredentials", "tokenUrl": provider.url, "clientId": "a", "clientSecret": SECRET });
    let site = Site::start(1, &api, auth).await?;
    let (cli, node) = (site.cluster.cli(), site.cluster.node(1));
    let _machine = site.join("warehouse", "server-1", &node.grpc).await?;
    let ids = site.order(0..1).await?;
    until("the provider is asked", async || provider.received().pop()).await?;
    cli.run(&["execution", "cancel", &ids[0]])
        .await?
        .success()?;
    let ids = site.order(1..2).await?;
    gate.send(true)?;
    site.all_succeed(&ids).await?;
    assert_eq!(orders(&api), [1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_leaves_a_node_with_the_wrong_key() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let mut site = Site::start(3, &api, token()).await?;
    let [good, bad] = [1, 3].map(|id| site.cluster.node(id).grpc.clone());
    let mut machine = site.join("warehouse", "server-1", &good).await?;
    machine.signal(Signal::TERM)?;
    machine.await_end().await?;
    let node = site.cluster.node_mut(3);
    node.terminate().await?;
    node.set_variable("TIDEMILL_SECRETS_KEY", Some(&"02".repeat(32)));
    site.cluster.restart(3).await?;
    // The machine would skip a node that does not accept it at once, so the other one is out of reach until then.
    let line = Line::to(&good, false).await?;
    line.wire.send(Wire::Broken)?;
    let endpoints = format!("endpoints = ['http://{bad}', 'http://{}']", line.address);
    let settings = format!("{endpoints}\nallow = ['127.0.0.0/8']");
    std::fs::write(machine.file("agent.toml"), settings)?;
    machine.run()?;
    machine
        .await_log(&format!("machine=\"server-1\" endpoint=http://{bad}"))
        .await?;
    line.wire.send(Wire::Whole)?;
    let step = site.ended(&site.order(0..1).await?[0]).await?;
    ensure!(
        step.state() == StepState::Succeeded && step.attempt <= 3,
        "{step:?}"
    );
    machine.await_log("lacks the key").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_is_last_seen_when_its_node_stops() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let mut site = Site::start(1, &api, token()).await?;
    let mut machine = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    let agent = site
        .await_agent("the agent is connected", |agent| agent.connected)
        .await?;
    let stored = agent.machines[0].machine.as_ref().context("a machine")?;
    let connected_s = stored.seen_at.as_ref().context("a time")?.seconds;
    // The catalog ignores a note that follows another one within a second.
    let stopped_s = until("the first note is old", async || {
        let now = std::time::UNIX_EPOCH.elapsed().ok()?;
        let now_s = i64::try_from(now.as_secs()).ok()?;
        (now_s > connected_s + 2).then_some(now_s)
    })
    .await?;

    site.cluster.node_mut(1).terminate().await?;
    machine.signal(Signal::KILL)?;
    machine.await_end().await?;
    site.cluster.restart(1).await?;
    let agent = site
        .await_agent("the agent is absent", |agent| !agent.connected)
        .await?;
    let seen_s = agent.absent_since.as_ref().context("a time")?.seconds;
    ensure!(seen_s >= stopped_s, "stopped at {stopped_s}: {agent:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_machine_follows_corrected_endpoints() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, token()).await?;
    let node = &site.cluster.node(1).grpc;
    let line = Line::to(node, false).await?;
    let machine = site.join("warehouse", "server-1", &line.address).await?;
    line.wire.send(Wire::Broken)?;
    machine.await_log("the agent has no connection").await?;
    let endpoints = format!("endpoints = ['http://{}', 'http://{node}']", line.address);
    std::fs::write(machine.file("agent.toml"), endpoints)?;
    site.all_succeed(&site.order(0..1).await?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_that_has_waited_for_a_frozen_machine_is_not_sent_with_a_forgotten_key() -> Result<()>
{
    let api = Api::start(|_, _| Reaction::status(500, json!("broken"))).await?;
    let site = Site::start(1, &api, token()).await?;
    let connection = json!({ "agent": "warehouse", "baseUrl": api.url, "idempotencyHeader": "key", "idempotencyTime": "8s" });
    site.apply(json!({ "name": "erp", "connection": connection }))
        .await?;
    let flow = site::FLOW.replace(
        "timeout: 5m",
        "retry: {maxAttempts: 9, initialDelay: 3s, multiplier: 1}",
    );
    site.client.apply_and_start(&flow).await?;
    let machine = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    let id = site.order(0..1).await?.remove(0);
    until("the step waits for its retry", async || {
        site.step(&id).await.ok()?.due_at
    })
    .await?;
    machine.signal(Signal::STOP)?;
    // The length of the freeze is the input of this test.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let sent = orders(&api);
    machine.signal(Signal::CONT)?;
    let message = site.fails(&id, UNKNOWN).await?;
    ensure!(
        message.contains("forgotten") && orders(&api) == sent,
        "{message}"
    );
    Ok(())
}
