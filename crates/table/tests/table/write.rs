//! Writes tables.

use bytes::Bytes;
use calamine::Reader;
use serde_json::{Value, json};
use tidemill_connector::Fault;

use crate::store::{assert_fault, call, read, run};

async fn write(fields: Value) -> Result<Bytes, Fault> {
    Ok(run(&call("write", fields)).await?.attachments["payload"].clone())
}

#[tokio::test]
async fn csv_has_the_columns_of_all_rows() {
    let rows = json!([{"b": 1.5, "a": "=x"}, {"c": [1, 2], "a": true, "b": 2.0}, {"a": null}]);
    let reply = run(&call(
        "write",
        json!({"rows": rows, "format": "csv", "attachment": "out"}),
    ))
    .await
    .unwrap();
    let expected = "b,a,c\r\n1.5,=x,\r\n2,true,\"[1,2]\"\r\n\"\",,\r\n";
    assert_eq!(reply.attachments["out"], expected);
    assert_eq!(reply.body, json!({"count": 3, "bytes": expected.len()}));
}

#[tokio::test]
async fn columns_choose_the_cells_and_their_order() {
    let with = |format, rows| write(json!({"rows": rows, "format": format, "columns": ["z", "a"]}));
    assert_eq!(
        with("jsonl", json!([{"a": 1, "b": 2}])).await.unwrap(),
        "{\"z\":null,\"a\":1}\n"
    );
    assert_eq!(
        with("csv", json!([{"a": 1, "b": 2}])).await.unwrap(),
        "z,a\r\n,1\r\n"
    );
    assert_eq!(with("csv", json!([])).await.unwrap(), "z,a\r\n");
}

#[tokio::test]
async fn csv_for_excel_has_no_formulas() {
    let rows: Value = ["=1", "+1", "-1", "@a", "\t=1", "\r=1", "a,=1"]
        .map(|text| json!({"=a": text, "n": -1.5}))
        .into();
    let fields =
        json!({"rows": rows, "format": "csv", "forExcel": true, "delimiter": ";", "decimal": ","});
    let lines = [
        "'=1",
        "'+1",
        "'-1",
        "'@a",
        "\"'\t'=1\"",
        "\"'\r'=1\"",
        "\"a,'=1\"",
        "",
    ]
    .join(";-1,5\r\n");
    assert_eq!(
        write(fields).await.unwrap(),
        format!("\u{feff}'=a;n\r\n{lines}")
    );
}

#[tokio::test]
async fn character_that_the_charset_lacks_is_an_error() {
    let with =
        |charset, text| write(json!({"rows": [{"a": text}], "format": "csv", "charset": charset}));
    assert_eq!(
        with("windows-1252", "ü€").await.unwrap(),
        &b"a\r\n\xfc\x80\r\n"[..]
    );
    assert_fault(
        with("windows-1252", "üł").await,
        "TABLE_CELL_INVALID",
        "row 1, column \"a\": windows-1252 lacks 'ł'",
    );
    assert_fault(
        with("iso-8859-1", "ü€").await,
        "TABLE_CELL_INVALID",
        "lacks '€'",
    );
    assert_fault(
        with("shift_jis", "¥").await,
        "TABLE_CELL_INVALID",
        "lacks '¥'",
    );
}

#[tokio::test]
async fn workbook_has_no_formulas_no_rounded_numbers_and_no_time_of_writing() {
    let row = json!({"a": "=1+2", "b": 1.5, "c": true, "d": 1_234_567_890_123_456_u64, "e": "_x000D_\u{1}"});
    let file = write(json!({"rows": [row], "format": "xlsx", "sheet": "Orders"}))
        .await
        .unwrap();
    let mut workbook = calamine::Xlsx::new(std::io::Cursor::new(&file)).unwrap();
    assert!(workbook.worksheet_formula("Orders").unwrap().is_empty());
    let mut zip = zip::ZipArchive::new(std::io::Cursor::new(&file)).unwrap();
    let properties = std::io::read_to_string(zip.by_name("docProps/core.xml").unwrap()).unwrap();
    assert_eq!(properties.matches("2000-01-01T00:00:00Z").count(), 2);
    let expected =
        json!([{"a": "=1+2", "b": 1.5, "c": true, "d": "1234567890123456", "e": "_x000D_\u{1}"}]);
    assert_eq!(read("a.xlsx", &file, json!({})).await, Ok(expected));
    let long = write(json!({"rows": [{"a": "x".repeat(32_768)}], "format": "xlsx"})).await;
    assert_fault(long, "TABLE_CELL_INVALID", "row 1, column \"a\"");
}

#[tokio::test]
async fn table_that_is_larger_than_a_message_is_rejected() {
    let rows: Vec<_> = (0..200)
        .map(|number| json!({format!("column {number}"): 1}))
        .collect();
    for format in ["csv", "xlsx", "jsonl"] {
        let mut call = call("write", json!({"rows": rows, "format": format}));
        call.bytes_max = 3000;
        assert_fault(run(&call).await, "TABLE_TOO_LARGE", "fewer rows");
    }
}

#[tokio::test]
async fn invalid_field_is_named() {
    for (fields, name) in [
        (json!({"rows": [1], "format": "csv"}), "`rows[0]`"),
        (json!({"rows": [{}], "format": "csv"}), "`rows`"),
        (json!({"rows": [], "format": "xls"}), "`format`"),
        (
            json!({"rows": [], "format": "csv", "columns": ["a", "a"]}),
            "`columns`",
        ),
        (
            json!({"rows": [], "format": "jsonl", "charset": "utf-8"}),
            "`charset`",
        ),
        (
            json!({"rows": [], "format": "xlsx", "sheet": "a/b"}),
            "`sheet`",
        ),
    ] {
        assert_fault(write(fields).await, "FIELD_INVALID", name);
    }
}
