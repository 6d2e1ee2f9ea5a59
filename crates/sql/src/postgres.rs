//! The protocol of PostgreSQL.
//!
//! All values travel as text, so every type can be read and written. Statements have no names and settings are local to
//! the transaction, as poolers require.

mod login;

use std::{borrow::Cow, collections::HashMap, sync::Arc};

use bytes::BytesMut;
use postgres_protocol::{IsNull, message::frontend};
use serde_json::{Value, json};
use tidemill_connector::{Endpoint, Fault};
use tidemill_types::limits::SQL_STATEMENTS_MAX;

use crate::{
    fault,
    rows::{Rows, add_column},
    session::{Access, Bound},
    statement::misplaced_list,
    time,
    value::{self, Column, Kind},
    wire::{Reader, Wire},
};

/// Statements are sent without waiting for their answers, in batches of about this size.
const BATCH_BYTES: usize = 1024 * 1024;
/// The number of looked-up types that a session remembers.
const TYPES_KEPT: usize = 1_000;

/// Follows domains to their base types and arrays to their elements. The last row has the result. Types such as
/// `citext` count as `text`.
const FIND_TYPE: &str = "WITH RECURSIVE t(id, is_list) AS (SELECT $1::oid, false UNION ALL \
    SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, is_list OR typtype <> 'd' \
    FROM t JOIN pg_catalog.pg_type p ON p.oid = t.id \
    WHERE typtype = 'd' OR (typinput = 'array_in'::regproc AND typdelim = ',' AND NOT is_list)) \
    SELECT CASE (SELECT typcategory FROM pg_catalog.pg_type WHERE oid = id) WHEN 'S' THEN 25::oid ELSE id END, is_list FROM t";

pub struct Postgres {
    pub wire: Wire,
    /// The process and the secret that a request to cancel must name.
    key: (i32, i32),
    is_in_transaction: bool,
    types: HashMap<u32, Type>,
    described: HashMap<String, Arc<Description>>,
}

/// A kind, and whether the type is an array of it.
type Type = (Kind, bool);

struct Description {
    parameters: Vec<Type>,
    columns: Vec<Column>,
}

impl Postgres {
    pub async fn connect(endpoint: &Endpoint) -> Result<Self, Fault> {
        let mut wire = login::open(endpoint).await?;
        let key = login::log_in(&mut wire, endpoint).await?;
        Ok(Self {
            wire,
            key,
            is_in_transaction: false,
            types: HashMap::new(),
            described: HashMap::new(),
        })
    }

    pub async fn begin(&mut self, access: Access, timeout_ms: u32) -> Result<(), Fault> {
        let (mode, durability) = match access {
            Access::Read => ("ISOLATION LEVEL REPEATABLE READ, READ ONLY", ""),
            // Nobody repeats a step that has succeeded, so its change must be on the disk. Stricter settings stay.
            Access::Change => (
                "",
                "SELECT set_config('synchronous_commit', 'local', true) WHERE current_setting('synchronous_commit') = 'off'",
            ),
        };
        // The time zone stays, so that defaults such as `now()` give the same values as for other programs.
        let sql = format!(
            "BEGIN {mode}; SET LOCAL statement_timeout = {timeout_ms}; \
             SET LOCAL idle_in_transaction_session_timeout = {timeout_ms}; SET LOCAL DateStyle = ISO; \
             SET LOCAL IntervalStyle = iso_8601; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex; \
             SET LOCAL standard_conforming_strings = on; {durability}"
        );
        self.command(&sql).await
    }

    pub async fn command(&mut self, sql: &str) -> Result<(), Fault> {
        frontend::query(sql, &mut self.wire.output).map_err(unsendable)?;
        while self.next().await?.is_some() {}
        Ok(())
    }

    pub async fn reset(&mut self) -> Result<(), Fault> {
        self.described.clear();
        if self.is_in_transaction {
            self.command("ROLLBACK").await?;
        }
        self.command("DISCARD ALL").await
    }

