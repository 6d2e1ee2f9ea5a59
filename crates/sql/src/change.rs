//! Runs the work of `execute` and `write` in one transaction, and judges its outcome.

use std::sync::atomic::Ordering::SeqCst;

use serde_json::{Map, Value, json};
use tidemill_connector::{Call, Fault, Reply, Verdict};
use tidemill_types::limits::SQL_ROWS_MAX;

use crate::{
    dialect::Dialect,
    fault, large,
    pool::{Lease, Pool},
    rows::Rows,
    session::{Access, Bound, Session},
    value::{Decimals, Kind},
};

const ADVICE: &str = "Look into the database before you run the step again. With `idempotencyTable` in the connection, \
                      Tidemill finds that out itself for future steps, but not for this one";

const RAN_NOTHING: &str =
    "Ran nothing: `idempotencyTable` has the result of an earlier attempt or execution";

const INPUT_DIFFERS: &str = "this step has committed in an earlier run, with other input, and has changed nothing now. Other steps \
                             may have run again, or not. If the flow clears a table and fills it, do not skip or redrive steps: \
                             start it with a new request id. Otherwise, compare the table with its source, and skip the step";

pub trait Change: Sync {
    /// Returns whether a second run leaves the same data.
    fn is_repeatable(&self) -> bool;

    /// Runs the statements, and returns the body of the reply.
    fn apply(&self, session: &mut Session) -> impl Future<Output = Result<Value, Fault>> + Send;
}

/// Reads the field `rows`. An expression that finds one item gives no list, so an object counts as one row.
pub fn rows(rows: &Value) -> Result<Vec<&Map<String, Value>>, Fault> {
    let list = rows
        .as_array()
        .map_or(std::slice::from_ref(rows), Vec::as_slice);
    let objects: Option<Vec<_>> = list.iter().map(Value::as_object).collect();
    let wrong = || {
        Fault::field(
            "rows",
            format!("must be an object, or a list of at most {SQL_ROWS_MAX} objects"),
        )
    };
    objects
        .filter(|objects| objects.len() <= SQL_ROWS_MAX)
        .ok_or_else(wrong)
}

pub async fn run(
    pool: &Pool,
    call: &Call,
    dialect: Dialect,
    change: &impl Change,
) -> Result<Reply, Fault> {
    let endpoint = call.endpoint()?;
    let table = Table::of(call, dialect, change.is_repeatable())?;
    let is_protected = table.is_some() || change.is_repeatable() || call.is_idempotent;
    if call.may_have_run && !is_protected {
        return Err(Fault::unknown(format!(
            "an earlier attempt may have committed. {ADVICE}"
        )));
    }
    call.can_roll_back.store(true, SeqCst);
    let lease = pool.begin(endpoint, Access::Change, call.timeout).await;
    let mut lease = lease.map_err(before_statements)?;
    let result = fault::until(
        lease.deadline,
        commit(&mut lease, call, table.as_ref(), change),
    )
    .await;
    let is_committing = lease.is_committing;
    let is_demoted = result.as_ref().is_err_and(is_read_only);
    if is_demoted {
        // After a switchover, only new sockets lead to the new primary.
        pool.close_idle(endpoint);
        drop(lease);
    } else {
        lease.end().await;
    }
    match result {
        Ok(reply) => Ok(reply),
        Err(fault) if is_demoted && !is_committing => Err(Fault {
            verdict: Verdict::Retry,
            code: fault::UNAVAILABLE,
            ..fault
        }),
        Err(fault) if !is_committing || is_rolled_back(&fault) => Err(fault),
        Err(fault) if is_protected => Err(Fault {
            verdict: Verdict::Retry,
            code: "SQL_COMMIT_UNCONFIRMED",
            message: format!("COMMIT was sent, but not confirmed ({})", fault.message),
            ..fault
        }),
        Err(fault) => {
            let message = format!(
                "COMMIT was sent, but not confirmed ({}). {ADVICE}",
                fault.message
            );
            Err(Fault::unknown(message).with_details(fault.details))
        }
    }
}

