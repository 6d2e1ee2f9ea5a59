//! How the requests of a connection identify their sender.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use secrecy::{ExposeSecret as _, SecretString};
use tidemill_access::secrets::{Credentials, CredentialsError};
use tidemill_core::resource::uses_tokens;
use tidemill_http::{AwsKeys, Credentials as Authentication};
use tidemill_http_step::fatal;
use tidemill_node::clock;
use tidemill_proto::v1::TaskCredentials;
use tidemill_rows::table::ErrorRow;
use tidemill_types::TenantId;

use crate::{
    Node,
    oauth::{self, Token},
};

/// Returns what a request needs so that the API of this connection accepts it. Waits for a new token if necessary.
/// `refused` is the number of the token that the API has refused, or 0. The answer has the number 0 if it cannot be
/// renewed.
///
/// # Errors
/// The connection has no credentials that can be used.
pub async fn authentication(
    node: &Arc<Node>,
    tenant: TenantId,
    name: &str,
    found: &Credentials,
    refused: u64,
) -> Result<Token, CredentialsError> {
    if uses_tokens(&found.connection) {
        return oauth::token(node, tenant, name, found, refused).await;
    }
    Ok(Token {
        authentication: fixed(name, found)?,
        number: 0,
    })
}

/// Returns the same without waiting. If there is no valid token, the node gets one in the background.
///
/// # Errors
/// The connection has no credentials that can be used now.
pub fn authentication_now(
    node: &Node,
    tenant: TenantId,
    name: &str,
    found: &Credentials,
) -> Result<Authentication, CredentialsError> {
    if uses_tokens(&found.connection) {
        let token = oauth::token_now(node, tenant, name, found)?;
        return Ok(token.authentication);
    }
    fixed(name, found)
}

/// Returns the secrets that are a part of the connection.
fn fixed(name: &str, found: &Credentials) -> Result<Authentication, CredentialsError> {
    let Some(auth) = &found.connection.auth else {
        return Ok(Authentication::None);
    };
    let secret = |field: &str| -> Result<SecretString, CredentialsError> {
        found
            .secret(field)
            .cloned()
            .ok_or_else(|| CredentialsError {
                code: "CONNECTION_SECRET_MISSING",
                message: format!("the connection {name:?} has no `{field}`: set it"),
                is_retryable: false,
            })
    };
    Ok(match auth.r#type.as_str() {
        "" | "none" => Authentication::None,
        "basic" => Authentication::Basic {
            user: auth.username.clone(),
            // Many APIs take a key as the user name, without a password.
            password: found
                .secret("auth.password")
                .cloned()
                .unwrap_or_else(|| SecretString::from("")),
        },
        "token" => {
            let prefix = auth.prefix.as_deref().unwrap_or("Bearer");
            Authentication::token(prefix, &secret("auth.token")?)
        }
        "apiKey" => {
            let (name, value) = (auth.name.clone(), secret("auth.key")?);
            if auth.r#in == "query" {
                Authentication::Query { name, value }
            } else {
                Authentication::Header { name, value }
            }
        }
        // Connectors know from the type that this password is a key.
        "key" => Authentication::Basic {
            user: auth.username.clone(),
            password: secret("auth.key")?,
        },
        "awsSigV4" => Authentication::Aws(AwsKeys {
            access_key_id: auth.access_key_id.clone(),
            secret_access_key: secret("auth.secretAccessKey")?,
            session_token: found.secret("auth.sessionToken").cloned(),
            region: auth.region.clone(),
            service: auth.service.clone(),
            clock: clock::corrected,
        }),
        other => {
            return Err(CredentialsError {
                code: "CONNECTION_AUTH_NOT_SUPPORTED",
                message: format!("this version cannot use connections with `auth.type: {other}`"),
                is_retryable: false,
            });
        }
    })
}

/// Converts the authentication for a user's worker, which sends its requests itself.
pub fn for_worker(authentication: &Authentication) -> TaskCredentials {
    let mut task = TaskCredentials {
        secrets: authentication.secrets(),
        ..TaskCredentials::default()
    };
    match authentication {
        Authentication::None => {}
        Authentication::Header { name, value } => {
            let value = value.expose_secret().to_owned();
            task.headers.insert(name.to_ascii_lowercase(), value);
        }
        Authentication::Query { name, value } => {
            let value = value.expose_secret().to_owned();
            task.query.insert(name.clone(), value);
        }
        Authentication::Basic { user, password } => {
            let password = password.expose_secret();
            let pair = STANDARD.encode(format!("{user}:{password}"));
            let value = format!("Basic {pair}");
            task.headers.insert("authorization".to_owned(), value);
            task.username.clone_from(user);
            task.password = password.to_owned();
        }
        // Each request needs its own signature, so the worker needs the key itself.
        Authentication::Aws(keys) => {
            task.username.clone_from(&keys.access_key_id);
            task.password = keys.secret_access_key.expose_secret().to_owned();
            task.secrets.push(task.password.clone());
            if let Some(token) = &keys.session_token {
                let token = token.expose_secret().to_owned();
                task.headers
                    .insert("x-amz-security-token".to_owned(), token);
            }
        }
    }
    task
}

/// Returns the error of a step whose connection cannot be used.
pub fn unusable(error: CredentialsError) -> ErrorRow {
    ErrorRow {
        fatal: !error.is_retryable,
        ..fatal(error.code, error.message)
    }
}