    pub fn cancel(self, endpoint: Endpoint) -> impl Future<Output = Result<(), Fault>> + use<> {
        let (process, secret) = self.key;
        async move {
            let mut wire = login::open(&endpoint).await?;
            frontend::cancel_request(process, secret, &mut wire.output);
            // The server closes the socket when it has passed the request on.
            wire.take(1).await.map(drop)
        }
    }

    pub async fn columns(&mut self, sql: &str) -> Result<Vec<Column>, Fault> {
        Ok(self.describe(sql).await?.columns.clone())
    }

    pub async fn run(&mut self, statements: &[Bound<'_>], rows: &mut Rows) -> Result<u64, Fault> {
        let (mut count, mut sent, mut parsed) = (0_u64, Vec::new(), "");
        for statement in statements {
            let sql = statement.sql.as_ref();
            // A statement may need a table that an earlier one creates, so those run before it is described.
            if self.wire.output.len() > BATCH_BYTES || !self.described.contains_key(sql) {
                count = count.saturating_add(self.finish(&std::mem::take(&mut sent), rows).await?);
                // A server that answers without reading would let the requests pile up.
                self.wire.flush().await?;
                parsed = "";
            }
            let description = self.describe(sql).await?;
            self.wire.is_idle = false;
            if parsed != sql {
                frontend::parse("", sql, [], &mut self.wire.output).map_err(unsendable)?;
                parsed = sql;
            }
            self.send(statement, &description)?;
            sent.push(description);
        }
        Ok(count.saturating_add(self.finish(&sent, rows).await?))
    }

    /// Queues one run of the statement that was parsed last.
    fn send(&mut self, statement: &Bound<'_>, description: &Description) -> Result<(), Fault> {
        for (index, name) in &statement.misplaced_lists {
            if description.parameters.get(*index) == Some(&(Kind::Text, false)) {
                return Err(misplaced_list(name));
            }
        }
        let mut texts = Vec::new();
        for ((value, _), (kind, is_list)) in statement.values.iter().zip(&description.parameters) {
            texts.push(
                (!value.is_null())
                    .then(|| parameter(value, *kind, *is_list))
                    .transpose()?,
            );
        }
        let write = |text: Option<Cow<'_, str>>, buffer: &mut BytesMut| {
            buffer.extend_from_slice(text.as_deref().unwrap_or_default().as_bytes());
            Ok(if text.is_some() {
                IsNull::No
            } else {
                IsNull::Yes
            })
        };
        frontend::bind("", "", [], texts, write, [], &mut self.wire.output)
            .map_err(|_| unsendable("too many values"))?;
        frontend::execute("", 0, &mut self.wire.output).map_err(unsendable)
    }

    /// Reads the answers to the queued statements.
    async fn finish(&mut self, sent: &[Arc<Description>], rows: &mut Rows) -> Result<u64, Fault> {
        if sent.is_empty() {
            return Ok(0);
        }
        frontend::sync(&mut self.wire.output);
        let (mut count, mut done) = (0_u64, 0);
        while let Some((tag, body)) = self.next().await? {
            let mut body = Reader(&body);
            match (tag, sent.get(done)) {
                (b'1' | b'2', _) => {}
                (b'D', Some(description)) if body.big(2)? == description.columns.len() as u64 => {
                    let mut cells = Vec::new();
                    for column in &description.columns {
                        cells.push(match body.big(4)? {
                            0xffff_ffff => None,
                            length => {
                                let text = str::from_utf8(body.bytes(length as usize)?);
                                Some(text.map_err(|_| column.unreadable())?.into())
                            }
                        });
                    }
                    rows.push(&description.columns, &cells).await?;
                }
                (b'C', Some(_)) => {
                    let text = body.text();
                    if matches!(
                        text.split(' ').next(),
                        Some("INSERT" | "UPDATE" | "DELETE" | "MERGE")
                    ) {
                        let changed = text.rsplit(' ').next().and_then(|last| last.parse().ok());
                        count = count.saturating_add(changed.unwrap_or(0));
                    }
                    done += 1;
                }
                _ => return Err(fault::protocol("it sent an unexpected message")),
            }
        }
        if done < sent.len() {
            return Err(fault::protocol("it skipped a statement"));
        }
        Ok(count)
    }

