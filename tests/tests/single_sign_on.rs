//! People log in at a provider of single sign-on, with a browser that talks to several nodes.

mod held_back;
mod invitations;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use futures::future::{FutureExt as _, join_all};
use reqwest::{
    StatusCode,
    header::{COOKIE, LOCATION, SET_COOKIE},
    redirect::Policy,
};
use serde_json::{Value, json};
use tidemill_sdk::{
    Client, Token,
    api::{
        ApplyResourceRequest, CreateTokenRequest, GetResourceRequest, Grant, Resource,
        Token as TokenSpec, User, WhoAmIRequest, WhoAmIResponse, resource::Spec, token::Owner,
    },
};
use tidemill_test_servers::free_address;
use tidemill_tests::{
    Cluster,
    http::send,
    identity_provider::{CLIENT_ID, CLIENT_SECRET, Provider, Signature},
};
use url::Url;

const PASSWORD: &str = "correct horse battery";
/// The address under which browsers would reach the cluster. The test calls the nodes directly instead.
const PUBLIC_URL: &str = "https://localhost:7480";
const LOGIN: &str = "__Host-tidemill";

/// Starts nodes that trust a provider, and returns them with the token of the administrator `ada`.
async fn start(nodes: usize, issuer: &str) -> Result<(Cluster, String)> {
    let settings = format!(
        r#"
[access]
required = true

[access.single_sign_on]
issuer = "{issuer}"
client_id = "{CLIENT_ID}"
client_secret = "{CLIENT_SECRET}"
groups = {{ developers = "developer", operators = ["operator", "auditor"] }}
"#
    );
    let cluster = Cluster::builder(nodes)
        .settings(&settings)
        .variable("TIDEMILL_PUBLIC_URL", PUBLIC_URL)
        // A proxy of this machine cannot reach the provider.
        .variable("NO_PROXY", "127.0.0.1")
        .start()
        .await?;
    let config = cluster.node(1).config.display().to_string();
    let admin = ["admin", "create", "ada", "--config", &config];
    let admin = cluster.cli().run(&admin).await?.success()?.stdout;
    Ok((cluster, admin.trim().to_owned()))
}

async fn client(cluster: &Cluster, token: &str) -> Result<Client> {
    let client = Client::builder(cluster.endpoints()).token(Token::new(token)?);
    Ok(client.connect().await?)
}

async fn who_am_i(cluster: &Cluster, token: &str) -> Result<WhoAmIResponse> {
    Ok(client(cluster, token).await?.send(WhoAmIRequest {}).await?)
}

async fn user(admin: &Client, name: &str) -> Option<User> {
    let request = GetResourceRequest {
        kind: "user".to_owned(),
        name: name.to_owned(),
    };
    match admin.send(request).await.ok()?.resource?.spec? {
        Spec::User(user) => Some(user),
        _ => None,
    }
}

async fn apply(admin: &Client, name: &str, user: User) -> Result<()> {
    let resource = Resource {
        name: name.to_owned(),
        spec: Some(Spec::User(user)),
        ..Resource::default()
    };
    let request = ApplyResourceRequest {
        resource: Some(resource),
        ..ApplyResourceRequest::default()
    };
    admin.send(request).await?;
    Ok(())
}

/// A browser. The test follows the redirects, so that it can change them.
struct Browser {
    http: reqwest::Client,
    cookies: BTreeMap<String, String>,
}

/// An answer that a browser has received.
struct Page {
    status: StatusCode,
    /// The address to which the page redirects. Empty if there is none.
    location: String,
    text: String,
}

impl Browser {
    fn open() -> Result<Self> {
        let http = reqwest::Client::builder()
            .redirect(Policy::none())
            .no_proxy();
        Ok(Self {
            http: http.build()?,
            cookies: BTreeMap::new(),
        })
    }

    /// Requests a page of a node.
    async fn get(&mut self, node: &str, path: &str) -> Result<Page> {
        let request = self.http.get(format!("http://{node}{path}"));
        self.send(request).await
    }

