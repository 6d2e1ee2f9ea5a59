//! Flows reach an API through an agent, while its line, its process and the nodes fail. The connections allow no private
//! networks, so a node could not reach these APIs.

mod code;
mod data;
mod failures;
mod proxies;
mod site;
mod upgrade;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use tidemill_sdk::{
    Client, Outcome, TaskContext, Worker,
    api::{Step, StepState},
};
use tidemill_tests::{
    Api, Cli, Cluster, Reaction, tidemill_binary, token_provider::Provider, until,
};
use tokio::sync::watch;

use self::site::{Line, Machine, Site, Wire};

const SECRET: &str = "canary-of-the-erp";

fn token() -> Value {
    json!({ "type": "token", "token": SECRET })
}

/// Returns an API that answers only while the channel has `true`.
async fn erp(is_open: bool) -> Result<(Api, watch::Sender<bool>)> {
    let (gate, is_open) = watch::channel(is_open);
    let api = Api::start(move |_, request| Reaction::When(is_open.clone(), request.json())).await?;
    Ok((api, gate))
}

/// Returns the numbers of the orders that an API has got, sorted.
fn orders(api: &Api) -> Vec<u64> {
    let received = api.received().into_iter();
    let mut numbers: Vec<u64> = received
        .filter_map(|request| request.json()["n"].as_u64())
        .collect();
    numbers.sort_unstable();
    numbers
}

