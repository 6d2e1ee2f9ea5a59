//! A cluster, an agent `warehouse`, and the line between them.

use std::{fs::File, path::PathBuf, process::ExitStatus};

use tempfile::TempDir;
use tidemill_sdk::{
    MessageJson as _,
    api::{AgentState, ListAgentsRequest, ListStepsRequest, Message, StartExecutionRequest},
};
use tidemill_tests::{Cli, ClusterBuilder, within};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
    process::Child,
    task::JoinSet,
};

use super::*;

pub const KEY: &str = "0101010101010101010101010101010101010101010101010101010101010101";
/// Much longer than any test needs.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// If this variable names a program, the machines run it. So these tests can try two releases, or Windows in Wine.
const AGENT_BIN: &str = "TIDEMILL_TEST_AGENT_BIN";
pub const FLOW: &str = "name: order
graph:
  nodes:
    - {id: post, componentId: http, function: request, connection: erp, timeout: 5m, fields: {method: POST, path: /orders, body: '{% $ %}'}}
";

/// The state of the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    Whole,
    /// Nothing passes, and neither side is told.
    Silent,
    /// All connections end.
    Broken,
}

/// A TCP proxy in front of a node.
pub struct Line {
    pub address: String,
    pub wire: watch::Sender<Wire>,
    /// The heads of the requests for a tunnel.
    pub tunnels: watch::Sender<Vec<String>>,
    _accepting: JoinSet<()>,
}

impl Line {
    /// With `wants_connect`, it behaves like the HTTP proxy of a company.
    pub async fn to(node: &str, wants_connect: bool) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (wire, tunnels) = (
            watch::Sender::new(Wire::Whole),
            watch::Sender::new(Vec::new()),
        );
        let (node, state, heads) = (
            node.to_owned(),
            wire.subscribe(),
            wants_connect.then(|| tunnels.clone()),
        );
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(pass(client, node.clone(), state.clone(), heads.clone()));
            }
        });
        Ok(Self {
            address,
            wire,
            tunnels,
            _accepting: accepting,
        })
    }
}

async fn pass(
    mut client: TcpStream,
    node: String,
    mut wire: watch::Receiver<Wire>,
    heads: Option<watch::Sender<Vec<String>>>,
) -> Result<()> {
    if let Some(heads) = heads {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await?);
        }
        heads.send_modify(|heads| heads.push(String::from_utf8_lossy(&head).into_owned()));
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    }
    let mut node = TcpStream::connect(node).await?;
    tokio::select! {
        biased;
        _ = wire.wait_for(|wire| *wire != Wire::Whole) => {}
        _ = copy_bidirectional(&mut client, &mut node) => return Ok(()),
    }
    wire.wait_for(|wire| *wire != Wire::Silent).await?;
    Ok(())
}

/// A machine of an agent.
pub struct Machine {
    cli: Cli,
    place: TempDir,
    pub process: Option<Child>,
}

impl Machine {
    pub fn new(cli: Cli) -> Result<Self> {
        Ok(Self {
            cli,
            place: tempfile::tempdir()?,
            process: None,
        })
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.place.path().join(name)
    }

    pub fn command(&self, args: &[&str]) -> tokio::process::Command {
        let other = std::env::var_os(AGENT_BIN).filter(|_| args[0] == "agent");
        let other = other.map(|program| Cli::new(program.into(), Vec::new()));
        let mut command = other.as_ref().unwrap_or(&self.cli).command(args);
        command
            .env("TIDEMILL_AGENT_FOLDER", self.place.path())
            .env("NO_PROXY", "")
            .env("HTTPS_PROXY", "");
        command
    }

    /// Starts a command that runs the agent.
    pub fn spawn(&mut self, mut command: tokio::process::Command) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.file("log"))?;
        self.process = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    pub fn run(&mut self) -> Result<()> {
        self.spawn(self.command(&["agent", "run"]))
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.file("log")).unwrap_or_default()
    }

    pub async fn await_log(&self, part: &str) -> Result<()> {
        let found = within(PATIENCE, part, async || {
            self.log().contains(part).then_some(())
        })
        .await;
        found.with_context(|| self.log())
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let id = self
            .process
            .as_ref()
            .and_then(Child::id)
            .context("a process")?;
        let pid = rustix::process::Pid::from_raw(id.try_into()?).context("a process id")?;
        Ok(rustix::process::kill_process(pid, signal)?)
    }

    pub async fn await_end(&mut self) -> Result<ExitStatus> {
        let mut process = self.process.take().context("a process")?;
        Ok(tokio::time::timeout(PATIENCE, process.wait())
            .await
            .with_context(|| self.log())??)
    }
}

