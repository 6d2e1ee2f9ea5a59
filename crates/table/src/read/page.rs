//! Collects the rows of one page from bytes that arrive in pieces. The result never depends on where pieces end.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tidemill_connector::Fault;
use tidemill_types::limits::{
    CONNECTOR_PAGE_ITEMS_MAX, TABLE_HEADER_BYTES_MAX, TABLE_ROW_BYTES_MAX, TABLE_ROW_OVERHEAD_BYTES,
};

use super::{
    columns::Cell,
    fields::{Fields, Header},
    numbers,
    sheet::SheetRow,
    text::Text,
};
use crate::{
    charset::Charset,
    faults::{self, at, shown},
    format::{Delimiter, Format},
    threads::Stop,
};

/// Everything that a page needs to know about the file before it.
#[derive(Clone, Deserialize, Serialize)]
pub struct Position {
    pub offset: u64,
    line: u64,
    /// Unknown only until the first line is read.
    format: Option<Format>,
    charset: Charset,
    delimiter: Option<Delimiter>,
    /// A column without a name has an empty one.
    header: Vec<String>,
    /// The size of all earlier rows, with their overhead. An older release ignores it, and leaves it out.
    #[serde(default)]
    total_bytes: u64,
}

/// The part of the file that comes next.
#[derive(Clone, Copy)]
enum Stage {
    Mark,
    /// Excel's line `sep=;`.
    Separator,
    Skip(u32),
    /// The first line with content, which shows the format and the delimiter.
    Layout,
    Rows,
    /// A row that belongs to the next page.
    Full,
}

pub struct Page {
    fields: Arc<Fields>,
    position: Position,
    stage: Stage,
    /// The names in the header.
    names: HashSet<String>,
    /// A JSON list without its end.
    rows: String,
    count: usize,
    bytes_left: usize,
}

impl Page {
    pub fn first(fields: Arc<Fields>, format: Option<Format>, bytes_max: usize) -> Self {
        let (stage, charset) = match format {
            Some(Format::Xlsx) => (Stage::Rows, None),
            _ => (Stage::Mark, fields.charset),
        };
        let position = Position {
            offset: 0,
            line: 1,
            format,
            charset: charset.unwrap_or_default(),
            delimiter: fields.delimiter,
            header: Vec::new(),
            total_bytes: 0,
        };
        Self {
            stage,
            ..Self::resume(fields, position, bytes_max)
        }
    }

    pub fn resume(fields: Arc<Fields>, position: Position, bytes_max: usize) -> Self {
        Self {
            fields,
            names: position.header.iter().cloned().collect(),
            position,
            stage: Stage::Rows,
            rows: "[".to_owned(),
            count: 0,
            // The list needs one byte, and each row one more than its own.
            bytes_left: bytes_max.saturating_sub(1),
        }
    }

    /// Returns the offset of the first byte that is not used yet.
    pub const fn offset(&self) -> u64 {
        self.position.offset
    }

    /// Returns the size of the rows of this page and of all earlier ones, with their overhead.
    pub const fn total_bytes(&self) -> u64 {
        self.position.total_bytes
    }

    /// Returns true once a row of the next page was seen. So the last page is never empty, unless it is the only one.
    pub const fn is_full(&self) -> bool {
        matches!(self.stage, Stage::Full)
    }

    /// Returns the rows as JSON, and where the next page begins.
    pub fn finish(self) -> (String, Option<Position>) {
        let is_full = self.is_full();
        (self.rows + "]", is_full.then_some(self.position))
    }

    /// Reads from bytes that begin at [`Self::offset`], and returns how many it has used.
    pub fn feed(&mut self, window: &[u8], is_last: bool, stop: &Stop) -> Result<usize, Fault> {
        let mut used = 0;
        while used < window.len() && !self.is_full() {
            stop.check()?;
            let rest = &window[used..];
            let is_too_long = rest.len() > TABLE_ROW_BYTES_MAX;
            let text = Text {
                bytes: &rest[..rest.len().min(TABLE_ROW_BYTES_MAX)],
                charset: self.position.charset,
                is_last: is_last && !is_too_long,
                line: self.position.line,
            };
            let Some((length, lines)) = self.step(&text)? else {
                if is_too_long && !self.is_full() {
                    return Err(at(row_too_large(), text.line, None));
                }
                break;
            };
            used += length;
            self.position.offset += length as u64;
            self.position.line += lines;
        }
        Ok(used)
    }

