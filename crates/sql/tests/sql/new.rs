use std::{cell::Cell, time::Duration};

use futures::future::join_all;
use serde_json::{Value, json};
use tidemill_connector::{Call, Fault};
use tidemill_types::limits::{CONNECTOR_PAGE_ITEMS_MAX, NEW_ITEMS_MAX, SQL_PLACE_BYTES_MAX};

use crate::database::{Database, assert_failed};

/// Runs all pages of one execution as the step would, and returns the column `n` of their rows.
async fn execution(db: &Database, call: &mut Call) -> Result<Vec<u64>, Fault> {
    let mut numbers = Vec::new();
    loop {
        let reply = db.run(call).await?;
        let rows = reply.body.as_array().unwrap();
        assert!(
            rows.len() <= CONNECTOR_PAGE_ITEMS_MAX
                && reply.body.to_string().len() <= call.bytes_max
        );
        numbers.extend(rows.iter().map(|row| row["n"].as_u64().unwrap()));
        call.place = reply.place.or(call.place.take());
        call.page = reply.next;
        if call.page.is_none() {
            return Ok(numbers);
        }
    }
}

fn reader(db: &Database, table: &str, new: Value) -> Call {
    let sql = format!("SELECT * FROM {table} WHERE n > :least -- a comment");
    db.call(
        "query",
        json!({"sql": sql, "parameters": {"least": 0}, "decimals": "text", "new": new}),
    )
}

fn instant(db: &Database) -> &'static str {
    db.pick("timestamptz", "TIMESTAMP(6) NULL")
}

pub async fn pages_continue_at_exact_places(db: &Database) {
    // Seven rows share each microsecond, and floats cannot tell the ids apart.
    let time = db.pick(
        "timestamptz '2020-01-01 00:00Z' + seq / 7 * interval '1 microsecond'",
        "TIMESTAMP '2020-01-01 02:00:00' + INTERVAL (seq DIV 7) MICROSECOND",
    );
    db.sql(&format!(
        "CREATE TABLE orders (n int, at {}, id bigint); CREATE INDEX place ON orders (at, id); \
         INSERT INTO orders SELECT seq, {time}, 4611686018427387904 + seq FROM {}",
        instant(db),
        db.numbers(NEW_ITEMS_MAX + 50)
    ));
    let mut call = reader(db, "orders", json!({"by": ["at", "id"], "from": "start"}));
    assert_eq!(execution(db, &mut call).await, Ok((1..=10_000).collect()));
    assert_eq!(
        call.place,
        Some(json!([
            "2020-01-01T00:00:00.001428Z",
            "4611686018427397904"
        ]))
    );
    call.bytes_max = 500;
    assert_eq!(
        execution(db, &mut call).await,
        Ok((10_001..=10_050).collect())
    );
    assert_eq!(execution(db, &mut call).await, Ok(vec![]));

    call.place = Some(json!("2020-01-01T01:00:00.001435+01:00"));
    assert_eq!(
        execution(db, &mut call).await,
        Ok((10_045..=10_050).collect())
    );
    call.place = Some(json!("2020-01-01"));
    assert_eq!(db.run(&call).await.unwrap().body[0]["n"], 1);
    for wrong in [
        json!("yesterday"),
        json!("2100-01-01"),
        json!(["2020-01-01", "x"]),
        json!(["2020-01-01", 1, 2]),
        json!({}),
    ] {
        call.place = Some(wrong);
        assert_failed(db.run(&call).await, "PLACE_INVALID", "flow place");
    }
    let mut call = reader(
        db,
        "orders",
        json!({"by": ["n"], "lag": "0s", "from": 10_048}),
    );
    assert_eq!(execution(db, &mut call).await, Ok(vec![10_049, 10_050]));
}

