//! Runs statements in PostgreSQL, MySQL and MariaDB, and reports what happened to them.
//!
//! The functions (`query`, `new`, `execute`, `write`) use a `Session`, which hides the protocol, and a `Dialect`, which
//! knows the syntax. Another database needs a case in both.
//!
//! The two protocols are implemented here, on top of `Wire`. The usual clients allocate as much memory as the server
//! announces, so the server of one tenant could end the whole node.

mod change;
mod dialect;
mod execute;
mod fault;
mod large;
mod mysql;
mod new;
mod pool;
mod postgres;
mod query;
mod rows;
mod session;
mod statement;
mod time;
mod value;
mod wire;
mod write;

use std::time::Duration;

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use tidemill_connector::{Call, Connector, Endpoint, Fault, Reply};

use crate::{
    dialect::Dialect,
    pool::Pool,
    session::{Access, Session},
};

const TEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The component `sql`. It keeps the open sockets of all connections.
#[derive(Default)]
pub struct Sql {
    pool: Pool,
    large: large::Places,
}

impl Connector for Sql {
    async fn run(&self, call: &Call) -> Result<Reply, Fault> {
        let dialect = Dialect::of(call.endpoint()?)?;
        let attempt = async {
            match call.function.as_str() {
                "query" => query::run(&self.pool, &self.large, call, dialect).await,
                "execute" => execute::run(&self.pool, &self.large, call, dialect).await,
                "write" => write::run(&self.pool, call, dialect).await,
                _ => Err(Fault::field(
                    "function",
                    "must be `query`, `execute` or `write`",
                )),
            }
        };
        self.large.attempt((call.tier, call.flow), attempt).await
    }

    async fn test(&self, endpoint: &Endpoint) -> Result<String, Fault> {
        let dialect = Dialect::of(endpoint)?;
        let mut lease = self
            .pool
            .begin(endpoint, Access::Read, TEST_TIMEOUT)
            .await?;
        let result = fault::until(lease.deadline, describe_server(lease.session(), dialect)).await;
        lease.end().await;
        result
    }
}

async fn describe_server(session: &mut Session, dialect: Dialect) -> Result<String, Fault> {
    let version = session.value(dialect.version()).await?;
    let version: String = version
        .as_str()
        .unwrap_or_default()
        .chars()
        .take(100)
        .collect();
    let (longest, privilege) = dialect.longest_transaction();
    let longest = match session.value(longest).await {
        Ok(Value::Number(seconds)) => {
            format!(
                "The longest running transaction is {seconds} s old: `lag` must be longer than any transaction."
            )
        }
        Err(fault) if fault.code != fault::REJECTED => return Err(fault),
        _ => {
            format!("Without {privilege}, this account cannot see how long other transactions run.")
        }
    };
    Ok(format!("Connected to {version}. {longest}"))
}

/// Reads a field for which null means the default.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Reads a field for which null must not count as missing.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}
