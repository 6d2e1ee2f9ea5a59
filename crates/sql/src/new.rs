//! `new`: reads each row of a query once, over all executions.
//!
//! The place is a list of values of `by`. A complete list means "after this row". A shorter one means "from these
//! values on", so the empty one is the start.

use chrono::{Datelike as _, NaiveDateTime, TimeDelta, TimeZone as _};
use chrono_tz::Tz;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidemill_connector::{Call, Fault, Reply};
use tidemill_types::{
    duration::FlowDuration,
    limits::{CONNECTOR_PAGE_ITEMS_MAX, NEW_ITEMS_MAX, SQL_KEY_COLUMNS_MAX, SQL_PLACE_BYTES_MAX},
};

use crate::{
    dialect::Dialect,
    fault,
    rows::{Page, Rows, null_in_by},
    session::{Bound, Session},
    time,
    value::{self, Column, Decimals, Kind},
};

const LAG_DEFAULT: &str = "1m";
/// A place may be this far ahead of the clock of the database.
const CLOCK_ERROR_MAX: TimeDelta = TimeDelta::seconds(10);

/// The field `new`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct New {
    by: Vec<String>,
    lag: Option<String>,
    zone: Option<String>,
    from: Value,
}

/// The position within one execution.
#[derive(Deserialize, Serialize)]
struct Next {
    /// The rows of the earlier pages.
    count: usize,
    /// The rows to ask for. Fewer than a page may have if the rows are large, so that few are sent in vain.
    rows: usize,
}

pub struct Reading {
    dialect: Dialect,
    by: Vec<String>,
    lag: FlowDuration,
    zone: Option<Tz>,
    /// `None` for `from: now` in the first execution.
    place: Option<Vec<Value>>,
    is_stored: bool,
    next: Next,
}

/// A column of `by`.
struct Key {
    index: usize,
    quoted: String,
    kind: Kind,
}

impl Reading {
    pub fn check(new: New, call: &Call, dialect: Dialect) -> Result<Self, Fault> {
        if !(1..=SQL_KEY_COLUMNS_MAX).contains(&new.by.len()) {
            return Err(Fault::field(
                "new.by",
                format!("must name 1 to {SQL_KEY_COLUMNS_MAX} columns"),
            ));
        }
        let zone = new.zone.map(|zone| zone.parse()).transpose();
        let zone = zone.map_err(|_| {
            Fault::field(
                "new.zone",
                "must be a time zone such as Europe/Berlin or UTC",
            )
        })?;
        let next = match &call.page {
            Some(page) => Next::deserialize(page).map_err(|error| Fault::field("page", error))?,
            None => Next {
                count: 0,
                rows: CONNECTOR_PAGE_ITEMS_MAX,
            },
        };
        let place = match (&call.place, &new.from) {
            (None, from) if from == "now" => None,
            (None, from) if from == "start" => Some(Vec::new()),
            (Some(Value::Array(values)), _) | (None, Value::Array(values)) => Some(values.clone()),
            (Some(value), _) | (None, value) => Some(vec![value.clone()]),
        };
        let lag = new
            .lag
            .as_deref()
            .unwrap_or(LAG_DEFAULT)
            .parse()
            .map_err(|error| Fault::field("new.lag", error))?;
        let is_stored = call.place.is_some();
        Ok(Self {
            dialect,
            by: new.by,
            lag,
            zone,
            place,
            is_stored,
            next,
        })
    }

    pub async fn page(
        &self,
        session: &mut Session,
        query: Bound<'_>,
        mut rows: Rows,
    ) -> Result<Reply, Fault> {
        // The line break ends a comment in the last line of the query.
        let all = Bound {
            sql: format!("SELECT * FROM ({}\n) AS tidemill_new", query.sql).into(),
            ..query
        };
        let keys = self.keys(&session.columns(&all.sql).await?)?;
        let now = session.value(self.dialect.now()).await?;
        let now = now
            .as_str()
            .and_then(time::read)
            .ok_or_else(|| fault::protocol("its clock cannot be read"))?
            .0;
        // Some columns keep only whole seconds, so a row of the current second may still come.
        let until = self.bound(keys[0].kind, time::whole_seconds(self.before_lag(now)?));
        if self.next.count == 0 {
            self.reject_null(session, &all, &keys[0]).await?;
        }
        let Some(place) = &self.place else {
            let until = self.bound(keys[0].kind, now);
            let place = self
                .last_row(session, &all, &keys, until, rows.bytes_max)
                .await?;
            return Ok(Reply {
                place: Some(checked(place)?),
                ..json!([]).into()
            });
        };
        let place = self.typed(place, &keys)?;
        self.reject_future(&place, keys[0].kind, now)?;

        let left = NEW_ITEMS_MAX.saturating_sub(self.next.count);
        let rows_max = self.next.rows.min(left).clamp(1, CONNECTOR_PAGE_ITEMS_MAX);
        let mut statement = self.before(&all, &keys[0], until.as_ref());
        self.after(&mut statement, &keys, &place);
        statement.push(&format!(" ORDER BY {}", order(self.dialect, &keys, false)));
        let mut limited = statement.clone();
        limited.push(&format!(" LIMIT {}", rows_max + 1));
        let page = fetch(session, limited, &keys, rows_max, &mut rows).await?;
        let offset = rows.list.len().saturating_sub(1);
        self.reject_inexact(session, &statement, offset, &keys, &page.last)
            .await?;
        if page.is_cut {
            self.reject_tie(session, &all, &keys, &page.last).await?;
        }
        let next = Next {
            count: self.next.count.saturating_add(rows.list.len()),
            rows: rows.list.len() * 2,
        };
        Ok(Reply {
            next: (page.is_cut && next.count < NEW_ITEMS_MAX).then(|| json!(next)),
            place: (!rows.list.is_empty())
                .then(|| checked(page.last))
                .transpose()?,
            ..Value::from(rows.list).into()
        })
    }

