//! The function `query`.

use serde::Deserialize;
use serde_json::{Map, Value};
use tidemill_connector::{Call, Fault, Reply};

use crate::{
    dialect::Dialect,
    fault,
    large::Places,
    new::{New, Reading},
    pool::Pool,
    rows::Rows,
    session::Access,
    value::Decimals,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Fields {
    sql: String,
    #[serde(default, deserialize_with = "crate::or_default")]
    parameters: Map<String, Value>,
    #[serde(default, deserialize_with = "crate::or_default")]
    decimals: Decimals,
    // With a null, each execution would return everything again.
    #[serde(default, deserialize_with = "crate::present")]
    new: Option<New>,
}

pub async fn run(
    pool: &Pool,
    places: &Places,
    call: &Call,
    dialect: Dialect,
) -> Result<Reply, Fault> {
    let fields: Fields = call.fields()?;
    let statement = places
        .read(call.tier, &fields.sql, dialect, Access::Read)
        .await?;
    if fields.new.is_some() && statement.has_limit {
        let reason = "cannot have LIMIT, OFFSET or FETCH with `new`, because the rows that they leave out would never \
                      be read. Remove them: `new` reads in pages. If a column has such a name, quote it";
        return Err(Fault::field("sql", reason));
    }
    let statement = statement.bind(&fields.parameters, None)?;
    let reading = fields
        .new
        .map(|new| Reading::check(new, call, dialect))
        .transpose()?;
    let mut rows = Rows::new(fields.decimals, call.bytes_max);
    let mut lease = pool
        .begin(call.endpoint()?, Access::Read, call.timeout)
        .await?;
    let result = fault::until(lease.deadline, async {
        match &reading {
            Some(reading) => reading.page(lease.session(), statement, rows).await,
            None => {
                lease.session().run(&[statement], &mut rows).await?;
                Ok(Value::from(rows.list).into())
            }
        }
    })
    .await;
    lease.end().await;
    result
}
