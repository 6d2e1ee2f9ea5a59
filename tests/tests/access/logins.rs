//! Strangers with many addresses send wrong passwords and begin logins. People must still be able to log in.

use anyhow::{Context as _, Result, ensure};
use futures::future::{join_all, try_join_all};
use serde_json::json;
use tidemill_proto::v1::{
    LoginState, PollLoginRequest, StartLoginRequest, access_service_client::AccessServiceClient,
};
use tidemill_tests::{
    Cluster,
    http::{Answer, send},
};
use tidemill_types::limits::PENDING_LOGINS_MAX;
use tonic::{Request, metadata::AsciiMetadataValue, transport::Channel};

const PASSWORD: &str = "correct horse battery";

/// Starts a node with the user `ada`.
async fn start() -> Result<Cluster> {
    // The test can then name any address as that of a caller.
    let cluster = Cluster::builder(1)
        .settings("[access]\nrequired = true")
        .variable("TIDEMILL_TRUSTED_PROXIES", "127.0.0.0/8");
    let cluster = cluster.start().await?;
    let config = cluster.node(1).config.display().to_string();
    let admin = ["admin", "create", "ada", "--config", &config];
    let admin = cluster.cli().run(&admin).await?.success()?.stdout;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), PASSWORD)?;
    let mut command = cluster.cli().command(&["user", "password", "ada"]);
    command.env("TIDEMILL_TOKEN", admin.trim());
    command.stdin(std::fs::File::open(file.path())?);
    ensure!(command.output().await?.status.success());
    Ok(cluster)
}

/// Tries to log in from this address.
async fn log_in(cluster: &Cluster, from: &str, user: &str, password: &str) -> Result<Answer> {
    let headers = [
        ("content-type", "application/json"),
        ("x-forwarded-for", from),
    ];
    let body = json!({ "username": user, "password": password }).to_string();
    let node = &cluster.node(1).http;
    send(node, "POST /login", &headers, body.as_bytes()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passwords_from_many_addresses_keep_nobody_from_logging_in() -> Result<()> {
    let cluster = &start().await?;
    let known = "192.0.2.1";
    let answer = log_in(cluster, known, "ada", PASSWORD).await?;
    ensure!(answer.status == 200, "{answer:?}");

    // Half of the strangers guess the password of `ada`. All go on until they must wait.
    let flood = (0..48).map(async |number| {
        let address = format!("10.0.{}.1", number % 24);
        let user = if number < 24 { "ada" } else { "nobody" };
        loop {
            let answer = log_in(cluster, &address, user, "wrong horse battery").await?;
            match (answer.status, answer.header("retry-after").is_some()) {
                (401, _) => {}
                (429, true) => return anyhow::Ok(()),
                other => anyhow::bail!("a wrong password got {other:?}"),
            }
        }
    });
    let people = async {
        for _ in 0..3 {
            let answer = log_in(cluster, known, "ada", PASSWORD).await?;
            ensure!(answer.status == 200, "the known address: {answer:?}");
        }
        // A new address takes turns with the strangers. On a busy machine, one round can exceed `TURN_WAIT_MS_MAX`.
        let answer = log_in(cluster, "198.51.100.1", "ada", PASSWORD).await?;
        let body = String::from_utf8_lossy(&answer.body);
        let had_no_turn = answer.status == 429 && body.contains("too many people are logging in");
        ensure!(
            answer.status == 200 || had_no_turn,
            "a new address: {} {body}",
            answer.status
        );
        anyhow::Ok(())
    };
    tokio::try_join!(try_join_all(flood), people)?;
    // Now all failures count, and nobody else waits for a turn.
    for address in [known, "203.0.113.1"] {
        let answer = log_in(cluster, address, "ada", PASSWORD).await?;
        ensure!(answer.status == 200, "{address}: {answer:?}");
    }
    Ok(())
}

/// Begins the login of a command line at this address. Returns its token.
async fn begin(mut access: AccessServiceClient<Channel>, from: &str) -> Result<String> {
    let mut request = Request::new(StartLoginRequest {
        machine: "ada@laptop".into(),
        ..StartLoginRequest::default()
    });
    let address = from.parse::<AsciiMetadataValue>().context("an address")?;
    request.metadata_mut().insert("x-forwarded-for", address);
    Ok(access.start_login(request).await?.into_inner().token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_begun_logins_keep_nobody_from_logging_in_with_a_command_line() -> Result<()> {
    let cluster = start().await?;
    let mut access = AccessServiceClient::connect(cluster.node(1).endpoint()).await?;
    let flood = async |network: u8, count: usize| {
        let begun = (0..count).map(|number| {
            let (access, address) = (access.clone(), format!("10.{network}.{}.1", number % 12));
            async move { begin(access, &address).await.is_ok() }
        });
        join_all(begun)
            .await
            .into_iter()
            .filter(|begun| *begun)
            .count()
    };
    ensure!(flood(0, PENDING_LOGINS_MAX + 200).await >= PENDING_LOGINS_MAX);
    let token = begin(access.clone(), "192.0.2.1").await?;
    ensure!(flood(1, 200).await > 0, "the flood goes on");
    let state = access.poll_login(PollLoginRequest { token }).await?;
    let state = state.into_inner().state();
    ensure!(state == LoginState::Pending, "{state:?}");
    Ok(())
}
