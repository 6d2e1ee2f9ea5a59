//! The binary form in which MySQL describes columns, sends rows and receives parameters.

use std::borrow::Cow;

use bytes::BufMut as _;
use serde_json::{Value, json};
use tidemill_connector::Fault;
use tidemill_types::limits::SQL_MESSAGE_BYTES_MAX;

use crate::{
    fault,
    rows::Cell,
    session::Bound,
    time,
    value::{self, Column, Kind},
    wire::Reader,
};

const TINY: u8 = 1;
const SHORT: u8 = 2;
const LONG: u8 = 3;
const FLOAT: u8 = 4;
const DOUBLE: u8 = 5;
const NULL: u8 = 6;
const TIMESTAMP: u8 = 7;
const LONGLONG: u8 = 8;
const INT24: u8 = 9;
const DATE: u8 = 10;
const TIME: u8 = 11;
const DATETIME: u8 = 12;
const YEAR: u8 = 13;
const BIT: u8 = 16;
const JSON: u8 = 245;
const DECIMAL: u8 = 246;
const BLOB: u8 = 252;
const STRING: u8 = 253;

const BINARY_CHARSET: u64 = 63;
const UNSIGNED_FLAG: u64 = 32;
const ENUM_OR_SET_FLAGS: u64 = 256 | 2_048;

/// The encoding of a value.
#[derive(Clone, Copy)]
pub struct Format {
    code: u8,
    is_unsigned: bool,
}

/// Reads a number of variable length.
pub fn length(reader: &mut Reader<'_>) -> Result<u64, Fault> {
    match reader.little(1)? {
        // In place of a result, this byte asks for a file of this machine.
        0xfb => Err(fault::protocol("it asked for a local file")),
        0xfc => reader.little(2),
        0xfd => reader.little(3),
        0xfe => reader.little(8),
        small => Ok(small),
    }
}

fn counted<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], Fault> {
    let length = length(reader)?;
    reader.bytes(usize::try_from(length).unwrap_or(usize::MAX))
}

pub fn column(packet: &[u8], has_formats: bool) -> Result<(Column, Format), Fault> {
    let mut packet = Reader(packet);
    // The catalog, the schema and two names of the table.
    for _ in 0..4 {
        counted(&mut packet)?;
    }
    let name = String::from_utf8_lossy(counted(&mut packet)?).into_owned();
    counted(&mut packet)?;
    let is_json = has_formats && counted(&mut packet)?.ends_with(b"\x01\x04json");
    let mut fixed = Reader(counted(&mut packet)?);
    let (charset, _, code, flags) = (
        fixed.little(2)?,
        fixed.little(4)?,
        fixed.little(1)? as u8,
        fixed.little(2)?,
    );
    let kind = match code {
        TINY | SHORT | LONG | LONGLONG | INT24 | YEAR | BIT => Kind::Integer,
        FLOAT | DOUBLE => Kind::Float,
        DECIMAL => Kind::Decimal,
        DATE => Kind::Date,
        DATETIME => Kind::Local,
        TIMESTAMP => Kind::Instant,
        TIME | NULL => Kind::Text,
        _ if code == JSON || is_json => Kind::Json,
        _ if flags & ENUM_OR_SET_FLAGS != 0 => Kind::Choice,
        _ if charset == BINARY_CHARSET => Kind::Bytes,
        _ => Kind::Text,
    };
    Ok((
        Column {
            name,
            kind,
            is_list: false,
        },
        Format {
            code,
            is_unsigned: flags & UNSIGNED_FLAG != 0,
        },
    ))
}

/// Returns the values of a row in the text form that [`Column::json`] reads.
pub fn row<'a>(
    packet: &'a [u8],
    columns: &[Column],
    formats: &[Format],
) -> Result<Vec<Cell<'a>>, Fault> {
    let mut packet = Reader(packet);
    packet.bytes(1)?;
    // The first two bits are unused.
    let nulls = packet.bytes((columns.len() + 2).div_ceil(8))?;
    let mut cells = Vec::new();
    for (bit, (column, format)) in (2..).zip(columns.iter().zip(formats)) {
        let is_null = nulls[bit / 8] & (1 << (bit % 8)) != 0;
        cells.push(
            (!is_null)
                .then(|| cell(&mut packet, column, *format))
                .transpose()?,
        );
    }
    Ok(cells)
}

