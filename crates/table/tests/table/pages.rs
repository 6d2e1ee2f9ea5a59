//! Reads files in pages.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};
use tidemill_connector::{Call, Connector, Verdict};
use tidemill_table::Table;
use tidemill_types::{
    FlowId, PartitionId, TenantId,
    limits::{CONNECTOR_PAGE_ITEMS_MAX, TABLE_UNPACKING_MAX},
    sharing::Tier,
};
use tokio::{runtime::Builder, task::yield_now, time::timeout};

use crate::store::{Store, all_pages, assert_fault, call, file_call, gzip, run};

fn numbers(count: usize) -> String {
    (0..count).fold("n,m\n".to_owned(), |file, number| {
        file + &format!("{number},x\n")
    })
}

#[tokio::test]
async fn page_of_a_large_file_fetches_only_its_own_piece() {
    let store = Store::new(numbers(2500) + &"0,x\n".repeat(5_000_000), usize::MAX);
    let table = Table::new(Arc::clone(&store));
    let mut call = file_call("a.csv", json!({})).await;
    for first in ["0", "1000", "2000"] {
        let reply = table.run(&call).await.unwrap().parsed().unwrap();
        assert_eq!(
            reply.body.as_array().unwrap().len(),
            CONNECTOR_PAGE_ITEMS_MAX
        );
        assert_eq!(reply.body[0]["n"], first);
        assert_eq!(store.sent_bytes.swap(0, Relaxed), 128 * 1024);
        call.page = reply.next;
    }
}

#[tokio::test]
async fn empty_lines_after_a_full_page_make_no_further_page() {
    let table = Table::new(Store::new(
        numbers(CONNECTOR_PAGE_ITEMS_MAX) + "\n,\n",
        usize::MAX,
    ));
    assert_eq!(
        table
            .run(&file_call("a.csv", json!({})).await)
            .await
            .unwrap()
            .next,
        None
    );
}

#[tokio::test]
async fn error_on_a_later_page_names_the_line_of_the_file() {
    let table = Table::new(Store::new(numbers(2500) + "cut", usize::MAX));
    let mut call = file_call("a.csv", json!({})).await;
    assert_fault(
        all_pages(&table, call.clone()).await,
        "TABLE_INVALID",
        "line 2502,",
    );
    call.bytes_max = 10;
    assert_fault(
        table.run(&call).await,
        "TABLE_TOO_LARGE",
        "line 2: the row is larger than a message",
    );
}

#[tokio::test]
async fn file_that_changes_between_pages_fails_for_good() {
    for file in [numbers(1500).into_bytes(), gzip(numbers(1500).as_bytes())] {
        let store = Store::new(file, usize::MAX);
        let table = Table::new(Arc::clone(&store));
        let mut call = file_call("a", json!({})).await;
        call.page = table.run(&call).await.unwrap().next;
        store.file.lock().unwrap().1 += 1;
        let fault = table.run(&call).await.unwrap_err();
        assert_eq!(
            (fault.code, fault.verdict),
            ("TABLE_CHANGED", Verdict::Failed)
        );
    }
}

#[tokio::test]
async fn only_the_listed_version_is_read() {
    let store = Store::new(numbers(2500), usize::MAX);
    let table = Table::new(Arc::clone(&store));
    let mut call = file_call("a", json!({"ifUnchanged": "v0"})).await;
    let next = table.run(&call).await.unwrap().next;
    store.file.lock().unwrap().1 += 1;
    assert_fault(table.run(&call).await, "FILE_REPLACED", "\"v1\"");
    call.page = next;
    assert_fault(table.run(&call).await, "TABLE_CHANGED", "earlier pages");
}

