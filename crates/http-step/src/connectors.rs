//! All connectors, and connections as they see them.

use std::{path::PathBuf, sync::Arc, time::Duration};

use secrecy::ExposeSecret as _;
use tidemill_connector::{Call, Endpoint, Fault, Login, Reply, Verdict};
use tidemill_flow::{Builtin, connector::component_of};
use tidemill_http::{Client, Credentials as Authentication, Url};
use tidemill_proto::v1::Connection;
use tidemill_types::limits::CONNECTION_SOCKETS_DEFAULT;
use tokio::time::timeout;

/// Whether this build can run connectors.
pub const HAS_CONNECTORS: bool = cfg!(feature = "connectors");

/// Maximum duration of a test. A node waits longer for the answer of an agent.
const TEST_MAX: Duration = Duration::from_secs(12);

/// The connectors with their open sockets.
#[cfg(feature = "connectors")]
pub(crate) struct Connectors {
    sql: tidemill_sql::Sql,
    files: Arc<tidemill_files::Files>,
    table: tidemill_table::Table<tidemill_files::Files>,
    mail: tidemill_mail::Mail,
}

#[cfg(feature = "connectors")]
impl Default for Connectors {
    fn default() -> Self {
        let files = Arc::default();
        Self {
            sql: tidemill_sql::Sql::default(),
            table: tidemill_table::Table::new(Arc::clone(&files)),
            files,
            mail: tidemill_mail::Mail::default(),
        }
    }
}

#[cfg(feature = "connectors")]
impl Connectors {
    pub async fn run(&self, component: Builtin, call: &Call) -> Result<Reply, Fault> {
        use tidemill_connector::Connector as _;
        // Boxed, so that the steps of `http` do not carry the size of these futures.
        match component {
            Builtin::Sql => Box::pin(self.sql.run(call)).await,
            Builtin::File => Box::pin(self.files.run(call)).await,
            Builtin::Table => Box::pin(self.table.run(call)).await,
            Builtin::Mail => Box::pin(self.mail.run(call)).await,
            _ => Err(missing(component)),
        }
    }

    async fn test(&self, component: Builtin, endpoint: &Endpoint) -> Result<String, Fault> {
        use tidemill_connector::Connector as _;
        match component {
            Builtin::Sql => Box::pin(self.sql.test(endpoint)).await,
            Builtin::File => Box::pin(self.files.test(endpoint)).await,
            Builtin::Mail => Box::pin(self.mail.test(endpoint)).await,
            _ => Err(missing(component)),
        }
    }
}

#[cfg(not(feature = "connectors"))]
#[derive(Default)]
pub(crate) struct Connectors {}

#[cfg(not(feature = "connectors"))]
impl Connectors {
    pub async fn run(&self, component: Builtin, _: &Call) -> Result<Reply, Fault> {
        Err(missing(component))
    }

    async fn test(&self, component: Builtin, _: &Endpoint) -> Result<String, Fault> {
        Err(missing(component))
    }
}

fn missing(component: Builtin) -> Fault {
    let message = format!(
        "this program was built without `{}`, as for `make demo`: use a release, or build it with `make build`",
        component.component()
    );
    Fault::new(Verdict::Failed, "CONNECTOR_MISSING", message)
}

/// Connects to the server of a connection, and logs in. Returns a sentence about the server.
///
/// # Errors
/// The reason, for people.
pub async fn test_connector(
    connection: &Connection,
    client: Arc<Client>,
    authentication: &Authentication,
    folders: Arc<[PathBuf]>,
) -> Result<String, String> {
    // The client of the steps would resume a TLS session, and so miss an expired certificate.
    let client = client.fresh().await.map_err(|problem| problem.message)?;
    let endpoint = endpoint(String::new(), connection, client, authentication);
    let endpoint = Endpoint {
        folders,
        ..endpoint.map_err(|fault| fault.message)?
    };
    let component = component_of(&connection.base_url).unwrap_or(Builtin::Http);
    // With connectors of its own, the test needs no socket of the steps, and closes its own.
    match timeout(TEST_MAX, Connectors::default().test(component, &endpoint)).await {
        Ok(tested) => tested.map_err(|fault| fault.message),
        Err(_) => Err(format!("no answer after {TEST_MAX:?}")),
    }
}

/// Returns a connection as connectors see it, with all of its sockets.
pub(crate) fn endpoint(
    id: String,
    connection: &Connection,
    client: Arc<Client>,
    authentication: &Authentication,
) -> Result<Endpoint, Fault> {
    let url = |text: &str| {
        Url::parse(text)
            .map_err(|error| Fault::connection(format!("{text:?} is not a URL: {error}")))
    };
    let store_url = Some(&connection.endpoint).filter(|text| !text.is_empty());
    Ok(Endpoint {
        login: login(connection, authentication)?,
        is_plain: connection.tls.as_ref().is_some_and(|tls| tls.disabled),
        sockets_max: match connection.max_connections {
            0 => CONNECTION_SOCKETS_DEFAULT,
            most => most,
        },
        idempotency_table: connection.idempotency_table.clone(),
        store_url: store_url.map(|text| url(text)).transpose()?,
        host_key: connection.host_key.clone(),
        from: connection.from.clone(),
        ..Endpoint::new(id, url(&connection.base_url)?, client)
    })
}

pub(crate) fn login(
    connection: &Connection,
    authentication: &Authentication,
) -> Result<Login, Fault> {
    let auth = connection.auth.as_ref();
    let user = auth.map(|auth| auth.username.clone()).unwrap_or_default();
    Ok(match authentication.clone() {
        Authentication::None => Login::None,
        Authentication::Basic { password: key, .. }
            if auth.is_some_and(|auth| auth.r#type == "key") =>
        {
            Login::Key { user, key }
        }
        Authentication::Basic { user, password } => Login::Password { user, password },
        Authentication::Header { value, .. } => {
            // The word before the token belongs to HTTP.
            let token = value
                .expose_secret()
                .rsplit(' ')
                .next()
                .unwrap_or_default()
                .into();
            Login::Token { user, token }
        }
        Authentication::Aws(keys) => Login::Aws(keys),
        Authentication::Query { .. } => {
            return Err(Fault::connection(
                "its `auth.type` is only for `http` steps",
            ));
        }
    })
}

#[cfg(all(test, feature = "connectors"))]
mod tests {
    use serde_json::json;
    use tidemill_http::{Clients, Target};

    use super::*;

    #[tokio::test]
    async fn error_does_not_confirm_a_guessed_password() {
        let client = Clients::new("test").client("t", 0, Target::default).await;
        let url = "smtp://mail.example".parse().unwrap();
        let endpoint = Endpoint {
            login: Login::Password {
                user: "ada".to_owned(),
                password: "correct-horse".into(),
            },
            ..Endpoint::new("t/a".to_owned(), url, client.unwrap())
        };
        let guesses = "wrong-horse correct-horse";
        let call = Call {
            function: "send".to_owned(),
            fields: json!({"from": guesses, "to": "ada@example.com", "subject": "", "text": ""}),
            endpoint: Some(endpoint),
            ..Call::default()
        };
        let result = Connectors::default().run(Builtin::Mail, &call).await;
        let fault = result.unwrap_err();
        assert!(fault.message.contains(guesses), "{fault:?}");
    }
}
