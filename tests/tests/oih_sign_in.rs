//! A client of the Open Integration Hub (OIH) logs in, works with accounts and logs out, on a cluster with access
//! control.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tidemill_tests::{Cluster, http::send};
use tokio::time::{Instant, sleep};

const PASSWORD: &str = "correct horse battery";

/// Sends requests to the nodes in turn, because any node must answer them.
struct Oih {
    cluster: Cluster,
    requests: usize,
}

impl Oih {
    async fn call(&mut self, line: &str, token: &str, body: Value) -> Result<(u16, Value)> {
        let nodes = &self.cluster.nodes;
        let node = &nodes[self.requests % nodes.len()];
        self.requests += 1;
        let authorization = format!("Bearer {token}");
        let mut headers = vec![("content-type", "application/json")];
        if !token.is_empty() {
            headers.push(("authorization", &*authorization));
        }
        let answer = send(&node.http, line, &headers, body.to_string().as_bytes()).await?;
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        let value = serde_json::from_slice(&answer.body).unwrap_or(Value::String(text));
        Ok((answer.status, value))
    }

    /// Sends a request that must succeed.
    async fn ok(&mut self, line: &str, token: &str, body: Value) -> Result<Value> {
        let (status, answer) = self.call(line, token, body).await?;
        ensure!(status == 200, "{line}: {status} {answer}");
        Ok(answer)
    }

    async fn log_in(&mut self, user: &str, password: &str) -> Result<(u16, Value)> {
        let body = json!({ "username": user, "password": password });
        self.call("POST /login", "", body).await
    }
}

/// Another program adds an event to the journal, and cannot choose its author.
async fn report_event(oih: &mut Oih, token: &str) -> Result<()> {
    let event = json!({
        "headers": { "name": "crm.contact.exported", "serviceName": "crm" },
        "payload": { "contact": 5, "user": "somebody else" },
    });
    let (status, added) = oih.call("POST /logs", token, event).await?;
    ensure!(status == 201, "{status} {added}");
    let expected = json!({ "contact": 5, "user": "ada", "tenant": "default" });
    ensure!(added["payload"] == expected, "{added}");
    for (name, service) in [("iam.user.deleted", "crm"), ("backup.started", "tidemill")] {
        let forged = json!({ "headers": { "name": name, "serviceName": service } });
        let (status, _) = oih.call("POST /logs", token, forged).await?;
        ensure!(status == 400, "only the server records {name}");
    }
    let line = "GET /logs?filter[contact]=5&filter[service]=crm";
    let deadline = Instant::now() + Duration::from_secs(30);
    let logs = loop {
        let logs = oih.ok(line, token, json!({})).await?;
        if logs["meta"]["total"] == 1 {
            break logs;
        }
        // Some nodes get the record a moment later.
        ensure!(Instant::now() < deadline, "{logs}");
        sleep(Duration::from_millis(20)).await;
    };
    ensure!(logs["data"][0]["_id"] == added["_id"], "{logs}");
    ensure!(logs["data"][0]["payload"] == expected, "{logs}");
    Ok(())
}

/// A repeated `PATCH` succeeds, and does not undo a later one.
async fn repeat_patch(oih: &mut Oih, token: &str) -> Result<()> {
    oih.ok("POST /api/v1/users", token, json!({ "username": "cy" }))
        .await?;
    let authorization = format!("Bearer {token}");
    let enable = json!({ "status": "ACTIVE", "firstname": "Cy", "password": PASSWORD });
    let disable = json!({ "status": "DISABLED" });
    for (key, body, succeeds) in [
        ("a", &enable, true),
        ("a", &enable, true),
        ("b", &disable, true),
        ("a", &enable, false),
    ] {
        let headers = [
            ("content-type", "application/json"),
            ("authorization", &*authorization),
            ("idempotency-key", key),
        ];
        let (node, body) = (&oih.cluster.nodes[0].http, body.to_string());
        let answer = send(node, "PATCH /api/v1/users/cy", &headers, body.as_bytes()).await?;
        ensure!(
            (answer.status == 200) == succeeds,
            "{key}: {}",
            answer.status
        );
    }
    let user = oih.ok("GET /api/v1/users/cy", token, json!({})).await?;
    ensure!(user["status"] == "DISABLED", "{user}");

    // The password comes first, so the old one never works again. Here only the second half fails, because of its key.
    let key = "k".repeat(129);
    let headers = [
        ("content-type", "application/json"),
        ("authorization", &*authorization),
        ("idempotency-key", &key),
    ];
    let (node, body) = (&oih.cluster.nodes[0].http, enable.to_string());
    let answer = send(node, "PATCH /api/v1/users/cy", &headers, body.as_bytes()).await?;
    ensure!(answer.status == 400, "{}", answer.status);
    let after = oih.ok("GET /api/v1/users/cy", token, json!({})).await?;
    ensure!(
        after["status"] == "DISABLED" && after["updatedAt"] != user["updatedAt"],
        "{after}"
    );
    Ok(())
}

