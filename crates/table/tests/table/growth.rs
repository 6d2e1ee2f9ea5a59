//! Small files whose rows would fill a disk.

use serde_json::{Value, json};
use tidemill_connector::{Connector, Fault};
use tidemill_table::Table;
use tidemill_types::limits::{TABLE_GROWTH_FREE_BYTES, TABLE_ROW_OVERHEAD_BYTES};

use crate::store::{Store, all_pages, assert_fault, call, file_call, gzip, run, workbook};

const REASON: &str = "200 times the size of the file";

fn long_name(rows: usize) -> String {
    "x".repeat(32_000) + &"\n1".repeat(rows)
}

async fn first_page(file: Vec<u8>) -> Result<(), Fault> {
    let mut call = call("read", json!({"delimiter": ","}));
    call.attachments.insert("payload".to_owned(), file.into());
    run(&call).await.map(drop)
}

#[tokio::test]
async fn small_file_with_huge_rows_fails_before_its_first_page() {
    let names: Vec<_> = (0..300).map(|number| format!("{number:0>90}")).collect();
    let empty_cells = names.join(",") + &format!("\n1{}", ",".repeat(299)).repeat(1000);
    let cell = |name: &String| format!(r#"<c t="str"><v>{name}</v></c>"#);
    let header: String = names.iter().map(cell).collect();
    let sparse = format!("<row>{header}</row>") + &"<row><c><v>1</v></c></row>".repeat(1000);
    let shared = format!("<sst><si><t>{}</t></si></sst>", "x".repeat(30_000));
    let uses = r#"<row><c t="s"><v>0</v></c></row>"#.repeat(400);
    for file in [
        long_name(99_000).into_bytes(),
        gzip(long_name(99_000).as_bytes()),
        gzip(empty_cells.as_bytes()),
        gzip("{}\n".repeat(99_000).as_bytes()),
        workbook(&sparse, &[]),
        workbook(&uses, &[("xl/sharedStrings.xml", &shared)]),
    ] {
        assert_fault(first_page(file).await, "TABLE_TOO_LARGE", REASON);
    }
}

#[tokio::test]
async fn rows_of_a_tiny_file_may_have_the_free_size() {
    let row_bytes = r#"{"a":"1"},"#.len() as u64 + TABLE_ROW_OVERHEAD_BYTES;
    let rows = (TABLE_GROWTH_FREE_BYTES / row_bytes) as usize;
    let plain = |rows| format!("a{}", "\n1".repeat(rows)).into_bytes();
    assert_eq!(first_page(gzip(&plain(rows))).await, Ok(()));
    assert_fault(
        first_page(gzip(&plain(rows + 1))).await,
        "TABLE_TOO_LARGE",
        REASON,
    );
    // The same rows are in proportion to a file that is not packed.
    assert_eq!(first_page(plain(rows + 1)).await, Ok(()));
}

#[tokio::test]
async fn pages_of_a_plain_file_count_together() {
    let table = Table::new(Store::new(long_name(1000), usize::MAX));
    let mut call = file_call("a.csv", json!({})).await;
    call.page = table.run(&call).await.unwrap().next;
    let all = all_pages(&table, call.clone()).await;
    assert_fault(all.map(drop), "TABLE_TOO_LARGE", REASON);
    // The position of an older release still works.
    let position = call.page.as_mut().and_then(|next| next.get_mut("position"));
    let position = position.and_then(Value::as_object_mut).unwrap();
    assert!(position.remove("total_bytes").is_some());
    assert!(table.run(&call).await.is_ok());
}
