//! Tests that need no database: their servers send prepared bytes.

use std::time::Duration;

use serde_json::json;
use tidemill_connector::{Connector as _, Endpoint};
use tidemill_sql::Sql;
use tidemill_types::limits::{
    SQL_COLUMN_NAMES_BYTES_MAX, SQL_IDLE_MS_MAX, SQL_IDLE_SOCKETS_MAX, SQL_KEY_COLUMNS_MAX,
    SQL_ROWS_MAX, SQL_STATEMENTS_MAX,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    sync::watch,
};

use crate::database::{assert_failed, call, endpoint, login};

/// Starts a server that sends these bytes to each client. The receiver counts the sockets that clients have closed.
async fn server(scheme: &str, bytes: Vec<u8>) -> (Endpoint, watch::Receiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("{scheme}://{}/shop", listener.local_addr().unwrap());
    let (closed, count) = watch::channel(0);
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let (bytes, closed) = (bytes.clone(), closed.clone());
            tokio::spawn(async move {
                let _ = socket.write_all(&bytes).await;
                let _ = socket.read_to_end(&mut Vec::new()).await;
                closed.send_modify(|count| *count += 1);
            });
        }
    });
    (endpoint(&url, None).await, count)
}

fn packet(body: &[u8]) -> Vec<u8> {
    [&u32::try_from(body.len()).unwrap().to_le_bytes(), body].concat()
}

#[tokio::test]
async fn refused_session_does_not_look_like_a_rejected_statement() {
    // MySQL has blocked the host.
    let (endpoint, _) = server("mysql", packet(b"\xff\x69\x04blocked")).await;
    let call = call(&endpoint, "execute", json!({"sql": "DELETE FROM t"}));
    let fault = Sql::default().run(&call).await.unwrap_err();
    assert_eq!(fault.code, "CONNECTION_INVALID", "{fault:?}");
}

#[tokio::test]
async fn refused_login_does_not_show_the_password() {
    let (mut endpoint, _) = server("mysql", packet(b"\xff\x15\x04wrong: correct horse")).await;
    endpoint.login = login("ada", "correct horse");
    let call = call(&endpoint, "query", json!({"sql": "SELECT 1"}));
    assert_failed(
        Sql::default().run(&call).await,
        "LOGIN_REFUSED",
        "wrong: ***",
    );
}

#[tokio::test]
async fn refused_login_does_not_show_the_beginning_of_a_long_password() {
    let password = "t0ken".repeat(300);
    let error = [b"\xff\x15\x04wrong: ".as_slice(), password.as_bytes()].concat();
    let (mut endpoint, _) = server("mysql", packet(&error)).await;
    endpoint.login = login("ada", &password);
    let call = call(&endpoint, "query", json!({"sql": "SELECT 1"}));
    assert_failed(Sql::default().run(&call).await, "LOGIN_REFUSED", "wrong: …");
}

#[tokio::test]
async fn hostile_server_cannot_take_memory_or_files() {
    let greeting = packet(&[b"\x0a8.0.0\0".as_slice(), &[1; 44]].concat());
    let prepared = [greeting, packet(&[0; 7]), packet(&[0; 12])].concat();
    let column = packet(&[[0; 6].as_slice(), &[12], &[0; 12]].concat());
    let columns = [
        packet(&[0xfe; 9]),
        column.repeat(SQL_COLUMN_NAMES_BYTES_MAX / 8 + 1),
    ]
    .concat();
    for (scheme, bytes, code, words) in [
        (
            "mysql",
            [&prepared[..], &packet(b"\xfb/etc/passwd")].concat(),
            "SQL_PROTOCOL",
            "local file",
        ),
        (
            "mysql",
            [prepared, columns].concat(),
            "SQL_TOO_LARGE",
            "columns",
        ),
        ("mysql", vec![0xff; 4], "SQL_TOO_LARGE", "message"),
        ("mysql", packet(b"\x0a8"), "SQL_PROTOCOL", "too short"),
        (
            "postgres",
            b"R\x7f\xff\xff\xff".to_vec(),
            "SQL_TOO_LARGE",
            "message",
        ),
        (
            "postgres",
            b"R\0\0\0\0".to_vec(),
            "SQL_PROTOCOL",
            "too short",
        ),
    ] {
        assert_failed(
            Sql::default().test(&server(scheme, bytes).await.0).await,
            code,
            words,
        );
    }
    let (endpoint, _) = server("postgres", b"SZ\0\0\0\x05I".to_vec()).await;
    let injected = Sql::default()
        .test(&Endpoint {
            is_plain: false,
            ..endpoint
        })
        .await;
    assert_failed(injected, "SQL_PROTOCOL", "before the TLS handshake");
}