/// A user with the role `reader` gets the last name Ross. A request that would change more is rejected.
async fn change_own_name(oih: &mut Oih, token: &str) -> Result<()> {
    let line = "PATCH /api/v1/users/me";
    for body in [
        json!({ "lastname": "Ross", "roles": ["admin"] }),
        json!({ "roles": [] }),
        json!({ "roleEnvironments": { "reader": ["staging"] } }),
        json!({ "permissions": ["all"] }),
        json!({ "username": "me" }),
        json!({ "phone": "1" }),
        json!({ "lastname": 1 }),
    ] {
        let (status, error) = oih.call(line, token, body.clone()).await?;
        ensure!(status == 400, "{body}: {status} {error}");
    }
    let mut own = oih.ok("GET /api/v1/users/me", token, json!({})).await?;
    own["lastname"] = "Ross".into();
    oih.ok(line, token, own.clone()).await?;
    own["roles"] = json!(["reader"]);
    oih.ok(line, token, own).await?;
    Ok(())
}

/// A user who keeps changing their name cannot make a lock-out fail.
async fn lock_out_during_renames(oih: &mut Oih, token: &str) -> Result<()> {
    let user = json!({ "username": "dee", "password": PASSWORD, "roles": ["reader"] });
    oih.ok("POST /api/v1/users", token, user).await?;
    let own = text(&oih.log_in("dee", PASSWORD).await?.1["token"]);
    let node = oih.cluster.nodes[0].http.clone();
    let authorization = format!("Bearer {own}");
    let headers = [
        ("content-type", "application/json"),
        ("authorization", &*authorization),
    ];
    let rename = async |prefix: &str| {
        for number in 0..u32::MAX {
            let body = json!({ "firstname": format!("{prefix}{number}") }).to_string();
            send(&node, "PATCH /api/v1/users/me", &headers, body.as_bytes()).await?;
        }
        anyhow::Ok(())
    };
    let lock_out = async {
        let line = "PATCH /api/v1/users/dee";
        // A user without roles can still change their name, so each of these requests races with the renames.
        for _ in 0..20 {
            oih.ok(line, token, json!({ "roles": [] })).await?;
        }
        oih.ok(line, token, json!({ "status": "DISABLED" })).await
    };
    tokio::select! {
        ended = rename("a") => ended?,
        ended = rename("b") => ended?,
        answer = lock_out => ensure!(answer? == "OK"),
    }
    let user = oih.ok("GET /api/v1/users/dee", token, json!({})).await?;
    ensure!(
        user["status"] == "DISABLED" && user["roles"] == json!([]),
        "{user}"
    );
    Ok(())
}