#[tokio::test]
async fn replaced_file_with_the_same_size_and_version_is_noticed() {
    let store = Store::new(numbers(2500), usize::MAX);
    let table = Table::new(Arc::clone(&store));
    let mut call = file_call("a", json!({})).await;
    call.page = table.run(&call).await.unwrap().next;
    store.file.lock().unwrap().0 = numbers(2500).replace("2499,x", "2499,y").into();
    assert_eq!(table.run(&call).await.unwrap_err().code, "TABLE_CHANGED");
    // The position of an older release still works.
    let position = call.page.as_mut().and_then(Value::as_object_mut);
    position.unwrap().remove("overlap");
    assert!(table.run(&call).await.is_ok());
}

#[tokio::test]
async fn packed_file_is_fetched_once_for_all_its_pages() {
    let file = gzip(numbers(3500).as_bytes());
    let store = Store::new(file.clone(), usize::MAX);
    let rows = all_pages(
        &Table::new(Arc::clone(&store)),
        file_call("a", json!({})).await,
    )
    .await
    .unwrap();
    assert_eq!(rows.as_array().unwrap().len(), 3500);
    // Each further page asks for one byte, to learn the version.
    assert_eq!(store.sent_bytes.load(Relaxed), file.len() + 3);
}

#[tokio::test]
async fn silent_store_ends_with_the_timeout() {
    let mut call = file_call("stuck.csv", json!({})).await;
    call.timeout = Duration::from_millis(20);
    let fault = Table::new(Store::new(numbers(9), 8))
        .run(&call)
        .await
        .unwrap_err();
    assert_eq!(
        (fault.code, fault.verdict),
        ("TABLE_TIMEOUT", Verdict::Retry)
    );
}

#[tokio::test]
async fn slow_servers_leave_room_for_the_packed_files_of_others() {
    let small = gzip(numbers(1).as_bytes());
    let mut large = small.clone();
    large.resize(10_000_000, 0);
    let store = Store::new(large, 8);
    let table = Arc::new(Table::new(Arc::clone(&store)));
    let call_of = async |tenant, flow, path| Call {
        tier: Tier::production(TenantId(tenant)),
        flow: FlowId::new(0, PartitionId(1), flow),
        ..file_call(path, json!({})).await
    };
    // The first flow leaves a place for large files to another flow, and their tenant leaves one to another tenant.
    for (tenant, flow, free) in [(5, 1, 2), (5, 2, 1), (6, 3, 0)] {
        let fetched = TABLE_UNPACKING_MAX - free;
        for _ in 0..3 * TABLE_UNPACKING_MAX {
            let (table, call) = (Arc::clone(&table), call_of(tenant, flow, "stuck").await);
            tokio::spawn(async move { table.run(&call).await });
        }
        while store.stuck.load(Relaxed) < fetched {
            yield_now().await;
        }
        assert_eq!(store.stuck.load(Relaxed), fetched);
    }
    *store.file.lock().unwrap() = (small.into(), 1);
    let other = call_of(7, 4, "a").await;
    let read = timeout(Duration::from_secs(60), table.run(&other)).await;
    assert!(read.unwrap().is_ok());
}

#[tokio::test]
async fn more_large_packed_tables_than_places_are_read_one_after_the_other() {
    let file = gzip(numbers(1_000_000).as_bytes());
    let table = Arc::new(Table::new(Store::new(file, usize::MAX)));
    let mut steps = tokio::task::JoinSet::new();
    for _ in 0..3 * TABLE_UNPACKING_MAX {
        let (table, mut call) = (Arc::clone(&table), file_call("a.csv.gz", json!({})).await);
        call.timeout = Duration::from_secs(120);
        steps.spawn(async move {
            call.page = table.run(&call).await.unwrap().next;
            table.run(&call).await.unwrap().next.is_some()
        });
    }
    assert!(steps.join_all().await.into_iter().all(|has_next| has_next));
}

const TEXT: &str = "[a0 ,;|\t\"'\r\n=<&\u{feff}üĊ∉😀]{0,6}";