    /// Reads the next part. Returns its bytes and lines, or `None` if it is incomplete or the page is full.
    fn step(&mut self, text: &Text) -> Result<Option<(usize, u64)>, Fault> {
        if let (Stage::Rows, Some(Format::Csv)) = (self.stage, self.position.format) {
            let Some(record) = text.record(self.position.delimiter)? else {
                return Ok(None);
            };
            let cells = record
                .cells
                .into_iter()
                .map(|cell| Cell::Value(cell.into()));
            self.add_cells(text.line, cells.enumerate().collect())?;
            return Ok((!self.is_full()).then_some((record.length, record.lines)));
        }
        if let Stage::Mark = self.stage {
            if text.bytes.len() < 3 && !text.is_last {
                return Ok(None);
            }
            let (charset, length) = Charset::of_mark(text.bytes).unwrap_or((text.charset, 0));
            (self.position.charset, self.stage) = (charset, Stage::Separator);
            return Ok(Some((length, 0)));
        }
        let Some((end, length)) = text.line() else {
            return Ok(None);
        };
        match self.stage {
            Stage::Separator => {
                self.stage = Stage::Skip(self.fields.skip.unwrap_or(0));
                let line = text.decode(0..end, None).unwrap_or_default();
                let named = line
                    .strip_prefix("sep=")
                    .map(|rest| Delimiter::try_from(rest.to_owned()));
                let Some(Ok(delimiter)) = named else {
                    return Ok(Some((0, 0)));
                };
                self.position.delimiter.get_or_insert(delimiter);
            }
            Stage::Skip(0) => {
                self.stage = Stage::Layout;
                return Ok(Some((0, 0)));
            }
            Stage::Skip(left) => self.stage = Stage::Skip(left - 1),
            Stage::Layout if end > 0 => {
                let Some(found) = text.delimiters() else {
                    return Ok(None);
                };
                self.find_layout(text, end, &found)
                    .map_err(|fault| at(fault, text.line, None))?;
                self.stage = Stage::Rows;
                return Ok(Some((0, 0)));
            }
            Stage::Rows if self.position.format == Some(Format::Xlsx) => {
                let (line, cells): SheetRow =
                    serde_json::from_slice(&text.bytes[..end]).map_err(faults::damaged)?;
                if line > u64::from(self.fields.skip.unwrap_or(0)) {
                    self.add_cells(line, cells)?;
                }
            }
            Stage::Rows => self.add_json(text.line, &text.decode(0..end, None)?)?,
            Stage::Mark | Stage::Layout | Stage::Full => {}
        }
        Ok((!self.is_full()).then_some((length, 1)))
    }

    fn find_layout(&mut self, text: &Text, end: usize, found: &[Delimiter]) -> Result<(), Fault> {
        let position = &mut self.position;
        if (0..end)
            .step_by(text.charset.width())
            .any(|unit| text.unit(unit) == Some(0))
        {
            let message = "the file is no text; if it is UTF-16 without a byte order mark, set `charset: utf-16le`";
            return Err(faults::unknown_format(message));
        }
        let has_delimiter = position.delimiter.is_some() || !found.is_empty();
        let format = match (position.format, text.unit(0)) {
            (Some(format), _) => format,
            (None, Some(b'{')) => Format::Jsonl,
            (None, Some(first)) if has_delimiter && !b"[<".contains(&first) => Format::Csv,
            (None, _) => {
                return Err(faults::unknown_format(
                    "the content shows no format: set `format` to csv or jsonl",
                ));
            }
        };
        position.format = Some(format);
        if format == Format::Jsonl {
            return Ok(());
        }
        if position.delimiter.is_none() && found.len() > 1 {
            let found: Vec<_> = found.iter().copied().map(String::from).collect();
            let message = format!(
                "each of {} could be the delimiter: set `delimiter`",
                faults::listed(found.iter())
            );
            return Err(faults::unknown_format(message));
        }
        position.delimiter = position.delimiter.or(found.first().copied());
        if position
            .delimiter
            .is_some_and(|delimiter| !text.charset.can_split_at(delimiter))
        {
            let message = format!(
                "in {}, `delimiter` must be a comma, a semicolon or a tab",
                text.charset.name()
            );
            return Err(faults::unknown_format(message));
        }
        Ok(())
    }

    /// Adds a row of CSV or Excel. Each cell has the index of its column.
    fn add_cells(&mut self, line: u64, cells: Vec<(usize, Cell)>) -> Result<(), Fault> {
        let Some(width) = cells.last().map(|(index, _)| index + 1) else {
            return Ok(());
        };
        if self.position.header.is_empty() {
            match self.fields.header.as_ref().unwrap_or(&Header::FirstRow) {
                Header::Named(names) => self.set_header(line, names.clone())?,
                Header::Numbered => self.set_header(line, (0..width).map(numbered).collect())?,
                Header::FirstRow => {
                    let mut names = vec![String::new(); width];
                    for (index, cell) in cells {
                        names[index] = cell.into_text();
                    }
                    return self.set_header(line, names);
                }
            }
        }
        if self.count == CONNECTOR_PAGE_ITEMS_MAX {
            self.stage = Stage::Full;
            return Ok(());
        }
        let header = &self.position.header;
        // In CSV, one delimiter too many or too few moves the other cells into wrong columns.
        if self.position.format == Some(Format::Csv) && width != header.len() {
            let message = format!(
                "the row has {width} cells, but the table has {} columns: check the file, `delimiter` and `skip`",
                header.len()
            );
            return Err(at(
                faults::invalid(message),
                line,
                Some(width.min(header.len()) + 1),
            ));
        }
        let named = header.iter().filter(|name| !name.is_empty());
        let mut row: Map<_, _> = named.map(|name| (name.clone(), Value::Null)).collect();
        for (index, cell) in cells {
            let name = match header.get(index) {
                Some(name) if !name.is_empty() => name.clone(),
                _ if cell.is_empty() => continue,
                _ => unused(&numbered(index), &mut 1, &self.names),
            };
            let value = self
                .convert(&name, cell)
                .map_err(|fault| at(fault, line, Some(index + 1)))?;
            row.insert(name, value);
        }
        self.add(line, row)
    }

