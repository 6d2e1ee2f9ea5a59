use serde_json::{Value, json};

use crate::database::{Database, assert_failed, call};

pub async fn execute_is_one_transaction(db: &Database) {
    db.sql("CREATE TABLE stock (id int PRIMARY KEY, amount int NOT NULL)");
    let sql = [
        "INSERT INTO stock VALUES (:id, :amount) RETURNING id",
        "UPDATE stock SET amount = amount + 1 WHERE id = :id",
        "SELECT amount FROM stock WHERE id = :id",
    ];
    let fields = |rows| json!({"sql": sql, "parameters": {"amount": 5}, "rows": rows});
    let reply = db
        .step(
            "execute",
            fields(json!([{"id": 1}, {"id": 2, "amount": 9}])),
        )
        .await;
    assert_eq!(
        reply,
        Ok(json!({"count": 4, "rows": [{"id": 1}, {"amount": 6}, {"id": 2}, {"amount": 6}]}))
    );
    let fault = db
        .step("execute", fields(json!([{"id": 3}, {"id": 1}])))
        .await
        .unwrap_err();
    assert_eq!(
        (fault.code, &fault.details["sqlState"]),
        ("SQL_REJECTED", &json!(db.pick("23505", "23000")))
    );
    assert_failed(
        db.step("execute", fields(json!([{"id": 3}, {}]))).await,
        "FIELD_INVALID",
        "rows[1]",
    );
    assert_failed(
        db.step("execute", fields(Value::Null)).await,
        "FIELD_INVALID",
        "rows",
    );
    let inexact = json!({"sql": ["DELETE FROM stock", "SELECT 9007199254740993 AS n"]});
    assert_failed(
        db.step("execute", inexact).await,
        "SQL_NUMBER_INEXACT",
        "`n`",
    );
    if db.pick(true, false) {
        let escape = json!({"sql": ["DELETE FROM stock", "DO $$ BEGIN COMMIT; END $$"]});
        assert_failed(
            db.step("execute", escape).await,
            "SQL_REJECTED",
            "transaction",
        );
        // An error at COMMIT is no unknown outcome.
        db.sql("ALTER TABLE stock ADD other int UNIQUE DEFERRABLE INITIALLY DEFERRED");
        let deferred = json!({"sql": "UPDATE stock SET other = 1, amount = 0"});
        assert_failed(
            db.step("execute", deferred).await,
            "SQL_REJECTED",
            "duplicate",
        );
    }
    assert_eq!(
        db.sql("SELECT id, amount FROM stock ORDER BY id"),
        "1\t6\n2\t6"
    );
}