async fn commit(
    lease: &mut Lease<'_>,
    call: &Call,
    table: Option<&Table<'_>>,
    change: &impl Change,
) -> Result<Reply, Fault> {
    let session = lease.session();
    if let Session::MySql(mysql) = session {
        mysql.require_primary().await.map_err(before_statements)?;
    }
    if let Some(table) = table
        && let Some(stored) = table.claim(session).await.map_err(before_statements)?
    {
        return Ok(Reply {
            remark: Some(RAN_NOTHING),
            ..stored.into()
        });
    }
    let body = change.apply(session).await?;
    if let Some(table) = table {
        table.store(session, &body).await?;
    }
    lease.is_committing = true;
    call.can_roll_back.store(false, SeqCst);
    lease.session().command("COMMIT").await?;
    Ok(body.into())
}

/// Gives another code to a rejection that precedes the step's statements. `SQL_REJECTED` must prove that the table was read, and
/// so that no earlier attempt has committed.
fn before_statements(fault: Fault) -> Fault {
    if !is_lasting_rejection(&fault) {
        return fault;
    }
    Fault::connection(fault.message).with_details(fault.details)
}

/// Returns whether the server has rejected a statement for a reason that a switchover does not end.
fn is_lasting_rejection(fault: &Fault) -> bool {
    fault.code == fault::REJECTED && !is_read_only(fault)
}

/// Returns whether this answer to COMMIT proves a rollback: a conflict, or an error of a deferred check.
fn is_rolled_back(fault: &Fault) -> bool {
    let class = fault::state(fault).get(..2).unwrap_or_default();
    [fault::REJECTED, fault::CONFLICT].contains(&fault.code)
        && ["22", "23", "40", "42", "P0"].contains(&class)
}

/// Returns whether the server rejects all changes, as a replica does.
fn is_read_only(fault: &Fault) -> bool {
    match fault.details["number"].as_u64() {
        Some(crate::mysql::READ_ONLY) => true,
        // Other options have this number too. The message names the option in every language.
        Some(1290) => fault.message.contains("read-only"),
        _ => fault::state(fault) == "25006",
    }
}

/// The rows of this step in the `idempotencyTable`.
struct Table<'a> {
    call: &'a Call,
    dialect: Dialect,
    name: String,
    key: Value,
    /// The key of a second row, which tells a repeated run that the step has committed with another input. Such a run skips some
    /// steps and runs others. If one clears a table and the others fill it, rows would be lost or doubled.
    key_without_input: Option<Value>,
}

impl<'a> Table<'a> {
    fn of(call: &'a Call, dialect: Dialect, is_repeatable: bool) -> Result<Option<Self>, Fault> {
        let name = &call.endpoint()?.idempotency_table;
        if name.is_empty() {
            return Ok(None);
        }
        let name = dialect.quote_table(name);
        let name =
            name.map_err(|reason| Fault::connection(format!("`idempotencyTable`: {reason}")))?;
        let key_without_input = call.key_without_input.as_deref().filter(|_| !is_repeatable);
        Ok(Some(Self {
            call,
            dialect,
            name,
            key: call.key.as_str().into(),
            key_without_input: key_without_input.map(Value::from),
        }))
    }