fn cell<'a>(
    packet: &mut Reader<'a>,
    column: &Column,
    format: Format,
) -> Result<Cow<'a, str>, Fault> {
    let mut integer = |bytes: usize| {
        let (number, unused) = (packet.little(bytes)?, 64 - 8 * bytes);
        let signed = ((number << unused) as i64) >> unused;
        Ok::<_, Fault>(if format.is_unsigned {
            number.to_string()
        } else {
            signed.to_string()
        })
    };
    Ok(Cow::Owned(match format.code {
        TINY => integer(1)?,
        SHORT | YEAR => integer(2)?,
        LONG | INT24 => integer(4)?,
        LONGLONG => integer(8)?,
        FLOAT => f32::from_bits(packet.little(4)? as u32).to_string(),
        DOUBLE => f64::from_bits(packet.little(8)?).to_string(),
        BIT => {
            let bits = counted(packet)?;
            Reader(bits).big(bits.len().min(8))?.to_string()
        }
        DATE | DATETIME | TIMESTAMP | TIME => date_or_time(counted(packet)?, format.code)?,
        _ if column.kind == Kind::Bytes => {
            format!("\\x{}", data_encoding::HEXLOWER.encode(counted(packet)?))
        }
        _ => {
            return str::from_utf8(counted(packet)?)
                .map(Cow::Borrowed)
                .map_err(|_| column.unreadable());
        }
    }))
}

fn date_or_time(bytes: &[u8], code: u8) -> Result<String, Fault> {
    // The server leaves out the last parts if they are zero.
    let padded: Vec<_> = bytes.iter().copied().chain([0; 12]).take(12).collect();
    let mut parts = Reader(&padded);
    let (mut text, days) = match code {
        TIME => (
            if parts.little(1)? == 0 { "" } else { "-" }.to_owned(),
            parts.little(4)?,
        ),
        _ => (
            format!(
                "{:04}-{:02}-{:02}",
                parts.little(2)?,
                parts.little(1)?,
                parts.little(1)?
            ),
            0,
        ),
    };
    if code == DATE {
        return Ok(text);
    }
    text += if code == TIME { "" } else { "T" };
    text += &format!(
        "{:02}:{:02}:{:02}",
        days * 24 + parts.little(1)?,
        parts.little(1)?,
        parts.little(1)?
    );
    Ok(match parts.little(4)? {
        0 => text,
        microseconds => format!("{text}.{microseconds:06}"),
    })
}

/// Returns the type in the description of a parameter. MySQL 8.0.22 and later derive it from the statement. MariaDB does not.
pub fn expected_format(packet: &[u8]) -> Format {
    // The flags, the decimals and a filler follow the type.
    let (code, flags) = match *packet {
        [.., code, flags, _, _, _, _] => (code, flags),
        _ => (NULL, 0),
    };
    Format {
        code,
        is_unsigned: u64::from(flags) & UNSIGNED_FLAG != 0,
    }
}

/// Fails if the server may read only a part of a parameter as the type that it expects. It often drops the rest without a warning.
pub fn require_whole_texts(statement: &Bound<'_>, expected: &[Format]) -> Result<(), Fault> {
    let parameters = statement.names.iter().zip(&statement.values);
    for ((name, (value, _)), format) in parameters.zip(expected) {
        // Lists and objects travel as texts too.
        if value.is_null() || value.is_boolean() || value.is_number() {
            continue;
        }
        let text = value::text(value);
        let (is_whole, forms) = match format.code {
            DATE | DATETIME | TIMESTAMP => (
                is_date(&text),
                "a date or a time like 2026-12-01, 2026-12-01T17:00, 2026-12-01T17:00:00.5 or 2026-12-01T17:00:00-08:00",
            ),
            TIME => (is_time(&text), "a time like 17:00, 17:00:00 or 17:00:00.5"),
            // LIMIT has this type. It reads `-1` as no limit, and `1e3` as 1.
            TINY | SHORT | LONG | LONGLONG | INT24 | YEAR if format.is_unsigned => (
                text.parse::<u64>().is_ok(),
                "a whole number from 0, like 12",
            ),
            TINY | SHORT | LONG | LONGLONG | INT24 | YEAR | FLOAT | DOUBLE | DECIMAL => (
                text.parse::<f64>().is_ok_and(f64::is_finite),
                "a number like 12, -1.5 or 1e3",
            ),
            _ => continue,
        };
        if !is_whole {
            let message = format!(
                "`:{name}` must be {forms}. The server may read only a part of {:?}",
                fault::short(&text, 50)
            );
            let details = json!({ "sqlState": "22007", "number": 1292 });
            return Err(fault::of_server(fault::REJECTED, &message, details));
        }
    }
    Ok(())
}