pub async fn unsafe_orders_are_rejected(db: &Database) {
    let read = async |table, by: Value| {
        execution(
            db,
            &mut reader(db, table, json!({"by": by, "lag": "0s", "from": "start"})),
        )
        .await
    };
    let limited = json!({"sql": "SELECT * FROM orders LIMIT 5", "new": {"by": ["id"], "lag": "0s", "from": "start"}});
    assert_failed(db.step("query", limited).await, "FIELD_INVALID", "LIMIT");
    let by_id = reader(db, "orders", json!({"by": ["id"], "from": "start"}));
    assert_failed(db.run(&by_id).await, "FIELD_INVALID", "lag: 0s");
    assert_failed(
        read("orders", json!(["nothing"])).await,
        "FIELD_INVALID",
        "`nothing`",
    );
    assert_failed(
        read("orders", json!(["at"])).await,
        "SQL_ORDER_INVALID",
        "unique column",
    );

    db.sql("CREATE TABLE gaps (n int, a int, b int, note text); INSERT INTO gaps VALUES (1, 1, 1, 'a')");
    let mut call = reader(
        db,
        "gaps",
        json!({"by": ["a", "b"], "lag": "0s", "from": "start"}),
    );
    assert_eq!(execution(db, &mut call).await, Ok(vec![1]));
    db.sql("INSERT INTO gaps VALUES (2, 1, NULL, 'b')");
    assert_failed(db.run(&call).await, "SQL_ORDER_INVALID", "`b`");
    db.sql(&format!(
        "UPDATE gaps SET a = NULL, b = 2, note = REPEAT('x', {SQL_PLACE_BYTES_MAX}) WHERE n = 2"
    ));
    assert_failed(db.run(&call).await, "SQL_ORDER_INVALID", "`a`");
    assert_failed(
        read("gaps", json!(["note"])).await,
        "SQL_TOO_LARGE",
        "new.by",
    );
}

pub async fn texts_and_decimals_are_exact_places(db: &Database) {
    db.sql(&format!(
        "CREATE TABLE prices (n int, price decimal(8, 2), name varchar(20)); \
         INSERT INTO prices SELECT seq, 1.5, CONCAT('a', 100 + seq) FROM {}",
        db.numbers(30)
    ));
    let new = json!({"by": ["price", "name"], "lag": "0s", "from": "start"});
    let mut call = reader(db, "prices", new);
    call.bytes_max = 200;
    assert_eq!(execution(db, &mut call).await, Ok((1..=30).collect()));
    assert_eq!(execution(db, &mut call).await, Ok(vec![]));
}

pub async fn mariadb_reads_zero_dates_once(db: &Database) {
    for kind in ["DATE", "DATETIME"] {
        db.sql(&format!(
            "CREATE OR REPLACE TABLE zeros (n int, a int, due {kind} NOT NULL); \
             INSERT INTO zeros SELECT seq, 1, '0000-00-00' FROM seq_1_to_20"
        ));
        let new = json!({"by": ["a", "due", "n"], "lag": "0s", "from": "start"});
        let mut call = reader(db, "zeros", new);
        assert_eq!(execution(db, &mut call).await, Ok((1..=20).collect()));
        assert_eq!(execution(db, &mut call).await, Ok(vec![]));
        db.sql("INSERT INTO zeros SELECT seq, 1, IF(seq <= 30, '0000-00-00', '2020-01-01') FROM seq_21_to_40");
        call.bytes_max = 200;
        assert_eq!(execution(db, &mut call).await, Ok((21..=40).collect()));
    }
}

