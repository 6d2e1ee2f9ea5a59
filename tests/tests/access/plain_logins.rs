//! Without HTTPS, all ports of a host can read and set the cookies of a browser. So no cookie is a login.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tidemill_tests::{
    Cluster,
    http::{Answer, send},
    identity_provider::{CLIENT_ID, CLIENT_SECRET, Provider},
};

const PUBLIC_URL: &str = "http://localhost:7480";
const PASSWORD: &str = "correct+horse+battery";
const BEGUN: &str = "x-tidemill-begun";
const JSON: (&str, &str) = ("content-type", "application/json");
const OWN_PAGE: (&str, &str) = ("sec-fetch-site", "same-origin");

async fn start(more: &str) -> Result<Cluster> {
    let settings = format!("[access]\nrequired = true\n{more}");
    Cluster::builder(1)
        .settings(&settings)
        .variable("TIDEMILL_PUBLIC_URL", PUBLIC_URL)
        // A proxy of this machine cannot reach the provider.
        .variable("NO_PROXY", "127.0.0.1")
        .start()
        .await
}

/// Returns the value of an attribute of the link on a page.
fn of_link(page: &str, attribute: &str) -> Result<String> {
    let (_, link) = page.split_once("<a ").context("no link")?;
    let found = link.split_once(&format!(" {attribute}=\""));
    let (_, rest) = found.with_context(|| format!("no {attribute} in {page}"))?;
    let (value, _) = rest.split_once('"').context("no end")?;
    Ok(value.replace("&amp;", "&"))
}

/// Checks that the login on a page works in the header, and neither is nor works in a cookie.
async fn check_login(node: &str, page: &Answer) -> Result<()> {
    ensure!(!page.head.contains("tdml_"), "{}", page.head);
    let token = of_link(&String::from_utf8_lossy(&page.body), "data-login")?;
    let (bearer, cookie) = (format!("Bearer {token}"), format!("tidemill={token}"));
    for (line, with_header, with_cookie) in [
        ("GET /flows", 200, 401),
        ("GET /api/v1/tokens/refresh", 200, 401),
        ("GET /login/code", 200, 303),
        // No command line has this code.
        ("POST /login/code", 404, 401),
    ] {
        for (login, expected) in [
            (("authorization", bearer.as_str()), with_header),
            (("cookie", cookie.as_str()), with_cookie),
        ] {
            let body = if line.starts_with("POST") {
                "code=BBBB-BBBB"
            } else {
                ""
            };
            let answer = send(node, line, &[login, JSON, OWN_PAGE], body.as_bytes()).await?;
            ensure!(
                answer.status == expected,
                "{line}, {}: {}",
                login.0,
                answer.head
            );
        }
    }
    let headers = [("authorization", bearer.as_str()), OWN_PAGE];
    ensure!(send(node, "POST /login/end", &headers, b"").await?.status == 303);
    ensure!(send(node, "GET /flows", &headers, b"").await?.status == 401);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invitation_and_password_put_no_login_into_a_cookie() -> Result<()> {
    let cluster = start("").await?;
    let node = &cluster.node(1).http;
    let config = cluster.node(1).config.display().to_string();
    let args = ["admin", "create", "ada", "--link", "--config", &config];
    let link = cluster.cli().run(&args).await?.success()?.stdout;
    let (_, invitation) = link.trim().split_once("?token=").context("no token")?;
    let form = format!("token={invitation}&user=ada&password={PASSWORD}&again={PASSWORD}");
    for line in ["POST /login/invitation", "POST /login/password"] {
        let other_port = [("origin", "http://127.0.0.1:1")];
        let forged = send(node, line, &other_port, form.as_bytes()).await?;
        ensure!(forged.status == 403, "{line}: {}", forged.head);
        let page = send(node, line, &[OWN_PAGE], form.as_bytes()).await?;
        check_login(node, &page).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_sign_on_puts_no_login_into_a_cookie() -> Result<()> {
    let provider = Provider::start().await?;
    let bob = json!({ "sub": "b-1", "preferred_username": "bob", "groups": ["developers"] });
    provider.set_claims(bob);
    let settings = format!(
        r#"
[access.single_sign_on]
issuer = "{}"
client_id = "{CLIENT_ID}"
client_secret = "{CLIENT_SECRET}"
groups = {{ developers = "developer" }}
"#,
        provider.issuer()
    );
    let cluster = start(&settings).await?;
    let node = &cluster.node(1).http;
    let browser = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let browser = browser.no_proxy().build()?;
    let begin = browser.get(format!("http://{node}/login/oidc/start"));
    let begun = begin.send().await?;
    let cookie = begun.headers()["set-cookie"].to_str()?.to_owned();
    let (cookie, _) = cookie.split_once(';').context("attributes")?;
    let address = of_link(&begun.text().await?, "href")?;
    let confirmed = browser.get(address).send().await?;
    let back = confirmed.headers()["location"].to_str()?;
    let back = back.strip_prefix(PUBLIC_URL).context("another site")?;
    let (line, cookie) = (format!("GET {back}"), ("cookie", cookie));
    // Another port can plant the cookie. These requests must neither log anybody in nor use up the code.
    let page = send(node, &line, &[cookie], b"").await?;
    ensure!(String::from_utf8_lossy(&page.body).contains("data-repeat"));
    let page = send(node, &line, &[cookie, (BEGUN, "another")], b"").await?;
    ensure!(page.status == 403, "{}", page.head);
    let (_, state) = back.split_once("state=").context("no state")?;
    let state = state.split('&').next().unwrap_or_default();
    let page = send(node, &line, &[cookie, (BEGUN, state)], b"").await?;
    check_login(node, &page).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_that_an_account_issues_for_itself_confirms_no_command_line() -> Result<()> {
    let cluster = start("").await?;
    let node = &cluster.node(1).http;
    let config = cluster.node(1).config.display().to_string();
    let args = ["admin", "create", "ada", "--config", &config];
    let first = cluster.cli().run(&args).await?.success()?.stdout;
    let first = format!("Bearer {}", first.trim());
    let body = json!({ "accountId": "ada", "expiresIn": "1h" }).to_string();
    let headers = [("authorization", first.as_str()), JSON];
    let issued = send(node, "POST /api/v1/tokens", &headers, body.as_bytes()).await?;
    let second = issued.json()["token"].as_str().map(str::to_owned);
    let second = format!("Bearer {}", second.context("no token")?);
    let headers = [("authorization", second.as_str()), OWN_PAGE];
    ensure!(send(node, "GET /flows", &headers, b"").await?.status == 200);
    let page = send(node, "POST /login/code", &headers, b"code=BBBB-BBBB").await?;
    ensure!(page.status == 401, "{}", page.head);
    Ok(())
}
