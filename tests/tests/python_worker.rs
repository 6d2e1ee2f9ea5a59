//! Python code runs in a worker that the node starts itself. The worker and all its processes end with the node.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddrV4},
    os::unix::{fs::PermissionsExt as _, net::UnixStream},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tidemill_sdk::{
    Client, Token,
    api::{
        ApplyFlowRequest, FlowOwner, ListComponentsRequest, ListExecutionsRequest, ListStepsRequest,
    },
};
use tidemill_tests::{
    Cluster, Node,
    http::{Answer, Http},
    until, within,
};

/// Number of runs that write the same setting at the same time.
const RUNS: usize = 20;
/// Time limit for the first run, which waits until the worker has started.
const WAIT: Duration = Duration::from_secs(60);

/// Counts its runs, and answers with bytes.
const SOURCE: &str = r#"
import time

def workflow(_request, settings):
    if "seconds" in _request:
        open("sleeps", "w").close()
        time.sleep(_request["seconds"])
    settings["count"] = settings.get("count", 0) + 1
    return {"status_code": 201, "headers": {"X-Count": str(settings["count"])}, "body": b"\x00\xff"}
"#;

/// Returns a document like those of `tidemill code push`.
fn document() -> String {
    let fields = json!({ "file": "count.py", "source": SOURCE });
    let answer = "$merge([{\"status\": $metadata.status, \"headers\": $headers}, \
                  $exists($attachments.payload) ? {\"attachment\": \"payload\"} : {}])";
    let document = json!({
        "name": "count",
        "trigger": { "webhook": { "reply": "wait", "timeout": "65s" } },
        "graph": {
            "nodes": [
                { "id": "python", "componentId": "python", "function": "workflow",
                  "retry": { "maxAttempts": 1 }, "fields": fields },
                { "id": "respond", "componentId": "respond", "function": "reply",
                  "fields": { "expression": answer } },
            ],
            "edges": [{ "source": "python", "target": "respond" }],
        },
    });
    document.to_string()
}

/// Calls the workflow. Returns how often it has run.
async fn run(http: &Http, node: &Node, body: &str) -> Result<u32> {
    let headers = [("content-type", "application/json")];
    let address = &node.http;
    let answer = http.send(address, "POST /hook/count", &headers, body.as_bytes());
    let answer: Answer = answer.await?;
    ensure!(
        answer.status == 201 && answer.body == [0, 0xff],
        "{answer:?}"
    );
    Ok(answer.header("x-count").context("no header")?.parse()?)
}

/// Returns the processes that the node has started, with their command lines.
fn processes(node: &Node) -> Vec<(Pid, String)> {
    let folder = node.data_dir.display().to_string();
    let entries = std::fs::read_dir("/proc").expect("Linux has it");
    let found = entries.filter_map(|entry| {
        let entry = entry.ok()?;
        let id: i32 = entry.file_name().to_str()?.parse().ok()?;
        // A process that has just ended has no command line.
        let line = std::fs::read(entry.path().join("cmdline")).ok()?;
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        Some((Pid::from_raw(id)?, line))
    });
    found.filter(|(_, line)| line.contains(&folder)).collect()
}

fn worker(node: &Node) -> Option<Pid> {
    let mut processes = processes(node).into_iter();
    let worker = processes.find(|(_, line)| line.contains("--stop-at-eof"));
    worker.map(|(id, _)| id)
}

async fn await_task(client: &Client) -> Result<()> {
    until("the worker has a task", async || {
        let answer = client.send(ListComponentsRequest::default()).await.ok()?;
        let mut workers = answer.workers.iter();
        workers.any(|worker| worker.tasks == 1).then_some(())
    })
    .await
}

/// Returns whether a folder has a file with this name, at any depth.
fn has_file(folder: &Path, name: &str) -> bool {
    let entries = std::fs::read_dir(folder).into_iter().flatten();
    entries.flatten().any(|entry| {
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        entry.file_name() == name || (is_folder && has_file(&entry.path(), name))
    })
}

