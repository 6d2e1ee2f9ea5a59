use std::time::Duration;

use serde_json::{Value, json};
use tidemill_connector::{Call, Connector as _, Endpoint, Verdict};

use crate::database::{Database, assert_failed, call, endpoint, login};

async fn session(db: &Database, endpoint: &Endpoint) -> Value {
    let sql = db.pick(
        "SELECT pg_backend_pid() AS id",
        "SELECT CONNECTION_ID() AS id",
    );
    db.run(&call(endpoint, "query", json!({ "sql": sql })))
        .await
        .unwrap()
        .body[0]["id"]
        .take()
}

pub async fn login_and_missing_tls_are_explained(db: &Database) {
    let other = || Endpoint {
        id: "other".into(),
        ..db.endpoint.clone()
    };
    let wrong = Endpoint {
        login: login("tidemill", "wrong"),
        ..other()
    };
    assert_failed(db.connector.test(&wrong).await, "LOGIN_REFUSED", "`auth`");
    let secure = Endpoint {
        is_plain: false,
        ..other()
    };
    assert_failed(
        db.connector.test(&secure).await,
        "TLS_FAILED",
        "tls: {disabled: true}",
    );
    let report = db.connector.test(&db.endpoint).await.unwrap();
    assert!(
        report.contains(db.pick("PostgreSQL 1", "MariaDB 1")) && report.contains("cannot see"),
        "{report}"
    );
    db.sql(db.pick(
        "GRANT pg_read_all_stats TO tidemill",
        "GRANT PROCESS ON *.* TO tidemill",
    ));
    let report = db.connector.test(&other()).await.unwrap();
    assert!(
        report.contains("longest running transaction is"),
        "{report}"
    );
}

pub async fn certificates_are_verified(db: &Database) {
    let sql = db.pick(
        "SELECT version AS v FROM pg_stat_ssl WHERE pid = pg_backend_pid()",
        "SELECT variable_value AS v FROM information_schema.session_status WHERE variable_name = 'Ssl_version'",
    );
    assert_eq!(db.query(sql).await, Ok(json!([{"v": "TLSv1.3"}])));
    let untrusting = endpoint(db.endpoint.url.as_str(), None).await;
    let untrusting = Endpoint {
        id: "untrusting".into(),
        is_plain: false,
        ..untrusting
    };
    assert_failed(db.connector.test(&untrusting).await, "TLS_FAILED", "tls.ca");
    let mut renamed = Endpoint {
        id: "renamed".into(),
        ..db.endpoint.clone()
    };
    renamed.url.set_host(Some("localhost")).unwrap();
    assert_failed(
        db.connector.test(&renamed).await,
        "TLS_FAILED",
        "not valid for name",
    );
}

pub async fn session_state_does_not_reach_the_next_step(db: &Database) {
    let before = session(db, &db.endpoint).await;
    let sql = db.pick(
        json!([
            "SELECT set_config('search_path', 'nowhere', false)",
            "CREATE TEMP TABLE t (n int)",
            "INSERT INTO t VALUES (1)",
            "SELECT pg_advisory_lock(1)"
        ]),
        json!("SELECT @left := 1, GET_LOCK('a', 0)"),
    );
    db.step("execute", json!({ "sql": sql })).await.unwrap();
    assert_eq!(
        db.sql(db.pick(
            "SELECT pg_try_advisory_lock(1)::int",
            "SELECT IS_FREE_LOCK('a')"
        )),
        "1"
    );
    let left = db.pick(
        "SELECT coalesce(to_regclass('t')::text, substring(current_setting('search_path'), 'nowhere')) AS v",
        "SELECT @left AS v",
    );
    assert_eq!(db.query(left).await, Ok(json!([{"v": null}])));
    db.query("SELECT nothing").await.unwrap_err();
    assert_eq!(session(db, &db.endpoint).await, before);
    assert_ne!(
        session(
            db,
            &Endpoint {
                revision: 1,
                ..db.endpoint.clone()
            }
        )
        .await,
        before
    );
}

pub async fn stale_socket_costs_no_attempt(db: &Database) {
    let before = session(db, &db.endpoint).await;
    db.sql(&db.pick(
        format!("SELECT pg_terminate_backend({before}, 30000)"),
        format!("KILL {before}"),
    ));
    assert_ne!(session(db, &db.endpoint).await, before);
}

pub async fn change_leaves_a_read_only_server(db: &Database) {
    db.sql("CREATE TABLE moved (n int)");
    let read_only = db.pick(
        "ALTER ROLE tidemill SET default_transaction_read_only",
        "SET GLOBAL read_only",
    );
    for table in ["", "moved_steps"] {
        let endpoint = Endpoint {
            id: format!("moved/{table}"),
            idempotency_table: table.into(),
            ..db.endpoint.clone()
        };
        let fields = json!({"sql": "INSERT INTO moved VALUES (1)"});
        let insert = call(&endpoint, "execute", fields);
        db.sql(&format!("{read_only} = ON"));
        let (first, second) = tokio::join!(session(db, &endpoint), session(db, &endpoint));
        let fault = db.run(&insert).await.unwrap_err();
        assert_eq!(fault.code, "SQL_UNAVAILABLE", "{fault:?}");
        assert_eq!(fault.verdict, Verdict::Retry);
        db.sql(&format!("{read_only} = OFF"));
        assert!(![first, second].contains(&session(db, &endpoint).await));
        db.run(&insert).await.unwrap();
        // The server itself would let this account write.
        db.sql(db.pick("SELECT 1", "GRANT READ_ONLY ADMIN ON *.* TO tidemill"));
    }
    assert_eq!(db.sql("SELECT COUNT(*) FROM moved"), "2");
}

pub async fn abandoned_statements_are_cancelled(db: &Database) {
    db.sql("CREATE TABLE slow (n int PRIMARY KEY)");
    let endpoint = Endpoint {
        sockets_max: 1,
        ..db.endpoint.clone()
    };
    // Unlike SLEEP, BENCHMARK does not notice a closed socket.
    let sql = [
        "INSERT INTO slow VALUES (1)",
        db.pick(
            "SELECT pg_sleep(100)",
            "SELECT BENCHMARK(1e10, SHA2(RAND(), 256))",
        ),
    ];
    let slow = call(&endpoint, "execute", json!({ "sql": sql }));
    let running = db.pick(
        "SELECT COUNT(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep%' AND wait_event = 'PgSleep'",
        "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'SELECT BENCHMARK%'",
    );
    let watch = async {
        db.wait_for(running, "1").await;
        db.run(&call(&endpoint, "query", json!({"sql": "SELECT 1"})))
            .await
    };
    tokio::select! {
        ended = db.run(&slow) => panic!("{ended:?}"),
        second = watch => assert_eq!(second.unwrap_err().verdict, Verdict::Busy),
    }
    db.wait_for(running, "0").await;

    let short = Call {
        timeout: Duration::from_millis(500),
        endpoint: Some(db.endpoint.clone()),
        ..slow
    };
    let fault = db.run(&short).await.unwrap_err();
    assert_eq!((fault.verdict, fault.code), (Verdict::Retry, "SQL_TIMEOUT"));
    db.wait_for(running, "0").await;
    // This would wait for an open transaction, and fail after a committed one.
    db.step("execute", json!({"sql": sql[0]})).await.unwrap();
}