    fn keys(&self, columns: &[Column]) -> Result<Vec<Key>, Fault> {
        let mut keys = Vec::new();
        for name in &self.by {
            let quoted = self
                .dialect
                .quote(name)
                .map_err(|reason| Fault::field("new.by", reason))?;
            let Some(index) = columns.iter().position(|column| column.name == *name) else {
                return Err(Fault::field(
                    "new.by",
                    format!("the query has no column `{name}`. Case matters"),
                ));
            };
            let Column { kind, is_list, .. } = columns[index];
            if is_list || matches!(kind, Kind::Float | Kind::Json | Kind::Choice) {
                let reason = format!(
                    "`{name}` cannot be compared exactly. Use times, integers, decimals or texts"
                );
                return Err(Fault::field("new.by", reason));
            }
            keys.push(Key {
                index,
                quoted,
                kind,
            });
        }
        let (first, kind) = (&self.by[0], keys[0].kind);
        if !kind.is_time() && self.lag.ms > 0 {
            let reason = format!(
                "needs a time as the first column of `by`, and `{first}` is none. A row gets its number before its \
                 transaction commits, so it can appear after a row with a higher number, and is then never read. \
                 Begin `by` with a time, or write `lag: 0s` to accept this risk"
            );
            return Err(Fault::field("new.lag", reason));
        }
        if matches!(kind, Kind::Date | Kind::Local) && self.zone.is_none() {
            let reason = format!(
                "is needed, because `{first}` has no time zone. Name that of its values, such as UTC"
            );
            return Err(Fault::field("new.zone", reason));
        }
        Ok(keys)
    }

    fn before_lag(&self, now: NaiveDateTime) -> Result<NaiveDateTime, Fault> {
        let lag = i64::try_from(self.lag.ms)
            .ok()
            .and_then(TimeDelta::try_milliseconds);
        let time = lag
            .and_then(|lag| now.checked_sub_signed(lag))
            .filter(|time| time.year() > 1970);
        time.ok_or_else(|| Fault::field("new.lag", "is too long: it must not reach back to 1970"))
    }

    /// Returns the lowest value that a row written at this moment or later can have. `None` if the column is no time.
    fn bound(&self, kind: Kind, utc: NaiveDateTime) -> Option<Value> {
        let text = match kind {
            Kind::Instant => format!("{utc:?}Z"),
            Kind::Local => format!("{:?}", time::earliest_local(utc, self.zone?)),
            Kind::Date => format!("{:?}", time::earliest_local(utc, self.zone?).date()),
            _ => return None,
        };
        Some(text.into())
    }

