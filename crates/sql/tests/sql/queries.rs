use serde_json::json;
use tidemill_types::limits::SQL_ROWS_MAX;

use crate::database::{Database, assert_failed, call};

pub async fn types_become_json_and_can_be_written_back(db: &Database) {
    let columns = db.pick(
        "instant timestamptz, plain timestamp, bytes bytea, doc jsonb, code uuid, ratio real",
        "instant TIMESTAMP(6) NULL, plain DATETIME(6), bytes BLOB, doc JSON, code UUID, ratio FLOAT",
    );
    db.sql(&format!(
        "CREATE TABLE kinds (id int, big bigint, total decimal(30,2), name text, day date, clock time, {columns})"
    ));
    let code = "123e4567-e89b-12d3-a456-426614174000";
    db.sql(&format!(
        "INSERT INTO kinds VALUES (-1, 9007199254740991, 19.90, 'ä😀', '2026-12-01', '10:00:01', \
         '2026-07-01 12:00:00.000001', '2026-07-01 12:00:00', 'hi', '{{\"a\": [1.5]}}', '{code}', 0.1)"
    ));
    let row = json!({
        "id": -1, "big": 9_007_199_254_740_991_i64, "total": 19.9, "name": "ä😀", "day": "2026-12-01",
        "clock": "10:00:01",
        "instant": "2026-07-01T10:00:00.000001Z", "plain": "2026-07-01T12:00:00", "bytes": "aGk=", "doc": {"a": [1.5]},
        "code": code, "ratio": 0.1,
    });
    db.step("write", json!({"table": "kinds", "rows": row}))
        .await
        .unwrap();
    assert_eq!(db.query("SELECT * FROM kinds").await, Ok(json!([row, row])));

    db.sql("UPDATE kinds SET big = big + 2, total = 12345678901234567890.12, name = NULL");
    assert_failed(
        db.query("SELECT big FROM kinds").await,
        "SQL_NUMBER_INEXACT",
        "`big`",
    );
    assert_failed(
        db.query("SELECT total FROM kinds").await,
        "SQL_NUMBER_INEXACT",
        "`total`",
    );
    let fields =
        json!({"sql": "SELECT id, big, total, name FROM kinds LIMIT 1", "decimals": "text"});
    let exact = json!([{"id": -1, "big": "9007199254740993", "total": "12345678901234567890.12", "name": null}]);
    assert_eq!(db.step("query", fields).await, Ok(exact));
    assert_failed(
        db.query("SELECT id, big - big AS id FROM kinds").await,
        "SQL_COLUMN_INVALID",
        "`id` occurs twice",
    );

    if db.pick(true, false) {
        db.sql("CREATE TYPE mood AS ENUM ('a b'); CREATE DOMAIN doc AS jsonb");
        db.sql("CREATE TABLE more (moods mood[], grid int[], docs jsonb[], list doc, never timestamptz, yes bool)");
        let row = json!({
            "moods": ["a b", null], "grid": [[1], [2]], "docs": [{"a": "\"\\"}], "list": [1],
            "never": "infinity", "yes": true,
        });
        db.step("write", json!({"table": "public.more", "rows": row}))
            .await
            .unwrap();
        let fields = json!({"sql": "SELECT * FROM more WHERE 2 = ANY(:ids)", "parameters": {"ids": [1, 2.0]}});
        assert_eq!(db.step("query", fields).await, Ok(json!([row])));
    }
}

pub async fn parameters_are_values(db: &Database) {
    let text = "'; DROP TABLE kinds; -- \\ :n, ?";
    let sql =
        "SELECT :text AS a, ':text' AS b, :n + 1 AS c FROM kinds WHERE id < :n LIMIT :n; -- :none";
    let fields = json!({"sql": sql, "parameters": {"text": text, "n": 1.0}});
    assert_eq!(
        db.step("query", fields).await,
        Ok(json!([{"a": text, "b": ":text", "c": 2}]))
    );
    assert_failed(db.query("SELECT :mail").await, "FIELD_INVALID", "`:mail`");
    assert_failed(
        db.query("SELECT nothing FROM kinds").await,
        "SQL_REJECTED",
        "nothing",
    );
}

pub async fn query_changes_nothing(db: &Database) {
    db.sql("CREATE SEQUENCE counter");
    assert_failed(
        db.query("DROP TABLE kinds").await,
        "FIELD_INVALID",
        "`execute`",
    );
    // A rollback would not undo this.
    let fault = db
        .query(db.pick("SELECT nextval('counter')", "SELECT NEXTVAL(counter)"))
        .await
        .unwrap_err();
    assert_eq!(fault.details["sqlState"], "25006", "{fault:?}");
}

pub async fn large_results_are_rejected(db: &Database) {
    let select = |count| format!("SELECT seq FROM {}", db.numbers(count));
    let rows = db.query(&select(SQL_ROWS_MAX)).await.unwrap();
    assert_eq!(rows.as_array().unwrap().len(), SQL_ROWS_MAX);
    assert_failed(
        db.query(&select(SQL_ROWS_MAX + 1)).await,
        "SQL_TOO_LARGE",
        "`new`",
    );
    let mut call = db.call("query", json!({"sql": select(2)}));
    call.bytes_max = r#"[{"seq":1},{"seq":2}]"#.len();
    db.run(&call).await.unwrap();
    call.bytes_max -= 1;
    assert_failed(db.run(&call).await, "SQL_TOO_LARGE", "bytes");
    // These rows would fill a terabyte.
    let endless = db.pick(
        "SELECT repeat('x', 1000), generate_series(1, 1e9)",
        "SELECT REPEAT('x', 1000) FROM seq_1_to_1000000000",
    );
    assert_failed(db.query(endless).await, "SQL_TOO_LARGE", "bytes");
}

