//! Machines that reach a node with certificates through the proxy of a company.

use std::{fmt::Write as _, path::Path, sync::Arc};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use tempfile::TempDir;
use tidemill_tests::CliOutput;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;

/// A node with certificates and an administrator.
struct Guarded {
    cluster: Cluster,
    cli: Cli,
    certs: TempDir,
}

impl Guarded {
    async fn start() -> Result<Self> {
        let mut cluster = Cluster::builder(1)
            .variable("TIDEMILL_SECRETS_KEY", site::KEY)
            .prepare()?;
        let certs = tempfile::tempdir()?;
        let (folder, config) = (
            certs.path().display().to_string(),
            cluster.nodes[0].config.display().to_string(),
        );
        cluster
            .cli()
            .run(&["cert", "create", "--config", &config, "--out", &folder])
            .await?
            .success()?;
        let mut text = std::fs::read_to_string(&config)? + "\n[tls]\n";
        for key in ["ca", "certificate", "key"] {
            writeln!(text, "{key} = '{folder}/node-1/{key}.pem'")?;
        }
        std::fs::write(&config, text)?;
        cluster.nodes[0].launch()?;
        let cli = Cli::new(tidemill_binary()?, vec![cluster.node(1).grpc.clone()]);
        let admin = until("there is an administrator", async || {
            cli.run(&["admin", "create", "ada", "--config", &config])
                .await
                .ok()?
                .success()
                .ok()
        })
        .await?;
        std::fs::write(certs.path().join("token"), admin.stdout)?;

        Ok(Self {
            cluster,
            cli,
            certs,
        })
    }

    async fn as_admin(&self, args: &[&str], input: &str) -> Result<CliOutput> {
        let [ca, token] =
            ["ca.pem", "token"].map(|name| self.certs.path().join(name).display().to_string());
        let args = [args, &["--ca", &ca, "--token-file", &token]].concat();
        self.cli.run_with_input(&args, input).await?.success()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_joins_through_a_proxy_and_trusts_only_the_authority_of_its_invitation()
-> Result<()> {
    let guarded = Guarded::start().await?;
    let (cluster, cli) = (&guarded.cluster, &guarded.cli);
    let line = guarded
        .as_admin(&["agent", "invite", "warehouse"], "")
        .await?
        .stdout;
    let mut args: Vec<&str> = line.split_whitespace().skip(1).collect();
    ensure!(
        args.len() == 6 && args[2].starts_with("https://") && args[4] == "--ca-hash",
        "{line}"
    );
    args.extend(["--name", "server-1"]);

    let mut machine = Machine::new(cli.clone())?;
    for (wrong, part) in [
        (
            &[&args[..4], &["--name", "a"]].concat(),
            "not from the cluster's authority",
        ),
        (
            &[&args[..5], &["00", "--name", "a"]].concat(),
            "another authority",
        ),
    ] {
        let refused = String::from_utf8(machine.command(wrong).output().await?.stderr)?;
        ensure!(refused.contains(part), "{refused}");
    }
    let proxy = Line::to(&cluster.node(1).grpc, true).await?;
    let mut join = machine.command(&args);
    join.env(
        "HTTPS_PROXY",
        format!("http://ada:p%40ss@{}", proxy.address),
    );
    machine.spawn(join)?;
    machine.await_log("the agent is connected").await?;
    let heads = proxy.tunnels.borrow().clone();
    let is_right = |head: &String| {
        head.starts_with(&format!("CONNECT {} ", cluster.node(1).grpc))
            && head.contains("Basic YWRhOnBAc3M=")
    };
    ensure!(heads.len() >= 3 && heads.iter().all(is_right), "{heads:?}");

    let (api, _gate) = erp(true).await?;
    let connection = json!({ "name": "erp", "connection": { "agent": "warehouse", "baseUrl": api.url, "auth": token() } });
    guarded
        .as_admin(&["apply", "-f", "-"], &connection.to_string())
        .await?;
    guarded.as_admin(&["connection", "test", "erp"], "").await?;
    let second = Machine::new(cli.clone())?.command(&args).output().await?;
    let refused = String::from_utf8(second.stderr)?;
    ensure!(
        refused.contains("was used already, by the machine \"server-1\""),
        "{refused}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_machine_follows_a_new_authority() -> Result<()> {
    let mut guarded = Guarded::start().await?;
    let line = guarded
        .as_admin(&["agent", "invite", "warehouse"], "")
        .await?
        .stdout;
    let mut args: Vec<&str> = line.split_whitespace().skip(1).collect();
    args.extend(["--name", "server-1"]);
    let mut machine = Machine::new(guarded.cli.clone())?;
    machine.spawn(machine.command(&args))?;
    machine.await_log("the agent is connected").await?;

    let node = guarded.cluster.node_mut(1);
    node.kill()?;
    let certs = guarded.certs.path();
    std::fs::remove_dir_all(certs)?;
    let [config, out] = [&*node.config, certs].map(|path| path.display().to_string());
    let create = ["cert", "create", "--config", &config, "--out", &out];
    guarded.cli.run(&create).await?.success()?;
    node.launch()?;
    let connections = || machine.log().matches("the agent is connected").count();
    let before = connections();
    std::fs::copy(certs.join("ca.pem"), machine.file("ca.pem"))?;
    until("the agent connects again", async || {
        (connections() > before).then_some(())
    })
    .await
}

/// A device that ends TLS with a certificate of its own, knows only HTTP/1.1, and keeps all that it reads.
struct Inspector {
    address: String,
    seen: watch::Sender<Vec<u8>>,
    _accepting: JoinSet<()>,
}

impl Inspector {
    /// `own` has the certificate of another authority.
    async fn before(node: &Guarded, own: &Path) -> Result<Self> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let chain = CertificateDer::pem_file_iter(own.join("certificate.pem"))?
            .collect::<Result<_, _>>()?;
        let mut front = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(own.join("key.pem"))?)?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(
            node.certs.path().join("ca.pem"),
        )?)?;
        let mut back = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        front.alpn_protocols = vec![b"http/1.1".to_vec()];
        back.alpn_protocols.clone_from(&front.alpn_protocols);
        let (front, back) = (
            TlsAcceptor::from(Arc::new(front)),
            TlsConnector::from(Arc::new(back)),
        );
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, seen) = (
            listener.local_addr()?.to_string(),
            watch::Sender::new(Vec::new()),
        );
        let (grpc, kept) = (node.cluster.node(1).grpc.clone(), seen.clone());
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(inspect(
                    front.accept(client),
                    back.clone(),
                    grpc.clone(),
                    kept.clone(),
                ));
            }
        });
        Ok(Self {
            address,
            seen,
            _accepting: accepting,
        })
    }
}

