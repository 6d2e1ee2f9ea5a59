//! The function `execute`.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use tidemill_connector::{Call, Fault, Reply};
use tidemill_types::limits::SQL_STATEMENTS_MAX;

use crate::{
    change::{self, Change},
    dialect::Dialect,
    large::Places,
    pool::Pool,
    rows::Rows,
    session::{Access, Session},
    statement::Statement,
    value::Decimals,
};

/// The statements are bound in batches with about this number of statements and values, which limits their memory.
const BATCH_SIZE: usize = 20_000;
/// This many bytes of a statement count as one value, which limits the time that a batch takes from an async thread.
const BYTES_PER_VALUE: usize = 64;
/// The size of the reply without its list of rows.
const ENVELOPE_BYTES: usize = r#"{"count":18446744073709551615,"rows":}"#.len();

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Fields {
    sql: Value,
    #[serde(default, deserialize_with = "crate::or_default")]
    parameters: Map<String, Value>,
    #[serde(default = "once")]
    rows: Value,
    #[serde(default, deserialize_with = "crate::or_default")]
    decimals: Decimals,
}

/// Returns one row without fields. An expression that gives null must not have this meaning.
fn once() -> Value {
    json!({})
}

struct Execute<'a> {
    call: &'a Call,
    fields: &'a Fields,
    statements: Vec<Statement>,
    rows: Vec<&'a Map<String, Value>>,
}

pub async fn run(
    pool: &Pool,
    places: &Places,
    call: &Call,
    dialect: Dialect,
) -> Result<Reply, Fault> {
    let fields: Fields = call.fields()?;
    let texts = fields
        .sql
        .as_array()
        .map_or(std::slice::from_ref(&fields.sql), Vec::as_slice);
    let texts: Option<Vec<_>> = texts.iter().map(Value::as_str).collect();
    let Some(texts) = texts.filter(|texts| (1..=SQL_STATEMENTS_MAX).contains(&texts.len())) else {
        return Err(Fault::field(
            "sql",
            format!("must be a text, or a list of 1 to {SQL_STATEMENTS_MAX} texts"),
        ));
    };
    let mut statements = Vec::new();
    for text in texts {
        statements.push(
            places
                .read(call.tier, text, dialect, Access::Change)
                .await?,
        );
    }
    let rows = change::rows(&fields.rows)?;
    if rows.is_empty() {
        return Ok(json!({"count": 0, "rows": []}).into());
    }
    change::run(
        pool,
        call,
        dialect,
        &Execute {
            call,
            fields: &fields,
            statements,
            rows,
        },
    )
    .await
}

impl Change for Execute<'_> {
    fn is_repeatable(&self) -> bool {
        false
    }

    async fn apply(&self, session: &mut Session) -> Result<Value, Fault> {
        let has_rows = self.call.fields.get("rows").is_some();
        let mut returned = Rows::new(
            self.fields.decimals,
            self.call.bytes_max.saturating_sub(ENVELOPE_BYTES),
        );
        let (mut count, mut batch, mut size) = (0_u64, Vec::new(), 0);
        for (index, row) in self.rows.iter().enumerate() {
            for statement in &self.statements {
                let bound =
                    statement.bind(&self.fields.parameters, has_rows.then_some((index, row)))?;
                size += 1 + bound.values.len() + statement.bytes / BYTES_PER_VALUE;
                batch.push(bound);
                if size > BATCH_SIZE {
                    count = count.saturating_add(session.run(&batch, &mut returned).await?);
                    batch.clear();
                    size = 0;
                    tokio::task::yield_now().await;
                }
            }
        }
        count = count.saturating_add(session.run(&batch, &mut returned).await?);
        Ok(json!({"count": count, "rows": returned.list}))
    }
}
