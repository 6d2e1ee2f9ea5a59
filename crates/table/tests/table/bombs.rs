//! Small files that would need much memory.

use serde_json::json;
use tidemill_types::limits::{
    TABLE_UNPACKED_BYTES_MAX, TABLE_ZIP_DIRECTORY_BYTES_MAX, TABLE_ZIP_ENTRIES_MAX,
};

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

/// Returns a workbook with one row below its header, and with `count` further parts.
fn workbook_with_parts(count: usize) -> Vec<u8> {
    let names: Vec<_> = (0..count)
        .map(|number| format!("xl/drawings/_rels/drawing{number}.xml.rels"))
        .collect();
    let parts: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
    workbook(
        r#"<row><c r="A1"><v>1</v></c></row><row><c r="A2"><v>2</v></c></row>"#,
        &parts,
    )
}

/// Replaces the extra fields of each entry in the directory of a zip without comments.
fn with_extra_fields(file: &[u8], fields: &[u8]) -> Vec<u8> {
    let (body, end) = file.split_at(file.len() - 22);
    let start = u32::from_le_bytes([end[16], end[17], end[18], end[19]]) as usize;
    let (mut changed, mut entry) = (body[..start].to_vec(), &body[start..]);
    while !entry.is_empty() {
        let name_end = 46 + usize::from(u16::from_le_bytes([entry[28], entry[29]]));
        let entry_end = name_end + usize::from(u16::from_le_bytes([entry[30], entry[31]]));
        changed.extend_from_slice(&entry[..30]);
        changed.extend(u16::try_from(fields.len()).unwrap().to_le_bytes());
        changed.extend_from_slice(&entry[32..name_end]);
        changed.extend_from_slice(fields);
        entry = &entry[entry_end..];
    }
    let size = u32::try_from(changed.len() - start).unwrap();
    changed.extend_from_slice(&end[..12]);
    changed.extend(size.to_le_bytes());
    changed.extend_from_slice(&end[16..]);
    changed
}

#[tokio::test]
async fn workbook_with_thousands_of_parts_is_read() {
    let file = workbook_with_parts(TABLE_ZIP_ENTRIES_MAX - 100);
    assert_eq!(read("a", file, json!({})).await, Ok(json!([{"1": 2}])));
}

#[tokio::test]
async fn zip_with_a_large_directory_is_rejected() {
    let fields = b"\x99\x88\0\0".repeat(16_000);
    let file = workbook_with_parts(TABLE_ZIP_DIRECTORY_BYTES_MAX / fields.len());
    let file = with_extra_fields(&file, &fields);
    assert_too_large(gzip(&file), "the directory").await;
    assert_too_large(file, "the directory").await;
}

#[tokio::test]
async fn search_for_the_directory_counts_toward_its_limit() {
    let mut file = b"PK\x03\x04".to_vec();
    file.resize(2 * TABLE_ZIP_DIRECTORY_BYTES_MAX, 0);
    // The end record announces one entry, somewhere after offset 0.
    file.extend_from_slice(b"PK\x05\x06\0\0\0\0\x01\0\x01\0");
    file.extend([0_u8; 10]);
    assert_too_large(file, "the directory").await;
}

#[tokio::test]
async fn zip64_that_announces_too_many_entries_is_rejected() {
    let entries = TABLE_ZIP_ENTRIES_MAX as u64 + 1;
    let mut file = b"PK\x03\x04PK\x06\x06".to_vec();
    for field in [44, 0, 0, entries, entries, 46 * entries, 0] {
        file.extend(u64::to_le_bytes(field));
    }
    // The versions and the disks have 12 bytes, not 16.
    file.drain(16..20);
    file.extend_from_slice(b"PK\x06\x07");
    assert_too_large(file, "entries").await;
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