async fn await_orders(api: &Api, count: usize) -> Result<()> {
    until("the API has the orders", async || {
        (orders(api).len() >= count).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn post_waits_for_its_agent_and_is_sent_from_there() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, token()).await?;
    let (cli, node) = (site.cluster.cli(), site.cluster.node(1));
    let other = site.join("office", "pc", &node.grpc).await?;
    let ids = site.order(0..1).await?;
    let steps = cli.run(&["execution", "steps", &ids[0]]).await?.success()?;
    ensure!(
        steps
            .stdout
            .contains("waits for the agent warehouse, never connected"),
        "{steps}"
    );
    let tested = cli.run(&["connection", "test", "erp"]).await?;
    ensure!(
        tested.code == 1 && tested.stdout.contains("no machine of the agent"),
        "{tested}"
    );
    ensure!(
        site.step(&ids[0]).await?.attempt == 0,
        "somebody else has got the step"
    );

    let machine = site.join("warehouse", "server-1", &node.grpc).await?;
    let step = site.ended(&ids[0]).await?;
    ensure!(
        (step.state(), &*step.worker, step.attempt)
            == (StepState::Succeeded, "warehouse/server-1", 1),
        "{step:?}"
    );
    ensure!(
        step.output[0].data == r#"{"n":0}"# && step.request.is_some(),
        "{step:?}"
    );
    let headers = &api.received()[0].headers;
    ensure!(
        headers["authorization"] == format!("Bearer {SECRET}")
            && headers["user-agent"].starts_with("tidemill-agent/"),
        "{headers:?}"
    );
    let listed = cli.json(&["agent", "list"]).await?;
    ensure!(
        listed[1]["connected"] == true && listed[1]["connections"] == json!(["erp"]),
        "{listed}"
    );
    ensure!(
        listed[1]["machines"][0]["release"] == env!("CARGO_PKG_VERSION"),
        "{listed}"
    );
    ensure!(cli.json(&["worker", "list"]).await?["workers"] == json!([]));
    let tested = cli.run(&["connection", "test", "erp"]).await?.success()?;
    ensure!(
        tested.stdout.contains("ok      server-1: status"),
        "{tested}"
    );
    let checked = machine.command(&["agent", "check"]).output().await?;
    let shown = String::from_utf8(checked.stdout)?;
    ensure!(
        checked.status.success() && shown.contains("machine server-1 of the agent warehouse"),
        "{shown}"
    );

    // The secret is in no file of the machine, in no log, and in no answer.
    let mut texts = vec![node.log_text(), other.log(), format!("{step:?}")];
    for file in std::fs::read_dir(machine.file(""))? {
        texts.push(std::fs::read_to_string(file?.path())?);
    }
    ensure!(texts.iter().all(|text| !text.contains(SECRET)));

    // Nobody gets the secret by naming another agent, or with a worker.
    let moved = json!({ "name": "erp", "connection": { "agent": "office", "baseUrl": api.url, "auth": { "type": "token" } } });
    let refused = site.apply(moved).await.err().context("an error")?;
    ensure!(
        refused.to_string().contains("give this secret again"),
        "{refused}"
    );
    let worker =
        Worker::builder(site.cluster.endpoints()).function("w", "f", async |_: TaskContext| {
            Ok(Outcome::json(json!({})))
        });
    let working = tokio::spawn(worker.run_until(std::future::pending()));
    let flow =
        "{name: steal, graph: {nodes: [{id: a, componentId: w, function: f, connection: erp}]}}";
    let refused = site
        .client
        .apply_and_start(flow)
        .await
        .err()
        .context("an error")?;
    ensure!(refused.to_string().contains("has an agent"), "{refused}");
    let erp = |agent: &str| json!({ "name": "erp", "connection": { "agent": agent, "baseUrl": api.url, "auth": token() } });
    site.apply(erp("")).await?;
    until("the flow starts", async || {
        site.client.apply_and_start(flow).await.ok()
    })
    .await?;
    site.apply(erp("warehouse")).await?;
    site.fails(
        &site.client.start("steal", &json!({})).await?.execution_id,
        "CONNECTION_AT_AGENT",
    )
    .await?;
    working.abort();
    site.cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_of_the_machine_decides_which_addresses_it_reaches() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, token()).await?;
    let grpc = &site.cluster.node(1).grpc;
    let mut machine = site.join("warehouse", "server-1", grpc).await?;
    // By default, it reaches no public address.
    let public = json!({ "name": "public", "connection": { "agent": "warehouse", "baseUrl": "http://93.184.216.34" } });
    site.apply(public).await?;
    let tested = site
        .cluster
        .cli()
        .run(&["connection", "test", "public"])
        .await?;
    ensure!(
        tested.code == 1 && tested.stdout.contains("`allow` in agent.toml"),
        "{tested}"
    );

    machine.signal(Signal::TERM)?;
    ensure!(machine.await_end().await?.success());
    std::fs::write(
        machine.file("agent.toml"),
        format!("endpoints = ['http://{grpc}']\nallow = ['10.0.0.0/8']"),
    )?;
    machine.run()?;
    let message = site
        .fails(&site.order(0..1).await?[0], "HTTP_ADDRESS_NOT_ALLOWED")
        .await?;
    ensure!(
        message.contains("`allow` in agent.toml") && api.received().is_empty(),
        "{message}"
    );
    let is_noted = |agent: &tidemill_sdk::api::AgentState| {
        agent.machines[0]
            .machine
            .as_ref()
            .is_some_and(|machine| machine.last_error.ends_with("with the connection erp"))
    };
    site.await_agent("the error is noted", is_noted).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_and_logins_are_fetched_by_the_agent_at_any_node() -> Result<()> {
    let provider = Provider::start(3_600).await?;
    let auth = json!({ "type": "oauth2", "grant": "refreshToken", "clientId": "tidemill", "refreshToken": "refresh-0",
        "tokenUrl": format!("{}/token", provider.api.url) });
    let site = Site::start(3, &provider.api, auth).await?;
    // The leader of the catalog asks for the tokens, and the machine is connected to another node.
    let other = site.cluster.leader_of(0).await? % 3 + 1;
    let _machine = site
        .join("warehouse", "server-1", &site.cluster.node(other).grpc)
        .await?;
    site.all_succeed(&site.order(0..5).await?).await?;
    ensure!(
        provider.refreshed() == ["refresh-0"],
        "{:?}",
        provider.refreshed()
    );

    // This API ends its first session after one order.
    let api = Api::start(|number, request| {
        match (
            request.path.as_str(),
            request.headers.get("cookie").map(String::as_str),
        ) {
            ("/login", _) if request.json()["password"] == SECRET => Reaction::Answer {
                status: 200,
                headers: vec![("set-cookie", format!("session={number}"))],
                body: json!({}),
            },
            (_, Some(cookie)) if number == 1 || cookie != "session=0" => Reaction::ok(json!({})),
            _ => Reaction::status(401, json!({})),
        }
    })
    .await?;
    let auth = json!({ "type": "session", "username": "tidemill", "password": SECRET, "login": { "path": "/login" } });
    site.apply(json!({ "name": "erp", "connection": { "agent": "warehouse", "baseUrl": api.url, "auth": auth } })).await?;
    site.all_succeed(&site.order(0..1).await?).await?;
    // The machine reports the refusal. A session that is so new is replaced only after a minute.
    site.order(1..2).await?;
    let logins = || {
        api.received()
            .into_iter()
            .filter(|request| request.path == "/login")
            .count()
    };
    tidemill_tests::within(site::PATIENCE, "a second login", async || {
        (logins() == 2).then_some(())
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_renews_itself_while_a_request_runs_and_the_old_one_ends() -> Result<()> {
    let (api, gate) = erp(false).await?;
    let site = Site::start(1, &api, token()).await?;
    let mut machine = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    machine.signal(Signal::TERM)?;
    machine.await_end().await?;
    let old = Machine::new(site.cluster.cli())?;
    for name in ["token", "agent.toml"] {
        std::fs::copy(machine.file(name), old.file(name))?;
    }
    let settings = std::fs::read_to_string(machine.file("agent.toml"))?;
    std::fs::write(
        machine.file("agent.toml"),
        settings + "renew_token_after = '5s'\n",
    )?;
    let ids = site.order(0..1).await?;
    machine.run()?;
    await_orders(&api, 1).await?;
    let number = |agent: &tidemill_sdk::api::AgentState| {
        agent.machines[0]
            .machine
            .clone()
            .and_then(|machine| machine.token)
            .unwrap_or_default()
            .number
    };
    let before = number(&site.await_agent("it is listed", |_| true).await?);
    site.await_agent("the token is renewed twice", |agent| {
        number(agent) > before + 1
    })
    .await?;
    gate.send(true)?;
    site.all_succeed(&ids).await?;
    ensure!(orders(&api) == [0]);
    let checked = String::from_utf8(old.command(&["agent", "check"]).output().await?.stdout)?;
    ensure!(checked.contains("FAILED  token"), "{checked}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_run_while_the_write_of_a_new_token_hangs() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    let site = Site::start(1, &api, token()).await?;
    let mut machine = site
        .join("warehouse", "server-1", &site.cluster.node(1).grpc)
        .await?;
    machine.signal(Signal::TERM)?;
    machine.await_end().await?;
    let settings = std::fs::read_to_string(machine.file("agent.toml"))?;
    std::fs::write(
        machine.file("agent.toml"),
        settings + "renew_token_after = '5s'\n",
    )?;
    // Nobody reads this pipe, so it never opens for writing.
    let made = std::process::Command::new("mkfifo")
        .arg(machine.file("token.partial"))
        .status()?;
    ensure!(made.success());
    machine.run()?;
    site.await_agent("the token is renewed", |agent| {
        let machine = agent.machines[0].machine.as_ref();
        machine
            .and_then(|machine| machine.token.as_ref())
            .is_some_and(|token| token.number > 1)
    })
    .await?;
    let ids = site.order(0..1).await?;
    site.all_succeed(&ids).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn development_server_runs_an_agent_also_after_a_restart() -> Result<()> {
    let (api, _gate) = erp(true).await?;
    // Only for its free ports.
    let cluster = Cluster::builder(1).prepare()?;
    let (node, cli) = (cluster.node(1), cluster.cli());
    let data = node.data_dir.display().to_string();
    let mut server = Machine::new(cli.clone())?;
    let connection =
        json!({ "name": "erp", "connection": { "agent": "local", "baseUrl": api.url } });
    for _ in 0..2 {
        let mut dev = server.command(&[
            "dev",
            "--agent",
            "--data-dir",
            &data,
            "--grpc",
            &node.grpc,
            "--http",
            &node.http,
            "--peer",
            &node.peer,
        ]);
        dev.env("TIDEMILL_PYTHON_ENABLED", "false");
        server.spawn(dev)?;
        let tested = until("the agent sends the test", async || {
            cli.run_with_input(&["apply", "-f", "-"], &connection.to_string())
                .await
                .ok()?;
            cli.run(&["connection", "test", "erp"])
                .await
                .ok()?
                .success()
                .ok()
        });
        tested.await.with_context(|| server.log())?;
        server.signal(Signal::TERM)?;
        ensure!(server.await_end().await?.success(), "{}", server.log());
    }
    Ok(())
}
