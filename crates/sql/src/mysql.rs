//! The protocol of MySQL and MariaDB.
//!
//! This client never offers to send local files, and never accepts several statements in one text.

mod login;
mod values;

use std::collections::HashMap;

use bytes::{BufMut as _, BytesMut};
use serde_json::{Value, json};
use tidemill_connector::{Endpoint, Fault};
use tidemill_types::limits::{SQL_MESSAGE_BYTES_MAX, SQL_STATEMENTS_MAX};

use self::values::{Format, length};
use crate::{
    fault,
    rows::{Rows, add_column},
    session::{Access, Bound},
    statement,
    value::{Column, Kind},
    wire::{Reader, Wire},
};

const QUERY: u8 = 0x03;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;
const CLOSE: u8 = 0x19;
const RESET: u8 = 0x1f;

/// The number of the error with which a read-only server rejects a change.
pub const READ_ONLY: u64 = 1836;

pub struct MySql {
    pub wire: Wire,
    /// The number of the next packet within the current command.
    sequence: u8,
    is_mariadb: bool,
    /// Descriptions of columns name their format, by which MariaDB marks JSON.
    has_formats: bool,
    /// The server and the number of this session there.
    identity: Value,
    prepared: HashMap<String, Prepared>,
}

#[derive(Clone)]
struct Prepared {
    id: u32,
    /// The type that the server expects for each parameter.
    expected: Vec<Format>,
}

impl Prepared {
    fn execution(&self, statement: &Bound<'_>) -> Result<Vec<u8>, Fault> {
        values::require_whole_texts(statement, &self.expected)?;
        values::execution(self.id, &statement.values)
    }
}

impl MySql {
    pub async fn connect(endpoint: &Endpoint) -> Result<Self, Fault> {
        let mut session = login::log_in(endpoint).await?;
        let mut rows = Rows::new(Default::default(), 1_024);
        let sql = "SELECT CONNECTION_ID() AS id, CONCAT_WS(':', @@hostname, @@port, @@server_id) AS server";
        session.run(&[Bound::new(sql)], &mut rows).await?;
        session.identity = rows.list.pop().unwrap_or_default();
        Ok(session)
    }

