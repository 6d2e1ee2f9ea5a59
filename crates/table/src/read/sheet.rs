//! Turns a sheet of Excel into lines of JSON, one for each row with content.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read},
};

use calamine::{DataRef, ExcelDateTime, Reader, SheetType, SheetVisible, Xlsx};
use chrono::NaiveDate;
use quick_xml::events::Event;
use tidemill_connector::Fault;
use tidemill_types::limits::{TABLE_ROW_BYTES_MAX, TABLE_UNPACKED_BYTES_MAX};

use super::{
    amounts,
    columns::Cell,
    misread::{Misread, Search},
    page::row_too_large,
    unpack::{Zip, too_large},
};
use crate::{
    faults::{self, at, damaged},
    format::number,
    threads::Stop,
};

/// The number of a row, and its cells with the indexes of their columns.
pub type SheetRow = (u64, Vec<(usize, Cell)>);

/// Returns the rows of the named sheet, or of the first visible one, and whether calamine took an amount for a date.
pub fn rows(mut zip: Zip, name: Option<&str>, stop: &Stop) -> Result<(Vec<u8>, bool), Fault> {
    let parts = inspect(&mut zip, stop)?;
    let file = zip.into_inner();
    let read_until = file.read_until.clone();
    let mut workbook = Xlsx::new(file).map_err(damaged)?;
    let sheets = workbook
        .sheets_metadata()
        .iter()
        .filter(|sheet| sheet.typ == SheetType::WorkSheet);
    let found = sheets.clone().find(|sheet| {
        name.map_or(sheet.visible == SheetVisible::Visible, |name| {
            sheet.name == name
        })
    });
    let Some(name) = found.map(|sheet| sheet.name.clone()) else {
        let names = faults::listed(sheets.map(|sheet| &sheet.name));
        return Err(faults::invalid(format!(
            "`sheet` must be one of the workbook's sheets: {names}"
        )));
    };
    let is_1904 = workbook.has_1904_epoch();
    let amounts = amounts::find(&mut workbook, &name, stop)?;
    let mut has_amounts = false;
    // A `Range` would allocate for all empty cells between the first and the last one.
    let mut cells = workbook.worksheet_cells_reader(&name).map_err(damaged)?;
    // calamine does not reveal which part holds the sheet, but it has just read from that part.
    let part = parts.range(..read_until.get()).next_back();
    let misread = part.and_then(|(_, misread)| *misread);
    let (mut lines, mut previous, mut count) = (Vec::new(), None, 0_usize);
    let (mut row, mut row_bytes): (SheetRow, usize) = Default::default();
    while let Some(record) = cells.next_cell_with_formula_metadata().map_err(damaged)? {
        stop.check()?;
        if previous.replace(record.pos) >= Some(record.pos) {
            return Err(damaged("the cells of the sheet are not in order"));
        }
        let line = u64::from(record.pos.0) + 1;
        if line != row.0 {
            append(&mut lines, &row)?;
            (row, row_bytes) = ((line, Vec::new()), 0);
        }
        let value = match record.value {
            DataRef::DateTime(date) if amounts.get(count) == Some(&true) => {
                has_amounts = true;
                DataRef::Float(date.as_f64())
            }
            other => other,
        };
        count += 1;
        if let Some(misread) = misread.filter(|misread| misread.number == count) {
            let fault = faults::cell(misread.reason);
            return Err(at(fault, line, Some(record.pos.1 as usize + 1)));
        }
        let Some(cell) = cell(value, record.formula.is_some(), is_1904) else {
            continue;
        };
        // One row can repeat a long shared text thousands of times.
        row_bytes += 8 + if let Cell::Value(value) = &cell {
            value.as_str().map_or(0, str::len)
        } else {
            0
        };
        if row_bytes > TABLE_ROW_BYTES_MAX {
            return Err(at(row_too_large(), line, None));
        }
        row.1.push((record.pos.1 as usize, cell));
    }
    append(&mut lines, &row)?;
    Ok((lines, has_amounts))
}

fn append(lines: &mut Vec<u8>, row: &SheetRow) -> Result<(), Fault> {
    if row.1.is_empty() {
        return Ok(());
    }
    let line = serde_json::to_vec(row).map_err(damaged)?;
    if line.len() >= TABLE_ROW_BYTES_MAX {
        return Err(at(row_too_large(), row.0, None));
    }
    if lines.len() + line.len() >= TABLE_UNPACKED_BYTES_MAX {
        return Err(too_large("the rows of the sheet have"));
    }
    lines.extend_from_slice(&line);
    lines.push(b'\n');
    Ok(())
}