    async fn send(&mut self, request: reqwest::RequestBuilder) -> Result<Page> {
        let cookies = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let cookies = cookies.collect::<Vec<_>>().join("; ");
        let answer = request.header(COOKIE, cookies).send().await?;
        for cookie in answer.headers().get_all(SET_COOKIE) {
            let (cookie, attributes) = cookie.to_str()?.split_once(';').context("attributes")?;
            let (name, value) = cookie.split_once('=').context("a value")?;
            ensure!(attributes.contains("HttpOnly"), "{attributes}");
            if attributes.contains("Max-Age=0") {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.to_owned(), value.to_owned());
            }
        }
        let location = answer.headers().get(LOCATION);
        let location = location.map(|location| location.to_str().map(str::to_owned));
        Ok(Page {
            status: answer.status(),
            location: location.transpose()?.unwrap_or_default(),
            text: answer.text().await?,
        })
    }

    /// Begins a login at a node. Returns the path to which the provider sends the browser back.
    async fn begin(&mut self, node: &str, next: &str) -> Result<String> {
        let page = self
            .get(node, &format!("/login/oidc/start?next={next}"))
            .await?;
        ensure!(page.status == 303, "{}: {}", page.status, page.text);
        self.visit_provider(&page.location).await
    }

    async fn visit_provider(&mut self, address: &str) -> Result<String> {
        // The provider must not get the cookies of the cluster.
        let answer = self.http.get(address).send().await?;
        let back = answer.headers().get(LOCATION);
        let back = back.with_context(|| format!("the provider rejects {address}"))?;
        let back = back.to_str()?.strip_prefix(PUBLIC_URL);
        Ok(back
            .context("the provider sends the browser elsewhere")?
            .to_owned())
    }

    /// Asks a node to connect the user who is logged in.
    async fn ask_to_connect(&mut self, node: &str) -> Result<Page> {
        let address = format!("http://{node}/login/oidc/connect");
        let request = self.http.post(address);
        self.send(request.header("sec-fetch-site", "same-origin"))
            .await
    }

    /// Does the same, and logs in at the provider. Returns the path to which the provider sends the browser back.
    async fn begin_to_connect(&mut self, node: &str) -> Result<String> {
        let text = self.ask_to_connect(node).await?.text;
        let address = text.split("url=").nth(1);
        let address = address.and_then(|rest| rest.split('"').next());
        let address = address.with_context(|| text.clone())?;
        self.visit_provider(&address.replace("&amp;", "&")).await
    }

    /// Returns the token of the person who is logged in.
    fn token(&self) -> Result<&str> {
        let token = self.cookies.get(LOGIN).context("nobody is logged in")?;
        Ok(token.as_str())
    }

    /// Logs a person in: begins at one node, and ends at another one. Returns the token.
    async fn log_in(&mut self, first: &str, second: &str) -> Result<String> {
        let back = self.begin(first, "/").await?;
        let page = self.get(second, &back).await?;
        ensure!(page.status == 200, "{}: {}", page.status, page.text);
        Ok(self.token()?.to_owned())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn person_has_the_roles_of_the_groups_until_they_change() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, of_admin) = start(3, provider.issuer()).await?;
    let admin = client(&cluster, &of_admin).await?;
    let [first, second, third] = [1, 2, 3].map(|id| cluster.node(id).http.clone());
    let bob =
        |groups: Value| json!({ "sub": "b-1", "preferred_username": "Bob", "groups": groups });

    // People without a role get no account.
    provider.set_claims(bob(json!(["guests"])));
    let mut browser = Browser::open()?;
    let back = browser.begin(&first, "/").await?;
    let page = browser.get(&second, &back).await?;
    ensure!(
        page.status == 403 && browser.token().is_err(),
        "{}",
        page.text
    );
    ensure!(user(&admin, "bob").await.is_none());

    // The login begins, ends and is used at different nodes.
    provider.set_claims(bob(json!(["guests", "developers"])));
    let back = browser.begin(&first, "/flows%3Fsize%3D5").await?;
    let before = browser.cookies.clone();
    let page = browser.get(&second, &back).await?;
    ensure!(
        page.status == 200 && page.text.contains("/flows?size=5"),
        "{}",
        page.text
    );
    let token = browser.token()?.to_owned();
    let known = who_am_i(&cluster, &token).await?;
    ensure!(known.principal == "user:bob", "{known:?}");
    ensure!(
        known.permissions.contains(&"flows.write".to_owned()),
        "{known:?}"
    );

    // Somebody who has recorded everything cannot log in again: the provider accepts each code once.
    let mut thief = Browser::open()?;
    thief.cookies = before;
    let page = thief.get(&third, &back).await?;
    ensure!(
        page.status == 502 && thief.token().is_err(),
        "{}",
        page.text
    );

    // A document without his identity may be meant for a namesake.
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "{name: bob, user: {grants: [{role: admin}]}}")?;
    let mut command = cluster.cli().command(&["apply", "-f"]);
    let applied = command.arg(file.path()).env("TIDEMILL_TOKEN", &of_admin);
    let said = String::from_utf8(applied.output().await?.stderr)?;
    ensure!(said.contains("must name the person"), "{said}");

    // Other groups replace the roles of the former ones. The role that an administrator has given stays.
    let worker = Grant {
        role: "worker".to_owned(),
        environments: Vec::new(),
    };
    let changed = User {
        grants: vec![worker.clone()],
        ..User::default()
    };
    ensure!(apply(&admin, "bob", changed.clone()).await.is_err());
    let mut named = User {
        identity: user(&admin, "bob").await.and_then(|bob| bob.identity),
        ..changed.clone()
    };
    // A copy of the identity confirms nobody, and a document cannot connect a person.
    ensure!(apply(&admin, "bob", named.clone()).await.is_err());
    apply(&admin, "twin", named.clone()).await?;
    let identity = named.identity.as_mut().context("no identity")?;
    identity.issuer.clear();
    apply(&admin, "bob", named).await?;
    ensure!(
        user(&admin, "twin")
            .await
            .is_some_and(|twin| twin.identity.is_none())
    );
    provider.set_claims(bob(json!("operators")));
    let newer = browser.log_in(&third, &first).await?;
    let known = who_am_i(&cluster, &newer).await?;
    for (permission, expected) in [
        ("flows.write", false),
        ("flows.control", true),
        ("logs.read", true),
        ("tasks.work", true),
    ] {
        let has = known.permissions.iter().any(|one| one == permission);
        ensure!(has == expected, "{permission}: {known:?}");
    }
    let stored = user(&admin, "bob").await.context("the user exists")?;
    ensure!(stored.grants == [worker], "{stored:?}");

    // A disabled user stays out, also with the session from before.
    let disabled = User {
        disabled: true,
        ..changed
    };
    apply(&admin, "bob", disabled).await?;
    ensure!(who_am_i(&cluster, &newer).await.is_err());
    let mut browser = Browser::open()?;
    let back = browser.begin(&first, "/").await?;
    let page = browser.get(&second, &back).await?;
    ensure!(
        page.status == 403 && browser.token().is_err(),
        "{}",
        page.text
    );

    for node in &cluster.nodes {
        let log = node.log_text();
        for secret in [CLIENT_SECRET, &token, &newer, "code-2"] {
            ensure!(!log.contains(secret), "a secret is in the log");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_answers_log_nobody_in() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, admin) = start(1, provider.issuer()).await?;
    let admin = client(&cluster, &admin).await?;
    let node = cluster.node(1).http.clone();
    let eve = json!({ "sub": "e-1", "preferred_username": "eve", "groups": ["developers"] });

    // The token is wrong.
    for (change, signature) in [
        (json!({ "nonce": "of another login" }), Signature::Valid),
        (json!({ "aud": "another client" }), Signature::Valid),
        (json!({ "iss": "http://127.0.0.1:1" }), Signature::Valid),
        (json!({ "exp": 1_700_000_000 }), Signature::Valid),
        (json!({}), Signature::OtherKey),
        (json!({}), Signature::UnpublishedKey),
        (json!({}), Signature::Missing),
        (json!({}), Signature::PublicKeyAsSecret),
    ] {
        let mut claims = eve.clone();
        for (name, value) in change.as_object().into_iter().flatten() {
            claims[name] = value.clone();
        }
        provider.set_claims(claims);
        provider.set_signature(signature);
        let mut browser = Browser::open()?;
        let back = browser.begin(&node, "/").await?;
        let page = browser.get(&node, &back).await?;
        let is_rejected = page.status == 502 && browser.token().is_err();
        ensure!(is_rejected, "{change} {signature:?}: {}", page.status);
    }
    provider.set_claims(eve);

    // Tokens with an unknown key do not make the node read the keys again and again.
    provider.set_signature(Signature::UnpublishedKey);
    for _ in 0..5 {
        let mut browser = Browser::open()?;
        let back = browser.begin(&node, "/").await?;
        ensure!(browser.get(&node, &back).await?.status == 502);
    }
    let read = provider.keys_read();
    ensure!(read <= 2, "the keys were read {read} times");
    provider.set_signature(Signature::Valid);

    // The answer is wrong, or belongs to another browser.
    for (name, value, status) in [
        ("state", "another", 400_u16),
        ("state", "", 400),
        ("iss", "http://127.0.0.1:1", 502),
        ("code", "another", 502),
    ] {
        let mut browser = Browser::open()?;
        let back = Url::parse(PUBLIC_URL)?.join(&browser.begin(&node, "/").await?)?;
        let parameters = back.query_pairs().map(|(known, old)| {
            let new = if known == name { value.into() } else { old };
            (known, new)
        });
        let forged = Url::parse_with_params(PUBLIC_URL, parameters)?;
        let query = forged.query().unwrap_or_default();
        let page = browser
            .get(&node, &format!("{}?{query}", back.path()))
            .await?;
        let is_rejected = page.status == status && browser.token().is_err();
        ensure!(is_rejected, "{name}={value}: {} {}", page.status, page.text);
    }
    let back = Browser::open()?.begin(&node, "/").await?;
    let mut victim = Browser::open()?;
    victim.begin(&node, "/").await?;
    let page = victim.get(&node, &back).await?;
    ensure!(
        page.status == 400 && victim.token().is_err(),
        "{}",
        page.text
    );

    ensure!(user(&admin, "eve").await.is_none());
    let token = Browser::open()?.log_in(&node, &node).await?;
    ensure!(who_am_i(&cluster, &token).await?.principal == "user:eve");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_work_while_the_provider_is_down() -> Result<()> {
    let nobody = format!("http://{}", free_address());
    let (cluster, admin) = start(1, &nobody).await?;
    let node = &cluster.node(1).http;
    let mut browser = Browser::open()?;
    let page = browser.get(node, "/login/oidc/start").await?;
    ensure!(
        page.status == 502 && page.text.contains("password"),
        "{}",
        page.text
    );
    log_in_with_password(&cluster, &admin, "ada").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_with_a_password_ends_the_roles_of_groups() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, admin) = start(1, provider.issuer()).await?;
    let node = cluster.node(1).http.clone();
    let bob = json!({ "sub": "b-1", "preferred_username": "bob", "groups": ["developers"] });
    provider.set_claims(bob);
    Browser::open()?.log_in(&node, &node).await?;
    // The password from the administrator disconnects him.
    let mut browser = Browser::open()?;
    let token = log_in_with_password(&cluster, &admin, "bob").await?;
    browser.cookies.insert(LOGIN.to_owned(), token);
    let back = browser.begin_to_connect(&node).await?;
    browser.get(&node, &back).await?;
    Browser::open()?.log_in(&node, &node).await?;
    let token = log_in_again(&cluster, "bob").await?;
    let known = who_am_i(&cluster, &token).await?;
    ensure!(known.permissions.is_empty(), "{known:?}");
    // The provider confirms the groups again.
    Browser::open()?.log_in(&node, &node).await?;
    ensure!(!who_am_i(&cluster, &token).await?.permissions.is_empty());
    Ok(())
}