    fn set_header(&mut self, line: u64, mut header: Vec<String>) -> Result<(), Fault> {
        let check_size = |header: &[String]| {
            if header.len() > TABLE_HEADER_BYTES_MAX
                || json!(header).to_string().len() > TABLE_HEADER_BYTES_MAX
            {
                let message = format!(
                    "the names of the columns have more than {TABLE_HEADER_BYTES_MAX} bytes"
                );
                return Err(at(faults::too_large(message), line, None));
            }
            Ok(())
        };
        check_size(&header)?;
        self.names = header.iter().cloned().collect();
        let mut counts = HashMap::new();
        for name in header.iter_mut().filter(|name| !name.is_empty()) {
            let count = counts
                .entry(name.clone())
                .and_modify(|count| *count += 1)
                .or_insert(1);
            if *count > 1 {
                *name = unused(name, count, &self.names);
                self.names.insert(name.clone());
            }
        }
        check_size(&header)?;
        let is_numbered = |name: &str| {
            name.strip_prefix("column")
                .is_some_and(|rest| rest.parse::<u16>().is_ok())
        };
        let mut typed = self.fields.columns.keys();
        if let Some(name) = typed.find(|name| !self.names.contains(*name) && !is_numbered(name)) {
            let message = format!(
                "`columns` names {}, but the table has {}",
                shown(name),
                faults::listed(header.iter())
            );
            return Err(at(faults::invalid(message), line, None));
        }
        self.position.header = header;
        Ok(())
    }

    fn add_json(&mut self, line: u64, json: &str) -> Result<(), Fault> {
        if json.trim().is_empty() {
            return Ok(());
        }
        if self.count == CONNECTOR_PAGE_ITEMS_MAX {
            self.stage = Stage::Full;
            return Ok(());
        }
        let mut row: Map<_, _> = serde_json::from_str(json).map_err(|error| {
            let fault = faults::invalid("each line must be one complete JSON object");
            at(fault, line, Some(error.column().max(1)))
        })?;
        if let Some(number) = numbers::rounded_in_json(json) {
            let message = format!(
                "the number {} would be rounded: the file must have it in quotes",
                shown(number)
            );
            return Err(at(faults::cell(message), line, None));
        }
        for (name, value) in &mut row {
            *value = self
                .convert(name, Cell::Value(value.take()))
                .map_err(|fault| at(fault, line, None))?;
        }
        self.add(line, row)
    }

    fn convert(&self, name: &str, cell: Cell) -> Result<Value, Fault> {
        let converted = cell.convert(self.fields.columns.get(name), self.fields.decimal);
        converted.map_err(|reason| faults::cell(format!("{} {reason}", shown(name))))
    }

    fn add(&mut self, line: u64, row: Map<String, Value>) -> Result<(), Fault> {
        let row = serde_json::to_string(&row).map_err(faults::damaged)?;
        let bytes = row.len() + 1;
        if bytes <= self.bytes_left {
            self.bytes_left -= bytes;
            self.position.total_bytes = self
                .total_bytes()
                .saturating_add(bytes as u64 + TABLE_ROW_OVERHEAD_BYTES);
            self.rows
                .extend([if self.count > 0 { "," } else { "" }, &row]);
            self.count += 1;
        } else if self.count == 0 {
            return Err(at(
                faults::too_large("the row is larger than a message may be"),
                line,
                None,
            ));
        } else {
            self.stage = Stage::Full;
        }
        Ok(())
    }
}

pub fn row_too_large() -> Fault {
    faults::too_large(format!(
        "the row has more than {TABLE_ROW_BYTES_MAX} bytes; in CSV, look for a quote that is not closed"
    ))
}

fn numbered(index: usize) -> String {
    format!("column{}", index + 1)
}

/// Returns the first of `name`, `name_2`, `name_3` … that is not taken. The search begins at `count`.
fn unused(name: &str, count: &mut usize, taken: &HashSet<String>) -> String {
    loop {
        let candidate = if *count == 1 {
            name.to_owned()
        } else {
            format!("{name}_{count}")
        };
        if !taken.contains(&candidate) {
            return candidate;
        }
        *count += 1;
    }
}
