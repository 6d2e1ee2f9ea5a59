use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use futures::future::join_all;
use serde_json::json;
use tidemill_connector::{Call, Endpoint, Verdict};
use tidemill_test_servers::Cut;

use crate::database::{Database, assert_failed, call, login};

fn payment(endpoint: &Endpoint, n: usize) -> Call {
    let fields =
        json!({"sql": "INSERT INTO payments VALUES (:n) RETURNING n", "parameters": {"n": n}});
    Call {
        key: format!("step-{n}"),
        key_without_input: Some(format!("payment-{n}")),
        ..call(endpoint, "execute", fields)
    }
}

pub async fn idempotency_table_makes_cut_commits_exact(db: &Database) {
    db.sql("CREATE TABLE payments (n int)");
    let (cutter, mut endpoint) = db.cutter();
    endpoint.idempotency_table = "tidemill_steps".into();
    // Four attempts of one step run at once, and all find the table missing.
    let first = payment(&endpoint, 0);
    let mut skipped = 0;
    for reply in join_all((0..4).map(|_| db.run(&first))).await {
        let reply = reply.unwrap();
        assert_eq!(reply.body, json!({"count": 1, "rows": [{"n": 0}]}));
        skipped += usize::from(reply.remark.is_some());
    }
    assert_eq!(skipped, 3);
    for n in 1..=200 {
        cutter.cut_next([Cut::Before, Cut::After][n % 2]);
        let mut call = payment(&endpoint, n);
        assert_eq!(db.run(&call).await.unwrap_err().verdict, Verdict::Retry);
        call.may_have_run = true;
        assert_eq!(
            db.run(&call).await.unwrap().body,
            json!({"count": 1, "rows": [{"n": n}]})
        );
    }
    assert_eq!(
        db.sql("SELECT COUNT(*), COUNT(DISTINCT n) FROM payments"),
        "201\t201"
    );
}

pub async fn step_that_has_committed_does_not_run_with_other_input(db: &Database) {
    db.sql("CREATE TABLE stock (n int PRIMARY KEY)");
    let mut endpoint = db.endpoint.clone();
    endpoint.idempotency_table = "tidemill_steps".into();
    let step = |node: &str, input: u32| {
        let (function, fields) = match node {
            "clear" => ("execute", json!({"sql": "DELETE FROM stock"})),
            "fill" => ("write", json!({"table": "stock", "rows": {"n": input}})),
            _ => (
                "write",
                json!({"table": "stock", "key": ["n"], "rows": {"n": input}}),
            ),
        };
        Call {
            key: format!("{node}-{input}"),
            key_without_input: Some(node.into()),
            is_idempotent: node == "clear",
            ..call(&endpoint, function, fields)
        }
    };
    for node in ["clear", "fill"] {
        assert_eq!(db.run(&step(node, 1)).await.unwrap().remark, None);
    }
    for node in ["clear", "fill"] {
        assert!(db.run(&step(node, 1)).await.unwrap().remark.is_some());
        let other = db.run(&step(node, 2)).await;
        assert_eq!(other.as_ref().unwrap_err().details["stepKey"], node);
        assert_failed(other, "SQL_INPUT_DIFFERS", "a new request id");
    }
    assert_eq!(db.sql("SELECT SUM(n) FROM stock"), "1");
    // The guide names this way to run a single step again.
    db.sql("DELETE FROM tidemill_steps WHERE step_key = 'fill'");
    assert_eq!(db.run(&step("fill", 2)).await.unwrap().remark, None);
    for input in [10, 20] {
        assert_eq!(db.run(&step("upsert", input)).await.unwrap().remark, None);
    }
    assert_eq!(db.sql("SELECT SUM(n) FROM stock"), "33");
}

pub async fn completion_type_of_mariadb_does_not_end_the_session(db: &Database) {
    db.sql("CREATE TABLE payments (n int); SET GLOBAL completion_type = 2");
    let mut endpoint = db.endpoint.clone();
    endpoint.idempotency_table = "tidemill_steps".into();
    // The first attempt rolls back to create the table, and the second one to read the stored result.
    for _ in 0..2 {
        let reply = db.run(&payment(&endpoint, 1)).await.unwrap();
        assert_eq!(reply.body, json!({"count": 1, "rows": [{"n": 1}]}));
    }
    assert_eq!(db.sql("SELECT COUNT(*) FROM payments"), "1");
}