    /// Inserts the rows, or returns the result of the attempt that has done so. The database makes it wait for an
    /// attempt that is still running.
    async fn claim(&self, session: &mut Session) -> Result<Option<Value>, Fault> {
        let mut insert = Bound::new(format!(
            "INSERT INTO {} (done_at, step_key) VALUES (CURRENT_TIMESTAMP, ",
            self.name
        ));
        insert.bind(self.dialect, &self.key, Kind::Text).push(")");
        if let Some(key) = &self.key_without_input {
            insert.push(", (CURRENT_TIMESTAMP, ");
            insert.bind(self.dialect, key, Kind::Text).push(")");
        }
        let mut inserted = session.change(insert.clone()).await;
        if inserted
            .as_ref()
            .is_err_and(|fault| matches!(fault::state(fault), "42P01" | "42S02"))
        {
            self.create(session).await?;
            inserted = session.change(insert).await;
        }
        match inserted {
            Ok(_) => Ok(None),
            Err(fault) if is_duplicate(&fault) => self.stored(session).await.map(Some),
            Err(fault) => Err(self.unusable(fault)),
        }
    }

    async fn create(&self, session: &mut Session) -> Result<(), Fault> {
        session.command("ROLLBACK").await?;
        match session
            .command(&self.dialect.create_idempotency_table(&self.name))
            .await
        {
            // Another step may create the table at the same time.
            Err(fault) if !matches!(fault::state(&fault), "23505" | "42P07" | "42710") => {
                Err(self.unusable(fault))
            }
            _ => session.begin(Access::Change, self.call.timeout).await,
        }
    }

    async fn stored(&self, session: &mut Session) -> Result<Value, Fault> {
        // PostgreSQL accepts nothing more in a transaction that had an error.
        session.command("ROLLBACK").await?;
        session.begin(Access::Change, self.call.timeout).await?;
        let mut select = Bound::new(format!(
            "SELECT result FROM {} WHERE step_key = ",
            self.name
        ));
        select.bind(self.dialect, &self.key, Kind::Text);
        // As a text, the result needs up to twice its bytes.
        let mut rows = Rows::new(Decimals::Text, self.call.bytes_max.saturating_mul(3));
        session
            .run(&[select], &mut rows)
            .await
            .map_err(|fault| self.unusable(fault))?;
        if let (true, Some(key)) = (rows.list.is_empty(), &self.key_without_input) {
            let fault = fault::failed("SQL_INPUT_DIFFERS", INPUT_DIFFERS);
            return Err(fault.with_details(json!({ "stepKey": key })));
        }
        let (row, bytes_max) = (rows.list.pop().unwrap_or_default(), self.call.bytes_max);
        let bytes = row["result"].as_str().map_or(0, str::len);
        let parse = move || serde_json::from_str(row["result"].as_str()?).ok();
        let result = match bytes {
            _ if bytes > bytes_max => None,
            // An element has at least one byte.
            ..=large::ELEMENTS => parse(),
            _ => large::convert(parse).await?,
        };
        result.ok_or_else(|| {
            Fault::unknown(format!(
                "{} has a row for this step, but not its result",
                self.name
            ))
        })
    }

    async fn store(&self, session: &mut Session, body: &Value) -> Result<(), Fault> {
        let result = body.to_string().into();
        let mut update = Bound::new(format!("UPDATE {} SET result = ", self.name));
        update
            .bind(self.dialect, &result, Kind::Text)
            .push(" WHERE step_key = ");
        update.bind(self.dialect, &self.key, Kind::Text);
        match session
            .change(update)
            .await
            .map_err(|fault| self.unusable(fault))?
        {
            1 => Ok(()),
            _ => Err(self.unusable(fault::failed(
                fault::REJECTED,
                "it did not keep exactly one row for this step",
            ))),
        }
    }

    fn unusable(&self, fault: Fault) -> Fault {
        if !is_lasting_rejection(&fault) {
            return fault;
        }
        let message = format!(
            "`idempotencyTable` cannot be used ({}). The account needs SELECT, INSERT and UPDATE on this table: {}",
            fault.message,
            self.dialect.create_idempotency_table(&self.name)
        );
        fault::failed("SQL_IDEMPOTENCY_TABLE", message).with_details(fault.details)
    }
}

fn is_duplicate(fault: &Fault) -> bool {
    fault::state(fault) == "23505" || fault.details["number"] == 1062
}
