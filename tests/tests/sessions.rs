//! People log in with a browser, and confirm the logins of command lines there, on a cluster with access control.
//! A proxy with HTTPS is assumed. `access/plain_logins.rs` tests logins without one.

use std::{os::unix::fs::PermissionsExt as _, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use reqwest::{
    RequestBuilder,
    header::{CONTENT_TYPE, COOKIE, LOCATION, ORIGIN, SET_COOKIE},
    redirect::Policy,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tidemill_sdk::{
    Client, Token,
    api::{GetStatusRequest, WhoAmIRequest},
};
use tidemill_tests::{
    Cluster, http,
    token_provider::{Provider, form},
    until,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};
use tonic::{Code, Request, transport::Endpoint};

const PASSWORD: &str = "correct horse battery";
const PUBLIC_URL: &str = "https://localhost:7480";
/// Time limit for everything that takes much less, even on a busy machine.
const WAIT: Duration = Duration::from_secs(60);
const JSON: (&str, &str) = ("content-type", "application/json");
const SAME_ORIGIN: (&str, &str) = ("sec-fetch-site", "same-origin");
/// A flow whose webhook accepts only callers with a token.
const HOOKED: &str = "{name: hooked, trigger: {webhook: {authentication: token}}, \
                      graph: {nodes: [{id: a, componentId: none, function: f}]}}";

async fn start(nodes: usize) -> Result<Cluster> {
    let settings = "[access]\nrequired = true";
    let cluster = Cluster::builder(nodes).settings(settings);
    let cluster = cluster.variable("TIDEMILL_PUBLIC_URL", PUBLIC_URL);
    cluster.start().await
}

/// Makes `ada` an administrator. Returns the invitation and the path of its page.
async fn invite_ada(cluster: &Cluster) -> Result<(String, String)> {
    let config = cluster.node(1).config.display().to_string();
    let args = ["admin", "create", "ada", "--link", "--config", &config];
    let link = cluster.cli().run(&args).await?.success()?.stdout;
    let path = link.trim().strip_prefix(PUBLIC_URL);
    let path = path.context("another site")?;
    let (_, invitation) = path.split_once("?token=").context("no token")?;
    ensure!(invitation.starts_with("tdmi_"));
    Ok((invitation.to_owned(), path.to_owned()))
}

/// A browser. It shows the test where it is sent, instead of going there.
struct Browser {
    http: reqwest::Client,
    /// The cookie that it has received last, such as `__Host-tidemill=…`.
    cookie: String,
}

/// An answer that a browser has received.
#[derive(Debug)]
struct Page {
    status: u16,
    location: String,
    /// The new cookie with its attributes. Empty if there is none.
    cookie: String,
    text: String,
}

impl Browser {
    fn open() -> Result<Self> {
        let http = reqwest::Client::builder().redirect(Policy::none());
        Ok(Self {
            http: http.no_proxy().build()?,
            cookie: String::new(),
        })
    }

    /// Opens a browser in which `ada` has chosen a password.
    async fn of_ada(cluster: &Cluster) -> Result<Self> {
        let (invitation, _) = invite_ada(cluster).await?;
        let mut browser = Self::open()?;
        let node = &cluster.node(1).http;
        let page = browser.choose(node, &invitation, PASSWORD).await?;
        ensure!(page.status == 303, "{page:?}");
        Ok(browser)
    }

    async fn get(&mut self, node: &str, path: &str) -> Result<Page> {
        let request = self.http.get(format!("http://{node}{path}"));
        self.send(request).await
    }

    /// Sends the form of a page.
    async fn submit(&mut self, node: &str, path: &str, fields: &[(&str, &str)]) -> Result<Page> {
        let site = format!("https://{node}");
        let request = self.form(&format!("http://{node}{path}"), fields);
        self.send(request.header(ORIGIN, site)).await
    }

    fn form(&self, address: &str, fields: &[(&str, &str)]) -> RequestBuilder {
        let fields = fields.iter().map(|(name, value)| {
            let value = value.replace('/', "%2F").replace(' ', "+");
            format!("{name}={value}")
        });
        let fields = fields.collect::<Vec<_>>().join("&");
        let request = self.http.post(address).body(fields);
        request.header(CONTENT_TYPE, "application/x-www-form-urlencoded")
    }

    /// Chooses the password of `ada`.
    async fn choose(&mut self, node: &str, invitation: &str, password: &str) -> Result<Page> {
        let fields = [
            ("token", invitation),
            ("user", "ada"),
            ("password", password),
            ("again", password),
        ];
        self.submit(node, "/login/invitation", &fields).await
    }

    async fn send(&mut self, request: RequestBuilder) -> Result<Page> {
        let answer = request.header(COOKIE, &self.cookie).send().await?;
        let header = |name| {
            let value = answer.headers().get(name);
            let value = value.and_then(|value| value.to_str().ok());
            value.unwrap_or_default().to_owned()
        };
        let (location, cookie) = (header(LOCATION), header(SET_COOKIE));
        if let Some((new, _)) = cookie.split_once(';') {
            new.clone_into(&mut self.cookie);
        }
        Ok(Page {
            status: answer.status().as_u16(),
            location,
            cookie,
            text: answer.text().await?,
        })
    }

    /// Returns the token in the cookie.
    fn token(&self) -> Result<&str> {
        let (_, token) = self.cookie.split_once('=').context("no cookie")?;
        Ok(token)
    }
}

/// Returns the status of a REST request with these headers, at each node.
async fn flows(cluster: &Cluster, headers: &[(&str, &str)]) -> Result<Vec<u16>> {
    let mut statuses = Vec::new();
    for node in &cluster.nodes {
        let answer = http::send(&node.http, "GET /flows", headers, b"").await?;
        statuses.push(answer.status);
    }
    Ok(statuses)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invitation_works_once_and_only_for_choosing_a_password() -> Result<()> {
    let cluster = start(3).await?;
    let (invitation, path) = invite_ada(&cluster).await?;
    let authorization = format!("Bearer {invitation}");
    let statuses = flows(&cluster, &[("authorization", &authorization)]).await?;
    ensure!(statuses == [401; 3], "an invitation is no token");

    let [first, second] = [1, 3].map(|id| cluster.node(id).http.clone());
    let mut browser = Browser::open()?;
    // Mail programs open links too, so this must not use it up.
    for _ in 0..2 {
        let page = browser.get(&second, &path).await?;
        let shows_user = page.text.contains("value=\"ada\"");
        ensure!(page.status == 200 && shows_user, "{page:?}");
    }
    let page = browser.choose(&second, &invitation, "short").await?;
    let names_rule = page.text.contains("12 to 256 characters");
    ensure!(page.status == 400 && names_rule, "{page:?}");
    let forged = browser.form(&format!("http://{second}/login/invitation"), &[]);
    let forged = forged.header("sec-fetch-site", "cross-site");
    ensure!(browser.send(forged).await?.status == 403);

    let page = browser.choose(&second, &invitation, PASSWORD).await?;
    ensure!(page.status == 303, "{page:?}");
    let page = browser.get(&first, "/login").await?;
    ensure!(page.text.contains("You are logged in"), "{page:?}");
    let other = "another horse battery";
    let page = Browser::open()?.choose(&first, &invitation, other).await?;
    ensure!(page.status == 410, "{page:?}");
    // A double click sends the form twice.
    let page = Browser::open()?
        .choose(&first, &invitation, PASSWORD)
        .await?;
    ensure!(page.status == 303, "{page:?}");
    for node in &cluster.nodes {
        let log = node.log_text();
        for secret in [PASSWORD, &invitation, browser.token()?] {
            ensure!(!log.contains(secret), "a secret is in the log");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cookie_works_only_for_pages_of_the_server_until_the_person_logs_out() -> Result<()> {
    let cluster = start(3).await?;
    let mut browser = Browser::of_ada(&cluster).await?;
    let node = cluster.node(2).http.clone();
    let before = browser.cookie.clone();
    let log_in = |password| {
        [
            ("user", "Ada"),
            ("password", password),
            ("next", "/console/"),
        ]
    };
    let path = "/login/password";
    let page = browser.submit(&node, path, &log_in("wrong")).await?;
    let explains = page.text.contains("The user name or the password is wrong");
    ensure!(page.status == 401 && explains, "{page:?}");
    let page = browser.submit(&node, path, &log_in(PASSWORD)).await?;
    ensure!(
        page.status == 303 && page.location == "/console/",
        "{page:?}"
    );
    for attribute in ["HttpOnly", "SameSite=Strict", "Path=/", "Max-Age=604800"] {
        ensure!(page.cookie.contains(attribute), "{attribute}");
    }
    ensure!(
        browser.cookie != before,
        "each login has a token of its own"
    );

    let cookie = ("cookie", browser.cookie.as_str());
    let origin = format!("http://{node}");
    let statuses = flows(&cluster, &[cookie, JSON, SAME_ORIGIN]).await?;
    ensure!(statuses == [200; 3], "{statuses:?}");
    for (what, headers) in [
        ("no sign of our own page", &[cookie, JSON][..]),
        (
            "another site",
            &[cookie, JSON, ("sec-fetch-site", "cross-site")][..],
        ),
        ("the type of a form", &[cookie, SAME_ORIGIN][..]),
    ] {
        let statuses = flows(&cluster, headers).await?;
        ensure!(statuses == [401; 3], "{what}: {statuses:?}");
    }

    // The gRPC port and webhooks know no cookies.
    let channel = Endpoint::from_shared(cluster.node(2).endpoint())?;
    let mut request = Request::new(WhoAmIRequest {});
    let metadata = request.metadata_mut();
    metadata.insert("cookie", browser.cookie.parse()?);
    let answer = tidemill_proto::unary::send(channel.connect().await?, request, 1024).await;
    let code = answer.map_err(|status| status.code()).err();
    ensure!(code == Some(Code::Unauthenticated), "{code:?}");
    let mut apply = cluster.cli().command(&[
        "flow",
        "apply",
        "-",
        "--publish",
        "--start",
        "--without-workers",
    ]);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), HOOKED)?;
    apply.env("TIDEMILL_TOKEN", browser.token()?);
    apply.stdin(std::fs::File::open(file.path())?);
    let applied = apply.output().await?;
    ensure!(applied.status.success(), "{applied:?}");
    let headers = [cookie, JSON, ("origin", &*origin), SAME_ORIGIN];
    let hook = http::send(&node, "POST /hook/hooked", &headers, b"{}").await?;
    ensure!(hook.status == 401, "{hook:?}");

    let old = browser.cookie.clone();
    let page = browser.submit(&node, "/login/end", &[]).await?;
    ensure!(page.status == 303 && page.cookie.contains("Max-Age=0"));
    let statuses = flows(&cluster, &[("cookie", &old), JSON, SAME_ORIGIN]).await?;
    ensure!(statuses == [401; 3], "{statuses:?}");
    Ok(())
}

/// A running `tidemill login`.
struct Login {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// The path of the page where a person confirms the login.
    path: String,
    code: String,
}

/// Returns a command of a user with this home, who has no token.
fn command(cluster: &Cluster, home: &TempDir, args: &[&str]) -> Command {
    let mut command = cluster.cli().command(args);
    for name in ["XDG_CONFIG_HOME", "TIDEMILL_TOKEN", "TIDEMILL_TOKEN_FILE"] {
        command.env_remove(name);
    }
    command.env("HOME", home.path());
    command
}

impl Login {
    async fn begin(cluster: &Cluster, home: &TempDir) -> Result<Self> {
        let args = ["login", "--no-browser", "--output", "json"];
        let mut child = command(cluster, home, &args).spawn()?;
        let stdout = child.stdout.take().context("stdout is a pipe")?;
        let mut lines = BufReader::new(stdout).lines();
        let begun = lines.next_line().await?.context("the command has ended")?;
        let begun: Value = serde_json::from_str(&begun)?;
        let url = begun["url"].as_str().unwrap_or_default();
        let path = url.find("/login/").map(|at| url[at..].to_owned());
        let code = begun["code"].as_str().map(str::to_owned);
        Ok(Self {
            child,
            lines,
            path: path.context("no address")?,
            code: code.context("no code")?,
        })
    }

    /// Waits until the command has ended. Returns its exit code and its last line.
    async fn end(mut self) -> Result<(Option<i32>, String)> {
        let ended = timeout(WAIT, self.child.wait()).await??;
        let mut last = String::new();
        while let Some(line) = self.lines.next_line().await? {
            last = line;
        }
        Ok((ended.code(), last))
    }
}

/// Returns the permissions of all files in a folder.
fn modes(folder: &Path) -> Result<Vec<u32>> {
    let mode = |entry: std::io::Result<std::fs::DirEntry>| {
        anyhow::Ok(entry?.metadata()?.permissions().mode() & 0o777)
    };
    std::fs::read_dir(folder)?.map(mode).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_line_logs_in_although_the_leader_of_the_catalog_is_lost() -> Result<()> {
    let mut cluster = start(3).await?;
    let mut browser = Browser::of_ada(&cluster).await?;
    let home = tempfile::tempdir()?;
    let login = Login::begin(&cluster, &home).await?;
    let page = Browser::open()?
        .get(&cluster.node(1).http, &login.path)
        .await?;
    let asks_for_login = page.location.starts_with("/login?next=");
    ensure!(page.status == 303 && asks_for_login, "{page:?}");

    let client = Client::builder(cluster.endpoints()).token(Token::new(browser.token()?)?);
    let status = client.connect().await?.send(GetStatusRequest {}).await?;
    let catalog = status.partitions.iter().find(|partition| partition.id == 0);
    let leader = catalog.context("no catalog")?.leader;
    cluster.node_mut(leader).kill()?;
    let alive = cluster.running();
    let [first, second] = [0, 1].map(|at| cluster.node(alive[at]).http.clone());
    let page = browser.get(&first, &login.path).await?;
    ensure!(page.text.contains(&login.code), "{page:?}");
    let confirm = [("code", login.code.as_str()), ("answer", "yes")];
    // The other nodes need a moment to elect a leader. The answer is safe to repeat.
    let confirmed = async {
        loop {
            let page = browser.submit(&second, "/login/code", &confirm).await?;
            if page.status != 503 {
                return anyhow::Ok(page);
            }
        }
    };
    let page = timeout(WAIT, confirmed).await??;
    ensure!(page.status == 200, "{page:?}");
    let (code, last) = login.end().await?;
    ensure!(code == Some(0) && last.contains("user:ada"), "{last}");

    let files = modes(&home.path().join(".config/tidemill/logins"))?;
    ensure!(files == [0o600; 3], "{files:?}");
    let who = command(&cluster, &home, &["whoami"]).output().await?;
    let shown = String::from_utf8(who.stdout)?;
    ensure!(shown.contains("tidemill login"), "{shown}");
    let logout = command(&cluster, &home, &["logout"]).output().await?;
    ensure!(logout.status.success(), "{logout:?}");
    let who = command(&cluster, &home, &["whoami"]).output().await?;
    ensure!(who.status.code() == Some(4), "{who:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_line_gets_no_token_when_a_person_rejects_its_login() -> Result<()> {
    let cluster = start(1).await?;
    let mut browser = Browser::of_ada(&cluster).await?;
    let node = cluster.node(1).http.clone();
    let home = tempfile::tempdir()?;
    let login = Login::begin(&cluster, &home).await?;
    let wrong = browser.get(&node, "/login/code?code=BBBB-BBBB").await?;
    ensure!(wrong.status == 404, "{wrong:?}");
    let reject = [("code", login.code.as_str()), ("answer", "no")];
    let page = browser.submit(&node, "/login/code", &reject).await?;
    ensure!(page.status == 200, "{page:?}");
    let (code, _) = login.end().await?;
    ensure!(code == Some(1), "{code:?}");
    ensure!(!home.path().join(".config").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_code_does_not_lift_the_limit_on_guessing_others() -> Result<()> {
    let cluster = start(1).await?;
    let mut browser = Browser::of_ada(&cluster).await?;
    let node = cluster.node(1).http.clone();
    let home = tempfile::tempdir()?;
    let login = Login::begin(&cluster, &home).await?;
    let mut refused = 0;
    for code in ["BBBB-BBBB", &login.code].repeat(10) {
        let page = browser
            .get(&node, &format!("/login/code?code={code}"))
            .await?;
        refused += u32::from(page.status == 429);
    }
    ensure!(refused > 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_password_ends_the_logins_of_browsers() -> Result<()> {
    let cluster = start(1).await?;
    let browser = Browser::of_ada(&cluster).await?;
    let headers = [("cookie", browser.cookie.as_str()), JSON, SAME_ORIGIN];
    ensure!(flows(&cluster, &headers).await? == [200]);
    let mut command = cluster.cli().command(&["user", "password", "ada"]);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), "another horse battery")?;
    command.env("TIDEMILL_TOKEN", browser.token()?);
    command.stdin(std::fs::File::open(file.path())?);
    ensure!(command.output().await?.status.success());
    until("the login has ended", async || {
        let statuses = flows(&cluster, &headers).await.ok()?;
        (statuses == [401]).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_invitation_names_the_command_that_works() -> Result<()> {
    let cluster = start(1).await?;
    let browser = Browser::of_ada(&cluster).await?;
    for (args, hint) in [
        (&["bob"][..], "`tidemill user invite bob --role ROLE`"),
        (
            &["ada", "--role", "admin"][..],
            "`tidemill user invite ada`",
        ),
    ] {
        let args = [&["user", "invite"][..], args].concat();
        let mut command = cluster.cli().command(&args);
        command.env("TIDEMILL_TOKEN", browser.token()?);
        let output = command.output().await?;
        let error = String::from_utf8_lossy(&output.stderr);
        let is_failed = output.status.code() == Some(1);
        ensure!(is_failed && error.contains(hint), "{error}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_without_access_control_needs_no_login() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let login = cluster.cli().run(&["login", "--no-browser"]).await?;
    let explains = login.stderr.contains("not necessary");
    ensure!(login.code == 1 && explains, "{login:?}");
    let node = &cluster.node(1).http;
    let page = Browser::open()?.get(node, "/login").await?;
    ensure!(page.text.contains("You need no login"), "{page:?}");
    for path in ["/login", "/console/", "/oauth/callback"] {
        let page = http::send(node, &format!("GET {path}"), &[], b"").await?;
        let forgets = page.header("nel") == Some("{\"max_age\":0}");
        ensure!(forgets, "browsers may report errors of {path}: {page:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_is_authorized_only_in_the_browser_of_the_person_who_asked() -> Result<()> {
    authorize(&[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_account_completes_no_authorization() -> Result<()> {
    authorize(&["delete", "user", "ada"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ended_login_completes_no_authorization() -> Result<()> {
    authorize(&["user", "password", "ada"]).await
}

/// Lets Ada authorize a connection. Another administrator may run a command while she is at the provider.
async fn authorize(meanwhile: &[&str]) -> Result<()> {
    let provider = Provider::start(3_600).await?;
    let settings = "[access]\nrequired = true";
    let cluster = Cluster::builder(1).settings(settings);
    let cluster = cluster.variable("TIDEMILL_SECRETS_KEY", &"01".repeat(32));
    let cluster = cluster.variable("TIDEMILL_PUBLIC_URL", PUBLIC_URL);
    let cluster = cluster.start().await?;
    let node = cluster.node(1).http.clone();
    let mut ada = Browser::of_ada(&cluster).await?;
    let run = async |args: &[&str]| {
        let mut command = cluster.cli().command(args);
        command.env("TIDEMILL_TOKEN", ada.token()?);
        let output = command.output().await?;
        ensure!(output.status.success(), "{output:?}");
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };
    let file = tempfile::NamedTempFile::new()?;
    let url = &provider.api.url;
    let connection = json!({
        "name": "ledger",
        "baseUrl": url,
        "networks": ["127.0.0.0/8"],
        "auth": {
            "type": "oauth2",
            "grant": "authorizationCode",
            "authorizationUrl": format!("{url}/authorize"),
            "tokenUrl": format!("{url}/token"),
            "clientId": "tidemill",
        },
    });
    std::fs::write(file.path(), connection.to_string())?;
    run(&["apply", "-f", &file.path().display().to_string()]).await?;
    let account = json!({ "name": "ci", "serviceAccount": { "grants": [{ "role": "admin" }] } });
    std::fs::write(file.path(), account.to_string())?;
    run(&["apply", "-f", &file.path().display().to_string()]).await?;
    let of_program = run(&["token", "create", "ci", "--service-account", "ci"]).await?;
    let link_of = async |token: &str| {
        let mut command =
            cluster
                .cli()
                .command(&["connection", "authorize", "ledger", "--output", "json"]);
        let begun: Value =
            serde_json::from_slice(&command.env("TIDEMILL_TOKEN", token).output().await?.stdout)?;
        let link = begun["url"].as_str().context("an address")?;
        anyhow::Ok(link[link.find("/oauth/start").context("a page of the server")?..].to_owned())
    };
    // The link of a program leads on only after a question.
    let path = link_of(of_program.trim()).await?;
    let page = ada.get(&node, &path).await?;
    ensure!(
        page.cookie.is_empty() && page.text.contains("service:ci asks"),
        "{page:?}"
    );
    let login = ada.cookie.clone();
    let page = ada.submit(&node, &path, &[]).await?;
    ensure!(page.text.contains(url), "{page:?}");
    ada.cookie = login;
    let path = &link_of(ada.token()?).await?;

    let mut stranger = Browser::open()?;
    let page = stranger.get(&node, path).await?;
    let asks_for_login = page.location.starts_with("/login?next=/oauth/start");
    ensure!(page.status == 303 && asks_for_login, "{page:?}");
    let page = ada.get(&node, path).await?;
    ensure!(
        page.status == 303 && page.location.starts_with(url),
        "{page:?}"
    );
    let (_, query) = page.location.split_once('?').context("a query")?;
    let query = form(query);
    provider.expect(&query["code_challenge"]);
    // Ada sends the address of the provider to somebody else, who signs in there.
    let back = format!("/oauth/callback?code=c&state={}", query["state"]);
    if !meanwhile.is_empty() {
        let config = cluster.node(1).config.display().to_string();
        let create = ["admin", "create", "bob", "--config", &config];
        let bob = cluster.cli().run(&create).await?.success()?.stdout;
        std::fs::write(file.path(), "another long password 7")?;
        let mut command = cluster.cli().command(meanwhile);
        command.stdin(file.reopen()?);
        let output = command.env("TIDEMILL_TOKEN", bob.trim()).output().await?;
        ensure!(output.status.success(), "{output:?}");
    }
    let of_ada = if meanwhile.is_empty() { 200 } else { 400 };
    for (browser, expected) in [(&mut stranger, 403), (&mut ada, of_ada)] {
        let page = browser.get(&node, &back).await?;
        ensure!(page.status == expected, "{page:?}");
    }
    Ok(())
}