pub async fn cut_commits_are_unknown_without_protection(db: &Database) {
    db.sql("DELETE FROM payments; CREATE TABLE keyed (n int PRIMARY KEY)");
    let (cutter, endpoint) = db.cutter();
    for n in 1..=200 {
        cutter.cut_next([Cut::Before, Cut::After][n % 2]);
        assert_eq!(
            db.run(&payment(&endpoint, n)).await.unwrap_err().verdict,
            Verdict::Unknown
        );
    }
    let repeated = Call {
        may_have_run: true,
        ..payment(&endpoint, 0)
    };
    assert_eq!(
        db.run(&repeated).await.unwrap_err().verdict,
        Verdict::Unknown
    );
    assert_eq!(
        db.sql("SELECT COUNT(*), COUNT(DISTINCT n) FROM payments"),
        "100\t100"
    );

    cutter.cut_next(Cut::Silence);
    let silent = Call {
        timeout: Duration::from_secs(2),
        ..payment(&endpoint, 0)
    };
    assert_eq!(db.run(&silent).await.unwrap_err().verdict, Verdict::Unknown);
    assert!(!silent.can_roll_back.load(SeqCst));
    assert!(!repeated.can_roll_back.load(SeqCst));

    let keyed = call(
        &endpoint,
        "write",
        json!({"table": "keyed", "key": ["n"], "rows": {"n": 1}}),
    );
    let plain = call(
        &endpoint,
        "write",
        json!({"table": "payments", "rows": {"n": 1}}),
    );
    let declared = Call {
        is_idempotent: true,
        ..repeated
    };
    for (call, verdict) in [
        (keyed, Verdict::Retry),
        (declared, Verdict::Retry),
        (plain, Verdict::Unknown),
    ] {
        cutter.cut_next(Cut::After);
        assert_eq!(db.run(&call).await.unwrap_err().verdict, verdict);
    }
}

pub async fn deadlock_is_retried(db: &Database) {
    db.sql("CREATE TABLE pair (n int PRIMARY KEY, v int); INSERT INTO pair VALUES (1, 0), (2, 0)");
    let sql = [
        "UPDATE pair SET v = v + 1 WHERE n = :n",
        db.pick("SELECT pg_sleep(0.1)", "SELECT SLEEP(0.1)"),
    ];
    let step = |a: u8, b: u8| db.step("execute", json!({"sql": sql, "rows": [{"n": a}, {"n": b}]}));
    // On a busy machine, one step can finish before the other one begins.
    for round in 0..50 {
        if let (Err(fault), Ok(_)) | (Ok(_), Err(fault)) = tokio::join!(step(1, 2), step(2, 1)) {
            assert_eq!(
                (fault.verdict, fault.code),
                (Verdict::Retry, "SQL_CONFLICT")
            );
            return assert_eq!(
                db.sql("SELECT SUM(v) FROM pair"),
                (round * 4 + 2).to_string()
            );
        }
    }
    panic!("no deadlock");
}

pub async fn table_that_cannot_be_created_is_explained(db: &Database) {
    db.sql(db.pick(
        "CREATE USER clerk PASSWORD 'p'; REVOKE CREATE ON SCHEMA public FROM PUBLIC",
        "CREATE USER clerk IDENTIFIED BY 'p'; GRANT SELECT, INSERT, UPDATE ON shop.* TO clerk",
    ));
    let (id, idempotency_table) = ("clerk".into(), "missing".into());
    let endpoint = Endpoint {
        id,
        idempotency_table,
        login: login("clerk", "p"),
        ..db.endpoint.clone()
    };
    assert_failed(
        db.run(&payment(&endpoint, 0)).await,
        "SQL_IDEMPOTENCY_TABLE",
        "CREATE TABLE IF NOT EXISTS",
    );
}
