//! Environments and deployments, as a team uses them from the command line: docs/environments.md.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidemill_tests::{
    Cli, Cluster,
    api::{Api, Reaction},
    cli::CliOutput,
    http, until,
};

const ENVIRONMENT: &str = "name: staging\nenvironment: {description: For tests}\n";
/// One file for all environments: each pipeline brings its own values.
const CONNECTION: &str = "name: crm
baseUrl: {env: CRM_URL}
networks: [127.0.0.0/8]
auth: {type: token, token: {env: CRM_TOKEN}}
";

fn orders(path: &str) -> String {
    format!(
        "name: orders
trigger: {{webhook: {{reply: wait}}}}
graph:
  nodes: [{{id: push, componentId: http, function: request, connection: crm, fields: {{method: POST, path: {path}}}}}]
"
    )
}

fn logging(name: &str) -> String {
    format!(
        "{{name: {name}, graph: {{nodes: [{{id: a, componentId: log, function: write, fields: {{message: m}}}}]}}}}"
    )
}

/// A repository with flows, and its pipelines.
struct Team {
    cluster: Cluster,
    folder: tempfile::TempDir,
    production: Api,
    sandbox: Api,
}

impl Team {
    async fn start(nodes: usize) -> Result<Self> {
        let key = format!("[secrets]\nkey = \"{}\"", "ab".repeat(32));
        let team = Self {
            cluster: Cluster::builder(nodes).settings(&key).start().await?,
            folder: tempfile::tempdir()?,
            production: Api::start(|_, _| Reaction::ok(json!({}))).await?,
            sandbox: Api::start(|_, _| Reaction::ok(json!({}))).await?,
        };
        team.write("staging", ENVIRONMENT)?;
        team.write("crm", CONNECTION)?;
        team.write("orders", &orders("/v1"))?;
        Ok(team)
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(
            self.folder.path().join(format!("{name}.yaml")),
            text,
        )?)
    }

    /// Runs a command line in the repository, with the values of the environment that it names.
    async fn run(&self, line: &str) -> Result<CliOutput> {
        let (api, token) = match line.contains("--environment staging") {
            true => (&self.sandbox, "sandbox-token"),
            false => (&self.production, "real-token"),
        };
        run_in(
            &self.cluster.cli(),
            self.folder.path(),
            line,
            &[("CRM_URL", &api.url), ("CRM_TOKEN", token)],
        )
        .await
    }

    /// Runs a command that must succeed, and checks that its output contains this text.
    async fn expect(&self, line: &str, text: &str) -> Result<()> {
        let output = self.run(line).await?.success()?;
        ensure!(output.stdout.contains(text), "expected {text:?}: {output}");
        Ok(())
    }

    /// Calls a webhook at a node. Returns the path and the token of each request that production and the sandbox get.
    async fn call(&self, node: u64, flow: &str) -> Result<[Vec<String>; 2]> {
        let apis = [&self.production, &self.sandbox];
        let before = apis.map(|api| api.received().len());
        let (line, headers) = (
            format!("POST /hook/{flow}"),
            [("content-type", "application/json")],
        );
        let answer = http::send(&self.cluster.node(node).http, &line, &headers, b"{}").await?;
        ensure!(
            answer.status == 200,
            "{line}: {} {}",
            answer.status,
            answer.json()
        );
        Ok([0, 1].map(|which| {
            let new = apis[which].received().into_iter().skip(before[which]);
            new.map(|one| format!("{} {}", one.path, one.headers["authorization"]))
                .collect()
        }))
    }
}