pub async fn write_keeps_other_columns_and_rows(db: &Database) {
    let odd = db.pick(r#""a""`b""#, r#"`a"``b`"#);
    db.sql(&format!("CREATE TABLE people (id int PRIMARY KEY, mail varchar(9) NOT NULL UNIQUE, {odd} int DEFAULT 7)"));
    let write = async |key: &str, rows| {
        db.step(
            "write",
            json!({"table": "people", "key": [key], "rows": rows}),
        )
        .await
    };
    let rows = json!([
        {"id": 1, "mail": "x"}, {"id": 1, "mail": "a"}, {"id": 2, "mail": "b"},
        {"id": 2, "a\"`b": 8}, {"id": 2},
    ]);
    for _ in 0..2 {
        assert_eq!(write("id", rows.clone()).await, Ok(json!({"count": 5})));
    }
    assert_eq!(
        write("mail", json!({"mail": "a", "a\"`b": null})).await,
        Ok(json!({"count": 1}))
    );
    assert_failed(
        write(
            "id",
            json!([{"id": 4, "mail": "d"}, {"id": 3, "mail": "a"}]),
        )
        .await,
        "SQL_REJECTED",
        "unique",
    );
    assert_failed(write("id", json!({"id": 3})).await, "SQL_REJECTED", "mail");
    assert_failed(
        write("id", json!({"id": 3, "mail": "far too long"})).await,
        "SQL_REJECTED",
        "too long",
    );
    assert!(write("id", json!({"id": 3.5, "mail": "c"})).await.is_err());
    assert_failed(
        write("id", json!({"id": 3, "male": "c"})).await,
        "FIELD_INVALID",
        "`male`",
    );
    assert_failed(
        write("id", json!({"mail": "c"})).await,
        "FIELD_INVALID",
        "`id`",
    );
    assert_failed(
        write("a\"`b", json!({"a\"`b": 8, "id": 3, "mail": "c"})).await,
        "FIELD_INVALID",
        "unique index",
    );
    if db.pick(true, false) {
        db.sql("CREATE RULE swallow AS ON INSERT TO people DO INSTEAD NOTHING");
        let swallowed = db
            .step(
                "write",
                json!({"table": "people", "rows": {"id": 3, "mail": "c"}}),
            )
            .await;
        assert_failed(
            swallowed,
            "SQL_COUNT_DIFFERS",
            "0 written rows instead of 1",
        );
    }
    assert_eq!(
        db.sql("SELECT * FROM people ORDER BY id"),
        "1\ta\tNULL\n2\tb\t8"
    );
}

pub async fn write_takes_pages_of_text_in_few_round_trips(db: &Database) {
    db.sql("CREATE TABLE csv (id bigint PRIMARY KEY, total decimal(9,2), day date, paid boolean, note text)");
    let row = |id: u64| {
        let day = if id == 0 { "" } else { "2026-12-01" };
        json!({"id": (id + (1 << 60)).to_string(), "total": "0.10", "day": day, "paid": "true", "note": ""})
    };
    let (cutter, endpoint) = db.cutter();
    for (ids, key) in [(0..1_000, Value::Null), (500..1_500, json!(["id"]))] {
        let fields = json!({"table": "csv", "key": key, "rows": ids.map(row).collect::<Value>()});
        assert_eq!(
            db.run(&call(&endpoint, "write", fields))
                .await
                .unwrap()
                .body,
            json!({"count": 1_000})
        );
    }
    assert!(cutter.round_trips() < 60, "{}", cutter.round_trips());
    assert_eq!(
        db.sql("SELECT COUNT(*), SUM(total), COUNT(day), COUNT(note) FROM csv WHERE paid"),
        "1500\t150.00\t1499\t1500"
    );
    let wrong = json!({"table": "csv", "rows": {"id": "1", "total": "1,50"}});
    assert_failed(db.step("write", wrong).await, "SQL_REJECTED", "");
}

pub async fn zero_is_a_key_like_any_other(db: &Database) {
    db.sql(&format!(
        "CREATE TABLE counted (id {} PRIMARY KEY, n int)",
        db.pick("serial", "int AUTO_INCREMENT")
    ));
    for n in 1..=2 {
        let fields = json!({"table": "counted", "key": ["id"], "rows": {"id": 0, "n": n}});
        db.step("write", fields).await.unwrap();
    }
    assert_eq!(db.sql("SELECT id, n FROM counted"), "0\t2");
}

pub async fn write_keeps_the_row_with_the_higher_version(db: &Database) {
    db.sql(&format!(
        "CREATE TABLE copies (id int PRIMARY KEY, at {} NULL, name varchar(9), tags json)",
        db.pick("timestamptz(0)", "TIMESTAMP")
    ));
    db.sql("INSERT INTO copies (id, name) VALUES (2, 'no time')");
    let write = async |version: &str, rows| {
        let fields = json!({"table": "copies", "key": ["id"], "version": version, "rows": rows});
        db.step("write", fields).await
    };
    let row = |id: u32, second: &str, name: &str| json!({"at": format!("2026-12-01T10:00:{second}Z"), "id": id, "name": name, "tags": [name]});
    let names = || db.sql("SELECT name FROM copies ORDER BY id");
    let rows = json!([
        row(1, "20", "new"),
        row(1, "10", "old"),
        row(2, "10", "first")
    ]);
    assert_eq!(write("at", rows).await, Ok(json!({"count": 3})));
    assert_eq!(
        write("at", row(1, "19", "redriven")).await,
        Ok(json!({"count": 1}))
    );
    assert_eq!(names(), "new\nfirst");
    // The column rounds the first time up, beyond the second one.
    for (second, name) in [("30.6", "rounded"), ("30.8", "later")] {
        write("at", row(1, second, name)).await.unwrap();
    }
    assert_eq!(names(), "later\nfirst");
    assert_failed(
        write("name", row(1, "40", "z")).await,
        "FIELD_INVALID",
        "times or of numbers",
    );
    assert_failed(
        write("at", json!({"id": 1, "at": ""})).await,
        "FIELD_INVALID",
        "`at` of `version`",
    );
    assert_failed(
        write("on", json!({"id": 1, "on": 1})).await,
        "FIELD_INVALID",
        "no column `on`",
    );
}

pub async fn offset_becomes_utc_in_a_column_without_a_zone(db: &Database) {
    db.sql(&format!(
        "CREATE TABLE moments (at {})",
        db.pick("timestamp", "DATETIME")
    ));
    let rows = [
        "10:00:00+02:00",
        "10:00:00+0200",
        "07:30:00-0030",
        "08:00:00Z",
        "08:00:00",
    ]
    .map(|time| json!({"at": format!("2026-12-01T{time}")}));
    db.step("write", json!({"table": "moments", "rows": rows}))
        .await
        .unwrap();
    assert_eq!(
        db.sql("SELECT DISTINCT at FROM moments"),
        "2026-12-01 08:00:00"
    );
}

pub async fn postgres_stores_the_written_day_in_a_date_column(db: &Database) {
    db.sql("CREATE TABLE written_days (at date)");
    let rows = ["23:30:00-05:00", "00:00:00+01:00"]
        .map(|time| json!({"at": format!("2026-02-01T{time}")}));
    db.step("write", json!({"table": "written_days", "rows": rows}))
        .await
        .unwrap();
    assert_eq!(db.sql("SELECT DISTINCT at FROM written_days"), "2026-02-01");
}

pub async fn list_is_stored_as_text_but_not_compared_with_one(db: &Database) {
    db.sql("CREATE TABLE kept (name varchar(20), tags text)");
    let run = |sql: &str| {
        db.step(
            "execute",
            json!({"sql": sql, "parameters": {"list": [1, 2]}}),
        )
    };
    run("INSERT INTO kept VALUES ('1', :list)").await.unwrap();
    run("UPDATE kept SET name = '2', tags = :list")
        .await
        .unwrap();
    let delete = "DELETE FROM kept WHERE name <> :list";
    assert_failed(run(delete).await, "FIELD_INVALID", "the list `:list`");
    for condition in db.pick(
        [
            "strpos(name, :list) = 0",
            "name <> (SELECT :list FROM kept)",
        ],
        ["name <> IF(true, :list, '')", "FIELD(name, :list) = 0"],
    ) {
        let delete = format!("DELETE FROM kept WHERE {condition}");
        assert_failed(run(&delete).await, "FIELD_INVALID", "the list `:list`");
    }
    if db.pick(true, false) {
        for value in ["ARRAY[1, 2]", "'[1, 2]'::jsonb", "int4range(1, 3)"] {
            run(&delete.replace("name", value)).await.unwrap();
        }
        db.sql("CREATE EXTENSION citext; ALTER TABLE kept ALTER name TYPE citext");
        assert_failed(run(delete).await, "FIELD_INVALID", "the list `:list`");
    }
    assert_eq!(db.sql("SELECT tags FROM kept").trim(), "[1,2]");
}

pub async fn postgres_commits_to_its_disk(db: &Database) {
    let fields = json!({"sql": "SELECT current_setting('synchronous_commit') AS mode"});
    db.sql("ALTER ROLE tidemill SET synchronous_commit = off");
    let result = db.step("execute", fields).await.unwrap();
    assert_eq!(result["rows"][0]["mode"], "local");
}