/// Gives a user a password, and returns the token of a login with it.
async fn log_in_with_password(cluster: &Cluster, admin: &str, name: &str) -> Result<String> {
    let mut command = cluster.cli().command(&["user", "password", name]);
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), PASSWORD)?;
    command.env("TIDEMILL_TOKEN", admin);
    command.stdin(std::fs::File::open(file.path())?);
    ensure!(command.output().await?.status.success());
    log_in_again(cluster, name).await
}

async fn log_in_again(cluster: &Cluster, name: &str) -> Result<String> {
    let body = json!({ "username": name, "password": PASSWORD }).to_string();
    let headers = [("content-type", "application/json")];
    let node = &cluster.node(1).http;
    let answer = send(node, "POST /login", &headers, body.as_bytes()).await?;
    let token = answer.json()["token"].as_str().map(str::to_owned);
    token.with_context(|| format!("status {}", answer.status))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_connects_the_own_account_with_the_provider() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, admin) = start(1, provider.issuer()).await?;
    let node = cluster.node(1).http.clone();
    // The same name and address alone do not make somebody the administrator.
    let ada = json!({ "sub": "a-1", "preferred_username": "ada", "groups": ["developers"] });
    provider.set_claims(ada);
    let stranger = Browser::open()?.log_in(&node, &node).await?;
    ensure!(who_am_i(&cluster, &stranger).await?.principal == "user:ada-2");

    provider.set_claims(json!({ "sub": "a-2", "preferred_username": "ada" }));
    let mut browser = Browser::open()?;
    let path = "/login/oidc/connect";
    ensure!(browser.get(&node, path).await?.status == 401);
    let token = log_in_with_password(&cluster, &admin, "ada").await?;
    browser.cookies.insert(LOGIN.to_owned(), token);
    let page = browser.get(&node, path).await?;
    ensure!(
        page.status == 200 && page.text.contains("user:ada"),
        "{}",
        page.text
    );
    let address = format!("http://{node}{path}");
    let forged = browser
        .http
        .post(&address)
        .header("sec-fetch-site", "cross-site");
    ensure!(browser.send(forged).await?.status == 403);
    let back = browser.begin_to_connect(&node).await?;
    let page = browser.get(&node, &back).await?;
    ensure!(
        page.status == 200 && page.text.contains("connected"),
        "{}",
        page.text
    );

    // From now on, this person is the administrator, with the role from before.
    let token = Browser::open()?.log_in(&node, &node).await?;
    let known = who_am_i(&cluster, &token).await?;
    ensure!(known.principal == "user:ada", "{known:?}");
    ensure!(
        known.permissions.contains(&"access.write".to_owned()),
        "{known:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_that_has_ended_or_is_limited_connects_nobody() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, admin) = start(1, provider.issuer()).await?;
    let node = cluster.node(1).http.clone();
    provider.set_claims(json!({ "sub": "m-1", "preferred_username": "mallory" }));

    // Mallory has stolen a login of Ada. Before he is back from the provider, Ada gets a new password.
    let mut browser = Browser::open()?;
    let stolen = log_in_with_password(&cluster, &admin, "ada").await?;
    browser.cookies.insert(LOGIN.to_owned(), stolen);
    let back = browser.begin_to_connect(&node).await?;
    log_in_with_password(&cluster, &admin, "ada").await?;
    let page = browser.get(&node, &back).await?;
    ensure!(page.status == 400, "{}: {}", page.status, page.text);

    // A person who is connected can do everything that Eve can, but a limited token has set her password.
    let admin = client(&cluster, &admin).await?;
    apply(&admin, "eve", User::default()).await?;
    let limited = CreateTokenRequest {
        name: "limited".to_owned(),
        token: Some(TokenSpec {
            owner: Some(Owner::User("ada".to_owned())),
            permissions: vec!["access.read".to_owned(), "access.write".to_owned()],
            ..TokenSpec::default()
        }),
        ..CreateTokenRequest::default()
    };
    let limited = admin.send(limited).await?.text;
    let limited = log_in_with_password(&cluster, &limited, "eve").await?;
    browser.cookies.insert(LOGIN.to_owned(), limited);
    let page = browser.ask_to_connect(&node).await?;
    ensure!(page.status == 403, "{}: {}", page.status, page.text);

    // The holder of a token that Ada has issued for Eve must not outlast its end.
    let issued = CreateTokenRequest {
        name: "issued".to_owned(),
        token: Some(TokenSpec {
            owner: Some(Owner::User("eve".to_owned())),
            temporary: true,
            ..TokenSpec::default()
        }),
        ..CreateTokenRequest::default()
    };
    let issued = admin.send(issued).await?.text;
    browser.cookies.insert(LOGIN.to_owned(), issued);
    let page = browser.ask_to_connect(&node).await?;
    ensure!(page.status == 403, "{}: {}", page.status, page.text);

    let ada = user(&admin, "ada").await.context("the user ada")?;
    ensure!(ada.identity.is_none(), "somebody is connected with Ada");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_password_ends_logins_that_are_on_their_way() -> Result<()> {
    let provider = Provider::start().await?;
    let (cluster, admin) = start(1, provider.issuer()).await?;
    let node = cluster.node(1).http.clone();
    provider.set_claims(json!({ "sub": "m-1", "preferred_username": "mallory" }));
    let mut browser = Browser::open()?;
    let stolen = log_in_with_password(&cluster, &admin, "ada").await?;
    browser.cookies.insert(LOGIN.to_owned(), stolen);
    let back = browser.begin_to_connect(&node).await?;
    browser.get(&node, &back).await?;
    let mut browsers = Vec::new();
    for _ in 0..8 {
        let mut browser = Browser::open()?;
        browser.log_in(&node, &node).await?;
        browsers.push(browser);
    }
    let repeating = browsers
        .iter_mut()
        .map(async |browser| while browser.log_in(&node, &node).await.is_ok() {});
    let repeating = join_all(repeating).map(Ok);
    tokio::try_join!(log_in_with_password(&cluster, &admin, "ada"), repeating)?;
    for browser in browsers {
        let known = who_am_i(&cluster, browser.token()?).await;
        ensure!(known.is_err(), "Mallory is still {known:?}");
    }
    Ok(())
}