#[tokio::test]
async fn idle_sockets_are_limited_in_number_and_time() {
    // The answers to the login, BEGIN, the description, the statement and DISCARD.
    let ready = b"Z\0\0\0\x05I".as_slice();
    let (endpoint, mut closed) = server(
        "postgres",
        [ready, ready, ready, b"C\0\0\0\x04", ready, ready].concat(),
    )
    .await;
    let sql = Sql::default();
    for id in 0..=SQL_IDLE_SOCKETS_MAX {
        let endpoint = Endpoint {
            id: id.to_string(),
            ..endpoint.clone()
        };
        sql.run(&call(&endpoint, "query", json!({"sql": "SELECT"})))
            .await
            .unwrap();
    }
    assert_eq!(*closed.wait_for(|count| *count > 0).await.unwrap(), 1);
    tokio::time::pause();
    tokio::time::advance(Duration::from_millis(SQL_IDLE_MS_MAX)).await;
    tokio::time::resume();
    let all = closed.wait_for(|count| *count == SQL_IDLE_SOCKETS_MAX + 1);
    tokio::time::timeout(Duration::from_secs(20), all)
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn fields_over_their_limits_are_rejected() {
    let endpoint = endpoint("postgres://127.0.0.1:1/shop", None).await;
    let columns = vec!["a"; SQL_KEY_COLUMNS_MAX + 1];
    for (function, fields, name) in [
        (
            "execute",
            json!({"sql": vec!["SELECT 1"; SQL_STATEMENTS_MAX + 1]}),
            "`sql`",
        ),
        (
            "write",
            json!({"table": "t", "rows": vec![json!({"a": 1}); SQL_ROWS_MAX + 1]}),
            "`rows`",
        ),
        (
            "write",
            json!({"table": "t", "key": columns, "rows": []}),
            "`key`",
        ),
        (
            "query",
            json!({"sql": "SELECT 1", "new": {"by": columns, "from": "now"}}),
            "`new.by`",
        ),
        (
            "query",
            json!({"sql": "SELECT 1", "new": {"by": ["a"]}}),
            "`from`",
        ),
    ] {
        assert_failed(
            Sql::default().run(&call(&endpoint, function, fields)).await,
            "FIELD_INVALID",
            name,
        );
    }
}

#[tokio::test]
async fn private_address_is_rejected_without_networks() {
    for url in ["postgres://10.1.2.3/shop", "mysql://10.1.2.3/shop"] {
        assert_failed(
            Sql::default().test(&endpoint(url, None).await).await,
            "ADDRESS_NOT_ALLOWED",
            "10.1.2.3",
        );
    }
}

#[tokio::test]
async fn hostile_server_cannot_cause_endless_work_in_the_login() {
    let message = |tag: u8, body: &[u8]| {
        [
            &[tag][..],
            &u32::try_from(body.len() + 4).unwrap().to_be_bytes(),
            body,
        ]
        .concat()
    };
    let refusal = |filler: usize| {
        let body = [
            &b"VFATAL\0C28000\0Mearly\0"[..],
            &b"x\0".repeat(filler),
            b"Mlate\0\0",
        ]
        .concat();
        message(b'E', &body)
    };
    let twice = [
        message(b'R', &[0, 0, 0, 3]),
        message(b'R', &[0, 0, 0, 10]),
        refusal(0),
    ]
    .concat();
    for (bytes, code, words) in [
        (twice, "SQL_PROTOCOL", "unexpected"),
        (refusal(1_000), "LOGIN_REFUSED", "early"),
    ] {
        assert_failed(
            Sql::default()
                .test(&server("postgres", bytes).await.0)
                .await,
            code,
            words,
        );
    }
}

#[tokio::test]
async fn server_that_does_not_read_cannot_pile_up_requests() {
    let greeting = packet(&[b"\x0a8.0.0\0".as_slice(), &[1; 44]].concat());
    let mysql = [greeting, packet(&[0; 12]).repeat(100)].concat();
    // The answers to the login, BEGIN, the description and the statements.
    let ready = b"Z\0\0\0\x05I".as_slice();
    let done = [b"C\0\0\0\x04", ready].concat().repeat(100);
    let postgres = [ready, ready, b"t\0\0\0\x0a\0\x01\0\0\0\x19", ready, &done].concat();
    for (scheme, bytes) in [("mysql", mysql), ("postgres", postgres)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}/shop", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(&bytes).await.unwrap();
            std::future::pending::<()>().await;
        });
        let fields = json!({"sql": "INSERT INTO t VALUES (:a)", "parameters": {"a": "a".repeat(2 << 20)}, "rows": vec![json!({}); 40]});
        let mut call = call(&endpoint(&url, None).await, "execute", fields);
        call.timeout = Duration::from_secs(2);
        let fault = Sql::default().run(&call).await.unwrap_err();
        assert_eq!(fault.code, "SQL_TIMEOUT", "{scheme}");
    }
}

#[tokio::test]
async fn other_tasks_run_while_statements_are_read() {
    let endpoint = endpoint("postgres://127.0.0.1:1/shop", None).await;
    let fields = json!({"sql": vec!["DELETE FROM t"; SQL_STATEMENTS_MAX], "rows": []});
    let call = call(&endpoint, "execute", fields);
    let other = tokio::spawn(async {});
    Sql::default().run(&call).await.unwrap();
    assert!(other.is_finished());
}

#[tokio::test]
async fn long_statement_is_bound_for_few_rows_at_a_time() {
    let (endpoint, _) = server("postgres", b"Z\0\0\0\x05I".repeat(10)).await;
    let sql = format!("DELETE FROM t WHERE a = :a -- {}", "x".repeat(60_000));
    // The last row would fail first if all rows were in one batch.
    let mut rows = vec![json!({"a": 1}); 100];
    rows.push(json!({}));
    let call = call(&endpoint, "execute", json!({"sql": sql, "rows": rows}));
    assert_failed(
        Sql::default().run(&call).await,
        "SQL_PROTOCOL",
        "skipped a statement",
    );
}