    async fn describe(&mut self, sql: &str) -> Result<Arc<Description>, Fault> {
        if let Some(description) = self.described.get(sql) {
            return Ok(Arc::clone(description));
        }
        frontend::parse("", sql, [], &mut self.wire.output).map_err(unsendable)?;
        frontend::describe(b'S', "", &mut self.wire.output).map_err(unsendable)?;
        frontend::sync(&mut self.wire.output);
        let (mut parameters, mut columns) = (BytesMut::zeroed(2), BytesMut::zeroed(2));
        while let Some((tag, body)) = self.next().await? {
            match tag {
                b't' => parameters = body,
                b'T' => columns = body,
                _ => {}
            }
        }
        let mut description = Description {
            parameters: Vec::new(),
            columns: Vec::new(),
        };
        let mut body = Reader(&parameters);
        for _ in 0..body.big(2)? {
            description
                .parameters
                .push(self.find_type(body.big(4)? as u32).await?);
        }
        let (mut body, mut bytes) = (Reader(&columns), 0);
        for _ in 0..body.big(2)? {
            let name = body.text();
            body.bytes(6)?;
            let (kind, is_list) = self.find_type(body.big(4)? as u32).await?;
            body.bytes(8)?;
            add_column(
                &mut description.columns,
                &mut bytes,
                Column {
                    name,
                    kind,
                    is_list,
                },
            )?;
        }
        if self.described.len() > SQL_STATEMENTS_MAX {
            self.described.clear();
        }
        let description = Arc::new(description);
        self.described
            .insert(sql.to_owned(), Arc::clone(&description));
        Ok(description)
    }

    async fn find_type(&mut self, id: u32) -> Result<Type, Fault> {
        if let Some(found) = built_in(id)
            .map(|kind| (kind, false))
            .or(self.types.get(&id).copied())
        {
            return Ok(found);
        }
        let column = |name: &str, kind| Column {
            name: name.to_owned(),
            kind,
            is_list: false,
        };
        let description = Arc::new(Description {
            parameters: vec![(Kind::Integer, false)],
            columns: vec![column("id", Kind::Integer), column("is_list", Kind::Bool)],
        });
        let (value, mut rows) = (id.into(), Rows::default());
        frontend::parse("", FIND_TYPE, [], &mut self.wire.output).map_err(unsendable)?;
        self.send(
            &Bound {
                values: vec![(&value, Kind::Integer)],
                ..Bound::default()
            },
            &description,
        )?;
        self.finish(&[description], &mut rows).await?;
        let last = rows.list.pop().unwrap_or_default();
        let kind = last["id"].as_u64().and_then(|id| built_in(id as u32));
        // Other types, such as vectors and ranges, may read the JSON of a list.
        let found = (kind.unwrap_or(Kind::Unknown), last["is_list"] == true);
        if self.types.len() < TYPES_KEPT {
            self.types.insert(id, found);
        }
        Ok(found)
    }

