//! Pushed code on a real node, as its author uses it: from a file to an address, with settings and logs.

mod javascript;

use std::{
    fs::{self, File},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tidemill_tests::{
    CliOutput, Cluster, Node,
    http::{Answer, send},
    python::package_index,
    until, within,
};

/// The key that protects the secrets of the node.
const KEY: &str = "0101010101010101010101010101010101010101010101010101010101010101";
const SECRET: &str = "canary-token";

const SIGNUP: &str = r#"
def workflow(_request, settings):
    print("hello", _request["name"])
    if _request["name"] == "nobody":
        raise ValueError("rejected by " + settings["token"])
    settings["count"] = settings.get("count", 0) + 1
    return {
        "status_code": 201,
        "headers": {"X-Region": settings["region"]},
        "body": {"version": 1, "count": settings["count"]},
    }
"#;

const TICKS: &str = r#"
def workflow(settings):
    settings["ticks"] = settings.get("ticks", 0) + 1
    print("tick", settings["ticks"])
"#;

/// A node that runs Python code, and a folder with the files of its users.
struct Story {
    cluster: Cluster,
    folder: TempDir,
    /// The token of an administrator.
    ada: String,
    /// The author and the node have these variables.
    variables: Vec<(&'static str, String)>,
}

impl Story {
    async fn start() -> Result<Self> {
        Self::start_with(Vec::new()).await
    }

    async fn start_with(variables: Vec<(&'static str, String)>) -> Result<Self> {
        let mut cluster = Cluster::builder(1)
            .settings("[access]\nrequired = true\n\n[python]\nenabled = true")
            .variable("TIDEMILL_SECRETS_KEY", KEY);
        for (name, value) in &variables {
            cluster = cluster.variable(name, value);
        }
        let cluster = cluster.start().await?;
        let config = cluster.node(1).config.display().to_string();
        let args = ["admin", "create", "ada", "--config", &config];
        let ada = cluster.cli().run(&args).await?.success()?;
        let story = Self {
            cluster,
            folder: tempfile::tempdir()?,
            ada: ada.stdout.trim().to_owned(),
            variables,
        };
        let worker = "the node's worker for Python code";
        within(Duration::from_secs(60), worker, async || {
            let workers = story.run(&["worker", "list"]).await.ok()?;
            workers.stdout.contains("python-").then_some(())
        })
        .await?;
        Ok(story)
    }

    /// Writes a file, and returns its path.
    fn file(&self, name: &str, content: &str) -> Result<String> {
        let path = self.folder.path().join(name);
        fs::write(&path, content)?;
        Ok(path.display().to_string())
    }

    /// Runs a command with this token. Its stdin is the secret, which must not be in its output.
    async fn run_as(&self, token: &str, args: &[&str]) -> Result<CliOutput> {
        let input = File::open(self.file("secret", SECRET)?)?;
        let output = self
            .cluster
            .cli()
            .command(args)
            .env("TIDEMILL_TOKEN", token)
            .env("XDG_CACHE_HOME", self.folder.path())
            .envs(self.variables.iter().cloned())
            .stdin(input)
            .output()
            .await?;
        let output = CliOutput {
            line: format!("tidemill {}", args.join(" ")),
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        };
        let leaks = output.stdout.contains(SECRET) || output.stderr.contains(SECRET);
        ensure!(!leaks, "the secret is in the output: {output}");
        Ok(output)
    }

    async fn run(&self, args: &[&str]) -> Result<CliOutput> {
        self.run_as(&self.ada, args).await
    }

    async fn json(&self, args: &[&str]) -> Result<Value> {
        let args = [args, &["--output", "json"]].concat();
        self.run(&args).await?.success()?.document()
    }

    /// Calls the flow `signup` through its webhook.
    async fn sign_up(&self, name: &str) -> Result<Answer> {
        let headers = [("content-type", "application/json")];
        let body = json!({ "name": name }).to_string();
        let node = &self.cluster.node(1).http;
        send(node, "POST /hook/signup", &headers, body.as_bytes()).await
    }

    /// Returns the number that the code has counted, and the region that it has got.
    async fn counted(&self) -> Result<(u64, String)> {
        let answer = self.sign_up("ada").await?;
        ensure!(answer.status == 201, "{answer:?}");
        let count = answer.json()["count"].as_u64().context("a count")?;
        let region = answer.header("x-region").context("a header")?.to_owned();
        Ok((count, region))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_file_becomes_an_address_with_settings_logs_and_versions() -> Result<()> {
    let story = Story::start().await?;

    // A mistake is found before anything is sent.
    let broken = story.file("broken.py", "import json\ndef workflow(:\n")?;
    let output = story.run(&["code", "push", &broken]).await?;
    let is_found = output.code == 1 && output.stderr.contains("broken.py:2:");
    ensure!(is_found, "{output}");
    ensure!(story.json(&["code", "list"]).await? == json!([]));

    let signup = story.file("signup.py", SIGNUP)?;
    let settings = story.file("settings.toml", "region = \"eu\"\n")?;
    let push = ["code", "push", &signup, "--settings", &settings];
    let pushed = story.json(&push).await?;
    let address = format!("http://{}/hook/signup", story.cluster.node(1).http);
    for (field, expected) in [
        ("version", json!(1)),
        ("kind", json!("catch")),
        ("status", json!("active")),
        ("address", json!(address)),
        ("missing", json!(["token"])),
    ] {
        ensure!(pushed[field] == expected, "{field}: {pushed}");
    }
    let set = ["code", "settings", "signup", "--secret", "token"];
    story.run(&set).await?.success()?;

    // A run finds what the one before has written. An edit wins, without a new version.
    ensure!(story.counted().await? == (1, "eu".to_owned()));
    ensure!(story.counted().await? == (2, "eu".to_owned()));
    let set = ["code", "settings", "signup", "region=us", "count=10"];
    story.run(&set).await?.success()?;
    ensure!(story.counted().await? == (11, "us".to_owned()));
    let again = ["code", "settings", "signup", "count=10"];
    let shown = story.json(&again).await?;
    let expected = json!([
        { "name": "count", "value": 10, "set_by": "person" },
        { "name": "region", "value": "us", "set_by": "person" },
        { "name": "token", "secret": true, "set_by": "person" },
    ]);
    ensure!(shown == expected, "{shown}");
    ensure!(story.counted().await?.0 == 11);
    ensure!(story.json(&push).await?["version"] == 1);

    // An error is only in the logs, and the secret nowhere.
    let answer = story.sign_up("nobody").await?;
    let body = String::from_utf8_lossy(&answer.body).into_owned();
    let is_silent = answer.status == 500 && !body.contains("rejected");
    ensure!(is_silent, "{answer:?}");
    let logs = story.json(&["code", "logs", "signup", "--failed"]).await?;
    let log = logs[0]["log"].as_str().context("a log")?;
    for part in ["hello nobody", "signup.py", "ValueError: rejected by ***"] {
        ensure!(log.contains(part), "{part}: {log}");
    }
    ensure!(
        logs.as_array().is_some_and(|logs| logs.len() == 1),
        "{logs}"
    );

    second_version_keeps_changes_by_hand_and_leaves_no_gap(&story, &signup).await?;

    // Archived code never runs again, but can be read.
    let output = story.run(&["code", "archive", "signup"]).await?;
    ensure!(
        output.code == 2 && output.stderr.contains("--yes"),
        "{output}"
    );
    let archived = story.json(&["code", "archive", "signup", "--yes"]).await?;
    ensure!(archived["removed_settings"] == json!(["count", "region", "token"]));
    ensure!(story.sign_up("ada").await?.status == 404);
    let output = story.run(&["flow", "start", "signup"]).await?;
    ensure!(output.stderr.contains("TM0147"), "{output}");
    let list = story.json(&["code", "list"]).await?;
    ensure!(list[0]["status"] == "archived", "{list}");
    let versions = ["flow", "get", "signup", "--document", "--flow-version", "1"];
    ensure!(story.run(&versions).await?.stdout.contains("hello"));
    Ok(())
}

/// Adds a flow node by hand, and pushes new code while requests arrive.
async fn second_version_keeps_changes_by_hand_and_leaves_no_gap(
    story: &Story,
    signup: &str,
) -> Result<()> {
    let mut draft = story.json(&["flow", "get", "signup", "--document"]).await?;
    let nodes = draft["graph"]["nodes"].as_array_mut().context("nodes")?;
    nodes.push(json!({
        "id": "by-hand", "componentId": "transform", "function": "jsonata", "fields": { "expression": "$" },
    }));
    let edges = draft["graph"]["edges"].as_array_mut().context("edges")?;
    edges.push(json!({ "source": "python", "target": "by-hand" }));
    let file = story.file("flow.json", &draft.to_string())?;
    story.run(&["flow", "apply", &file]).await?.success()?;
    let refused = story.run(&["code", "push", signup]).await?;
    ensure!(refused.stderr.contains("has other changes"), "{refused}");
    let start = ["flow", "apply", &file, "--publish", "--start"];
    story.run(&start).await?.success()?;

    story.file(
        "signup.py",
        &SIGNUP.replace("\"version\": 1", "\"version\": 2"),
    )?;
    let args = ["code", "push", signup];
    let push = story.json(&args);
    tokio::pin!(push);
    let pushed = loop {
        tokio::select! {
            pushed = &mut push => break pushed?,
            answer = story.sign_up("ada") => {
                let answer = answer?;
                ensure!(answer.status == 201, "{answer:?}");
            }
        }
    };
    ensure!(pushed["version"] == 3, "{pushed}");
    ensure!(story.sign_up("ada").await?.json()["version"] == 2);
    let draft = story.run(&["flow", "get", "signup", "--document"]).await?;
    ensure!(draft.stdout.contains("by-hand"), "{draft}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_code_runs_unseen_by_others_only_in_a_private_flow() -> Result<()> {
    let story = Story::start().await?;
    let ticks = story.file("ticks.py", TICKS)?;
    let push = [
        "code",
        "push",
        &ticks,
        "--schedule",
        "1s",
        "--owner",
        "user:ada",
    ];
    let pushed = story.json(&push).await?;
    let is_scheduled = pushed["kind"] == "pull" && pushed["address"] == Value::Null;
    ensure!(is_scheduled, "{pushed}");
    until(
        "the second run has found what the first has written",
        async || {
            let settings = story.json(&["code", "settings", "ticks"]).await.ok()?;
            (settings[0]["value"].as_u64()? >= 2 && settings[0]["set_by"] == "run").then_some(())
        },
    )
    .await?;
    let logs = story
        .run(&["code", "logs", "ticks", "--limit", "0"])
        .await?;
    ensure!(logs.stdout.contains("tick 2"), "{logs}");

    let bob = "{name: bob, user: {grants: [{role: developer}]}}";
    let bob = story.file("bob.yaml", bob)?;
    story.run(&["apply", "-f", &bob]).await?.success()?;
    let token = story
        .run(&["token", "create", "bob", "--user", "bob"])
        .await?;
    let token = token.success()?.stdout;
    for (line, code) in [
        ("code list", 0),
        ("code logs ticks", 1),
        ("code settings ticks", 1),
        ("code archive ticks --yes", 1),
        ("get code", 0),
        ("describe code ticks", 1),
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        let output = story.run_as(token.trim(), &args).await?;
        let is_unseen = output.code == code && !output.stdout.contains("ticks");
        ensure!(is_unseen, "{output}");
    }

    // Without `--owner`, the tenant shares the executions too.
    let shared = story.file("shared.py", TICKS)?;
    story
        .json(&["code", "push", &shared, "--schedule", "1h"])
        .await?;
    let start = ["execution", "start", "shared"];
    story.run_as(token.trim(), &start).await?.success()?;
    // Code can reach any API.
    let tried = story.run(&["flow", "try", "shared"]).await?;
    ensure!(
        tried.code != 0 && tried.stderr.contains("--call-apis"),
        "{tried}"
    );
    Ok(())
}

/// Returns whether a node has a complete environment with packages.
fn has_packages(node: &Node) -> bool {
    let environments = fs::read_dir(node.data_dir.join("python/environments"));
    let mut environments = environments.into_iter().flatten().flatten();
    environments.any(|environment| {
        let mut files = ["requirements.txt", "ready"].iter();
        files.all(|file| environment.path().join(file).exists())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uv_installs_packages_on_all_nodes_before_the_code_starts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let index = package_index(folder.path()).await?;
    let uv = std::env::var("TIDEMILL_PYTHON_UV").unwrap_or_else(|_| "uv".to_owned());
    let cluster = Cluster::builder(3)
        .settings("[python]\nenabled = true")
        .variable("TIDEMILL_PYTHON_UV", &uv)
        .variable("UV_DEFAULT_INDEX", &index);
    let cluster = cluster.start().await?;
    let cli = cluster.cli();
    within(
        Duration::from_secs(60),
        "a worker on each node",
        async || {
            let workers = cli.run(&["worker", "list"]).await.ok()?;
            (workers.stdout.matches("python-").count() == 3).then_some(())
        },
    )
    .await?;
    // TM0148 shows the name of a worker, so that name must lead to its node.
    let workers = cli.run(&["worker", "list"]).await?.stdout;
    assert!(workers.contains(" on node 3 ("), "{workers}");

    let file = folder.path().join("tiny.py");
    let source = "# /// script\n# dependencies = [\"tide-tiny\"]\n# ///\nimport tide_tiny\n\ndef workflow(_request, settings):\n    return tide_tiny.WORD\n";
    fs::write(&file, source)?;
    let mut push = cli.command(&["code", "push", &file.display().to_string()]);
    push.env("UV_DEFAULT_INDEX", &index);
    push.env("XDG_CACHE_HOME", folder.path());
    let pushed = push.output().await?;
    ensure!(pushed.status.success(), "{pushed:?}");
    for node in &cluster.nodes {
        ensure!(has_packages(node), "node {}: {pushed:?}", node.id);
    }
    // Nothing has run the code itself yet.
    let logs = cli.json(&["code", "logs", "tiny"]).await?;
    let logs = logs.as_array().context("a list")?;
    let is_ready = |run: &Value| {
        let log = run["log"].as_str();
        log.is_some_and(|log| log.starts_with("ready to run with Python"))
    };
    ensure!(logs.len() == 3 && logs.iter().all(is_ready), "{logs:?}");
    let headers = [("content-type", "application/json")];
    let answer = send(&cluster.node(1).http, "POST /hook/tiny", &headers, b"{}").await?;
    ensure!(
        answer.status == 200 && answer.body == *b"tiny",
        "{answer:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_repeats_no_step_after_a_crash_of_its_node_and_stores_no_secret() -> Result<()> {
    let mut story = Story::start().await?;
    let source = "
import time
def workflow(ctx, order, settings):
    if order['leak']:
        ctx.step('token', lambda: settings['token'])
    first = ctx.step('draw', lambda: settings['number'])
    if settings['number'] == 1:
        time.sleep(50)
    ctx.sleep('pause', 0.01)
    return [first, ctx.step('draw', lambda: settings['number'])]
";
    let file = story.file("order.py", source)?;
    story.json(&["code", "push", &file]).await?;
    let set = ["code", "settings", "order", "number=1", "--secret", "token"];
    story.run(&set).await?.success()?;
    let start = ["execution", "start", "order", "--data"];
    let output = story
        .run(&[&start[..], &[r#"{"leak": true}"#, "--wait"]].concat())
        .await?;
    ensure!(output.code == 1, "{output}");
    let logs = story.run(&["code", "logs", "order", "--failed"]).await?;
    ensure!(
        logs.stdout
            .contains("contains the secret setting \"token\""),
        "{logs}"
    );

    let output = story
        .run(&[&start[..], &[r#"{"leak": false}"#]].concat())
        .await?
        .success()?;
    let id = output.stdout.trim();
    within(
        Duration::from_secs(120),
        "the first checkpoint",
        async || {
            let steps = story
                .run(&["execution", "steps", id, "--output", "json"])
                .await
                .ok()?;
            steps.stdout.contains("\"checkpoints\"").then_some(())
        },
    )
    .await?;
    story
        .run(&["code", "settings", "order", "number=2"])
        .await?
        .success()?;
    story.cluster.node_mut(1).kill()?;
    story.cluster.restart(1).await?;
    let watch = ["execution", "watch", id, "--timeout", "3m"];
    story.run(&watch).await?.success()?;
    let output = story
        .run(&["execution", "steps", id, "--messages", "--output", "json"])
        .await?;
    let steps: String = output.stdout.split_whitespace().collect();
    ensure!(steps.contains("[1,2]"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn run_warns_if_its_cursor_has_moved_since_its_steps() -> Result<()> {
    let story = Story::start().await?;
    let source = "
def workflow(ctx, request, settings):
    number = settings.get('number', 0) + 1
    sent = ctx.step('invoice', int, number)
    ctx.sleep('pause', 0.01)
    while request['name'] == 'slow' and sent == number:
        ctx.sleep('until overtaken', 0.1)
    settings.update(number=number, constant=1)
";
    let file = story.file("signup.py", source)?;
    story.json(&["code", "push", &file]).await?;
    for _ in 0..2 {
        story.sign_up("fast").await?;
    }
    let logs = story.run(&["code", "logs", "signup"]).await?.success()?;
    ensure!(!logs.stdout.contains("warning"), "{logs}");

    let start = [
        "execution",
        "start",
        "signup",
        "--data",
        r#"{"name": "slow"}"#,
    ];
    story.run(&start).await?.success()?;
    until("the warning", async || {
        story.sign_up("fast").await.ok()?;
        let logs = story.run(&["code", "logs", "signup"]).await.ok()?;
        logs.stdout.contains("steps began: number.").then_some(())
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_does_not_undo_a_stop_while_it_loads_its_file() -> Result<()> {
    let story = Story::start().await?;
    let file = story.file("slow.py", "def workflow(settings): ...")?;
    story.run(&["code", "push", &file]).await?.success()?;
    let gate = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let port = gate.local_addr()?.port();
    let source = format!(
        "import socket\nsocket.create_connection(('127.0.0.1', {port})).recv(1)\ndef workflow(settings): ..."
    );
    story.file("slow.py", &source)?;
    let stop = async {
        let _loading = tokio::time::timeout(Duration::from_secs(60), gate.accept()).await??;
        story.run(&["flow", "stop", "slow"]).await?.success()
    };
    let push = ["code", "push", &file];
    let (pushed, _) = tokio::try_join!(story.run(&push), stop)?;
    ensure!(pushed.stderr.contains("during this push"), "{pushed}");
    ensure!(story.json(&["flow", "get", "slow"]).await?["status"] == "inactive");
    Ok(())
}
