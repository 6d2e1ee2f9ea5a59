//! Databases, files, mail and alerts, with real nodes and real servers.

use std::{fmt::Write as _, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidemill_test_servers::{Cut, Cutter, MariaDb, Postgres, Smtp, SmtpPort, files::Sshd};
use tidemill_tests::{Cli, Cluster, until, within, workspace::root};

const LOOPBACK: [&str; 1] = ["127.0.0.0/8"];

async fn start(nodes: usize) -> Result<Cluster> {
    let nodes = Cluster::builder(nodes).partitions(1);
    nodes
        .variable("TIDEMILL_SECRETS_KEY", &"01".repeat(32))
        .start()
        .await
}

async fn apply(cli: &Cli, text: &str) -> Result<()> {
    cli.run_with_input(&["apply", "-f", "-", "--start"], text)
        .await?
        .success()?;
    Ok(())
}

async fn connect(cli: &Cli, name: &str, mut connection: Value) -> Result<String> {
    connection["networks"] = json!(LOOPBACK);
    apply(
        cli,
        &json!({ "name": name, "connection": connection }).to_string(),
    )
    .await?;
    Ok(cli
        .run(&["connection", "test", name])
        .await?
        .success()?
        .stdout)
}

fn database(url: &str) -> Value {
    json!({
        "baseUrl": url,
        "auth": { "type": "basic", "username": Postgres::USER, "password": Postgres::PASSWORD },
        "tls": { "disabled": true },
        "idempotencyTable": "steps",
    })
}

async fn kill_leader(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader_of(1).await?;
    cluster.node_mut(leader).kill()?;
    cluster.restart(leader).await
}

async fn assert_none_failed(cli: &Cli) -> Result<()> {
    let failed = cli
        .run(&["execution", "list", "--failed"])
        .await?
        .success()?;
    ensure!(!failed.stdout.contains("exe_"), "{failed}");
    Ok(())
}

/// The target has no key, so a row that is read or written twice shows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_rows_of_four_writers_are_copied_once_while_leaders_are_killed() -> Result<()> {
    let server = Postgres::start();
    server.sql("CREATE TABLE orders (id serial PRIMARY KEY, at timestamptz NOT NULL DEFAULT now()); CREATE TABLE copies (id int)");
    server.sql("CREATE TABLE stop (at timestamptz)");
    let mut cluster = start(3).await?;
    let cli = cluster.cli();
    ensure!(
        connect(&cli, "db", database(&server.url()))
            .await?
            .contains("PostgreSQL")
    );
    let flow = "name: copy
trigger: {schedule: {every: 1s}}
graph:
  nodes:
    - {id: changed, componentId: sql, function: query, connection: db,
       fields: {sql: 'SELECT id, at FROM orders', new: {by: [at, id], lag: 5s, from: start}}}
    - {id: store, componentId: sql, function: write, connection: db, fields: {table: copies, rows: \"{% $.{'id': id} %}\"}}
  edges: [{source: changed, target: store}]";
    apply(&cli, flow).await?;
    // Each tenth transaction takes a second, so rows appear long after those with a later time.
    let write = "DO $$ BEGIN FOR n IN 1..3000 LOOP
        EXIT WHEN EXISTS (SELECT FROM stop);
        INSERT INTO orders SELECT FROM generate_series(1, 5);
        PERFORM pg_sleep(CASE WHEN random() < 0.1 THEN 1 ELSE 0.02 END);
        COMMIT;
    END LOOP; END $$";
    let server = std::sync::Arc::new(server);
    let writers = [(); 4].map(|()| {
        let server = std::sync::Arc::clone(&server);
        std::thread::spawn(move || server.sql(write))
    });
    let count = |table: &str| {
        server
            .sql(&format!("SELECT count(*) FROM {table}"))
            .trim()
            .parse::<u64>()
            .ok()
    };
    for _ in 0..3 {
        let before = count("copies");
        until("more rows are copied", async || {
            (count("copies") > before).then_some(())
        })
        .await?;
        kill_leader(&mut cluster).await?;
    }
    server.sql("INSERT INTO stop VALUES (now())");
    ensure!(writers.into_iter().all(|writer| writer.join().is_ok()));
    let missing = "(SELECT id FROM orders EXCEPT SELECT id FROM copies) AS missing";
    until("all rows are copied", async || {
        (count(missing) == Some(0)).then_some(())
    })
    .await?;
    ensure!(count("copies") == count("orders"), "rows were copied twice");

    let place = ["flow", "place", "copy", "--node", "changed"];
    ensure!(cli.json(&place).await?["place"][1].is_u64());
    let typo = cli
        .run(&["flow", "place", "copy", "--node", "store"])
        .await?;
    ensure!(typo.stderr.contains("has these: changed"), "{typo}");
    let set = cli
        .json(&[&place[..], &["--set", "2020-01-01"]].concat())
        .await?;
    ensure!(set["before"][1].is_u64(), "{set}");
    let twice = count("orders").map(|rows| 2 * rows);
    until("all rows come again", async || {
        (count("copies") == twice).then_some(())
    })
    .await?;
    assert_none_failed(&cli).await?;
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_gets_each_row_of_a_new_sftp_file_once_although_the_node_is_killed() -> Result<()> {
    const ROWS: u64 = 30_000;
    let (server, partner) = (MariaDb::start(), Sshd::start());
    server.sql("CREATE TABLE orders (id int, zip text, total decimal(9, 2))");
    let mut text = "\u{feff}id;zip;total\r\n".to_owned();
    (1..=ROWS).try_for_each(|id| write!(text, "{id};0049;1,50\r\n"))?;
    std::fs::write(partner.folder.join("orders-1.csv"), text)?;
    let mut cluster = start(1).await?;
    let cli = cluster.cli();
    connect(&cli, "db", database(&server.url())).await?;
    let auth =
        json!({ "type": "key", "username": partner.user, "key": partner.new_key("ed25519") });
    connect(
        &cli,
        "partner",
        json!({ "baseUrl": partner.url(), "auth": auth, "hostKey": partner.host_key }),
    )
    .await?;
    let flow = "name: import
trigger: {schedule: {every: 1s}}
graph:
  nodes:
    - {id: arrived, componentId: file, function: list, connection: partner,
       fields: {path: 'orders-*.csv', new: {still: 1s, from: start}, items: true}}
    - {id: rows, componentId: table, function: read, connection: partner,
       fields: {path: '{% path %}', decimal: ',', columns: {total: number}}}
    - {id: store, componentId: sql, function: write, connection: db, fields: {table: orders, rows: '{% $ %}'}}
  edges: [{source: arrived, target: rows}, {source: rows, target: store}]";
    apply(&cli, flow).await?;
    let stored = || {
        server
            .sql("SELECT count(DISTINCT id) FROM orders")
            .trim()
            .parse::<u64>()
            .ok()
    };
    until("the first rows are stored", async || {
        (stored()? > 0).then_some(())
    })
    .await?;
    kill_leader(&mut cluster).await?;
    until("all rows are stored", async || {
        (stored()? == ROWS).then_some(())
    })
    .await?;
    let all = server.sql("SELECT concat(count(*), ' ', min(zip), ' ', sum(total)) FROM orders");
    assert_eq!(all.trim(), "30000 0049 45000.00");
    assert_none_failed(&cli).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn smtp_server_gets_one_mail_for_many_failures_after_the_pause_of_its_connection()
-> Result<()> {
    let server = Smtp::start();
    let mut cluster = start(1).await?;
    let cli = cluster.cli();
    let office = json!({
        "baseUrl": server.url(SmtpPort::StartTls),
        "auth": { "type": "basic", "username": Smtp::USER, "password": Smtp::PASSWORD },
        "tls": { "ca": server.ca() },
        "from": "tidemill@example.com",
    });
    connect(&cli, "office", office).await?;
    let guide = std::fs::read_to_string(root().join("docs/alerts.md"))?;
    let example = guide.split("```").nth(1).context("an example")?;
    let early = cli
        .run_with_input(
            &["apply", "-f", "-"],
            "{name: tell-ops, alert: {start: notfy}}",
        )
        .await?;
    ensure!(early.stderr.contains("tells nobody"), "{early}");
    apply(&cli, example.trim_start_matches("yaml")).await?;
    let stopped = cli.run(&["flow", "stop", "notify"]).await?.success()?;
    ensure!(stopped.stderr.contains("tell-ops"), "{stopped}");
    cli.run(&["flow", "start", "notify"]).await?.success()?;
    apply(&cli, "{name: sync, graph: {nodes: [{id: map, componentId: transform, function: jsonata, fields: {expression: a}}]}}").await?;
    cli.run(&["connection", "pause", "office", "--for", "1h"])
        .await?
        .success()?;
    ensure!(
        cli.run(&["connection", "list"])
            .await?
            .stdout
            .contains("paused until")
    );
    let client = cluster.client().await?;
    for round in 0..2 {
        for _ in 0..500 {
            client.start("sync", &json!({})).await?;
        }
        if round == 0 {
            kill_leader(&mut cluster).await?;
        }
    }
    let notices = async || {
        cli.json(&["execution", "list", "notify"])
            .await
            .ok()?
            .as_array()
            .cloned()
    };
    until("the step of the notice says why it waits", async || {
        let all = notices().await?;
        let steps = cli
            .run(&["execution", "steps", all.first()?["id"].as_str()?])
            .await
            .ok()?;
        steps.stdout.contains("office is paused").then_some(())
    })
    .await?;
    ensure!(server.mails().is_empty(), "the connection is paused");
    cli.run(&["connection", "resume", "office"])
        .await?
        .success()?;
    let mail: Value =
        serde_json::from_str(&until("the mail arrives", async || server.mails().pop()).await?)?;
    assert_eq!(
        mail["headers"]["subject"],
        "sync fails at map with EXPRESSION_GAVE_NOTHING"
    );
    assert_eq!(notices().await.map(|all| all.len()), Some(1));
    ensure!(!cluster.node(1).log_text().contains(Smtp::PASSWORD));
    cluster.verified_journal().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_change_is_not_repeated_after_a_cut_commit_or_by_a_redrive() -> Result<()> {
    let server = Postgres::start();
    server.sql("CREATE TABLE pay (n int)");
    let line = Cutter::start(server.port());
    let url = server
        .url()
        .replace(&server.port().to_string(), &line.port().to_string());
    let cluster = start(1).await?;
    let cli = cluster.cli();
    let mut bare = database(&url);
    bare["idempotencyTable"] = "".into();
    for (name, connection) in [("safe", database(&url)), ("bare", bare)] {
        connect(&cli, name, connection).await?;
        let fields = "{sql: 'INSERT INTO pay VALUES (:n)', parameters: {n: '{% n %}'}, failWhen: '{% n > 10 %}', output: '{% $ %}'}";
        let node = format!(
            "{{id: a, componentId: sql, function: execute, connection: {name}, fields: {fields}}}"
        );
        let next = "{id: b, componentId: transform, function: jsonata, fields: {expression: $}}";
        let edge = "{source: a, target: b, config: {condition: 'n = 5 ? $number(\"x\") : true'}}";
        apply(
            &cli,
            &format!("{{name: {name}, graph: {{nodes: [{node}, {next}], edges: [{edge}]}}}}"),
        )
        .await?;
    }
    let client = cluster.client().await?;
    let end_of = async |id: &str| {
        let ended = async || {
            Some(cli.json(&["execution", "get", id]).await.ok()?)
                .filter(|found| found["state"] != "running")
        };
        anyhow::Ok(
            until("the execution ends", ended).await?["error_code"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
        )
    };
    for (flow, n, is_cut, code) in [
        // This one also creates the table.
        ("safe", 1, false, ""),
        ("safe", 2, true, ""),
        ("bare", 3, true, "OUTCOME_UNKNOWN"),
        ("safe", 5, false, "CONDITION_FAILED"),
        ("safe", 11, false, "FAIL_WHEN"),
        ("bare", 12, false, "FAIL_WHEN"),
    ] {
        if is_cut {
            line.cut_next(Cut::After);
        }
        let id = client.start(flow, &json!({ "n": n })).await?.execution_id;
        assert_eq!(end_of(&id).await?, code, "{n}");
        if code.contains("FAIL") {
            let repaired = cli
                .run(&[
                    "execution",
                    "redrive",
                    &id,
                    "--step",
                    "0",
                    "--data",
                    r#"{"n": 4}"#,
                ])
                .await?;
            ensure!(repaired.stderr.contains("a second time"), "{repaired}");
            cli.run(&["execution", "redrive", &id]).await?.success()?;
            ensure!(!end_of(&id).await?.is_empty());
        }
    }
    assert_eq!(
        server
            .sql("SELECT string_agg(n::text, ' ' ORDER BY n) FROM pay")
            .trim(),
        "1 2 3 5 11 12"
    );
    Ok(())
}

/// The others could run the step again meanwhile, or a person could redrive it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_reaches_no_leader_gives_up_its_transaction() -> Result<()> {
    const LONG: Duration = Duration::from_secs(90);
    let server = Postgres::start();
    let mut cluster = start(3).await?;
    let cli = cluster.cli();
    let mut unprotected = database(&server.url());
    unprotected["idempotencyTable"] = "".into();
    connect(&cli, "db", unprotected).await?;
    let flow = "name: slow
graph:
  nodes: [{id: a, componentId: sql, function: execute, connection: db, timeout: 10m, fields: {sql: 'SELECT pg_sleep(500)'}}]";
    apply(&cli, flow).await?;
    let started = cli.json(&["execution", "start", "slow"]).await?;
    let id = started["id"].as_str().context("an id")?;
    let runs = || {
        server
            .sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
            .trim()
            == "1"
    };
    until("the statement runs", async || runs().then_some(())).await?;
    let shown = cli.json(&["execution", "steps", id]).await?.to_string();
    let others: Vec<u64> = (1..=3)
        .filter(|id| !shown.contains(&format!("node-{id}")))
        .collect();
    ensure!(others.len() == 2, "{shown}");
    let is_long = || {
        server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query_start < now() - interval '27 s'").trim() == "1"
    };
    within(
        LONG,
        "it has outlasted the time for a renewal",
        async || is_long().then_some(()),
    )
    .await?;
    for id in &others {
        cluster.node_mut(*id).kill()?;
    }
    within(LONG, "the statement is cancelled", async || {
        (!runs()).then_some(())
    })
    .await?;
    cluster.restart(others[0]).await?;
    within(
        LONG,
        "the step is retried, because it has sent no COMMIT",
        async || runs().then_some(()),
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_table_is_not_cleared_by_a_sub_flow_that_begins_again_with_other_data()
-> Result<()> {
    let server = Postgres::start();
    server.sql("CREATE TABLE stock (n int)");
    let cluster = start(1).await?;
    let cli = cluster.cli();
    connect(&cli, "db", database(&server.url())).await?;
    // Only the input of `clear` differs in the second run, so `fill` would be skipped.
    let flows = "name: refill
graph:
  nodes:
    - {id: ask, componentId: sql, function: query, connection: db, fields: {sql: 'SELECT clock_timestamp() AS at'}}
    - {id: clear, componentId: sql, function: execute, connection: db, fields: {sql: 'DELETE FROM stock', output: '{% 1 %}'}}
    - {id: fill, componentId: sql, function: write, connection: db, fields: {table: stock, rows: {n: 7}}}
    - {id: rest, componentId: wait, function: delay, fields: {duration: 1h}}
  edges: [{source: ask, target: clear}, {source: clear, target: fill}, {source: fill, target: rest}]
---
name: nightly
graph: {nodes: [{id: call, componentId: subflow, function: run, fields: {flow: refill}}]}";
    apply(&cli, flows).await?;
    let id = cluster
        .client()
        .await?
        .start("nightly", &json!({}))
        .await?
        .execution_id;
    let is_filled = || server.sql("SELECT count(*) FROM stock").trim() == "1";
    until("the table is filled", async || is_filled().then_some(())).await?;
    let newest = async |flow| Some(cli.json(&["execution", "list", flow]).await.ok()?[0].clone());
    let has_failed = async |flow| {
        newest(flow)
            .await
            .filter(|found| found["state"] == "failed")
    };
    let first = newest("refill").await.context("an execution")?;
    let first = first["id"].as_str().context("an id")?;
    cli.run(&["execution", "cancel", first]).await?.success()?;
    until("the caller fails", async || has_failed("nightly").await).await?;
    cli.run(&["execution", "redrive", &id]).await?.success()?;
    let second = until("the second run fails", async || has_failed("refill").await).await?;
    assert_eq!(second["error_code"], "SQL_INPUT_DIFFERS");
    ensure!(is_filled());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sftp_file_is_removed_by_a_sub_flow_only_when_its_caller_has_read_it() -> Result<()> {
    let partner = Sshd::start();
    let cluster = start(1).await?;
    let cli = cluster.cli();
    let auth =
        json!({ "type": "key", "username": partner.user, "key": partner.new_key("ed25519") });
    let connection = json!({ "baseUrl": partner.url(), "auth": auth, "hostKey": partner.host_key });
    connect(&cli, "partner", connection).await?;
    let flows = "name: tidy
graph: {nodes: [{id: remove, componentId: file, function: delete, connection: partner, fields: {path: '{% path %}'}}]}
---
name: import
graph:
  nodes:
    - {id: rows, componentId: table, function: read, connection: partner, fields: {path: '{% read %}', output: '{% $ %}'}}
    - {id: call, componentId: subflow, function: run, fields: {flow: tidy, data: {path: '{% remove %}'}}}
  edges: [{source: rows, target: call}]
---
name: attached
graph:
  nodes:
    - {id: fetch, componentId: file, function: read, connection: partner, fields: {path: '{% read %}', output: '{% $ %}'}}
    - {id: rows, componentId: table, function: read, fields: {format: csv, output: '{% $ %}'}}
    - {id: call, componentId: subflow, function: run, fields: {flow: tidy, data: {path: '{% remove %}'}}}
  edges: [{source: fetch, target: rows}, {source: rows, target: call}]";
    apply(&cli, flows).await?;
    for (flow, read, remove, stays) in [
        ("import", "large.csv", "large.csv", true),
        ("import", "large.csv", "small.csv", false),
        ("import", "small.csv", "small.csv", false),
        ("attached", "large.csv", "large.csv", true),
        ("attached", "large.csv", "small.csv", false),
    ] {
        for (name, rows) in [("large.csv", 1_500), ("small.csv", 1)] {
            std::fs::write(
                partner.folder.join(name),
                format!("a,b\n{}", "1,2\n".repeat(rows)),
            )?;
        }
        let data = json!({ "read": read, "remove": remove }).to_string();
        let ended = cli
            .run(&["execution", "start", flow, "--data", &data, "--wait"])
            .await?;
        let newest = &cli.json(&["execution", "list", "tidy"]).await?[0];
        ensure!(
            (newest["error_code"] == "FILE_BEING_READ") == stays,
            "{ended}"
        );
        assert_eq!(partner.folder.join(remove).exists(), stays, "{remove}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_pause_does_not_undo_a_resume() -> Result<()> {
    let cluster = start(1).await?;
    let cli = cluster.cli();
    apply(
        &cli,
        "{name: erp, connection: {baseUrl: 'https://erp.example'}}",
    )
    .await?;
    let pause = [
        "connection",
        "pause",
        "erp",
        "--for",
        "1h",
        "--request-id",
        "a",
    ];
    let first = cli.json(&pause).await?;
    let again = cli.run(&pause).await?;
    ensure!(again.stderr.contains("--until"), "{again}");
    let end = first["until"].as_str().context("an end")?;
    for was_paused in [true, false] {
        cli.json(&[
            "connection",
            "pause",
            "erp",
            "--until",
            end,
            "--request-id",
            "b",
        ])
        .await?;
        let resumed = cli.json(&["connection", "resume", "erp"]).await?;
        assert_eq!(resumed["changed"], was_paused);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn place_of_a_renamed_node_is_shown_before_and_after_its_start() -> Result<()> {
    let cluster = start(1).await?;
    let cli = cluster.cli();
    apply(
        &cli,
        &json!({ "name": "db", "connection": database("postgres://db.example/shop") }).to_string(),
    )
    .await?;
    let flow = "name: copy
graph: {nodes: [{id: rows, componentId: sql, function: query, connection: db, fields: {sql: SELECT 1, new: {by: [id], from: start}}}]}";
    apply(&cli, flow).await?;
    cli.json(&["flow", "place", "copy", "--node", "rows", "--set", "7"])
        .await?;
    let renamed = flow.replace("id: rows", "id: orders");
    for arguments in [&["apply", "-f", "-"][..], &["apply", "-f", "-", "--start"]] {
        cli.run_with_input(arguments, &renamed).await?.success()?;
        let shown = cli
            .json(&["flow", "place", "copy", "--node", "orders"])
            .await?;
        assert_eq!(shown["place"], 7, "{arguments:?}");
    }
    // Until a draft with swapped ids starts, `--set` changes the running node, so its place must be shown.
    let pair = |one: &str, two: &str| {
        let more = format!(
            ", {{id: {two}, componentId: sql, function: query, connection: db, fields: {{sql: SELECT 2, new: {{by: [id], from: now}}}}}}]}}"
        );
        format!("multiRoot: true\n{flow}")
            .replace("id: rows", &format!("id: {one}"))
            .replace("]}", &more)
    };
    apply(&cli, &pair("orders", "more")).await?;
    let swapped = pair("more", "orders");
    cli.run_with_input(&["apply", "-f", "-"], &swapped)
        .await?
        .success()?;
    let shown = cli
        .json(&["flow", "place", "copy", "--node", "orders"])
        .await?;
    assert_eq!(shown["place"], 7);
    Ok(())
}
