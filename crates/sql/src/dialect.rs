//! The differences in syntax between the databases.

use tidemill_connector::{Endpoint, Fault};

use crate::session::Access;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Postgres,
    /// MySQL and MariaDB.
    MySql,
}

impl Dialect {
    pub fn of(endpoint: &Endpoint) -> Result<Self, Fault> {
        match endpoint.url.scheme() {
            "postgres" | "postgresql" => Ok(Self::Postgres),
            "mysql" | "mariadb" => Ok(Self::MySql),
            _ => Err(Fault::connection(
                "`baseUrl` must begin with postgres://, postgresql://, mysql:// or mariadb://",
            )),
        }
    }

    /// Returns the words with which a statement may begin. None of these statements can end a transaction.
    pub fn verbs(self, access: Access) -> &'static str {
        match (self, access) {
            (_, Access::Read) => "SELECT, WITH, VALUES, SHOW",
            // Inside a transaction, PostgreSQL itself rejects a COMMIT in a procedure or a block.
            (Self::Postgres, Access::Change) => {
                "INSERT, UPDATE, DELETE, MERGE, SELECT, WITH, CALL, DO, SET, LOCK, NOTIFY, TRUNCATE, REFRESH, CREATE, \
                 ALTER, DROP"
            }
            // MySQL commits before CREATE and many others, in procedures, and at `SET autocommit`.
            (Self::MySql, Access::Change) => "INSERT, UPDATE, DELETE, REPLACE, SELECT, WITH",
        }
    }

    /// Returns the mark for the parameter with this number, counted from 1.
    pub fn placeholder(self, number: usize) -> String {
        match self {
            Self::Postgres => format!("${number}"),
            Self::MySql => "?".to_owned(),
        }
    }

    /// Quotes the name of a column.
    pub fn quote(self, name: &str) -> Result<String, String> {
        // PostgreSQL would silently cut a longer name, and then find another column.
        let (mark, length, length_max) = match self {
            Self::Postgres => ('"', name.len(), 63),
            Self::MySql => ('`', name.chars().count(), 64),
        };
        if !(1..=length_max).contains(&length) || name.contains('\0') {
            return Err(format!(
                "a name must have 1 to {length_max} characters, and no NUL"
            ));
        }
        Ok(format!(
            "{mark}{}{mark}",
            name.replace(mark, &format!("{mark}{mark}"))
        ))
    }

    /// Quotes `table` or `schema.table`.
    pub fn quote_table(self, name: &str) -> Result<String, String> {
        match name.split_once('.') {
            Some((schema, table)) => Ok(format!("{}.{}", self.quote(schema)?, self.quote(table)?)),
            None => self.quote(name),
        }
    }

    /// Returns a test that only NULL passes. For MySQL, `IS NULL` also finds `0000-00-00` in a column that is `NOT NULL`.
    pub fn null_test(self) -> &'static str {
        match self {
            Self::Postgres => "IS NULL",
            Self::MySql => "<=> NULL",
        }
    }

    /// Selects a time in UTC that is not later than the transaction's snapshot.
    pub fn now(self) -> &'static str {
        match self {
            Self::Postgres => "SELECT now()",
            Self::MySql => "SELECT UTC_TIMESTAMP(6)",
        }
    }

    pub fn version(self) -> &'static str {
        match self {
            Self::Postgres => "SELECT 'PostgreSQL ' || current_setting('server_version')",
            Self::MySql => {
                "SELECT CONCAT(IF(VERSION() LIKE '%MariaDB%', 'MariaDB ', 'MySQL '), VERSION())"
            }
        }
    }

    /// Returns a query for the age in seconds of the oldest transaction, and the privilege that it needs.
    pub fn longest_transaction(self) -> (&'static str, &'static str) {
        match self {
            Self::Postgres => (
                "SELECT coalesce(floor(extract(epoch FROM clock_timestamp() - min(xact_start))), 0)::bigint \
                 FROM pg_stat_activity WHERE backend_type = 'client backend' AND datname = current_database() \
                 HAVING pg_has_role('pg_read_all_stats', 'usage')",
                "the role pg_read_all_stats",
            ),
            Self::MySql => (
                "SELECT COALESCE(TIMESTAMPDIFF(SECOND, MIN(trx_started), CONVERT_TZ(NOW(), '+00:00', 'SYSTEM')), 0) \
                 FROM information_schema.innodb_trx",
                "the privilege PROCESS",
            ),
        }
    }

    pub fn create_idempotency_table(self, table: &str) -> String {
        let columns = match self {
            Self::Postgres => {
                "(step_key text PRIMARY KEY, done_at timestamptz NOT NULL, result text)"
            }
            Self::MySql => {
                "(step_key VARCHAR(255) PRIMARY KEY, done_at DATETIME NOT NULL, result LONGTEXT) \
                 ENGINE=InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
            }
        };
        format!("CREATE TABLE IF NOT EXISTS {table} {columns}")
    }
}