async fn await_end_of_processes(node: &Node) -> Result<()> {
    until("no process is left", async || {
        processes(node).is_empty().then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn code_runs_until_its_node_ends() -> Result<()> {
    let settings = "[python]\nenabled = true";
    let mut cluster = Cluster::builder(1).settings(settings).start().await?;
    let client = cluster.client().await?;
    client.apply_and_start(&document()).await?;
    let (http, node) = (Http::default(), cluster.node(1));

    // Each of these runs finds what the others have written, even if it has to run again for that.
    let runs = (0..RUNS).map(|_| run(&http, node, "{}"));
    let mut counts = try_join_all(runs).await?;
    counts.sort_unstable();
    ensure!(counts.iter().copied().eq(1..=20), "{counts:?}");

    // The next worker runs the step again at once, and not only when the lease of the first one expires.
    let first = worker(node).context("no worker")?;
    let kill = async {
        await_task(&client).await?;
        kill_process(first, Signal::KILL)?;
        anyhow::Ok(())
    };
    let (count, killed) = tokio::join!(run(&http, node, "{\"seconds\": 5}"), kill);
    killed?;
    ensure!(count? == 21, "after a new start");
    let request = ListExecutionsRequest {
        flow: "count".to_owned(),
        ..ListExecutionsRequest::default()
    };
    let executions = client.send(request).await?.executions;
    let request = ListStepsRequest {
        execution_id: executions.first().context("an execution")?.id.clone(),
        ..ListStepsRequest::default()
    };
    let steps = client.send(request).await?.steps;
    let attempts = &steps.first().context("a step")?.attempts;
    let error = attempts.first().and_then(|first| first.error.as_ref());
    ensure!(
        error.is_some_and(|error| error.code == "LEASE_FREED"),
        "{attempts:?}"
    );

    let busy = tokio::spawn({
        let address = node.http.clone();
        async move {
            let line = "POST /hook/count";
            let headers = [("content-type", "application/json")];
            let body = b"{\"seconds\": 600}";
            tidemill_tests::http::send(&address, line, &headers, body).await
        }
    });
    await_task(&client).await?;
    cluster.node_mut(1).kill()?;
    busy.abort();
    await_end_of_processes(cluster.node(1)).await
}

/// Returns the name that `/proc` has for the socket that listens on this address.
fn listener(address: SocketAddrV4) -> Option<String> {
    let ip = u32::from_ne_bytes(address.ip().octets());
    let local = format!("{ip:08X}:{:04X}", address.port());
    let sockets = std::fs::read_to_string("/proc/net/tcp").ok()?;
    sockets.lines().find_map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        (columns[1] == local && columns[3] == "0A").then(|| format!("socket:[{}]", columns[9]))
    })
}

fn has_open(process: Pid, name: &str) -> bool {
    let files = std::fs::read_dir(format!("/proc/{}/fd", process.as_raw_nonzero()));
    let mut files = files.into_iter().flatten().flatten();
    files.any(|file| std::fs::read_link(file.path()).is_ok_and(|link| link.as_os_str() == name))
}

/// An attacker had taken the port of a killed node, and got the tokens of its workers. A keeper ends only after its code.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keepers_hold_the_ports_of_the_node_but_code_does_not() -> Result<()> {
    let settings = "[python]\nenabled = true";
    let mut cluster = Cluster::builder(1).settings(settings).start().await?;
    let client = cluster.client().await?;
    client.apply_and_start(&document()).await?;
    let node = cluster.node(1);
    ensure!(run(&Http::default(), node, "{}").await? == 1);
    let address: SocketAddrV4 = node.http.parse()?;
    until("only the keepers have the port", async || {
        let socket = listener(address)?;
        let mut sandboxed = processes(node);
        sandboxed.retain(|(_, line)| line.contains("runner.py"));
        let is_right =
            |(id, line): &(Pid, String)| has_open(*id, &socket) == line.contains("keep-sandbox");
        (sandboxed.len() > 1 && sandboxed.iter().all(is_right)).then_some(())
    })
    .await?;

    // The next start waits until the keepers have released the ports.
    cluster.node_mut(1).kill()?;
    cluster.restart(1).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_stops_waits_for_running_code() -> Result<()> {
    let settings = "[python]\nenabled = true";
    let mut cluster = Cluster::builder(1).settings(settings).start().await?;
    let client = cluster.client().await?;
    client.apply_and_start(&document()).await?;
    ensure!(run(&Http::default(), cluster.node(1), "{}").await? == 1);
    let address = cluster.node(1).http.clone();
    let slow = tokio::spawn(async move {
        let headers = [("content-type", "application/json")];
        let body = b"{\"seconds\": 8}";
        tidemill_tests::http::send(&address, "POST /hook/count", &headers, body).await
    });
    // A task that the worker has not begun would be returned.
    let folder = &cluster.node(1).data_dir;
    until("the code runs", async || {
        has_file(folder, "sleeps").then_some(())
    })
    .await?;
    cluster.node_mut(1).terminate().await?;
    let answer = slow.await??;
    ensure!(answer.status == 201, "{answer:?}");
    ensure!(answer.header("x-count") == Some("2"), "{answer:?}");
    Ok(())
}

/// Asks the node for an administrator, as any process of its system user can on older kernels.
fn ask_without_key(node: &Node) -> Result<String> {
    let mut socket = UnixStream::connect(node.data_dir.join("admin.sock"))?;
    socket.write_all(b"{\"name\": \"eve\"}")?;
    socket.shutdown(Shutdown::Write)?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    Ok(answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_connects_to_its_node_with_a_certificate_and_a_token() -> Result<()> {
    let settings = "[python]\nenabled = true";
    let mut cluster = Cluster::builder(1).settings(settings).prepare()?;
    let certs = tempfile::tempdir()?;
    let out = certs.path().join("certs");
    let config = cluster.node(1).config.clone();
    let (folder, file) = (out.display().to_string(), config.display().to_string());
    let create = ["cert", "create", "--config", &file, "--out", &folder];
    cluster.cli().run(&create).await?.success()?;
    let mut text = std::fs::read_to_string(&config)?;
    text.push_str("\n[tls]\n");
    for (key, name) in [
        ("ca", "ca.pem"),
        ("certificate", "certificate.pem"),
        ("key", "key.pem"),
    ] {
        let path = out.join("node-1").join(name).display().to_string();
        text.push_str(&format!("{key} = {path:?}\n"));
    }
    std::fs::write(&config, text)?;
    cluster.node_mut(1).launch()?;
    let node = cluster.node(1);
    let create = ["admin", "create", "ada", "--config", &file];
    let token = within(WAIT, "the first administrator", async || {
        let created = cluster.cli().run(&create).await.ok()?.success().ok()?;
        Some(created.stdout)
    })
    .await?;

    let refused = ask_without_key(node)?;
    ensure!(refused.contains("admin.key"), "{refused}");

    let ca = std::fs::read(out.join("ca.pem"))?;
    let client = Client::builder([format!("https://{}", node.grpc)])
        .discover(false)
        .ca(ca.clone())
        .token(Token::new(&token)?);
    let client = client.connect().await?;
    // The worker must also get the tasks and the code of a flow that only a person owns.
    let private = ApplyFlowRequest {
        document: document(),
        owners: vec![FlowOwner {
            r#type: "user".to_owned(),
            name: "ada".to_owned(),
            confirmation: String::new(),
        }],
        ..ApplyFlowRequest::default()
    };
    client.send(private).await?;
    client.apply_and_start(&document()).await?;
    ensure!(run(&Http::with_ca(&ca)?, node, "{}").await? == 1);

    let token = node.data_dir.join("python/token");
    let mode = std::fs::metadata(&token)?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "{mode:o}");
    let token = std::fs::read_to_string(&token)?;
    ensure!(!node.log_text().contains(&token), "the token is in the log");
    // A node that stops also stops its worker.
    cluster.node_mut(1).terminate().await?;
    await_end_of_processes(cluster.node(1)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_and_files_cannot_take_the_names_of_the_input() -> Result<()> {
    let settings = "[python]\nenabled = true";
    let cluster = Cluster::builder(1).settings(settings).start().await?;
    let (client, http) = (cluster.client().await?, Http::default());
    let optional = json!({ "type": "integer", "optional": true });
    let headers = [
        ("content-type", "multipart/form-data; boundary=b"),
        ("amount", "evil"),
        ("count", "kept"),
    ];
    let parts = ["name=id", "name=count; filename=a", "name=scan; filename=b"];
    let parts =
        parts.map(|part| format!("--b\r\nContent-Disposition: form-data; {part}\r\n\r\nx\r\n"));
    let body = parts.concat() + "--b--\r\n";
    for (name, source) in [
        (
            "py",
            "def workflow(_request, settings): return list(_request)",
        ),
        ("js", "export default (request) => Object.keys(request)"),
    ] {
        let document = json!({
            "name": name,
            "input": { "id": "string", "Amount": optional, "count": optional },
            "trigger": { "webhook": { "reply": "wait", "timeout": "65s" } },
            "graph": { "nodes": [{
                "id": "code", "componentId": "python", "function": "workflow",
                "fields": { "file": format!("a.{name}"), "source": source },
            }] },
        });
        client.apply_and_start(&document.to_string()).await?;
        let line = format!("POST /hook/{name}");
        let answer = http.send(&cluster.node(1).http, &line, &headers, body.as_bytes());
        let keys = answer.await?.json().to_string();
        let has = |key| keys.contains(&format!("\"{key}\""));
        ensure!(has("id") && has("scan") && has("Count"), "{name}: {keys}");
        ensure!(!has("Amount") && !has("count"), "{name}: {keys}");
    }
    Ok(())
}