/// A flow gets another owner, and lists find it by its owners.
async fn change_owners(oih: &mut Oih, token: &str) -> Result<()> {
    let node = json!({ "id": "a", "componentId": "log", "function": "write" });
    let mut flow = json!({
        "name": "owned",
        "tenant": "acme",
        "graph": { "nodes": [node] },
        // An exported flow has owners that do not exist here.
        "owners": [{ "id": "5f5e1000aabbccddeeff0011", "type": "user" }],
    });
    let (status, error) = oih.call("POST /flows", token, flow.clone()).await?;
    ensure!(
        status == 400,
        "only an export may name another tenant: {error}"
    );
    flow["id"] = "5ca5c44c187c040010a9bb8b".into();
    let (status, created) = oih.call("POST /flows", token, flow).await?;
    ensure!(status == 201, "{status} {created}");
    let own = json!([{ "id": "ada", "type": "user" }, { "id": "default", "type": "tenant" }]);
    ensure!(created["data"]["owners"] == own, "{created}");
    let id = text(&created["data"]["id"]);
    let bob = json!({ "id": "bob@example.com", "type": "user" });
    let wrong = json!({ "id": id, "owners": bob });
    let bulk = oih.ok("PATCH /flows/bulk", token, json!([wrong])).await?;
    ensure!(bulk.to_string().contains("owners must be a list"), "{bulk}");
    let line = format!("PATCH /flows/{id}");
    let (status, error) = oih.call(&line, token, wrong).await?;
    ensure!(status == 400, "{status} {error}");
    let (status, error) = oih.call(&line, token, json!({ "tenant": "acme" })).await?;
    ensure!(status == 400, "a flow stays in its tenant: {error}");
    let owners = json!({ "owners": [bob, { "id": "default", "type": "tenant" }] });
    let changed = oih.ok(&line, token, owners).await?;
    let owners = changed["data"]["owners"].as_array();
    ensure!(
        owners.is_some_and(|owners| owners.len() == 3),
        "the caller stays an owner: {changed}"
    );
    for (user, count) in [("bob@example.com", 1), ("ada", 1), ("eve", 0)] {
        let line = format!("GET /flows?filter[user]={user}");
        let found = oih.ok(&line, token, json!({})).await?;
        ensure!(found["meta"]["total"] == count, "{user}: {found}");
    }
    Ok(())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oih_client_logs_in_manages_accounts_and_logs_out() -> Result<()> {
    let settings = "[access]\nrequired = true";
    let cluster = Cluster::builder(3).settings(settings).start().await?;
    let config = cluster.node(1).config.display().to_string();
    let admin = ["admin", "create", "ada", "--config", &config];
    let admin = cluster.cli().run(&admin).await?.success()?.stdout;
    let set_password = async |password: &str| {
        let mut command = cluster.cli().command(&["user", "password", "ada"]);
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), password)?;
        command.env("TIDEMILL_TOKEN", admin.trim());
        command.stdin(std::fs::File::open(file.path())?);
        anyhow::Ok(command.output().await?.status.success())
    };
    ensure!(!set_password("password2026").await?, "it is too common");
    ensure!(set_password(&format!("{PASSWORD}\n")).await?);
    let mut oih = Oih {
        cluster,
        requests: 0,
    };

    // Nobody learns whether a user exists.
    let wrong = oih.log_in("ada", "wrong horse battery").await?;
    ensure!(wrong.0 == 401, "{wrong:?}");
    ensure!(oih.log_in("nobody", PASSWORD).await? == wrong);
    let (status, login) = oih.log_in("Ada", PASSWORD).await?;
    ensure!(status == 200, "{status} {login}");
    let ada = text(&login["token"]);
    ensure!(ada.starts_with("tdml_"), "the token of a login");

    // Other services ask whose token it is.
    let asked = json!({ "token": ada });
    let line = "POST /api/v1/tokens/introspect";
    let account = oih.ok(line, &ada, asked.clone()).await?;
    ensure!(account["sub"] == "ada" && account["isAdmin"] == true);
    ensure!(account["roles"][0]["name"] == "admin", "{account}");
    let unknown = oih.call(line, &ada, json!({ "token": "x" })).await?;
    ensure!(unknown.0 == 404, "{unknown:?}");

    // An administrator creates a role, and a user who has it.
    let role = json!({ "name": "reader", "permissions": ["tenant.flows.read"] });
    oih.ok("POST /api/v1/roles", &ada, role).await?;
    let user = json!({
        "username": "Bob@Example.com",
        "password": "short",
        "firstname": "Bob",
        "roles": ["reader"],
    });
    let (status, error) = oih.call("POST /api/v1/users", &ada, user.clone()).await?;
    ensure!(status == 400 && text(&error["message"]).contains("12"));
    let mut user = user;
    user["password"] = PASSWORD.into();
    let id = oih.ok("POST /api/v1/users", &ada, user.clone()).await?["id"].clone();
    ensure!(id == "bob@example.com", "{id}");
    let (status, _) = oih.call("POST /api/v1/users", &ada, user).await?;
    ensure!(status == 409, "the user exists");

    // The user may do what the role allows, and nothing else.
    let (_, login) = oih.log_in("bob@example.com", PASSWORD).await?;
    let bob = text(&login["token"]);
    let me = oih
        .ok("GET /api/v1/users/me?meta=true", &bob, json!({}))
        .await?;
    ensure!(me["data"]["firstname"] == "Bob" && me["data"]["isAdmin"] == false);
    oih.ok("GET /flows", &bob, json!({})).await?;
    for line in ["GET /api/v1/users", "POST /flows", "GET /logs"] {
        let (status, error) = oih.call(line, &bob, json!({})).await?;
        ensure!(status == 403, "{line}: {status} {error}");
    }
    for (line, body) in [
        ("PATCH /api/v1/users/me", json!({ "password": PASSWORD })),
        ("PATCH /api/v1/users/me", json!({ "status": "DISABLED" })),
        ("PATCH /api/v1/users/me", json!({ "disabled": true })),
        ("PATCH /api/v1/users/me", json!({ "newPassword": PASSWORD })),
        (
            "POST /api/v1/users",
            json!({ "username": "dan", "staus": "DISABLED" }),
        ),
        (
            "POST /api/v1/roles",
            json!({ "name": "tester", "environments": ["staging"] }),
        ),
        (
            "POST /api/v1/tokens",
            json!({ "accountId": "ada", "permissions": ["flows.read"] }),
        ),
        (
            "POST /api/v1/tokens",
            json!({ "accountId": "ada", "expires_in": "10m" }),
        ),
    ] {
        let (status, error) = oih.call(line, &ada, body).await?;
        ensure!(status == 400, "{line}: {status} {error}");
    }
    change_own_name(&mut oih, &bob).await?;
    let shown = oih
        .ok("GET /api/v1/users/bob@example.com", &ada, json!({}))
        .await?;
    ensure!(shown["lastname"] == "Ross" && shown["roles"][0]["name"] == "reader");
    let logs = "GET /logs?filter[name]=iam.user.created&filter[username]=bob@example.com";
    let logs = oih.ok(logs, &ada, json!({})).await?;
    ensure!(logs["data"][0]["payload"]["user"] == "ada", "{logs}");

    let tenant = "GET /api/v1/tenants/default";
    let users = oih.ok(&format!("{tenant}/users"), &bob, json!({})).await;
    ensure!(users.is_err(), "the role does not allow it: {users:?}");
    let users = oih.ok(&format!("{tenant}/users"), &ada, json!({})).await?;
    ensure!(users[1]["username"] == "bob@example.com", "{users}");
    let (status, _) = oih
        .call("GET /api/v1/tenants/acme/users", &ada, json!({}))
        .await?;
    ensure!(status == 403, "nobody sees the users of another tenant");
    let profile = oih
        .ok(&format!("{tenant}/profile"), &bob, json!({}))
        .await?;
    ensure!(profile["name"] == "default", "{profile}");
    let refreshed = oih
        .ok("GET /api/v1/tokens/refresh", &ada, json!({}))
        .await?;
    ensure!(refreshed["token"] == ada.as_str());

    report_event(&mut oih, &ada).await?;
    change_owners(&mut oih, &ada).await?;
    repeat_patch(&mut oih, &ada).await?;
    lock_out_during_renames(&mut oih, &ada).await?;
    let brief = json!({ "accountId": "ada", "expiresIn": "1m" });
    let (status, answer) = oih.call("POST /api/v1/tokens", &ada, brief).await?;
    ensure!(
        status == 400 && answer.to_string().contains("10m"),
        "{answer}"
    );

    // A new password ends the user's logins. A logout ends only its own login.
    let password = json!({ "password": "another horse battery" });
    let line = "PATCH /api/v1/users/bob@example.com";
    ensure!(oih.ok(line, &ada, password).await? == "OK");
    ensure!(oih.call("GET /flows", &bob, json!({})).await?.0 == 401);
    let (_, other) = oih.log_in("ada", PASSWORD).await?;
    oih.ok("POST /logout", &ada, json!({})).await?;
    ensure!(oih.call("GET /flows", &ada, json!({})).await?.0 == 401);
    oih.ok("GET /flows", &text(&other["token"]), json!({}))
        .await?;

    // Guessing gets slower, also between the logins of a user whose name differs only in case.
    let admin = text(&other["token"]);
    let twin = json!({ "resource": { "user": {} } });
    oih.ok("PUT /v1/user/Eve", &admin, twin).await?;
    let password = json!({ "password": PASSWORD });
    oih.ok("PATCH /api/v1/users/Eve", &admin, password).await?;
    let mut statuses = Vec::new();
    while !statuses.contains(&429) {
        ensure!(statuses.len() < 12, "{statuses:?}");
        ensure!(oih.log_in("Eve", PASSWORD).await?.0 == 200);
        statuses.push(oih.log_in("eve", PASSWORD).await?.0);
    }
    ensure!(statuses.len() > 5, "{statuses:?}");
    for node in &oih.cluster.nodes {
        let log = node.log_text();
        for secret in [PASSWORD, "another horse", &ada, &bob] {
            ensure!(!log.contains(secret), "a secret is in the log");
        }
    }
    Ok(())
}
