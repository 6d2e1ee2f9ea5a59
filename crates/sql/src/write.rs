//! The function `write`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tidemill_connector::{Call, Fault, Reply};
use tidemill_types::limits::SQL_KEY_COLUMNS_MAX;

use crate::{
    change::{self, Change},
    dialect::Dialect,
    fault,
    pool::Pool,
    rows::Rows,
    session::{Bound, Session},
    value::{Column, Kind},
};

/// The number of values in one batch of rows. A statement can have 65,535.
const BATCH_VALUES: usize = 20_000;
/// MySQL's error for an INSERT that leaves out a column without a default.
const NO_DEFAULT: u64 = 1364;

type Row = Map<String, Value>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Fields {
    table: String,
    key: Option<Vec<String>>,
    version: Option<String>,
    rows: Value,
}

struct Write<'a> {
    dialect: Dialect,
    table: String,
    key: &'a [String],
    /// The column whose value must not go down.
    version: Option<&'a str>,
    rows: Vec<&'a Row>,
}

/// A column that the rows of a batch name.
struct Target<'a> {
    name: &'a str,
    quoted: String,
    kind: Kind,
    is_key: bool,
    is_version: bool,
}

impl Target<'_> {
    fn value<'a>(&self, row: &'a Row) -> &'a Value {
        let is_typed = self.kind.is_time() || self.kind.is_number() || self.kind == Kind::Bool;
        // CSV has no NULL: a missing number or date is an empty text.
        let value = row
            .get(self.name)
            .filter(|value| self.is_key || !is_typed || *value != "");
        value.unwrap_or(&Value::Null)
    }
}

pub async fn run(pool: &Pool, call: &Call, dialect: Dialect) -> Result<Reply, Fault> {
    let fields: Fields = call.fields()?;
    let table = dialect
        .quote_table(&fields.table)
        .map_err(|reason| Fault::field("table", reason))?;
    if fields
        .key
        .as_ref()
        .is_some_and(|key| !(1..=SQL_KEY_COLUMNS_MAX).contains(&key.len()))
    {
        return Err(Fault::field(
            "key",
            format!("must name 1 to {SQL_KEY_COLUMNS_MAX} columns"),
        ));
    }
    let (key, rows) = (
        fields.key.as_deref().unwrap_or_default(),
        change::rows(&fields.rows)?,
    );
    let version = fields.version.as_deref();
    for (index, row) in rows.iter().enumerate() {
        // NULL equals nothing, so each repetition would insert such a row again.
        if let Some(name) = key
            .iter()
            .find(|name| row.get(*name).is_none_or(Value::is_null))
        {
            return Err(Fault::field(
                &format!("rows[{index}]"),
                format!("has no value for `{name}` of `key`"),
            ));
        }
        if let Some(name) = version
            && row
                .get(name)
                .is_none_or(|value| value.is_null() || value == "")
        {
            return Err(Fault::field(
                &format!("rows[{index}]"),
                format!("has no value for `{name}` of `version`"),
            ));
        }
        if row.is_empty() {
            return Err(Fault::field(
                &format!("rows[{index}]"),
                "must name at least one column",
            ));
        }
    }
    if rows.is_empty() {
        return Ok(json!({"count": 0}).into());
    }
    change::run(
        pool,
        call,
        dialect,
        &Write {
            dialect,
            table,
            key,
            version,
            rows,
        },
    )
    .await
}

