//! Small files that would need much memory.

use serde_json::json;
use tidemill_types::limits::{TABLE_UNPACKED_BYTES_MAX, TABLE_ZIP_ENTRIES_MAX};

use crate::store::{assert_fault, gzip, read, workbook, zip};

async fn assert_too_large(file: Vec<u8>, reason: &str) {
    assert_fault(
        read("a", file, json!({})).await.map(drop),
        "TABLE_TOO_LARGE",
        reason,
    );
}

#[tokio::test]
async fn packed_file_is_limited_by_its_real_size() {
    let megabyte = gzip(&[b'\n'; 1_000_000]);
    assert_too_large(
        megabyte.repeat(TABLE_UNPACKED_BYTES_MAX / 1_000_000 + 1),
        "the unpacked file",
    )
    .await;
    let mut packed = vec![0; TABLE_UNPACKED_BYTES_MAX + 1];
    packed[..2].copy_from_slice(&megabyte[..2]);
    assert_too_large(packed, "the file has more than 100 MB").await;
}

#[tokio::test]
async fn parts_of_a_workbook_count_together() {
    let half = " ".repeat(TABLE_UNPACKED_BYTES_MAX / 2);
    assert_too_large(
        workbook("", &[("a.png", &half), ("b.png", &half)]),
        "the unpacked workbook",
    )
    .await;
}

#[tokio::test]
async fn zip_with_too_many_entries_is_rejected() {
    let names: Vec<_> = (0..=TABLE_ZIP_ENTRIES_MAX)
        .map(|number| number.to_string())
        .collect();
    let entries: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
    assert_too_large(zip(&entries), "entries").await;
}

#[tokio::test]
async fn huge_dimension_and_one_far_cell_cost_nothing() {
    let file = workbook(
        r#"<row><c r="A1"><v>1</v></c></row><row><c r="XFD1048576"><v>2</v></c></row>"#,
        &[],
    );
    assert_eq!(
        read("a", file, json!({})).await,
        Ok(json!([{"1": null, "column16384": 2}]))
    );
}

#[tokio::test]
async fn shared_text_counts_each_time_that_it_is_used() {
    let shared = format!("<sst><si><t>{}</t></si></sst>", "x".repeat(500_000));
    let parts = [("xl/sharedStrings.xml", shared.as_str())];
    let cell = r#"<c t="s"><v>0</v></c>"#;
    assert_too_large(
        workbook(&format!("<row>{}</row>", cell.repeat(16_000)), &parts),
        "line 1: the row",
    )
    .await;
    assert_too_large(
        workbook(&format!("<row>{cell}</row>").repeat(100_000), &parts),
        "rows of the sheet",
    )
    .await;
}

#[tokio::test]
async fn everything_that_the_library_copies_is_counted_before() {
    let long = "x".repeat(1_000_000);
    let uses = r#"<xf fontId="0"/>"#.repeat(1000);
    let styles = format!(
        r#"<styleSheet><fonts><font><name val="{long}"/></font></fonts><cellXfs>{uses}</cellXfs></styleSheet>"#
    );
    let links = format!(
        r#"<Relationships><Relationship Id="a" Type="/worksheet" Target="{long}"/></Relationships>"#
    );
    let sheets = format!(
        "<workbook>{}</workbook>",
        r#"<sheet r:id="a"/>"#.repeat(1000)
    );
    let texts = format!("<sst>{}</sst>", "<si/>".repeat(2_200_000));
    for parts in [
        &[("xl/styles.xml", styles.as_str())][..],
        &[
            ("xl/workbook.xml", &sheets),
            ("xl/_rels/workbook.xml.rels", &links),
        ],
        &[("xl/sharedStrings.xml", &texts)],
        &[("xl/unused.xml", &"<a>".repeat(3_300_000))],
    ] {
        assert_too_large(workbook("", parts), "texts, styles and sheets").await;
    }
}

#[tokio::test]
async fn number_format_with_many_brackets_causes_no_panic() {
    for bracket in ["[", "&#91;"] {
        let code = bracket.repeat(256);
        let styles = format!(
            r#"<styleSheet><numFmts><numFmt numFmtId="164" formatCode="{code}"/></numFmts><cellXfs><xf numFmtId="164"/></cellXfs></styleSheet>"#
        );
        let file = workbook("", &[("xl/styles.xml", &styles)]);
        assert_fault(
            read("a", file, json!({})).await.map(drop),
            "TABLE_INVALID",
            "255 brackets",
        );
    }
}