pub async fn mariadb_rejects_a_place_that_differs_from_its_row(db: &Database) {
    let codes = |rows: &str| {
        db.sql(&format!(
            "CREATE OR REPLACE TABLE codes (n int, a int DEFAULT 1, code varchar(9) CHARSET cp932); \
             INSERT INTO codes (n, code) VALUES {rows}"
        ));
    };
    let from = |from: &str| {
        let new = json!({"by": ["a", "code"], "lag": "0s", "from": from});
        reader(db, "codes", new)
    };
    // 0xFA4A comes back as 0x8754, which sorts before it. 0xED40 comes back as 0xFA5C, which sorts after it.
    for rows in [
        "(1, 'a'), (2, 0xFA4A)",
        "(1, 'a'), (2, 0xED40)",
        "(1, 0x8754), (2, 0xFA4A)",
    ] {
        codes(rows);
        for call in [from("start"), from("now")] {
            assert_failed(db.run(&call).await, "SQL_ORDER_INVALID", "`code`");
        }
    }
    // A page of one row would give the place of the third row, and skip the second.
    codes("(1, 0xED40), (2, 0xEE40), (3, 0xFA5C)");
    let mut call = from("start");
    call.bytes_max = 40;
    assert_failed(db.run(&call).await, "SQL_ORDER_INVALID", "`code`");
    // Inside a page, such values do no harm.
    let mut call = from("start");
    assert_eq!(execution(db, &mut call).await, Ok(vec![1, 2, 3]));
    assert_eq!(execution(db, &mut call).await, Ok(vec![]));
}

pub async fn from_now_stores_a_place_and_lag_holds_rows_back(db: &Database) {
    db.sql(&format!(
        "CREATE TABLE visits (n int, at {})",
        db.pick("timestamp", "DATETIME")
    ));
    let insert = |n, minutes| {
        let tokyo = db.pick(
            "now() AT TIME ZONE 'Asia/Tokyo'",
            "UTC_TIMESTAMP() + INTERVAL 9 HOUR",
        );
        db.sql(&format!(
            "INSERT INTO visits VALUES ({n}, {tokyo} - INTERVAL '{minutes}' MINUTE)"
        ));
    };
    let without_zone = reader(db, "visits", json!({"by": ["at", "n"], "from": "now"}));
    assert_failed(db.run(&without_zone).await, "FIELD_INVALID", "new.zone");
    let new = json!({"by": ["at", "n"], "lag": "10m", "zone": "Asia/Tokyo", "from": "now"});
    let (mut first, mut second) = (reader(db, "visits", new.clone()), reader(db, "visits", new));
    assert_eq!(execution(db, &mut first).await, Ok(vec![]));
    assert_eq!(first.place, Some(json!([])));
    insert(1, 30);
    assert_eq!(execution(db, &mut second).await, Ok(vec![]));
    insert(2, 20);
    insert(3, 1);
    assert_eq!(execution(db, &mut first).await, Ok(vec![1, 2]));
    assert_eq!(execution(db, &mut second).await, Ok(vec![2]));
}

pub async fn long_transactions_lose_no_row(db: &Database) {
    db.sql(&format!(
        "CREATE TABLE events (n int PRIMARY KEY, at {})",
        instant(db)
    ));
    let sql = [
        "INSERT INTO events VALUES (:n, CURRENT_TIMESTAMP(6))",
        db.pick("SELECT pg_sleep(:s)", "SELECT SLEEP(:s)"),
    ];
    let writers_left = Cell::new(4);
    let writers = join_all((0..4).map(async |writer| {
        for index in 0..100 {
            let seconds = if index == writer * 33 { 1.5 } else { 0.01 };
            let fields =
                json!({"sql": sql, "parameters": {"n": writer * 100 + index + 1, "s": seconds}});
            db.step("execute", fields).await.unwrap();
        }
        writers_left.set(writers_left.get() - 1);
    }));
    let mut call = reader(
        db,
        "events",
        json!({"by": ["at", "n"], "lag": "4s", "from": "start"}),
    );
    let mut seen = Vec::new();
    let reading = tokio::time::timeout(Duration::from_secs(60), async {
        while writers_left.get() > 0 || seen.len() < 400 {
            seen.extend(execution(db, &mut call).await.unwrap());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let _ = tokio::join!(writers, reading);
    seen.sort_unstable();
    assert_eq!(seen, (1..=400).collect::<Vec<_>>());
}