/// Unpacks all parts once without keeping them. Counts their bytes, and estimates what calamine will allocate.
///
/// The bytes alone are not enough: calamine copies a font and a number format for each `<xf/>`, and a path for each
/// `<sheet/>`. So a few kilobytes could need more memory than the machine has, which no caller can catch.
///
/// Returns the offset of each part in the file, with the first of its cells that calamine would misread.
fn inspect(zip: &mut Zip, stop: &Stop) -> Result<BTreeMap<u64, Option<Misread>>, Fault> {
    let mut parts = BTreeMap::new();
    let mut bytes_left = TABLE_UNPACKED_BYTES_MAX as u64 + 1;
    let (mut memory, mut sheets, mut path_bytes_max) = (0_u64, 0_u64, 0_u64);
    let mut buffer = Vec::new();
    for index in 0..zip.len() {
        let mut part = zip.by_index(index).map_err(damaged)?.take(bytes_left);
        let mut xml = quick_xml::Reader::from_reader(BufReader::new(&mut part));
        xml.config_mut().check_end_names = false;
        xml.config_mut().allow_unmatched_ends = true;
        let (mut is_root, mut tag_bytes_max, mut depth) = (true, 0, 0_u64);
        let mut search = Search::default();
        loop {
            stop.check()?;
            buffer.clear();
            let event = xml.read_event_into(&mut buffer);
            let tag = match event.inspect(|event| search.read(event)) {
                Ok(Event::Empty(tag)) => tag,
                Ok(Event::Start(tag)) => {
                    depth += 1;
                    tag
                }
                Ok(Event::End(_)) => {
                    depth = depth.saturating_sub(1);
                    continue;
                }
                Err(quick_xml::Error::Io(error)) => return Err(damaged(error)),
                // Pictures are no XML. In any other part, calamine stops at the same error.
                Ok(Event::Eof) | Err(_) => break,
                Ok(_) => continue,
            };
            // The root is long because of its namespaces, and is never copied.
            if !std::mem::take(&mut is_root) {
                tag_bytes_max = tag_bytes_max.max(tag.len() as u64);
            }
            match tag.local_name().as_ref() {
                "si" => memory += 48,
                "xf" => memory += 512 + 3 * tag_bytes_max,
                // calamine counts open brackets in one byte. A character reference may be a bracket too.
                "numFmt"
                    if tag.matches('[').count() + tag.matches("&#").count() > u8::MAX.into() =>
                {
                    return Err(damaged("a number format has more than 255 brackets"));
                }
                "font" | "fill" | "border" | "numFmt" | "definedName" => memory += 128,
                "Relationship" => {
                    (memory, path_bytes_max) = (memory + 128, path_bytes_max.max(tag.len() as u64))
                }
                "sheet" => sheets += 1,
                _ => {}
            }
            // The reader of XML keeps each open tag.
            if memory + sheets * (128 + path_bytes_max) + depth * 32
                > TABLE_UNPACKED_BYTES_MAX as u64
            {
                return Err(too_large(
                    "the texts, styles and sheets of the workbook need",
                ));
            }
        }
        parts.insert(part.get_ref().header_start(), search.found);
        io::copy(&mut part, &mut io::sink()).map_err(damaged)?;
        bytes_left = part.limit();
        if bytes_left == 0 {
            return Err(too_large("the unpacked workbook has"));
        }
    }
    Ok(parts)
}

fn cell(value: DataRef, has_formula: bool, is_1904: bool) -> Option<Cell> {
    let error = |name: &str| Cell::Error(name.to_owned());
    let cell = match value {
        // Programs other than Excel often write formulas without computing them.
        DataRef::Empty if has_formula => error("#NOT_CALCULATED"),
        DataRef::Empty => return None,
        DataRef::Int(whole) => Cell::Value(whole.into()),
        DataRef::Float(float) if float.is_finite() => Cell::Value(number(float)),
        DataRef::Float(_) => error("#NUM!"),
        DataRef::String(text) => Cell::Value(text.into()),
        DataRef::SharedString(text) => Cell::Value(text.into()),
        DataRef::Bool(flag) => Cell::Value(flag.into()),
        DataRef::DateTime(date) => iso(date, is_1904).map_or_else(|| error("#NO_DATE"), Cell::Date),
        DataRef::DateTimeIso(text) | DataRef::DurationIso(text) => Cell::Date(text),
        DataRef::Error(name) => error(&name.to_string()),
    };
    (!cell.is_empty()).then_some(cell)
}

fn iso(value: ExcelDateTime, is_1904: bool) -> Option<String> {
    let days = value.as_f64();
    // The days until the year 10000. Beyond them, and below zero, calamine returns a wrong date.
    let end = if is_1904 { 2_957_004.0 } else { 2_958_466.0 };
    if value.is_duration() && days.abs() < end {
        let ms = (days.abs() * 86_400_000.0).round() as u64;
        let (sign, seconds) = (
            if days < 0.0 { "-" } else { "" },
            (ms % 60_000) as f64 / 1000.0,
        );
        return Some(format!(
            "{sign}PT{}H{}M{seconds}S",
            ms / 3_600_000,
            ms / 60_000 % 60
        ));
    }
    if !(0.0..end).contains(&days) {
        return None;
    }
    let (year, month, day, hour, minute, second, ms) = value.to_ymd_hms_milli();
    let time = chrono::NaiveTime::from_hms_milli_opt(
        hour.into(),
        minute.into(),
        second.into(),
        ms.into(),
    )?;
    if days < 1.0 {
        return Some(time.to_string());
    }
    let date = NaiveDate::from_ymd_opt(year.into(), month.into(), day.into())?;
    Some(if time == chrono::NaiveTime::MIN {
        date.to_string()
    } else {
        format!("{date}T{time}")
    })
}