    pub async fn begin(&mut self, access: Access, timeout_ms: u32) -> Result<(), Fault> {
        let limit = match self.is_mariadb {
            // By default, MariaDB lists only 64 warnings. MySQL lists 1,024, and changes that only for administrators.
            true => format!(
                "max_error_count = {}, max_statement_time = {}",
                u16::MAX - 1,
                f64::from(timeout_ms) / 1_000.0
            ),
            false => format!("max_execution_time = {timeout_ms}"),
        };
        // Only in UTC are the values of TIMESTAMP unambiguous.
        // Without strict mode, the server cuts values that do not fit.
        // The server must end each text where `statement` does, so a backslash always escapes.
        // No text here may be empty: with EMPTY_STRING_IS_NULL, it would switch all modes off.
        // With another completion type, COMMIT and ROLLBACK would close the socket or begin a transaction.
        // The three limits would cut results, or sort by the beginning of a text only.
        let settings = format!(
            "SET NAMES utf8mb4, time_zone = '+00:00', {limit}, wait_timeout = {}, completion_type = 'NO_CHAIN', \
             sql_select_limit = 18446744073709551615, group_concat_max_len = {SQL_MESSAGE_BYTES_MAX}, max_sort_length = 8192, \
             sql_mode = TRIM(LEADING ',' FROM \
             REPLACE(CONCAT(',', @@sql_mode, ',STRICT_ALL_TABLES'), ',NO_BACKSLASH_ESCAPES', ',STRICT_ALL_TABLES'))",
            timeout_ms / 1_000 + 1
        );
        self.command(&settings).await?;
        if access == Access::Read {
            // START TRANSACTION READ ONLY is not enough: MariaDB would commit, and then run a CREATE or a DROP.
            self.command("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
                .await?;
        }
        self.command("START TRANSACTION").await
    }

    /// Fails if the server is read-only. It would not tell an administrator, whose change would never reach the new primary.
    pub async fn require_primary(&mut self) -> Result<(), Fault> {
        let mut rows = Rows::new(Default::default(), 1_024);
        let sql = "SELECT CONCAT(@@global.read_only) AS mode";
        self.run(&[Bound::new(sql)], &mut rows).await?;
        let row = rows.list.pop().unwrap_or_default();
        if matches!(row["mode"].as_str(), None | Some("0" | "OFF")) {
            return Ok(());
        }
        let details = json!({ "sqlState": "HY000", "number": READ_ONLY });
        Err(fault::of_server(
            fault::REJECTED,
            "the server is read-only",
            details,
        ))
    }

    pub async fn command(&mut self, sql: &str) -> Result<(), Fault> {
        self.request(QUERY, sql.as_bytes())?;
        self.receive_ok().await
    }

    pub async fn reset(&mut self) -> Result<(), Fault> {
        self.prepared.clear();
        self.request(RESET, &[])?;
        self.receive_ok().await
    }

    pub fn cancel(self, endpoint: Endpoint) -> impl Future<Output = Result<(), Fault>> + use<> {
        let identity = self.identity.clone();
        async move {
            let mut other = Self::connect(&endpoint).await?;
            match identity["id"].as_u64() {
                // Behind a load balancer, the number could belong to a session of somebody else.
                Some(id) if other.identity["server"] == identity["server"] => {
                    other.command(&format!("KILL {id}")).await
                }
                _ => Ok(()),
            }
        }
    }

    pub async fn columns(&mut self, sql: &str) -> Result<Vec<Column>, Fault> {
        Ok(self.prepare(sql).await?.1)
    }

    pub async fn run(&mut self, statements: &[Bound<'_>], rows: &mut Rows) -> Result<u64, Fault> {
        let mut count = 0_u64;
        for statement in statements {
            if let Some((_, name)) = statement.misplaced_lists.first() {
                return Err(statement::misplaced_list(name));
            }
            let execution = match self.prepared.get(statement.sql.as_ref()) {
                Some(prepared) => prepared.execution(statement)?,
                None => self.prepare(&statement.sql).await?.0.execution(statement)?,
            };
            self.request(EXECUTE, &execution)?;
            let first = self.receive().await?;
            let (changed, warnings) = match first[0] {
                0 => {
                    let mut ok = Reader(&first[1..]);
                    let changed = length(&mut ok)?;
                    // The last generated id, and the status.
                    length(&mut ok)?;
                    ok.bytes(2)?;
                    (changed, ok.little(2)?)
                }
                _ => {
                    let (returned, warnings) = self
                        .receive_rows(length(&mut Reader(&first))?, rows)
                        .await?;
                    let is_change = statement::is_change(&statement.sql);
                    (if is_change { returned } else { 0 }, warnings)
                }
            };
            // A server that answers without reading would let the requests pile up.
            self.wire.flush().await?;
            self.wire.is_idle = true;
            if warnings > 0 {
                let mut kinds = statement.values.iter().map(|(_, kind)| kind);
                let has_parameters = kinds.any(|kind| *kind == Kind::Unknown);
                self.reject_truncation(warnings, has_parameters).await?;
            }
            count = count.saturating_add(changed);
        }
        Ok(count)
    }

    /// Fails if the server has cut the result of the last statement.
    ///
    /// With parameters, it also fails if the statement has read a text as a number that it is not, or if the server does not
    /// list all of its `warnings`. For MySQL, `'secret' = 0` and `1 = '1abc'` are true, so a parameter of the wrong type would
    /// find the rows of others.
    async fn reject_truncation(
        &mut self,
        warnings: u64,
        has_parameters: bool,
    ) -> Result<(), Fault> {
        // MySQL cannot prepare this statement, so its rows arrive as texts.
        self.request(QUERY, b"SHOW WARNINGS")?;
        let first = self.receive().await?;
        self.receive_columns(length(&mut Reader(&first))?).await?;
        let (mut is_truncated, mut cut, mut listed) = (false, None, 0);
        loop {
            let packet = self.receive().await?;
            if packet[0] == 0xfe {
                self.wire.is_idle = true;
                return if let Some(setting) = cut {
                    Err(fault::too_large(format!(
                        "the database has cut the result at its limit `{setting}`: select less"
                    )))
                } else if has_parameters && is_truncated {
                    Err(truncated())
                } else if has_parameters && listed < warnings {
                    let message = "it causes more warnings than the server lists, so a parameter of the wrong type would \
                                   not be noticed. Change it so that it causes fewer";
                    Err(fault::of_server(fault::REJECTED, message, json!({})))
                } else {
                    Ok(())
                };
            }
            listed += 1;
            // The level and the number, each after its length.
            let number = packet.strip_prefix(b"\x07Warning\x04");
            match number.and_then(|rest| rest.get(..4)) {
                Some(b"1265" | b"1292" | b"1366") => is_truncated = true,
                Some(b"1260") => cut = Some("group_concat_max_len"),
                Some(b"1301") => cut = Some("max_allowed_packet"),
                Some(b"1931") if self.is_mariadb => cut = Some("max_recursive_iterations"),
                _ => {}
            }
        }
    }

    async fn prepare(&mut self, sql: &str) -> Result<(Prepared, Vec<Column>), Fault> {
        // All sessions of a server share one limit of prepared statements.
        if self.prepared.len() > SQL_STATEMENTS_MAX {
            for Prepared { id, .. } in std::mem::take(&mut self.prepared).into_values() {
                self.request(CLOSE, &id.to_le_bytes())?;
            }
        }
        self.request(PREPARE, sql.as_bytes())?;
        let first = self.receive().await?;
        let mut first = Reader(&first[1..]);
        let (id, columns, parameters) =
            (first.little(4)? as u32, first.little(2)?, first.little(2)?);
        // Each parameter has a description, and one more packet ends the list.
        let mut expected = Vec::new();
        for _ in 0..parameters {
            expected.push(values::expected_format(&self.receive().await?));
        }
        if parameters > 0 {
            self.receive().await?;
        }
        let (columns, _) = self.receive_columns(columns).await?;
        self.wire.is_idle = true;
        let prepared = Prepared { id, expected };
        self.prepared.insert(sql.to_owned(), prepared.clone());
        Ok((prepared, columns))
    }

    async fn receive_columns(&mut self, count: u64) -> Result<(Vec<Column>, Vec<Format>), Fault> {
        let (mut columns, mut formats, mut bytes) = (Vec::new(), Vec::new(), 0);
        for _ in 0..count {
            let (column, format) = values::column(&self.receive().await?, self.has_formats)?;
            add_column(&mut columns, &mut bytes, column)?;
            formats.push(format);
        }
        if count > 0 {
            self.receive().await?;
        }
        Ok((columns, formats))
    }

    /// Returns the numbers of rows and of warnings.
    async fn receive_rows(&mut self, columns: u64, rows: &mut Rows) -> Result<(u64, u64), Fault> {
        let (columns, formats) = self.receive_columns(columns).await?;
        let mut count = 0;
        loop {
            let packet = self.receive().await?;
            if packet[0] == 0xfe {
                return Ok((count, Reader(&packet[1..]).little(2)?));
            }
            let cells = values::row(&packet, &columns, &formats)?;
            rows.push(&columns, &cells).await?;
            count += 1;
        }
    }

    async fn receive_ok(&mut self) -> Result<(), Fault> {
        if self.receive().await?[0] != 0 {
            return Err(fault::protocol("it sent an unexpected message"));
        }
        self.wire.is_idle = true;
        Ok(())
    }

    fn request(&mut self, command: u8, body: &[u8]) -> Result<(), Fault> {
        self.sequence = 0;
        self.send(&[&[command], body].concat())
    }

    fn send(&mut self, packet: &[u8]) -> Result<(), Fault> {
        if packet.len() > SQL_MESSAGE_BYTES_MAX {
            return Err(values::too_large());
        }
        self.wire.is_idle = false;
        self.wire.output.put_uint_le(packet.len() as u64, 3);
        self.wire.output.put_u8(self.sequence);
        self.wire.output.put_slice(packet);
        self.sequence = self.sequence.wrapping_add(1);
        Ok(())
    }

    /// Returns the next packet, which is not empty. The limit of `Wire` excludes packets that another one continues.
    async fn receive(&mut self) -> Result<BytesMut, Fault> {
        let head = self.wire.take(4).await?;
        self.sequence = head[3].wrapping_add(1);
        let packet = self.wire.take(Reader(&head).little(3)? as usize).await?;
        match packet.first() {
            None => Err(fault::protocol("it sent an empty message")),
            Some(0xff) => {
                self.wire.is_idle = true;
                Err(error(Reader(&packet[1..]))?)
            }
            Some(_) => Ok(packet),
        }
    }
}

impl Drop for MySql {
    fn drop(&mut self) {
        self.wire.send_last(&[1, 0, 0, 0, 1]);
    }
}

fn error(mut body: Reader<'_>) -> Result<Fault, Fault> {
    let number = body.little(2)?;
    let state = match body.0.first() {
        Some(b'#') => String::from_utf8_lossy(&body.bytes(6)?[1..]),
        _ => "HY000".into(),
    };
    let code = match number {
        1292 if body.0.starts_with(b"Truncated") => return Ok(truncated()),
        // A changed record, a wait for a lock, a deadlock.
        1020 | 1205 | 1213 => fault::CONFLICT,
        1969 | 3024 => fault::TIMEOUT,
        // The account, its host, its password or its database.
        1044 | 1045 | 1049 | 1130 | 1251 | 1698 | 1862 | 3118 | 3159 | 4151 => fault::LOGIN,
        // A packet over `max_allowed_packet`.
        1153 => fault::REJECTED,
        // No space, too many connections or statements, a killed or expired session.
        1021 | 1040 | 1041 | 1135 | 1203 | 1226 | 1317 | 1461 | 1927 | 4031 => fault::UNAVAILABLE,
        _ if state.starts_with("08") => fault::UNAVAILABLE,
        _ => fault::REJECTED,
    };
    Ok(fault::of_server(
        code,
        &body.text(),
        json!({ "sqlState": state, "number": number }),
    ))
}

/// The server's own message is left out, because it shows the value of a row that the statement should not find.
fn truncated() -> Fault {
    let message = "it reads a value as a number or a time that it is not. Give each parameter the type of its column, \
                   with `$string()` or `$number()`";
    fault::of_server(
        fault::REJECTED,
        message,
        json!({"sqlState": "22007", "number": 1292}),
    )
}
