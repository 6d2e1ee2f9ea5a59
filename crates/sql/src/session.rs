//! One socket to a database, whatever its protocol.

use std::{borrow::Cow, time::Duration};

use futures::future::BoxFuture;
use percent_encoding::percent_decode_str;
use secrecy::ExposeSecret as _;
use serde_json::Value;
use tidemill_connector::{Endpoint, Fault, Login};

use crate::{
    dialect::Dialect,
    mysql::MySql,
    postgres::Postgres,
    rows::Rows,
    value::{Column, Kind},
    wire::Wire,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The transaction cannot change data, and all its statements see the same snapshot.
    Read,
    Change,
}

/// A statement with the values of its placeholders.
#[derive(Clone, Default)]
pub struct Bound<'a> {
    pub sql: Cow<'a, str>,
    /// Each value has the kind of its column, if that is known. MySQL needs it, because it infers no types.
    pub values: Vec<(&'a Value, Kind)>,
    /// The names of the first values, which are the step's parameters. Only MySQL needs them.
    pub names: &'a [String],
    /// The index and the name of each list at a place for a text. PostgreSQL may infer another type there, such as an array.
    pub misplaced_lists: Vec<(usize, &'a str)>,
}

impl<'a> Bound<'a> {
    pub fn new(sql: impl Into<Cow<'a, str>>) -> Self {
        Self {
            sql: sql.into(),
            ..Self::default()
        }
    }

    pub fn push(&mut self, sql: &str) -> &mut Self {
        self.sql.to_mut().push_str(sql);
        self
    }

    /// Appends a placeholder with its value.
    pub fn bind(&mut self, dialect: Dialect, value: &'a Value, kind: Kind) -> &mut Self {
        self.values.push((value, kind));
        self.push(&dialect.placeholder(self.values.len()))
    }
}

pub struct Account<'a> {
    pub user: &'a str,
    pub password: &'a str,
    pub database: String,
}

impl<'a> Account<'a> {
    pub fn of(endpoint: &'a Endpoint) -> Result<Self, Fault> {
        let url = &endpoint.url;
        if url.host_str().is_none_or(str::is_empty)
            || url.query().is_some()
            || url.authority().contains('@')
        {
            let form = "must look like postgres://host:port/database. Put the user into `auth`, and use `tls`";
            return Err(Fault::connection(format!("`baseUrl` {form}")));
        }
        let (user, password) = match &endpoint.login {
            Login::None => ("tidemill", ""),
            Login::Password { user, password } => (user.as_str(), password.expose_secret()),
            _ => {
                return Err(Fault::connection(
                    "`auth` of a database must have the type `basic`",
                ));
            }
        };
        let database = percent_decode_str(url.path().trim_matches('/'))
            .decode_utf8_lossy()
            .into_owned();
        if [user, password, &database]
            .iter()
            .any(|text| text.contains('\0'))
        {
            return Err(Fault::connection(
                "user, password and database must not contain NUL",
            ));
        }
        Ok(Self {
            user,
            password,
            database,
        })
    }
}

pub enum Session {
    Postgres(Postgres),
    MySql(MySql),
}

impl Session {
    pub async fn connect(endpoint: &Endpoint) -> Result<Self, Fault> {
        let connected = match Dialect::of(endpoint)? {
            Dialect::Postgres => Postgres::connect(endpoint).await.map(Self::Postgres),
            Dialect::MySql => MySql::connect(endpoint).await.map(Self::MySql),
        };
        connected.map_err(|fault| endpoint.login.hide(fault))
    }

    /// Begins a transaction. The database gets the timeout too, in case that this machine dies.
    pub async fn begin(&mut self, access: Access, timeout: Duration) -> Result<(), Fault> {
        let timeout_ms = timeout.as_millis().clamp(1, i32::MAX as u128) as u32;
        match self {
            Self::Postgres(session) => session.begin(access, timeout_ms).await,
            Self::MySql(session) => session.begin(access, timeout_ms).await,
        }
    }

    /// Runs a statement of this crate that has neither parameters nor rows.
    pub async fn command(&mut self, sql: &str) -> Result<(), Fault> {
        match self {
            Self::Postgres(session) => session.command(sql).await,
            Self::MySql(session) => session.command(sql).await,
        }
    }

    /// Returns the columns of a statement without running it.
    pub async fn columns(&mut self, sql: &str) -> Result<Vec<Column>, Fault> {
        match self {
            Self::Postgres(session) => session.columns(sql).await,
            Self::MySql(session) => session.columns(sql).await,
        }
    }

    /// Runs statements in order until one fails. Returns the number of changed rows.
    pub async fn run(&mut self, statements: &[Bound<'_>], rows: &mut Rows) -> Result<u64, Fault> {
        match self {
            Self::Postgres(session) => session.run(statements, rows).await,
            Self::MySql(session) => session.run(statements, rows).await,
        }
    }

    /// Runs a statement of this crate, and returns the number of changed rows.
    pub async fn change(&mut self, statement: Bound<'_>) -> Result<u64, Fault> {
        self.run(&[statement], &mut Rows::default()).await
    }

    /// Runs a statement of this crate, and returns its rows.
    pub async fn rows(&mut self, statement: Bound<'_>) -> Result<Vec<Value>, Fault> {
        let mut rows = Rows::default();
        self.run(&[statement], &mut rows).await?;
        Ok(rows.list)
    }

    /// Returns the first value of the first row, or null.
    pub async fn value(&mut self, sql: &str) -> Result<Value, Fault> {
        let rows = self.rows(Bound::new(sql)).await?;
        let first = rows
            .first()
            .and_then(|row| row.as_object()?.values().next());
        Ok(first.cloned().unwrap_or_default())
    }

    /// Rolls back, and removes all that the step has left in the session: settings, temporary tables, locks.
    pub async fn reset(&mut self) -> Result<(), Fault> {
        match self {
            Self::Postgres(session) => session.reset().await?,
            Self::MySql(session) => session.reset().await?,
        }
        self.wire().shrink();
        Ok(())
    }

    /// Closes the socket at once. The future stops the running statement, for which it opens another socket.
    pub fn cancel(self, endpoint: Endpoint) -> BoxFuture<'static, Result<(), Fault>> {
        match self {
            Self::Postgres(session) => Box::pin(session.cancel(endpoint)),
            Self::MySql(session) => Box::pin(session.cancel(endpoint)),
        }
    }

    pub fn wire(&mut self) -> &mut Wire {
        match self {
            Self::Postgres(session) => &mut session.wire,
            Self::MySql(session) => &mut session.wire,
        }
    }
}