async fn inspect(
    client: tokio_rustls::Accept<TcpStream>,
    back: TlsConnector,
    node: String,
    seen: watch::Sender<Vec<u8>>,
) -> Result<()> {
    let mut client = client.await?;
    let mut node = back
        .connect(
            ServerName::try_from("127.0.0.1")?,
            TcpStream::connect(node).await?,
        )
        .await?;
    loop {
        let (mut up, mut down) = (Vec::with_capacity(4_096), Vec::with_capacity(4_096));
        let read = tokio::select! {
            read = client.read_buf(&mut up) => read?,
            read = node.read_buf(&mut down) => read?,
        };
        ensure!(read > 0, "the connection has ended");
        seen.send_modify(|seen| seen.extend(up.iter().chain(&down)));
        node.write_all(&up).await?;
        client.write_all(&down).await?;
        tokio::try_join!(node.flush(), client.flush())?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxy_that_inspects_tls_and_knows_no_http_2_passes_steps_but_sees_no_secret() -> Result<()>
{
    let guarded = Guarded::start().await?;
    let other = tempfile::tempdir()?;
    let (config, out) = (
        guarded.cluster.node(1).config.display().to_string(),
        other.path().display().to_string(),
    );
    guarded
        .cli
        .run(&["cert", "create", "--config", &config, "--out", &out])
        .await?
        .success()?;
    let inspector = Inspector::before(&guarded, &other.path().join("node-1")).await?;
    let line = guarded
        .as_admin(
            &[
                "agent",
                "invite",
                "warehouse",
                "--address",
                &inspector.address,
            ],
            "",
        )
        .await?
        .stdout;
    let args: Vec<&str> = line
        .split_whitespace()
        .skip(1)
        .chain(["--name", "server-1"])
        .collect();

    let mut machine = Machine::new(guarded.cli.clone())?;
    std::fs::write(machine.file("agent.toml"), "websocket = false")?;
    let refused = machine.command(&args).output().await?;
    ensure!(
        !refused.status.success() && inspector.seen.borrow().is_empty(),
        "{refused:?}"
    );
    std::fs::remove_file(machine.file("agent.toml"))?;
    machine.spawn(machine.command(&args))?;
    machine.await_log("the agent is connected").await?;
    let checked = String::from_utf8(machine.command(&["agent", "check"]).output().await?.stdout)?;
    ensure!(
        checked.contains("ok      WebSocket") && !checked.contains("FAILED"),
        "{checked}"
    );

    let (api, _gate) = erp(true).await?;
    let connection = json!({ "name": "erp", "connection": { "agent": "warehouse", "baseUrl": api.url, "auth": token() } });
    guarded
        .as_admin(&["apply", "-f", "-"], &connection.to_string())
        .await?;
    guarded
        .as_admin(&["apply", "-f", "-", "--start"], site::FLOW)
        .await?;
    let order = json!({ "n": 7, "text": "a".repeat(1_000_000) });
    guarded
        .as_admin(
            &["execution", "start", "order", "--data", "-", "--wait"],
            &order.to_string(),
        )
        .await?;
    ensure!(orders(&api) == [7]);
    let seen = String::from_utf8_lossy(&inspector.seen.borrow()).into_owned();
    ensure!(seen.contains("GET /tunnel") && !seen.contains(SECRET) && !seen.contains("aaaaaaaa"));
    Ok(())
}