pub struct Site {
    pub cluster: Cluster,
    pub client: Client,
}

impl Site {
    /// Starts nodes with the agent, its connection `erp` to an API, and the flow `order`, which posts its message there.
    pub async fn start(nodes: usize, api: &Api, auth: Value) -> Result<Self> {
        Self::start_with(Cluster::builder(nodes), api, auth).await
    }

    /// Does the same with these nodes.
    pub async fn start_with(nodes: ClusterBuilder, api: &Api, auth: Value) -> Result<Self> {
        let cluster = nodes.variable("TIDEMILL_SECRETS_KEY", KEY).start().await?;
        let site = Self {
            client: cluster.client().await?,
            cluster,
        };
        site.apply(json!({ "name": "warehouse", "agent": {} }))
            .await?;
        let connection = json!({ "agent": "warehouse", "baseUrl": api.url, "auth": auth });
        site.apply(json!({ "name": "erp", "connection": connection }))
            .await?;
        site.client.apply_and_start(FLOW).await?;
        Ok(site)
    }

    pub async fn apply(&self, document: Value) -> Result<()> {
        self.cluster
            .cli()
            .run_with_input(&["apply", "-f", "-"], &document.to_string())
            .await?
            .success()?;
        Ok(())
    }

    /// Lets a machine join an agent with the line that `invite` prints, and waits until it is connected.
    pub async fn join(&self, agent: &str, name: &str, address: &str) -> Result<Machine> {
        self.join_with(agent, name, address, &[]).await
    }

    /// Does the same with further options.
    pub async fn join_with(
        &self,
        agent: &str,
        name: &str,
        address: &str,
        options: &[&str],
    ) -> Result<Machine> {
        let invite = [
            "agent",
            "invite",
            agent,
            "--address",
            &format!("http://{address}"),
        ];
        let line = self.cluster.cli().run(&invite).await?.success()?.stdout;
        let args: Vec<&str> = line
            .split_whitespace()
            .skip(1)
            .chain(["--name", name])
            .chain(options.iter().copied())
            .collect();
        let mut machine = Machine::new(self.cluster.cli())?;
        machine.spawn(machine.command(&args))?;
        machine.await_log("the agent is connected").await?;
        Ok(machine)
    }

    /// Waits until the state of the agent `warehouse` is as wanted.
    pub async fn await_agent(
        &self,
        what: &str,
        is_wanted: impl Fn(&AgentState) -> bool,
    ) -> Result<AgentState> {
        let request = ListAgentsRequest {
            name: "warehouse".into(),
            page: None,
        };
        let found = within(PATIENCE, what, async || {
            self.client
                .send(request.clone())
                .await
                .ok()?
                .agents
                .pop()
                .filter(&is_wanted)
        })
        .await;
        match found {
            Ok(agent) => Ok(agent),
            Err(error) => Err(error.context(format!("{:?}", self.client.send(request).await))),
        }
    }

    /// Starts an execution for each number, and returns their ids.
    pub async fn order(&self, numbers: std::ops::Range<u64>) -> Result<Vec<String>> {
        let mut ids = Vec::new();
        for number in numbers {
            let request = StartExecutionRequest {
                flow: "order".into(),
                message: Some(Message::from_json(&json!({ "n": number }))),
                ..StartExecutionRequest::default()
            };
            ids.push(self.client.send(request).await?.execution_id);
        }
        Ok(ids)
    }

    /// Returns the first step of an execution.
    pub async fn step(&self, id: &str) -> Result<Step> {
        let request = ListStepsRequest {
            execution_id: id.to_owned(),
            with_messages: true,
            ..ListStepsRequest::default()
        };
        self.client
            .send(request)
            .await?
            .steps
            .into_iter()
            .next()
            .context("a step")
    }

    /// Waits for the end of an execution, and returns its first step.
    pub async fn ended(&self, id: &str) -> Result<Step> {
        self.client.wait(id, PATIENCE).await?;
        self.step(id).await
    }

    pub async fn all_succeed(&self, ids: &[String]) -> Result<()> {
        for id in ids {
            let step = self.ended(id).await?;
            ensure!(step.state() == StepState::Succeeded, "{step:?}");
        }
        Ok(())
    }

    /// Waits until an execution has failed with this code, and returns the message.
    pub async fn fails(&self, id: &str, code: &str) -> Result<String> {
        let step = self.ended(id).await?;
        let error = step
            .error
            .clone()
            .filter(|error| error.code == code && step.state() == StepState::Dead);
        Ok(error
            .with_context(|| format!("not {code}: {step:?}"))?
            .message)
    }
}