/// Checks only the form, because the server warns of a part that is out of range.
fn is_date(text: &str) -> bool {
    let shape = shape(text);
    let Some((date, time)) = shape.split_once(['T', ' ']) else {
        return matches!(shape.as_str(), "0000-00-00" | "00000000" | "00000000000000");
    };
    // The server drops a `Z`, which does no harm in a session in UTC. It reads an offset only after the seconds.
    date == "0000-00-00"
        && matches!(
            time.strip_prefix("00:00"),
            Some("" | "Z" | ":00" | ":00Z" | ":00+00:00" | ":00-00:00")
        )
}

fn is_time(text: &str) -> bool {
    let shape = shape(text.strip_prefix('-').unwrap_or(text));
    matches!(
        shape.split_once(':'),
        Some(("0" | "00" | "000", "00" | "00:00"))
    )
}

/// Returns a text with 0 for each digit, and without a fraction after the seconds.
fn shape(text: &str) -> String {
    let shape = text.replace(|one: char| one.is_ascii_digit(), "0");
    match shape.split_once(":00:00.0") {
        Some((before, after)) => format!("{before}:00:00{}", after.trim_start_matches('0')),
        None => shape,
    }
}

/// Returns the body of the command that runs a prepared statement.
pub fn execution(id: u32, values: &[(&Value, Kind)]) -> Result<Vec<u8>, Fault> {
    let mut packet = Vec::new();
    packet.put_u32_le(id);
    // No cursor, and one run.
    packet.put_slice(&[0, 1, 0, 0, 0]);
    if values.is_empty() {
        return Ok(packet);
    }
    let (mut nulls, mut types, mut encoded) =
        (vec![0_u8; values.len().div_ceil(8)], Vec::new(), Vec::new());
    for (index, (value, kind)) in values.iter().enumerate() {
        nulls[index / 8] |= u8::from(value.is_null()) << (index % 8);
        let format = parameter(value, *kind, &mut encoded)?;
        types.extend([format.code, u8::from(format.is_unsigned) << 7]);
        if encoded.len() > SQL_MESSAGE_BYTES_MAX {
            return Err(too_large());
        }
    }
    Ok([packet, nulls, vec![1], types, encoded].concat())
}

fn parameter(value: &Value, kind: Kind, encoded: &mut Vec<u8>) -> Result<Format, Fault> {
    let signed = |code| {
        Ok(Format {
            code,
            is_unsigned: false,
        })
    };
    if value.is_null() {
        return signed(NULL);
    }
    let text = value::text(value);
    // MySQL compares a text with a number as floats, so each value gets the type of its column.
    let is_number = kind == Kind::Unknown && !value.is_string();
    if kind == Kind::Integer || is_number {
        let number = match text.trim() {
            "true" => Some(1),
            "false" => Some(0),
            digits => digits.parse::<i128>().ok(),
        };
        match number.filter(|number| (i64::MIN.into()..=u64::MAX.into()).contains(number)) {
            Some(number) => {
                encoded.put_u64_le(number as u64);
                return Ok(Format {
                    code: LONGLONG,
                    is_unsigned: number > i64::MAX.into(),
                });
            }
            // MySQL would round it, even in strict mode.
            None if kind == Kind::Integer => {
                let reason = format!(
                    "{:?} is no whole number, which its column needs",
                    fault::short(&text, 50)
                );
                return Err(Fault::field("rows", reason));
            }
            None => {}
        }
    }
    // The server reads a malformed or a very long DECIMAL without an error, so those travel in other forms.
    let digits = text.strip_prefix('-').unwrap_or(&text).replacen('.', "", 1);
    let is_decimal =
        (1..=65).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
    let (code, bytes) = match (kind, value.as_f64()) {
        (Kind::Bytes, _) => (BLOB, value::bytes(value)?),
        _ if is_decimal && (kind == Kind::Decimal || is_number) => {
            (DECIMAL, text.as_bytes().to_vec())
        }
        (Kind::Unknown | Kind::Float, Some(number)) => {
            encoded.put_f64_le(number);
            return signed(DOUBLE);
        }
        // MariaDB accepts no offset. The session is in UTC.
        (Kind::Instant | Kind::Local, _) => {
            let utc = time::read(&text).map(|(time, _)| time.to_string());
            (
                STRING,
                utc.unwrap_or_else(|| text.into_owned()).into_bytes(),
            )
        }
        _ => (STRING, text.into_owned().into_bytes()),
    };
    if bytes.len() < 0xfb {
        encoded.put_u8(bytes.len() as u8);
    } else {
        encoded.put_u8(0xfe);
        encoded.put_u64_le(bytes.len() as u64);
    }
    encoded.put_slice(&bytes);
    signed(code)
}

