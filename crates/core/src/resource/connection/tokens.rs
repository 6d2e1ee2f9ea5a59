//! Which connections get tokens from a provider, and which changes end these tokens.

use tidemill_api::{
    Kind as _,
    v1::{Connection, ConnectionAuth},
};

use super::sending;

/// Returns true if the connection gets its tokens from a provider, with OAuth or with a login.
#[must_use]
pub fn uses_tokens(connection: &Connection) -> bool {
    let auth = connection.auth.as_ref();
    let name = auth.map_or("", |auth| auth.r#type.as_str());
    !connection.disabled && ["oauth2", "session"].contains(&name)
}

/// Returns true if the tokens of a connection stay valid after a change: they belong to the same account, and are sent in
/// the same way. Otherwise, everybody who may change a connection could send its tokens to a server of their own.
pub(crate) fn keeps_tokens(before: &Connection, after: &Connection) -> bool {
    !is_revoked(after)
        && sending_tokens(before) == sending_tokens(after)
        && account(before.auth.as_ref()) == account(after.auth.as_ref())
}

/// Returns true if a connection is disabled and has no secrets, as after `tidemill connection revoke`.
fn is_revoked(connection: &Connection) -> bool {
    let mut connection = connection.clone();
    let has_secrets = connection
        .secrets()
        .iter()
        .any(|(_, secret)| secret.is_some());
    connection.disabled && !has_secrets
}

/// Returns everything that decides how and where the tokens are sent.
fn sending_tokens(connection: &Connection) -> Connection {
    let mut sending = sending(connection);
    if let Some(auth) = &mut sending.auth {
        // Only the requests for new tokens depend on it.
        auth.client_auth.clear();
    }
    if let Some(tls) = &mut sending.tls {
        // A certificate is replaced every year. It says who sends the tokens, not where they go.
        tls.certificate.clear();
    }
    sending
}

/// Returns `auth` without what can change although the account stays the same.
///
/// The other secrets are compared in encrypted form. So while `RotateSecrets` replaces the seal, the leader encrypts the
/// stored ones again before it applies a connection.
fn account(auth: Option<&ConnectionAuth>) -> Option<ConnectionAuth> {
    let mut auth = auth.cloned()?;
    // Here the secret alone gives new tokens. So a new one also helps if nobody can decrypt the old tokens any more.
    if auth.grant != "clientCredentials" {
        auth.client_secret = None;
    }
    Some(ConnectionAuth {
        prefix: None,
        client_auth: String::new(),
        ..auth
    })
}

#[cfg(test)]
mod tests {
    use tidemill_api::v1::ConnectionTls;

    use super::*;

    fn ledger() -> Connection {
        Connection {
            base_url: "https://erp.example".into(),
            auth: Some(ConnectionAuth {
                r#type: "oauth2".into(),
                grant: "authorizationCode".into(),
                token_url: "https://login.example/token".into(),
                client_id: "tidemill".into(),
                client_secret: Some("sealed:1:aaaa".into()),
                ..ConnectionAuth::default()
            }),
            ..Connection::default()
        }
    }

    fn change(change: impl FnOnce(&mut Connection, &mut ConnectionAuth)) -> bool {
        let (before, mut after) = (ledger(), ledger());
        let mut auth = after.auth.take().expect("it has some");
        change(&mut after, &mut auth);
        after.auth = Some(auth);
        keeps_tokens(&before, &after)
    }

    #[test]
    fn new_secret_replaces_the_tokens_that_it_gives() {
        for (grant, keeps) in [("authorizationCode", true), ("clientCredentials", false)] {
            let with_secret = |secret: &str| {
                let mut one = ledger();
                let auth = one.auth.as_mut().expect("it has some");
                auth.grant = grant.into();
                auth.client_secret = Some(secret.into());
                one
            };
            let before = with_secret("sealed:1:aaaa");
            assert!(keeps_tokens(&before, &with_secret("sealed:1:aaaa")));
            let after = with_secret("sealed:2:bbbb");
            assert_eq!(keeps_tokens(&before, &after), keeps, "{grant}");
        }
    }

    #[test]
    fn tokens_stay_only_for_the_same_account_and_addresses() {
        assert!(change(|_, _| {}));
        assert!(change(|one, _| one.description = "ERP".into()));
        assert!(change(|_, auth| auth.client_secret = None));
        assert!(change(|one, _| one.disabled = true));
        assert!(!change(|one, auth| {
            one.disabled = true;
            auth.client_secret = None;
        }));
        assert!(!change(
            |one, _| one.base_url = "https://evil.example".into()
        ));
        assert!(!change(|one, _| one.proxy = "http://evil.example".into()));
        assert!(!change(
            |_, auth| auth.token_url = "https://evil.example".into()
        ));
        assert!(!change(|_, auth| auth.client_id = "other".into()));
        assert!(!change(|_, auth| auth.scopes = vec!["orders.write".into()]));
        assert!(!change(|_, auth| auth.r#type = "basic".into()));
        assert!(change(|_, auth| auth.client_auth = "header".into()));
        assert!(!change(|one, _| one.tls = Some(ConnectionTls {
            ca: "another authority".into(),
            ..ConnectionTls::default()
        })));
    }
}
