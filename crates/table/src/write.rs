//! `write`: turns rows into an attachment. The same rows always give the same bytes, so a repeated upload does no harm.

use std::collections::HashMap;

use rust_xlsxwriter::{DocProperties, ExcelDateTime, Workbook, Worksheet, XlsxError};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tidemill_connector::{Call, Fault, Reply};

use crate::{
    charset::Charset,
    faults::{self, shown},
    format::{Decimal, Delimiter, Format, USUAL_DELIMITERS, text_of},
    threads::{Stop, Threads},
};

/// Room for the body of the reply.
const BODY_BYTES: usize = 64;
/// Excel shows only 15 digits, and replaces the others with zeros.
const EXCEL_WHOLE_END: f64 = 1e15;
/// Excel runs a cell of a CSV file that begins with one of these.
const FORMULA_STARTS: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Fields {
    rows: Vec<Map<String, Value>>,
    format: Format,
    columns: Option<Vec<String>>,
    attachment: Option<String>,
    delimiter: Option<Delimiter>,
    decimal: Option<Decimal>,
    charset: Option<Charset>,
    sheet: Option<String>,
    for_excel: Option<bool>,
}

pub async fn write(call: &Call, threads: &Threads) -> Result<Reply, Fault> {
    let mut fields: Fields = call.fields()?;
    let name = fields
        .attachment
        .take()
        .unwrap_or_else(|| "payload".to_owned());
    if name.is_empty() {
        return Err(Fault::field("attachment", "must not be empty"));
    }
    for (field, is_set, format, only) in [
        ("delimiter", fields.delimiter.is_some(), Format::Csv, "csv"),
        ("decimal", fields.decimal.is_some(), Format::Csv, "csv"),
        ("charset", fields.charset.is_some(), Format::Csv, "csv"),
        (
            "forExcel",
            fields.for_excel == Some(true),
            Format::Csv,
            "csv",
        ),
        ("sheet", fields.sheet.is_some(), Format::Xlsx, "xlsx"),
    ] {
        if is_set && fields.format != format {
            return Err(Fault::field(field, format!("is only for `format: {only}`")));
        }
    }
    let count = fields.rows.len();
    let bytes_max = call.bytes_max.saturating_sub(BODY_BYTES + name.len());
    let bytes = threads
        .run(call.tier, move |stop| {
            Writer::new(&fields, bytes_max, stop)?.write()
        })
        .await?;
    let body = json!({"count": count, "bytes": bytes.len()});
    Ok(Reply {
        attachments: [(name, bytes.into())].into(),
        ..Reply::from(body)
    })
}

struct Writer<'a> {
    fields: &'a Fields,
    columns: Vec<&'a str>,
    indexes: HashMap<&'a str, usize>,
    bytes_max: usize,
    stop: &'a Stop,
}

impl<'a> Writer<'a> {
    fn new(fields: &'a Fields, bytes_max: usize, stop: &'a Stop) -> Result<Self, Fault> {
        let names: Vec<_> = match &fields.columns {
            Some(names) => names.iter().collect(),
            None => fields.rows.iter().flat_map(Map::keys).collect(),
        };
        let (mut columns, mut indexes) = (Vec::new(), HashMap::new());
        for name in names {
            indexes.entry(name.as_str()).or_insert_with(|| {
                columns.push(name.as_str());
                columns.len() - 1
            });
        }
        if fields
            .columns
            .as_ref()
            .is_some_and(|names| names.is_empty() || names.len() != columns.len())
        {
            return Err(Fault::field("columns", "must be a list of different names"));
        }
        if columns.is_empty() && !fields.rows.is_empty() && fields.format != Format::Jsonl {
            return Err(Fault::field(
                "rows",
                "all rows are empty objects, so the table has no columns",
            ));
        }
        Ok(Self {
            fields,
            columns,
            indexes,
            bytes_max,
            stop,
        })
    }

    fn write(&self) -> Result<Vec<u8>, Fault> {
        let bytes = match self.fields.format {
            Format::Csv => self.csv()?,
            Format::Xlsx => self.xlsx()?,
            Format::Jsonl => self.jsonl()?,
        };
        self.check(&bytes)?;
        Ok(bytes)
    }

    fn check(&self, bytes: &[u8]) -> Result<(), Fault> {
        if bytes.len() > self.bytes_max {
            let message = format!(
                "the table has more than {} bytes: write fewer rows at a time",
                self.bytes_max
            );
            return Err(faults::too_large(message));
        }
        self.stop.check()
    }

    /// `line` is 0 for the header, and otherwise the number of the row.
    fn cell_fault(&self, line: usize, index: usize, reason: &str) -> Fault {
        let place = if line == 0 {
            "the header".to_owned()
        } else {
            format!("row {line}")
        };
        let fault = faults::cell(format!(
            "{place}, column {}: {reason}",
            shown(self.columns[index])
        ));
        fault.with_details(json!({"row": line, "column": index + 1}))
    }

    fn jsonl(&self) -> Result<Vec<u8>, Fault> {
        let mut bytes = Vec::new();
        for row in &self.fields.rows {
            let line = match &self.fields.columns {
                Some(names) => Value::Object(
                    names
                        .iter()
                        .map(|name| (name.clone(), json!(row.get(name))))
                        .collect(),
                ),
                None => json!(row),
            };
            bytes.extend_from_slice(format!("{line}\n").as_bytes());
            self.check(&bytes)?;
        }
        Ok(bytes)
    }