impl Change for Write<'_> {
    fn is_repeatable(&self) -> bool {
        !self.key.is_empty()
    }

    async fn apply(&self, session: &mut Session) -> Result<Value, Fault> {
        let columns = session
            .columns(&format!("SELECT * FROM {}", self.table))
            .await?;
        if self.dialect == Dialect::MySql && !self.key.is_empty() {
            self.require_unique_index(session).await?;
            // Otherwise 0 asks AUTO_INCREMENT for a new id, and each repetition inserts the row again.
            session
                .command("SET sql_mode = CONCAT(@@sql_mode, ',NO_AUTO_VALUE_ON_ZERO')")
                .await?;
        }
        let version_type = match (self.dialect, self.version) {
            (Dialect::Postgres, Some(name)) => self.postgres_type(session, name).await?,
            _ => String::new(),
        };
        let mut count = 0_u64;
        // Only neighbours share a batch, because a row may refer to an earlier one or replace it.
        for alike in self.rows.chunk_by(same_columns) {
            let targets = self.targets(alike[0], &columns)?;
            for rows in alike.chunks(BATCH_VALUES.div_ceil(targets.len())) {
                count = count.saturating_add(match self.dialect {
                    _ if self.key.is_empty() => session.change(self.insert(&targets, rows)).await?,
                    Dialect::Postgres => {
                        self.upsert_postgres(session, &targets, &version_type, rows)
                            .await?
                    }
                    Dialect::MySql => self.upsert_mysql(session, &targets, rows).await?,
                });
            }
        }
        if count != self.rows.len() as u64 {
            let message = format!(
                "the database reports {count} written rows instead of {}, so the step rolled back. \
                 A trigger, a rule or a policy of the table may be the cause",
                self.rows.len()
            );
            return Err(fault::failed("SQL_COUNT_DIFFERS", message));
        }
        Ok(json!({ "count": count }))
    }
}