async fn run_in(
    cli: &Cli,
    folder: &Path,
    line: &str,
    variables: &[(&str, &str)],
) -> Result<CliOutput> {
    let args: Vec<&str> = line.split(' ').collect();
    let mut command = cli.command(&args);
    let output = command
        .current_dir(folder)
        .envs(variables.iter().copied())
        .output()
        .await?;
    Ok(CliOutput {
        line: line.to_owned(),
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout)?,
        stderr: String::from_utf8(output.stderr)?,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_goes_from_staging_to_production_and_back() -> Result<()> {
    let mut team = Team::start(3).await?;
    let typo = team.run("apply -f . --environment stagign").await?;
    ensure!(typo.code != 0 && typo.stdout.is_empty(), "{typo}");
    let pipeline = "apply -f . --start --environment staging";
    team.expect(pipeline, "orders@staging: started version 1")
        .await?;
    ensure!(team.call(2, "orders@staging").await? == [vec![], vec!["/v1 Bearer sandbox-token"]]);

    let refused = team.run("deploy --from staging").await?;
    ensure!(
        refused.code == 1 && refused.stderr.contains("there is no connection \"crm\""),
        "{refused}"
    );
    team.expect("apply -f crm.yaml", "crm: created").await?;
    team.expect("deploy --from staging", "orders: started version 1")
        .await?;
    team.expect("diff -f . --start --exit-code", "orders: unchanged")
        .await?;

    team.write("orders", &orders("/v2"))?;
    team.write(
        "crm",
        &format!("{CONNECTION}idempotencyHeader: Idempotency-Key\n"),
    )?;
    team.expect(pipeline, "started version 2 instead of 1")
        .await?;
    let drift = team.run("diff -f orders.yaml --start --exit-code").await?;
    ensure!(
        drift.code == 1
            && drift
                .stdout
                .contains("+ /graph/nodes/0/fields/path: \"/v2\""),
        "{drift}"
    );
    let plan = "orders: would start version 2 instead of 1\n  changed nodes: push\n  \
                connection crm: only staging has idempotencyHeader\n";
    team.expect("deploy --from staging --dry-run", plan).await?;
    ensure!(team.call(3, "orders").await? == [vec!["/v1 Bearer real-token"], vec![]]);
    team.expect("deploy orders --from staging", "started version 2")
        .await?;
    ensure!(team.call(1, "orders").await? == [vec!["/v2 Bearer real-token"], vec![]]);

    team.expect(
        "deploy orders --back --reason doubles-invoices",
        "started version 1 instead of 2",
    )
    .await?;
    // The next leader of the catalog remembers it too.
    let leader = team.cluster.leader_of(0).await?;
    team.cluster.node_mut(leader).kill()?;
    let alive = team.cluster.running()[0];
    let why = "was taken back by client (\"doubles-invoices\")";
    for line in ["deploy --from staging", "apply -f orders.yaml --start"] {
        team.expect(line, why).await?;
    }
    team.expect("flow apply orders.yaml --publish --start", "active")
        .await?;
    team.expect("diff -f orders.yaml --start", "would be skipped")
        .await?;
    team.expect(
        "flow deployments",
        "2 was taken back by client: doubles-invoices",
    )
    .await?;
    ensure!(team.call(alive, "orders").await? == [vec!["/v1 Bearer real-token"], vec![]]);
    ensure!(
        team.call(alive, "orders@staging").await? == [vec![], vec!["/v2 Bearer sandbox-token"]]
    );
    team.expect("deploy --from staging --force", "started version 2")
        .await?;

    for (option, count) in [
        ("", 5),
        (" --environment staging", 2),
        (" --environment default", 3),
    ] {
        let listed = team
            .run(&format!("execution list --output json{option}"))
            .await?
            .success()?
            .document()?;
        ensure!(
            listed.as_array().map(Vec::len) == Some(count),
            "{option}: {listed}"
        );
    }
    team.cluster.restart(leader).await?;
    team.cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prune_stops_only_the_flows_of_its_group_and_environment() -> Result<()> {
    let team = Team::start(1).await?;
    team.write("old", &logging("old"))?;
    let pipeline = "apply -f . --start --prune shop --environment staging";
    team.expect(pipeline, "old@staging: started").await?;
    team.expect("apply -f crm.yaml", "crm: created").await?;
    team.expect("deploy --from staging", "old: started").await?;
    let by_hand = [
        "flow",
        "apply",
        "-",
        "--publish",
        "--start",
        "--environment",
        "staging",
    ];
    team.cluster
        .cli()
        .run_with_input(&by_hand, &logging("other"))
        .await?
        .success()?;
    let below = team.folder.path().join("below");
    fs::create_dir(&below)?;
    fs::rename(team.folder.path().join("old.yaml"), below.join("old.yaml"))?;
    let moved = team.run(pipeline).await?;
    ensure!(
        moved.code == 1 && moved.stderr.contains("below/old.yaml has a flow"),
        "{moved}"
    );
    team.run(&pipeline.replace("-f .", "-f . below"))
        .await?
        .success()?;
    let mistyped = team.run("diff -f . --start --environment stagin").await?;
    ensure!(mistyped.stderr.contains("no environment"), "{mistyped}");
    fs::remove_dir_all(below)?;
    team.expect(
        &pipeline.replace("apply", "diff"),
        "old@staging: would be stopped",
    )
    .await?;
    let empty = team.run("apply -f crm.yaml --start --prune shop").await?;
    ensure!(
        empty.code == 1 && empty.stderr.contains("contain no flow"),
        "{empty}"
    );
    team.expect(pipeline, "old@staging: stopped, because its file is gone")
        .await?;
    let all = team
        .run("flow deployments --output json")
        .await?
        .success()?
        .document()?;
    let all = all.as_array().context("a list")?.iter();
    let active = all.filter(|one| one["status"] == "active");
    let active: Vec<Value> = active
        .map(|one| json!([one["flow"], one["environment"]]))
        .collect();
    let expected = json!([
        ["old", "default"],
        ["orders", "default"],
        ["orders", "staging"],
        ["other", "staging"]
    ]);
    ensure!(json!(active) == expected, "{active:?}");

    // REST shows and does the same.
    let (address, json) = (
        &team.cluster.node(1).http,
        [("content-type", "application/json")],
    );
    for (line, body) in [
        ("POST /v1/deployments/other", r#"{"from": ""}"#),
        ("POST /v1/deployments/other?checkOnly=true", "{}"),
        ("GET /executions?filter[flowId]=", ""),
    ] {
        let refused = http::send(address, line, &json, body.as_bytes()).await?;
        ensure!(refused.status == 400, "{line}: {}", refused.status);
    }
    let started = http::send(
        address,
        "POST /v1/deployments/other",
        &json,
        br#"{"from": "staging"}"#,
    )
    .await?;
    ensure!(
        started.json()["flow"]["activeVersion"] == 1,
        "{}",
        started.json()
    );
    let listed = http::send(address, "GET /v1/deployments", &[], b"")
        .await?
        .json();
    ensure!(
        listed["flows"][2]["deployments"][1]["environment"] == "staging",
        "{listed}"
    );

    // The removal reaches production, because the promotion has brought the group there.
    let kept = team.run("deploy --from staging").await?.success()?;
    ensure!(kept.stderr.contains("old: keeps running"), "{kept}");
    team.expect(
        "deploy --from staging --prune shop --dry-run",
        "old: would be stopped",
    )
    .await?;
    team.expect(
        "deploy --from staging --prune shop",
        "old: stopped, because it does not run in staging",
    )
    .await?;

    // Another group in staging does not hand a flow of production to another pipeline.
    let regroup = "apply -f orders.yaml --start --prune theirs --environment staging";
    team.expect(regroup, "runs already").await?;
    team.expect("deploy --from staging", "runs already").await?;
    team.run("flow stop orders@staging").await?.success()?;
    let kept = team.run("deploy --from staging").await?.success()?;
    ensure!(kept.stderr.contains("--prune shop stops it"), "{kept}");

    // `other` runs in staging, but belongs to no group.
    let none = team.run("deploy --from staging --prune shop").await?;
    ensure!(none.stderr.contains("no flow of the group shop"), "{none}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipeline_never_starts_a_draft_that_somebody_else_has_stored() -> Result<()> {
    let team = Team::start(1).await?;
    team.write("pay", &logging("pay"))?;
    let client = team.cluster.client().await?;
    let intruder = async {
        let other = logging("pay").replace("message: m", "message: other");
        loop {
            if let Err(error) = client.apply(&other).await {
                return error;
            }
        }
    };
    let pipelines = async {
        let lines = [
            "apply -f pay.yaml --start",
            "flow apply pay.yaml --publish --start",
        ];
        for line in lines.iter().cycle().take(20) {
            let run = team.run(line).await?;
            if run.code == 0 {
                let same = team.run("diff -f pay.yaml --start --exit-code").await?;
                same.success().context(run.to_string())?;
            } else {
                ensure!(run.stderr.contains("TM0112"), "{run}");
            }
        }
        anyhow::Ok(())
    };
    tokio::select! {
        error = intruder => return Err(error.into()),
        done = pipelines => done?,
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_of_default_never_get_steps_of_staging() -> Result<()> {
    let team = Team::start(1).await?;
    team.write(
        "orders",
        "{name: orders, graph: {nodes: [{id: a, componentId: example, function: echo}]}}",
    )?;
    let cli = team.cluster.cli();
    let _production = cli
        .command(&["worker", "example", "--name", "real"])
        .spawn()?;
    until("the flow starts", async || {
        team.run("apply -f . --start").await.ok()?.success().ok()
    })
    .await?;
    let refused = team
        .run("deploy orders --from default --to staging")
        .await?;
    ensure!(
        refused.code == 1
            && refused
                .stderr
                .contains("no worker serves example/echo@staging"),
        "{refused}"
    );
    team.expect(
        "deploy orders --from default --to staging --without-workers",
        "orders@staging: started",
    )
    .await?;
    let waiting = team
        .run("execution start orders --environment staging")
        .await?
        .success()?;
    // The worker has had its chance when it has run a later step.
    team.run("execution start orders --wait").await?.success()?;
    let steps = format!("execution steps {} --output json", waiting.stdout.trim());
    team.expect(&steps, "\"pending\"").await?;
    let _staging = cli
        .command(&[
            "worker",
            "example",
            "--name",
            "test",
            "--environment",
            "staging",
        ])
        .spawn()?;
    team.run(&format!("execution watch {}", waiting.stdout.trim()))
        .await?
        .success()?;
    team.expect(&steps, "\"worker\":\"test\"").await?;
    let listed = team
        .run("worker list --environment staging")
        .await?
        .success()?;
    ensure!(
        listed.stdout.contains("test") && !listed.stdout.contains("real"),
        "{listed}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_code_has_its_own_settings_and_memory_in_each_environment() -> Result<()> {
    let cluster = Cluster::builder(1)
        .settings("[python]\nenabled = true")
        .start()
        .await?;
    let folder = tempfile::tempdir()?;
    // All runs that are forked from one process share this memory.
    let code = "import mmap\nshared = mmap.mmap(-1, 4)\ndef workflow(_request, settings):\n    \
                if shared[0] == 0: shared[:] = settings.get('region', 'none').encode()\n    \
                return {'status_code': 200, 'body': shared[:].decode()}\n";
    for (name, text) in [
        ("staging.yaml", ENVIRONMENT),
        ("where.py", code),
        ("test.json", r#"{"region": "test"}"#),
    ] {
        fs::write(folder.path().join(name), text)?;
    }
    let region = async |flow: &str| {
        let answer = http::send(
            &cluster.node(1).http,
            &format!("GET /hook/{flow}"),
            &[],
            b"",
        )
        .await?;
        anyhow::Ok(String::from_utf8(answer.body)?)
    };
    for line in [
        "apply -f staging.yaml",
        "code push where.py --settings test.json --environment staging",
        "deploy --from staging",
    ] {
        run_in(&cluster.cli(), folder.path(), line, &[])
            .await?
            .success()?;
    }
    let regions = [region("where@staging").await?, region("where").await?];
    ensure!(
        regions[0].contains("test") && regions[1].contains("none"),
        "{regions:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_environment_has_its_own_secret_for_signatures() -> Result<()> {
    let settings = "[webhook.secrets]\nshop = 'secret-of-production'\n'shop@staging' = 'secret-of-the-sandbox'";
    let cluster = Cluster::builder(1).settings(settings).start().await?;
    let flow = "{name: signed, trigger: {webhook: {signature: {scheme: gitlab, secret: shop}}}, \
                graph: {nodes: [{id: a, componentId: log, function: write, fields: {message: m}}]}}";
    let cli = cluster.cli();
    let files = format!("{ENVIRONMENT}---\n{flow}");
    cli.run_with_input(
        &["apply", "-f", "-", "--start", "--environment", "staging"],
        &files,
    )
    .await?
    .success()?;
    cli.run(&["deploy", "--from", "staging"]).await?.success()?;
    for (flow, secret, is_accepted) in [
        ("signed", "secret-of-production", true),
        ("signed", "secret-of-the-sandbox", false),
        ("signed@staging", "secret-of-production", false),
        ("signed%40staging", "secret-of-the-sandbox", true),
    ] {
        let headers = [
            ("content-type", "application/json"),
            ("x-gitlab-token", secret),
        ];
        let answer = http::send(
            &cluster.node(1).http,
            &format!("POST /hook/{flow}"),
            &headers,
            b"{}",
        )
        .await?;
        ensure!(
            answer.status == if is_accepted { 200 } else { 403 },
            "{flow} with {secret}: {}",
            answer.status
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_rejects_a_new_version_that_differs_from_the_draft() -> Result<()> {
    let cluster = Cluster::builder(1).start().await?;
    let cli = cluster.cli();
    let apply = async |function: &str| {
        let flow = format!(
            "{{name: f, graph: {{nodes: [{{id: a, componentId: w, function: {function}}}]}}}}"
        );
        cli.run_with_input(&["flow", "apply", "-", "--publish"], &flow)
            .await?
            .success()
    };
    let start = ["flow", "start", "f", "--without-workers"];
    apply("good").await?;
    cli.json(&start).await?;
    apply("bad").await?;
    apply("good").await?;
    let rejected = cli.run(&start).await?;
    ensure!(rejected.code == 1, "{rejected}");
    ensure!(rejected.stderr.contains("--flow-version 2"), "{rejected}");
    ensure!(cli.json(&["flow", "get", "f"]).await?["active_version"] == 1);
    cli.json(&[&start[..], &["--flow-version", "2"]].concat())
        .await?;
    let rejected = cli.run(&start).await?;
    ensure!(rejected.stderr.contains("--flow-version 2"), "{rejected}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_and_commands_for_staging_leave_production_alone() -> Result<()> {
    let team = Team::start(1).await?;
    team.run("apply -f staging.yaml").await?.success()?;
    let document = "{name: f, graph: {nodes: [{id: a, componentId: wait, function: message, waitFor: {signal: paid, key: a}}]}}";
    let client = tidemill_sdk::Client::builder(team.cluster.endpoints());
    for (name, stored) in [("default", ""), ("staging", "staging")] {
        let client = client.clone().environment(name).connect().await?;
        let flow = client.apply_and_start(document).await?;
        assert_eq!(flow.environment, stored);
    }
    team.expect("signal send f paid --key a", "kept").await?;
    let line = "signal drop f --environment staging";
    team.expect(line, "f@staging: signals dropped: 0").await?;
    team.expect("signal drop f", "signals dropped: 1").await?;
    for command in ["execution delete --flow", "flow stop", "flow delete"] {
        let line = format!("{command} f --environment staging");
        team.expect(&line, "f@staging: ").await?;
    }
    Ok(())
}