/// Reads each page with a new `Table`, as another machine would after a crash.
async fn read_anywhere(
    file: Vec<u8>,
    format: &str,
    piece_bytes: usize,
    bytes_max: usize,
) -> Vec<Value> {
    let store = Store::new(file, piece_bytes);
    let mut call = file_call("a", json!({"format": format})).await;
    call.bytes_max = bytes_max;
    let mut rows = Vec::new();
    loop {
        let reply = Table::new(Arc::clone(&store)).run(&call).await.unwrap();
        let reply = reply.parsed().unwrap();
        assert!(reply.body.to_string().len() <= bytes_max);
        rows.extend_from_slice(reply.body.as_array().unwrap());
        call.page = reply.next;
        if call.page.is_none() {
            return rows;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn written_rows_come_back_once_whatever_the_pieces_and_pages(
        names in proptest::collection::btree_set(TEXT.prop_filter("empty", |name| !name.is_empty()), 1..4),
        cells in vec(vec(TEXT, 3), 0..12),
        mut fields in select(vec![
            json!({"format": "csv"}),
            json!({"format": "csv", "delimiter": ";", "charset": "utf-16le"}),
            json!({"format": "csv", "delimiter": "\t", "charset": "utf-16be"}),
            json!({"format": "jsonl"}),
            json!({"format": "xlsx"}),
        ]),
        is_packed: bool,
        piece_bytes in 1..60_usize,
        bytes_max in 200..500_usize,
    ) {
        let format = fields["format"].as_str().unwrap().to_owned();
        // Excel has no empty texts.
        let value = |cell: String| if cell.is_empty() && format == "xlsx" { "-".to_owned() } else { cell };
        let row = |cells: Vec<String>| names.iter().cloned().zip(cells.into_iter().map(value)).collect();
        let rows: Vec<Value> = cells.into_iter().map(row).collect();
        fields["rows"] = json!(rows);
        let back = Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let file = run(&call("write", fields)).await.unwrap().attachments["payload"].to_vec();
            read_anywhere(if is_packed { gzip(&file) } else { file }, &format, piece_bytes, bytes_max).await
        });
        prop_assert_eq!(back, rows);
    }

    #[test]
    fn csv_of_another_writer_is_read(cells in vec((TEXT, TEXT), 0..12), piece_bytes in 1..60_usize) {
        let mut writer = csv::Writer::from_writer(Vec::new());
        writer.write_record(["a", "b", "c"]).unwrap();
        for (a, c) in &cells {
            writer.write_record([a, "x", c]).unwrap();
        }
        let reading = read_anywhere(writer.into_inner().unwrap(), "csv", piece_bytes, 200);
        let back = Builder::new_current_thread().enable_all().build().unwrap().block_on(reading);
        let rows: Vec<_> = cells.iter().map(|(a, c)| json!({"a": a, "b": "x", "c": c})).collect();
        prop_assert_eq!(back, rows);
    }

    #[test]
    fn garbage_never_panics_and_does_not_depend_on_pieces(
        file in vec(select(b"\"\",,;\r\n\na1{}\xff\xfe\0".to_vec()), 0..24),
        charset in select(vec!["utf-8", "utf-16le", "windows-1252"]),
    ) {
        let reading = crate::store::read("a.csv", file, json!({"charset": charset}));
        let result = Builder::new_current_thread().enable_all().build().unwrap().block_on(reading);
        prop_assert!(!result.is_err_and(|fault| fault.message.contains("crashed")));
    }
}

#[tokio::test]
async fn page_stays_text_until_its_step_has_a_thread() {
    let table = Table::new(Store::new("{\"a\": [{}]}\n{\"a\": 2}\n", usize::MAX));
    let call = file_call("a.jsonl", json!({})).await;
    let reply = table.run(&call).await.unwrap();
    assert_eq!(reply.text.as_deref(), Some(r#"[{"a":[{}]},{"a":2}]"#));
    assert!(reply.body.is_null());
}