impl Write<'_> {
    fn targets<'a>(&self, row: &'a Row, columns: &[Column]) -> Result<Vec<Target<'a>>, Fault> {
        let mut targets = Vec::new();
        for name in row.keys() {
            let is_named = |column: &&Column| match self.dialect {
                Dialect::Postgres => column.name == *name,
                Dialect::MySql => column.name.eq_ignore_ascii_case(name),
            };
            let Some(column) = columns.iter().find(is_named) else {
                let reason = format!("{} has no column `{}`", self.table, fault::short(name, 100));
                return Err(Fault::field("rows", reason));
            };
            let quoted = self
                .dialect
                .quote(name)
                .map_err(|reason| Fault::field("rows", reason))?;
            let is_version = self.version == Some(name);
            // As a text, 10 would be older than 9.
            if is_version && (column.is_list || !(column.kind.is_number() || column.kind.is_time()))
            {
                return Err(Fault::field(
                    "version",
                    "must name a column of times or of numbers",
                ));
            }
            targets.push(Target {
                name,
                quoted,
                kind: column.kind,
                is_key: self.key.contains(name),
                is_version,
            });
        }
        // In MySQL, each assignment sees the earlier ones, and all of them must compare the stored version.
        targets.sort_by_key(|target| target.is_version);
        Ok(targets)
    }

    fn insert<'a>(&self, targets: &[Target<'_>], rows: &[&'a Row]) -> Bound<'a> {
        let mut statement = Bound::new(format!(
            "INSERT INTO {} ({}) VALUES ",
            self.table,
            names(targets.iter())
        ));
        for (index, row) in rows.iter().enumerate() {
            statement.push(if index == 0 { "(" } else { ",(" });
            self.list(&mut statement, targets.iter(), row, ",", false);
            statement.push(")");
        }
        statement
    }

    /// With a version, a row with a higher one gets its own values again. So it counts as written, and a row that a trigger
    /// swallows is still noticed. Only PostgreSQL gets here with a version, whose column has `version_type`.
    fn update<'a>(&self, targets: &[Target<'_>], version_type: &str, row: &'a Row) -> Bound<'a> {
        let mut statement = Bound::new(format!("UPDATE {} SET ", self.table));
        let version = version(targets);
        for (index, target) in changed(targets).enumerate() {
            let (comma, name) = (if index == 0 { "" } else { ", " }, &target.quoted);
            statement.push(&format!("{comma}{name} = "));
            if let Some(version) = version {
                statement
                    .push(&format!("CASE WHEN {} > CAST(", version.quoted))
                    .bind(self.dialect, version.value(row), version.kind)
                    .push(&format!(" AS {version_type}) THEN {name} ELSE "));
            }
            statement
                .bind(self.dialect, target.value(row), target.kind)
                .push(if version.is_some() { " END" } else { "" });
        }
        statement.push(" WHERE ");
        self.list(&mut statement, keys(targets), row, " AND ", true);
        statement
    }

    /// Returns the type of a column with its precision. A version must be rounded like the stored one, or a later change in
    /// the same second could look older.
    async fn postgres_type(&self, session: &mut Session, column: &str) -> Result<String, Fault> {
        let (table, column) = (json!(self.table), json!(column));
        let mut query = Bound::new(
            "SELECT format_type(atttypid, atttypmod) AS type FROM pg_attribute WHERE attrelid = ",
        );
        query
            .bind(self.dialect, &table, Kind::Text)
            .push("::text::regclass AND attname = ")
            .bind(self.dialect, &column, Kind::Text)
            .push("::text");
        let found = session.rows(query).await?;
        // `targets` reports a missing column.
        let name = found.first().and_then(|row| row["type"].as_str());
        Ok(name.unwrap_or_default().to_owned())
    }

    /// Returns the assignment for a row that an INSERT has met. `stored` and `given` name the two values of a column.
    fn assignment(
        targets: &[Target<'_>],
        name: &str,
        [stored, given]: [fn(&str) -> String; 2],
    ) -> String {
        match version(targets) {
            None => format!("{name} = {}", given(name)),
            Some(Target { quoted, .. }) => format!(
                "{name} = CASE WHEN {} > {} THEN {} ELSE {} END",
                stored(quoted),
                given(quoted),
                stored(name),
                given(name)
            ),
        }
    }

    /// Appends the values of a row, each with `column = ` in front if `is_named`.
    fn list<'a, 't>(
        &self,
        statement: &mut Bound<'a>,
        targets: impl Iterator<Item = &'t Target<'t>>,
        row: &'a Row,
        separator: &str,
        is_named: bool,
    ) {
        for (index, target) in targets.enumerate() {
            statement.push(if index == 0 { "" } else { separator });
            if is_named {
                statement.push(&target.quoted).push(" = ");
            }
            statement.bind(self.dialect, target.value(row), target.kind);
        }
    }

    /// Updates first: ON CONFLICT alone rejects a row that leaves out a required column, even if the row exists.
    /// The clause is still needed for a concurrent insert, and it makes PostgreSQL demand a unique index.
    async fn upsert_postgres(
        &self,
        session: &mut Session,
        targets: &[Target<'_>],
        version_type: &str,
        rows: &[&Row],
    ) -> Result<u64, Fault> {
        let (table, all, key) = (&self.table, names(targets.iter()), names(keys(targets)));
        let set = joined(changed(targets), ", ", |name| {
            let stored = |name: &str| format!("tidemill_stored.{name}");
            Self::assignment(targets, name, [stored, |name| format!("EXCLUDED.{name}")])
        });
        let insert = format!(
            " RETURNING 1), tidemill_inserted AS (INSERT INTO {table} AS tidemill_stored ({all}) SELECT "
        );
        let end = format!(
            " WHERE NOT EXISTS (SELECT 1 FROM tidemill_updated) ON CONFLICT ({key}) DO UPDATE SET {set} RETURNING 1) \
             SELECT 1 FROM tidemill_updated UNION ALL SELECT 1 FROM tidemill_inserted"
        );
        let mut statements = Vec::new();
        for row in rows {
            let mut statement = self.update(targets, version_type, row);
            statement
                .sql
                .to_mut()
                .insert_str(0, "WITH tidemill_updated AS (");
            self.list(statement.push(&insert), targets.iter(), row, ", ", false);
            statement.push(&end);
            statements.push(statement);
        }
        let mut written = Rows::default();
        match session.run(&statements, &mut written).await {
            Err(fault) if fault::state(&fault) == "42P10" => Err(self.not_unique()),
            result => result.map(|_| written.list.len() as u64),
        }
    }

    async fn upsert_mysql(
        &self,
        session: &mut Session,
        targets: &[Target<'_>],
        rows: &[&Row],
    ) -> Result<u64, Fault> {
        // MySQL updates the row that has the same value in any unique index. The variable notes a wrong row.
        let same = joined(keys(targets), " AND ", |name| {
            format!("{name} = VALUES({name})")
        });
        let first = keys(targets).next().map_or("", |target| &target.quoted);
        // MariaDB would assign a constant in advance, even for a branch that no row takes.
        let note = format!("@tidemill_other := COALESCE(LENGTH({first}), 0)");
        let mut set = format!("{first} = IF({same}, {first}, IF({note}, {first}, {first}))");
        for Target { quoted, .. } in targets.iter().filter(|target| !target.is_key) {
            set += ", ";
            set += &Self::assignment(
                targets,
                quoted,
                [str::to_owned, |name| format!("VALUES({name})")],
            );
        }
        let mut statement = self.insert(targets, rows);
        statement.push(" ON DUPLICATE KEY UPDATE ").push(&set);
        let count = match session.change(statement).await {
            // An UPDATE could not round the given version like the stored one.
            Err(fault) if fault.details["number"] == NO_DEFAULT && self.version.is_none() => {
                return self.upsert_singly(session, targets, rows).await;
            }
            result => result?,
        };
        if !session.value("SELECT @tidemill_other").await?.is_null() {
            let message = "a row has the same value in a unique column as a row with another `key`";
            return Err(fault::of_server(
                fault::REJECTED,
                message,
                json!({"sqlState": "23000", "number": 1062}),
            ));
        }
        // An updated row counts twice.
        let expected = rows.len() as u64;
        Ok(if (expected..=2 * expected).contains(&count) {
            expected
        } else {
            count
        })
    }

    /// Writes rows that leave out a required column, which works if they exist.
    async fn upsert_singly(
        &self,
        session: &mut Session,
        targets: &[Target<'_>],
        rows: &[&Row],
    ) -> Result<u64, Fault> {
        let mut count = 0_u64;
        for row in rows {
            count =
                count.saturating_add(match session.change(self.update(targets, "", row)).await? {
                    0 => session.change(self.insert(targets, &[row])).await?,
                    found => found,
                });
        }
        Ok(count)
    }

    /// Without such an index, MySQL would insert each row again.
    async fn require_unique_index(&self, session: &mut Session) -> Result<(), Fault> {
        let mut indexes = BTreeMap::<_, BTreeSet<_>>::new();
        for part in session
            .rows(Bound::new(format!("SHOW INDEX FROM {}", self.table)))
            .await?
        {
            if part["Non_unique"] == 0 {
                let column = part["Column_name"]
                    .as_str()
                    .unwrap_or_default()
                    .to_lowercase();
                indexes
                    .entry(part["Key_name"].to_string())
                    .or_default()
                    .insert(column);
            }
        }
        let key: BTreeSet<_> = self.key.iter().map(|name| name.to_lowercase()).collect();
        if indexes.values().any(|columns| *columns == key) {
            Ok(())
        } else {
            Err(self.not_unique())
        }
    }

    fn not_unique(&self) -> Fault {
        Fault::field(
            "key",
            format!(
                "{} needs a primary key or a unique index with exactly these columns",
                self.table
            ),
        )
    }
}

fn same_columns(one: &&Row, other: &&Row) -> bool {
    one.len() == other.len() && one.keys().all(|name| other.contains_key(name))
}

fn keys<'t>(targets: &'t [Target<'t>]) -> impl Iterator<Item = &'t Target<'t>> {
    targets.iter().filter(|target| target.is_key)
}

fn version<'t>(targets: &'t [Target<'t>]) -> Option<&'t Target<'t>> {
    targets.iter().find(|target| target.is_version)
}

/// Returns the columns that an update sets. It needs at least one, so a row that has only its key sets that.
fn changed<'t>(targets: &'t [Target<'t>]) -> impl Iterator<Item = &'t Target<'t>> {
    let has_only_keys = targets.iter().all(|target| target.is_key);
    targets
        .iter()
        .filter(move |target| has_only_keys || !target.is_key)
}

fn names<'t>(targets: impl Iterator<Item = &'t Target<'t>>) -> String {
    joined(targets, ", ", str::to_owned)
}

fn joined<'t>(
    targets: impl Iterator<Item = &'t Target<'t>>,
    separator: &str,
    each: impl Fn(&str) -> String,
) -> String {
    targets
        .map(|target| each(&target.quoted))
        .collect::<Vec<_>>()
        .join(separator)
}