    fn csv(&self) -> Result<Vec<u8>, Fault> {
        let charset = self.fields.charset.unwrap_or_default();
        let delimiter = self.fields.delimiter.unwrap_or(Delimiter(b','));
        let mut bytes = Vec::new();
        if charset.width() == 2 || (charset.is_unicode() && self.fields.for_excel == Some(true)) {
            bytes.extend_from_slice(&charset.encode("\u{feff}").unwrap_or_default());
        }
        let header: Map<_, _> = self
            .columns
            .iter()
            .map(|name| ((*name).to_owned(), json!(name)))
            .collect();
        for (line, row) in [&header].into_iter().chain(&self.fields.rows).enumerate() {
            let values = self
                .columns
                .iter()
                .map(|name| row.get(*name).unwrap_or(&Value::Null));
            let mut cells: Vec<_> = values
                .map(|value| self.csv_cell(value, delimiter))
                .collect();
            // Readers skip a line that has nothing but delimiters.
            if cells.iter().all(String::is_empty)
                && let Some(first) = cells.first_mut()
            {
                first.push_str("\"\"");
            }
            for (index, mut cell) in cells.into_iter().enumerate() {
                if index + 1 == self.columns.len() {
                    cell.push_str("\r\n");
                } else {
                    cell.push(delimiter.0.into());
                }
                let Some(encoded) = charset.encode(&cell) else {
                    let lacking = cell
                        .chars()
                        .find(|one| charset.encode(&one.to_string()).is_none());
                    let reason = format!(
                        "{} lacks {:?}: use `charset: utf-8`",
                        charset.name(),
                        lacking.unwrap_or_default()
                    );
                    return Err(self.cell_fault(line, index, &reason));
                };
                bytes.extend_from_slice(&encoded);
            }
            self.check(&bytes)?;
        }
        Ok(bytes)
    }

    fn csv_cell(&self, value: &Value, delimiter: Delimiter) -> String {
        let text = match value {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            Value::Number(exact) => {
                let text = text_of(exact);
                if self.fields.decimal == Some(Decimal::Comma) {
                    text.replace('.', ",")
                } else {
                    text
                }
            }
            other => other.to_string(),
        };
        let text = match self.fields.for_excel == Some(true) && !value.is_number() {
            true => without_formulas(&text, delimiter),
            false => text,
        };
        // A reader may expect another delimiter than ours.
        let is_special = |byte| {
            byte == delimiter.0
                || b"\"\r\n".contains(&byte)
                || (!value.is_number() && USUAL_DELIMITERS.contains(&byte))
        };
        if text.bytes().any(is_special) || text.starts_with("sep=") || text.starts_with('\u{feff}')
        {
            format!("\"{}\"", text.replace('"', "\"\""))
        } else {
            text
        }
    }

    fn xlsx(&self) -> Result<Vec<u8>, Fault> {
        let failed =
            |error: XlsxError| faults::invalid(format!("the workbook cannot be written: {error}"));
        let mut workbook = Workbook::new();
        let created = ExcelDateTime::from_ymd(2000, 1, 1).map_err(failed)?;
        workbook.set_properties(&DocProperties::new().set_creation_datetime(&created));
        let sheet = workbook.add_worksheet();
        if let Some(name) = &self.fields.sheet {
            let reason =
                r"must have 1 to 31 characters, none of [ ] : * ? / \, and no ' at either end";
            sheet
                .set_name(name)
                .map_err(|_| Fault::field("sheet", reason))?;
        }
        for (index, name) in self.columns.iter().enumerate() {
            self.xlsx_cell(sheet, 0, index, &json!(name))?;
        }
        for (line, row) in (1..).zip(&self.fields.rows) {
            self.stop.check()?;
            for (name, value) in row {
                if let Some(&index) = self.indexes.get(name.as_str()) {
                    self.xlsx_cell(sheet, line, index, value)?;
                }
            }
        }
        workbook.save_to_buffer().map_err(failed)
    }

    fn xlsx_cell(
        &self,
        sheet: &mut Worksheet,
        line: usize,
        index: usize,
        value: &Value,
    ) -> Result<(), Fault> {
        let row = u32::try_from(line).unwrap_or(u32::MAX);
        let column = u16::try_from(index).unwrap_or(u16::MAX);
        let written = match (value, value.as_f64()) {
            (Value::Null, _) => return Ok(()),
            (Value::Bool(flag), _) => sheet.write_boolean(row, column, *flag),
            (Value::String(text), _) => sheet.write_string(row, column, text),
            (_, Some(float)) if float.abs() < EXCEL_WHOLE_END => {
                sheet.write_number(row, column, float)
            }
            (Value::Number(exact), _) => sheet.write_string(row, column, text_of(exact)),
            (other, _) => sheet.write_string(row, column, other.to_string()),
        };
        written.map(|_| ()).map_err(|error| match error {
            XlsxError::RowColumnLimitError => {
                faults::too_large("a sheet has at most 1,048,576 rows and 16,384 columns")
            }
            other => self.cell_fault(line, index, &other.to_string()),
        })
    }
}

/// Puts `'` wherever a cell could begin with a formula. A reader that expects another delimiter also splits a text in quotes,
/// unless it is in the first column.
fn without_formulas(text: &str, own: Delimiter) -> String {
    let mut safe = String::with_capacity(text.len() + 1);
    let mut may_begin = true;
    for letter in text.chars() {
        if may_begin && FORMULA_STARTS.contains(&letter) {
            safe.push('\'');
        }
        safe.push(letter);
        let is_other = |byte| byte != own.0 && USUAL_DELIMITERS.contains(&byte);
        may_begin = matches!(letter, '\r' | '\n')
            || u8::try_from(letter).is_ok_and(is_other)
            || (may_begin && letter == '"');
    }
    safe
}