pub fn too_large() -> Fault {
    fault::too_large(format!(
        "a statement with its values has more than {SQL_MESSAGE_BYTES_MAX} bytes"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNSIGNED: u8 = 160;

    fn check(code: u8, flags: u8, value: &Value) -> Result<(), Fault> {
        let description = [12, 45, 0, 104, 0, 0, 0, code, flags, 0, 6, 0, 0];
        let names = ["since".to_owned()];
        let statement = Bound {
            values: vec![(value, Kind::Unknown)],
            names: &names,
            ..Bound::default()
        };
        require_whole_texts(&statement, &[expected_format(&description)])
    }

    #[test]
    fn text_is_rejected_if_the_server_may_read_only_a_part() {
        for (code, flags, text) in [
            (DATETIME, 0, "2026-03-04 05:00:00 PM"),
            (DATETIME, 0, "2026-03-04 05:00:00 PST"),
            (DATETIME, 0, "2026-03-04 05:00:00 -0800"),
            (DATETIME, 0, "2026-03-04 05:00:00.5 -08:00"),
            (DATETIME, 0, "2026-03-04T05:00-08:00"),
            (DATETIME, 0, "2026-03-04T05:00:00-08:00:00.5"),
            (DATETIME, 0, ""),
            (TIMESTAMP, 0, "2026-03-04T05:00:00 GMT-0800"),
            (DATE, 0, "2026-03-04 meeting notes"),
            (TIME, 0, "05:00 PM"),
            (TIME, 0, "05:00:00-08:00"),
            (TIME, 0, "2026-03-04 05:00:00"),
            (LONGLONG, UNSIGNED, "-1"),
            (LONGLONG, UNSIGNED, "1e3"),
            (LONGLONG, UNSIGNED, "abc"),
            (LONGLONG, 0, "12abc"),
            (DECIMAL, 0, "1,5"),
            (DOUBLE, 0, "NaN"),
        ] {
            let fault = check(code, flags, &json!(text)).unwrap_err();
            assert!(fault.message.contains("`:since` must be"), "{text}");
            // MariaDB describes each parameter as NULL.
            for code in [STRING, NULL] {
                assert!(check(code, flags, &json!(text)).is_ok(), "{text}");
            }
        }
        assert!(check(LONGLONG, UNSIGNED, &json!([5])).is_err());
    }

    #[test]
    fn value_is_accepted_if_the_server_reads_all_of_it() {
        for (code, flags, text) in [
            (DATETIME, 0, "2026-03-04"),
            (DATETIME, 0, "20260304"),
            (DATETIME, 0, "2026-03-04 17:00"),
            (DATETIME, 0, "2026-03-04T17:00:00.5"),
            (DATETIME, 0, "2026-03-04T17:00:00Z"),
            (TIMESTAMP, 0, "2026-03-04T17:00:00.123456-08:00"),
            (DATE, 0, "0000-00-00"),
            (TIME, 0, "5:00"),
            (TIME, 0, "-100:00:00.25"),
            (LONGLONG, UNSIGNED, "18446744073709551615"),
            (LONGLONG, 0, "-12"),
            (DECIMAL, 0, "12345678901234567890.12"),
            (DOUBLE, 0, "1e3"),
        ] {
            assert!(check(code, flags, &json!(text)).is_ok(), "{text}");
        }
        for value in [json!(null), json!(true), json!(1.5)] {
            assert!(check(LONGLONG, UNSIGNED, &value).is_ok(), "{value}");
        }
    }
}
