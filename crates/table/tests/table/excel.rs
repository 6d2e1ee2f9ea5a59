//! Reads workbooks. `files/make.py` shows the content of the files.

use serde_json::json;

use crate::store::{assert_fault, gzip, read, workbook};

const ORDERS: &[u8] = include_bytes!("files/orders-1900.xlsx");

#[tokio::test]
async fn first_visible_sheet_is_the_same_in_both_date_systems() {
    let expected = json!([
        {
            "phone": "0049", "name": "Müller & <Söhne>", "count": 3, "total": 1234.5, "paid": true,
            "day": "2026-02-28", "at": "2026-03-01T14:30:05", "time": "08:15:00", "took": "PT36H30M0S",
        },
        {
            "phone": null, "name": "two\nlines", "count": 4, "total": null, "paid": false,
            "day": "9999-12-31", "at": null, "time": null, "took": null,
        },
    ]);
    for file in [
        ORDERS,
        include_bytes!("files/orders-1904.xlsx"),
        &gzip(ORDERS),
    ] {
        assert_eq!(read("orders", file, json!({})).await, Ok(expected.clone()));
    }
}

#[tokio::test]
async fn columns_give_one_type_to_cells_that_people_have_typed_differently() {
    let columns =
        json!({"zip": "text", "day": {"type": "date", "format": "DD.MM.YYYY"}, "total": "number"});
    let fields = json!({"sheet": "Report", "skip": 2, "decimal": ",", "columns": columns});
    let expected = json!([
        {"zip": "10115", "day": "2026-03-02", "total": 1234.5},
        {"zip": "01067", "day": "2026-03-03", "total": 7.25, "column6": "call back"},
    ]);
    assert_eq!(read("a.xlsx", ORDERS, fields).await, Ok(expected));
    let missing = read("a.xlsx", ORDERS, json!({"sheet": "report"})).await;
    assert_fault(missing, "TABLE_INVALID", r#""Orders", "Report""#);
}

#[tokio::test]
async fn error_cell_fails_unless_its_column_is_text() {
    let with = |columns| {
        read(
            "a.xlsx",
            ORDERS,
            json!({"sheet": "Errors", "columns": columns}),
        )
    };
    assert_fault(
        with(json!({})).await,
        "TABLE_CELL_INVALID",
        r##"line 2, column 1: "ratio" has the error "#DIV/0!""##,
    );
    assert_fault(
        with(json!({"ratio": "text"})).await,
        "TABLE_CELL_INVALID",
        "#NOT_CALCULATED",
    );
    let rows = with(json!({"ratio": "text", "sum": "text"})).await;
    assert_eq!(
        rows,
        Ok(json!([{"ratio": "#DIV/0!", "sum": "#NOT_CALCULATED"}]))
    );
}

#[tokio::test]
async fn formulas_give_their_stored_values() {
    let row = r#"<row><c><f>1+2</f><v>3</v></c><c t="str"><f>""</f><v></v></c><c t="str"><f>"x"</f><v>x</v></c></row>"#;
    let rows = read(
        "a.xlsx",
        workbook(row, &[]),
        json!({"header": ["a", "b", "c"]}),
    )
    .await;
    assert_eq!(rows, Ok(json!([{"a": 3, "b": null, "c": "x"}])));
}

#[tokio::test]
async fn date_that_does_not_exist_is_an_error() {
    let styles = [(
        "xl/styles.xml",
        r#"<styleSheet><cellXfs><xf numFmtId="14"/></cellXfs></styleSheet>"#,
    )];
    // Excel believes that day 60 is the 29th of February 1900.
    for day in ["60", "-1", "2958466", "1e300", "NaN"] {
        let file = workbook(&format!(r#"<row><c s="0"><v>{day}</v></c></row>"#), &styles);
        assert_fault(
            read("a.xlsx", file, json!({"header": false})).await,
            "TABLE_CELL_INVALID",
            "#NO_DATE",
        );
    }
    for time in ["0", "0.5"] {
        let file = workbook(
            &format!(r#"<row><c s="0"><v>{time}</v></c></row>"#),
            &styles,
        );
        let fields = json!({"header": ["due"], "columns": {"due": "date"}});
        assert_fault(
            read("a.xlsx", file, fields).await,
            "TABLE_CELL_INVALID",
            "no date",
        );
    }
}

#[tokio::test]
async fn cell_that_occurs_twice_is_rejected() {
    let file = workbook(
        r#"<row><c r="A1"><v>1</v></c><c r="A1"><v>2</v></c></row>"#,
        &[],
    );
    assert_fault(
        read("a.xlsx", file, json!({})).await,
        "TABLE_INVALID",
        "not in order",
    );
}

#[tokio::test]
async fn long_integer_fails_instead_of_losing_digits() {
    let of = |value: &str| {
        let file = workbook(&format!("<row><c><v>{value}</v></c></row>"), &[]);
        read("a.xlsx", file, json!({"header": ["id"]}))
    };
    for long in ["9007199254740993", "-1234567890123450001.0"] {
        assert_fault(of(long).await, "TABLE_CELL_INVALID", "line 1, column 1");
    }
    assert_eq!(
        of("9007199254740991").await,
        Ok(json!([{"id": 9_007_199_254_740_991_i64}]))
    );
    assert_eq!(of("6.02E+23").await, Ok(json!([{"id": 6.02e23}])));
    for id in ["9200000000000010", "123456789012345000"] {
        let file = workbook(&format!("<row><c><v>{id}</v></c></row>"), &[]);
        let fields = json!({"header": ["id"], "columns": {"id": "text"}});
        assert_eq!(read("a.xlsx", file, fields).await, Ok(json!([{"id": id}])));
    }
}

#[tokio::test]
async fn long_integer_elsewhere_does_not_fail_a_large_number() {
    let other = "<sheetData><row><c><v>9007199254740993</v></c></row></sheetData>";
    let of = |second: &str| {
        let row = format!("<row><c><v>6.02E+23</v></c>{second}</row>");
        let file = workbook(&row, &[("xl/other.xml", other)]);
        read("a.xlsx", file, json!({"header": ["a", "b"]}))
    };
    let text = of(r#"<c t="str"><v>9007199254740993</v></c>"#).await;
    assert_eq!(text, Ok(json!([{"a": 6.02e23, "b": "9007199254740993"}])));
    let number = of("<c/><c><v>9007199254740993</v></c>").await;
    assert_fault(number, "TABLE_CELL_INVALID", "line 1, column 3");
}

#[tokio::test]
async fn unusual_cell_is_right_or_fails() {
    let texts = "<sst><si><t>zero</t></si><si><t>12</t></si></sst>";
    for (kind, content, is_read) in [
        ("n", "<v>1&#50;</v>", false),
        ("n", "<v>1<!-- -->2</v>", false),
        ("n", "<v><![CDATA[12]]></v>", false),
        ("b", "<v>&#49;</v>", false),
        ("s", "<v>x</v>", false),
        ("s", "<v>+1</v>", false),
        ("s", "<v> 01 </v>", true),
        ("str", "<v><![CDATA[12]]></v>", false),
        ("str", "<v>1&#50;</v>", true),
        ("inlineStr", "<v>12</v>", false),
        ("inlineStr", "<is><t>12</t></is><v/>", false),
        ("inlineStr", "<v>0</v><is><t><![CDATA[12]]></t></is>", true),
    ] {
        let row = format!(r#"<row><c t="{kind}">{content}</c></row>"#);
        let file = workbook(&row, &[("xl/sharedStrings.xml", texts)]);
        let rows = read("a.xlsx", file, json!({"header": ["a"]})).await;
        match is_read {
            true => assert_eq!(rows, Ok(json!([{"a": "12"}])), "{row}"),
            false => assert_fault(rows, "TABLE_CELL_INVALID", "line 1, column 1"),
        }
    }
}

#[tokio::test]
async fn format_with_digits_is_a_number_whatever_its_unit() {
    let amounts = [
        "#,##0.00 EUR",
        "#,##0.00 USD",
        "CHF 0.00",
        "0 kg",
        "0 Stk",
        "?/? h",
        "Rs.0",
        "[Red]0.0 m;0",
        "General EUR",
        "G/標準",
    ];
    let dates = [
        "dd.mm.yyyy",
        "hh:mm:ss.000",
        "mmss,0",
        r"h:mm:ss\.00",
        "[$-409]d mmm yy;0",
        "&quot;#0&quot; d",
        r"\0d",
        "hh:mm Uhr",
        "&quot;Standard&quot; d",
    ];
    let cases = amounts
        .map(|code| (code, json!(1234.5)))
        .into_iter()
        .chain(dates.map(|code| (code, json!("1903-05-18T12:00:00"))))
        .chain([("[ss].00", json!("PT29628H0M0S"))]);
    for (code, expected) in cases {
        let styles = format!(
            r#"<styleSheet><numFmts><numFmt numFmtId="164" formatCode="{code}"/></numFmts><cellXfs><xf numFmtId="14"/><xf numFmtId="164"/></cellXfs></styleSheet>"#
        );
        let row = r#"<row><c/><c s="1"><f>1</f><v>1234.5</v></c><c s="0"><v>1234</v></c></row>"#;
        let file = workbook(row, &[("xl/styles.xml", &styles)]);
        let rows = read("a.xlsx", file, json!({"header": ["a", "b", "c"]})).await;
        assert_eq!(
            rows,
            Ok(json!([{"a": null, "b": expected, "c": "1903-05-18"}])),
            "{code}"
        );
    }
}

#[tokio::test]
async fn translation_of_general_is_a_number() {
    for code in [
        "Standard",
        "STANDARD",
        "[$-407]Standard;-Standard",
        "Standard&quot; kg&quot;",
        "Standaard",
        "Estándar",
        "Geral",
    ] {
        let styles = format!(
            r#"<styleSheet><numFmts><numFmt numFmtId="164" formatCode="{code}"/></numFmts><cellXfs><xf numFmtId="164"/></cellXfs></styleSheet>"#
        );
        let row = r#"<row><c s="0"><v>1234.5</v></c></row>"#;
        let file = workbook(row, &[("xl/styles.xml", &styles)]);
        let rows = read("a.xlsx", file, json!({"header": ["a"]})).await;
        assert_eq!(rows, Ok(json!([{"a": 1234.5}])), "{code}");
    }
}