pub async fn mariadb_cuts_nothing_silently(db: &Database) {
    let deep = "WITH RECURSIVE t (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t WHERE n < 5000) SELECT COUNT(*) FROM t";
    assert_failed(
        db.query(deep).await,
        "SQL_TOO_LARGE",
        "max_recursive_iterations",
    );
    let long = "SELECT JSON_LENGTH(JSON_ARRAYAGG(seq + 1000000000)) AS n FROM seq_1_to_200000";
    assert_eq!(db.query(long).await.unwrap(), json!([{"n": 200_000}]));

    db.sql("CREATE TABLE paths (path varchar(300)) CHARACTER SET utf8mb4");
    db.sql("INSERT INTO paths SELECT CONCAT(REPEAT('x', 256), seq) FROM seq_8_to_1");
    let first = "SELECT RIGHT(path, 1) AS n FROM paths ORDER BY path LIMIT 2";
    assert_eq!(
        db.query(first).await.unwrap(),
        json!([{"n": "1"}, {"n": "2"}])
    );
}

pub async fn mariadb_is_exact_with_the_documented_forms(db: &Database) {
    db.sql("CREATE TABLE large (id bigint); INSERT INTO large VALUES (7), (9007199254740992), (9007199254740993)");
    let sql = "SELECT id + CAST(:more AS SIGNED) AS n FROM large WHERE \
               id IN (SELECT v FROM JSON_TABLE(:ids, '$[*]' COLUMNS (v BIGINT PATH '$' ERROR ON ERROR)) AS list) ORDER BY id";
    let fields = json!({"sql": sql, "parameters": {"more": "2", "ids": [7, "9007199254740993"]}, "decimals": "text"});
    let rows = db.step("query", fields).await.unwrap();
    assert_eq!(rows, json!([{"n": 9}, {"n": "9007199254740995"}]));
    let fields = json!({"sql": sql, "parameters": {"more": "2", "ids": ["7abc"]}});
    assert_eq!(
        db.step("query", fields).await.unwrap_err().code,
        "SQL_REJECTED"
    );
}

pub async fn null_is_the_default_only_where_that_does_no_harm(db: &Database) {
    for function in ["query", "execute"] {
        let fields = json!({"sql": "SELECT 1 AS n", "parameters": null, "decimals": null});
        db.step(function, fields).await.unwrap();
    }
    let fields = json!({"sql": "SELECT 1 AS n", "new": null});
    assert_failed(db.step("query", fields).await, "FIELD_INVALID", "`new`");
}

pub async fn parameter_of_another_type_finds_no_row(db: &Database) {
    db.sql("CREATE TABLE tokens (id int PRIMARY KEY, token varchar(9) UNIQUE, other varchar(9), n int)");
    db.sql("INSERT INTO tokens VALUES (1, 'secret', 'secret', 1), (2, 'hidden', 'hidden', 2)");
    for (column, value) in [
        ("token", json!(0)),
        ("token", json!(false)),
        ("other", json!(0)),
        ("id", json!("1abc")),
        ("n", json!("1abc")),
    ] {
        for (function, verb) in [("query", "SELECT id FROM"), ("execute", "DELETE FROM")] {
            let sql = format!("{verb} tokens WHERE {column} = :value");
            match db
                .step(
                    function,
                    json!({"sql": sql, "parameters": {"value": value}}),
                )
                .await
            {
                Ok(body) => assert!(body == json!([]) || body["count"] == 0, "{sql}: {body}"),
                Err(fault) => assert!(
                    fault.code == "SQL_REJECTED"
                        && !fault.message.contains("secret")
                        && !fault.message.contains("hidden"),
                    "{sql}: {fault:?}"
                ),
            }
        }
    }
    // In MariaDB, the division causes a warning of another kind.
    let sql = format!(
        "SELECT id, {} AS v FROM tokens WHERE id = :id AND token = :token",
        db.pick("NULL", "n / 0")
    );
    let fields = json!({"sql": sql, "parameters": {"id": "1", "token": "secret"}});
    assert_eq!(
        db.step("query", fields).await,
        Ok(json!([{"id": 1, "v": null}]))
    );
    // Other warnings must not push this one out of the list.
    for rows in db.pick(&[][..], &[100, 70_000]) {
        let sql = format!(
            "SELECT seq FROM seq_1_to_{rows} WHERE IF(seq < {rows}, seq / 0, CONCAT('secret', seq) = :token)"
        );
        let fields = json!({"sql": sql, "parameters": {"token": 0}});
        let says = if *rows == 100 {
            "as a number"
        } else {
            "more warnings"
        };
        assert_failed(db.step("query", fields).await, "SQL_REJECTED", says);
    }
}

pub async fn backslash_escapes_whatever_the_mode_of_mariadb(db: &Database) {
    let mut endpoint = db.endpoint.clone();
    for mode in [
        "'NO_BACKSLASH_ESCAPES'",
        "'ANSI_QUOTES,NO_BACKSLASH_ESCAPES,NO_ZERO_DATE'",
        "'STRICT_TRANS_TABLES,EMPTY_STRING_IS_NULL'",
        "''",
        "DEFAULT",
    ] {
        db.sql(&format!("SET GLOBAL sql_mode = {mode}"));
        endpoint.revision += 1;
        let strict = json!({"sql": "SELECT @@sql_mode AS v"});
        let strict = db
            .run(&call(&endpoint, "query", strict))
            .await
            .unwrap()
            .body;
        assert!(strict.to_string().contains("STRICT_ALL_TABLES"), "{mode}");
        let call = call(&endpoint, "query", json!({"sql": r"SELECT 'a\'b' AS v"}));
        assert_eq!(db.run(&call).await.unwrap().body, json!([{"v": "a'b"}]));
    }
}