    /// Returns the next message of an answer, or `None` at its end. After an error, it reads to the end.
    async fn next(&mut self) -> Result<Option<(u8, BytesMut)>, Fault> {
        self.wire.is_idle = false;
        let mut failure = None;
        loop {
            match receive(&mut self.wire).await {
                Ok((b'E', body)) if failure.is_none() => failure = Some(error(&body)),
                Ok((b'Z', status)) => {
                    self.is_in_transaction = status[..] != *b"I";
                    self.wire.is_idle = true;
                    return failure.map_or(Ok(None), Err);
                }
                Ok(message) if failure.is_none() => return Ok(Some(message)),
                Ok(_) => {}
                Err(lost) => return Err(failure.unwrap_or(lost)),
            }
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.wire.send_last(b"X\0\0\0\x04");
    }
}

/// Returns the next message, except notices, notifications and changed settings.
async fn receive(wire: &mut Wire) -> Result<(u8, BytesMut), Fault> {
    loop {
        let head = wire.take(5).await?;
        let length = Reader(&head[1..]).big(4)?.saturating_sub(4);
        let body = wire.take(length as usize).await?;
        if !b"NAS".contains(&head[0]) {
            return Ok((head[0], body));
        }
    }
}

fn error(body: &[u8]) -> Fault {
    let (mut body, mut fields) = (Reader(body), HashMap::new());
    // An honest server sends each tag at most once.
    for _ in 0..u8::MAX {
        let Ok(tag @ 1..) = body.big(1) else { break };
        fields.insert(tag as u8, fault::short(&body.text(), 500));
    }
    let field = |tag| fields.get(&tag).map_or("", String::as_str);
    let state = field(b'C');
    let code = match (state, state.get(..2).unwrap_or_default()) {
        ("40001" | "40P01" | "55P03", _) => fault::CONFLICT,
        ("57014", _) => fault::TIMEOUT,
        (_, "28" | "3D") | ("42501", _) if field(b'V') == "FATAL" => fault::LOGIN,
        (_, "08" | "53" | "57" | "58") | ("40003", _) => fault::UNAVAILABLE,
        _ if matches!(field(b'V'), "FATAL" | "PANIC") => fault::UNAVAILABLE,
        _ => fault::REJECTED,
    };
    let mut details = json!({ "sqlState": state });
    if let Some(constraint) = fields.get(&b'n') {
        details["constraint"] = constraint.as_str().into();
    }
    let parts: Vec<_> = b"MDH"
        .iter()
        .map(|tag| field(*tag))
        .filter(|part| !part.is_empty())
        .collect();
    fault::of_server(code, &parts.join(". "), details)
}

fn unsendable(reason: impl std::fmt::Display) -> Fault {
    Fault::field("fields", format!("the statement cannot be sent: {reason}"))
}

fn built_in(id: u32) -> Option<Kind> {
    Some(match id {
        16 => Kind::Bool,
        17 => Kind::Bytes,
        // name, text, character, character varying, uuid
        19 | 25 | 1042 | 1043 | 2950 => Kind::Text,
        20 | 21 | 23 | 26 => Kind::Integer,
        114 | 3802 => Kind::Json,
        700 | 701 => Kind::Float,
        1082 => Kind::Date,
        1083 => Kind::TimeOfDay,
        1114 => Kind::Local,
        1184 => Kind::Instant,
        1700 => Kind::Decimal,
        _ => return None,
    })
}

fn parameter(value: &Value, kind: Kind, is_list: bool) -> Result<Cow<'_, str>, Fault> {
    Ok(match value {
        Value::Array(items) if is_list => {
            let mut texts = Vec::new();
            for item in items {
                texts.push(match item {
                    Value::Null => "NULL".into(),
                    Value::Array(_) if kind != Kind::Json => parameter(item, kind, true)?,
                    _ => {
                        let text = parameter(item, kind, false)?;
                        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")).into()
                    }
                });
            }
            format!("{{{}}}", texts.join(",")).into()
        }
        _ if kind == Kind::Bytes => format!(
            "\\x{}",
            data_encoding::HEXLOWER.encode(&value::bytes(value)?)
        )
        .into(),
        // PostgreSQL would ignore the offset.
        Value::String(text) if matches!(kind, Kind::Local | Kind::TimeOfDay) => {
            match time::read(text) {
                Some((utc, true)) => utc.to_string().into(),
                None if time::has_other_zone(text) => {
                    let reason = "a column without a zone would ignore the zone of this time: leave it out, or write the time like 2026-12-01T10:00:00+02:00";
                    return Err(Fault::field("fields", reason));
                }
                _ => text.into(),
            }
        }
        _ => value::text(value),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_is_never_dropped() {
        for (text, is_accepted) in [
            ("2026-01-01T10:00:00+02:00", true),
            ("Thu, 01 Jan 2026 10:00:00 GMT", true),
            ("10:00:00.5 pm +00:00", true),
            ("-infinity", true),
            ("Thu, 01 Jan 2026 10:00:00 +0200", false),
            ("2026-01-01 10:00 Europe/Berlin", false),
            ("10:00:00-02:00", false),
            ("20260101T100000+0200", false),
        ] {
            for kind in [Kind::Local, Kind::TimeOfDay] {
                assert_eq!(
                    parameter(&text.into(), kind, false).is_ok(),
                    is_accepted,
                    "{text}"
                );
            }
        }
    }
}