    /// Fails if the stored place is ahead of the database's clock, because all rows until then would be skipped.
    fn reject_future(&self, place: &[Value], kind: Kind, now: NaiveDateTime) -> Result<(), Fault> {
        let read = |value: &Value| Some(time::read(value.as_str()?)?.0);
        let latest = self.bound(kind, now + CLOCK_ERROR_MAX);
        match (place.first().and_then(read), latest.as_ref().and_then(read)) {
            (Some(place), Some(latest)) if self.is_stored && place > latest => Err(fault::failed(
                "PLACE_INVALID",
                format!(
                    "the place {place} is later than the clock of the database ({now} UTC), so new rows would be skipped. Correct \
                 the clock, or set the place with `tidemill flow place`"
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Checks a place that a person may have written, and gives its times one meaning in all databases.
    fn typed(&self, place: &[Value], keys: &[Key]) -> Result<Vec<Value>, Fault> {
        let typed = place
            .iter()
            .enumerate()
            .map(|(index, value)| self.typed_value(value, keys.get(index)?.kind));
        typed.collect::<Option<_>>().ok_or_else(|| {
            let form = format!(
                "must be a value for `{}`, or a list of values for the first columns of `by`. \
                 Write times as 2026-12-01 or 2026-12-01T10:00:00Z, and very large numbers in quotes",
                self.by[0]
            );
            match self.is_stored {
                true => fault::failed("PLACE_INVALID", format!("the place {form}. Set it with `tidemill flow place`")),
                false => Fault::field("new.from", format!("unless it is `start` or `now`, it {form}")),
            }
        })
    }

    fn typed_value(&self, value: &Value, kind: Kind) -> Option<Value> {
        if matches!(value, Value::Null | Value::Array(_) | Value::Object(_)) {
            return None;
        }
        let text = value::text(value);
        let is_valid = match (kind, time::read(&text)) {
            (Kind::Instant, Some((time, _))) => return Some(format!("{time:?}Z").into()),
            (Kind::Local, Some((utc, true))) => {
                return Some(
                    format!("{:?}", self.zone?.from_utc_datetime(&utc).naive_local()).into(),
                );
            }
            // MariaDB would compare the time of day too, and skip this day.
            (Kind::Date, Some((time, has_offset))) => {
                let zone = self.zone.filter(|_| has_offset);
                let local = zone.map_or(time, |zone| zone.from_utc_datetime(&time).naive_local());
                return Some(format!("{:?}", local.date()).into());
            }
            // The databases have times that no calendar has.
            (_, None) if kind.is_time() => {
                text.ends_with("infinity") || text.ends_with(" BC") || text.contains("-00")
            }
            (Kind::Integer, _) => text.parse::<i64>().is_ok() || text.parse::<u64>().is_ok(),
            (Kind::Decimal, _) => text.parse::<f64>().is_ok(),
            (Kind::Bytes, _) => value::bytes(value).is_ok(),
            _ => true,
        };
        is_valid.then(|| value.clone())
    }

    fn before<'a>(&self, all: &Bound<'a>, first: &Key, until: Option<&'a Value>) -> Bound<'a> {
        let mut statement = all.clone();
        match until {
            Some(until) => statement.push(&format!(" WHERE {} < ", first.quoted)).bind(
                self.dialect,
                until,
                first.kind,
            ),
            None => statement.push(" WHERE 1 = 1"),
        };
        statement
    }

    /// Adds `a >= x AND (a > x OR b > y)`. With `(a, b) > (x, y)`, MariaDB would read the whole table.
    fn after<'a>(&self, statement: &mut Bound<'a>, keys: &[Key], place: &'a [Value]) {
        if place.is_empty() {
            return;
        }
        statement.push(" AND (");
        for (index, (Key { quoted, kind, .. }, value)) in keys.iter().zip(place).enumerate() {
            // No comparison finds a NULL, but the step must see it to report it.
            if index > 0 {
                statement.push(&format!("{quoted} {} OR ", self.dialect.null_test()));
            }
            let operator = if index + 1 == keys.len() { ">" } else { ">=" };
            statement
                .push(&format!("{quoted} {operator} "))
                .bind(self.dialect, value, *kind);
            if index + 1 < place.len() {
                statement
                    .push(&format!(" AND ({quoted} > "))
                    .bind(self.dialect, value, *kind)
                    .push(" OR ");
            }
        }
        statement.push(&")".repeat(place.len()));
    }

    /// Returns the place for `from: now`: that of the last row, or the start if there is none.
    async fn last_row(
        &self,
        session: &mut Session,
        all: &Bound<'_>,
        keys: &[Key],
        until: Option<Value>,
        bytes_max: usize,
    ) -> Result<Vec<Value>, Fault> {
        let mut statement = self.before(all, &keys[0], until.as_ref());
        statement.push(&format!(" ORDER BY {}", order(self.dialect, keys, true)));
        let mut limited = statement.clone();
        limited.push(" LIMIT 1");
        let mut rows = Rows::new(Decimals::Text, bytes_max);
        let last = fetch(session, limited, keys, 1, &mut rows).await?.last;
        self.reject_inexact(session, &statement, 0, keys, &last)
            .await?;
        Ok(last)
    }

    async fn reject_null(
        &self,
        session: &mut Session,
        all: &Bound<'_>,
        first: &Key,
    ) -> Result<(), Fault> {
        let mut statement = all.clone();
        // In MySQL, this may also find a zero date. Such a row has no time either, and would appear behind the place.
        statement.push(&format!(" WHERE {} IS NULL LIMIT 1", first.quoted));
        match count(session, statement).await? {
            0 => Ok(()),
            _ => Err(null_in_by(&self.by[0])),
        }
    }

    /// Fails if a value of the new place `last` does not equal the value in its own row, which is at `offset` of `ordered`.
    ///
    /// A value can change on its way here and back, like a character that has two codes in cp932. The place then sorts before
    /// or after its row, and the next page repeats or skips rows. A search for the place would not do: it can find another row.
    async fn reject_inexact(
        &self,
        session: &mut Session,
        ordered: &Bound<'_>,
        offset: usize,
        keys: &[Key],
        last: &[Value],
    ) -> Result<(), Fault> {
        for ((name, key), value) in self.by.iter().zip(keys).zip(last) {
            // Integers and times of the calendar are always exact, so the usual `by` costs no further statement.
            let is_calendar = key.kind.is_time() && value.as_str().and_then(time::read).is_some();
            if is_calendar || key.kind == Kind::Integer {
                continue;
            }
            let sql = format!(
                "SELECT {0} AS v FROM ({1} LIMIT 1 OFFSET {offset}) AS tidemill_last WHERE ({0} = ",
                key.quoted, ordered.sql
            );
            let mut statement = ordered.clone();
            statement.sql = sql.into();
            statement
                .bind(self.dialect, value, key.kind)
                .push(") IS NOT TRUE");
            // A row that shows another value proves nothing. Rows move if the query uses the clock, or its table has no snapshots.
            let unequal = session.rows(statement).await?;
            if unequal.iter().any(|row| row["v"] == *value) {
                let reason = "of `new.by` has a value that changes when it is read and sent back, as some characters outside of \
                              Unicode columns do. The next page would repeat or skip rows. Correct the value, or use another \
                              column in `by`, such as the id";
                return Err(fault::in_column("SQL_ORDER_INVALID", name, reason));
            }
        }
        Ok(())
    }

    /// Fails if the next page would skip a row. Only the database knows which values are equal, such as `a` and `A`.
    async fn reject_tie(
        &self,
        session: &mut Session,
        all: &Bound<'_>,
        keys: &[Key],
        last: &[Value],
    ) -> Result<(), Fault> {
        let mut statement = self.before(all, &keys[0], None);
        for (key, value) in keys.iter().zip(last) {
            statement
                .push(&format!(" AND {} = ", key.quoted))
                .bind(self.dialect, value, key.kind);
        }
        statement.push(" LIMIT 2");
        if count(session, statement).await? < 2 {
            return Ok(());
        }
        let message = "several rows have the same values in `new.by`, so the next page would skip some of them. \
                       Add a unique column, such as the id, at the end of `by`";
        Err(fault::failed("SQL_ORDER_INVALID", message))
    }
}

async fn fetch(
    session: &mut Session,
    statement: Bound<'_>,
    keys: &[Key],
    rows_max: usize,
    rows: &mut Rows,
) -> Result<Page, Fault> {
    rows.page = Some(Page {
        rows_max,
        by: keys.iter().map(|key| key.index).collect(),
        ..Page::default()
    });
    session.run(&[statement], rows).await?;
    Ok(rows.page.take().unwrap_or_default())
}

async fn count(session: &mut Session, statement: Bound<'_>) -> Result<u64, Fault> {
    let sql = format!(
        "SELECT COUNT(*) AS n FROM ({}) AS tidemill_count",
        statement.sql
    )
    .into();
    let rows = session.rows(Bound { sql, ..statement }).await?;
    rows.first()
        .and_then(|row| row["n"].as_u64())
        .ok_or_else(|| fault::protocol("it did not count"))
}

fn order(dialect: Dialect, keys: &[Key], is_descending: bool) -> String {
    let direction = match (dialect, is_descending) {
        // The order must be that of the operators in the condition. They differ for `citext` outside the search path.
        (Dialect::Postgres, false) => " USING <",
        (Dialect::Postgres, true) => " USING >",
        (Dialect::MySql, false) => "",
        (Dialect::MySql, true) => " DESC",
    };
    keys.iter()
        .map(|key| format!("{}{direction}", key.quoted))
        .collect::<Vec<_>>()
        .join(", ")
}

fn checked(place: Vec<Value>) -> Result<Value, Fault> {
    let place = Value::from(place);
    if place.to_string().len() > SQL_PLACE_BYTES_MAX {
        let message = format!(
            "the values of `new.by` have more than {SQL_PLACE_BYTES_MAX} bytes: use shorter columns"
        );
        return Err(fault::too_large(message));
    }
    Ok(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn place_with_a_time_of_day_begins_at_that_day_of_a_date_column() {
        let new = json!({"by": ["day"], "from": "start", "zone": "America/New_York"});
        let new = New::deserialize(new).expect("valid");
        let reading = Reading::check(new, &Call::default(), Dialect::MySql).expect("valid");
        for place in ["2026-12-01", "2026-12-01 10:00", "2026-12-02T02:00:00Z"] {
            let typed = reading.typed_value(&place.into(), Kind::Date);
            assert_eq!(typed, Some("2026-12-01".into()), "{place}");
        }
    }
}
