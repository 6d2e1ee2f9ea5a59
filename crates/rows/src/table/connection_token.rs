//! Table 0x33: the tokens that connections have got from their providers, with OAuth or with a login. Key of the row:
//! the tenant and the name of the connection.

use tidemill_types::{PartitionId, TenantId, Timestamp};

use crate::{
    key::{self, Key, PREFIX_LEN, TENANT_PREFIX_LEN, Table},
    wire::{Hash, stored},
};

stored! {
    /// The tokens of a connection, and what is known about their renewal.
    pub struct ConnectionTokenRow {
        /// The number of these tokens, which grows with each renewal. The first one is the time at which the row was
        /// created. So a connection that is deleted and created again never has the same number twice.
        generation: u64 = 1,
        /// The tokens, encrypted by a node. Empty if there are none yet.
        tokens: String = 2,
        /// When they were requested, by the leader's clock.
        issued_at: Timestamp = 3,
        /// How long they are valid, in milliseconds. 0 if the provider has not said it.
        life_ms: u64 = 4,
        /// The attempt to renew them that has begun and has no result yet.
        renewal: Option<RenewalRow> = 5,
        /// Number of attempts since the last success that have failed.
        failures: u32 = 6,
        /// The next attempt must not begin before this time.
        retry_at: Timestamp = 7,
        /// Why the last attempt has failed, for people. Empty after a success.
        problem: String = 8,
        /// True if the provider does not accept the credentials. Then a person must authorize the connection again, or
        /// correct it.
        needs_authorization: bool = 9,
        /// The authorization that a person is confirming in a browser.
        authorization: Option<AuthorizationRow> = 10,
    }
}

stored! {
    /// An attempt to renew tokens. From here on, the provider may have received the refresh token.
    pub struct RenewalRow {
        /// Random number of the attempt.
        attempt: u64 = 1,
        /// The time for the request and for storing its result, in milliseconds.
        timeout_ms: u64 = 2,
    }
}

stored! {
    /// An authorization with a code, which a browser brings back from the provider.
    pub struct AuthorizationRow {
        /// SHA-256 of the parameter `state`. Anyone who knows this parameter can complete the authorization.
        state: Hash = 1,
        /// The code verifier (PKCE), encrypted by a node.
        verifier: String = 2,
        /// The URL to which the browser returns.
        redirect_url: String = 3,
        /// The browser must return before this time.
        expires_at: Timestamp = 4,
        /// Random number of the request that exchanges the code. 0 until the browser has returned.
        attempt: u64 = 5,
        /// The actor who began the authorization, as in the journal.
        by: String = 6,
        /// The mark of that actor's token. 0 without access control, and in older releases.
        token: u64 = 7,
    }
}

/// Returns the key of a connection's tokens.
#[must_use]
pub fn connection_token_key(tenant: TenantId, connection: &str) -> Key {
    let mut key = key::start_of_tenant(PartitionId::CATALOG, Table::ConnectionToken, tenant);
    key.put_slice(connection.as_bytes());
    key.freeze()
}

/// Returns the tenant and the name of the connection from the key of its tokens.
#[must_use]
pub fn connection_of_token_key(key: &[u8]) -> Option<(TenantId, String)> {
    let tenant = key.get(PREFIX_LEN..TENANT_PREFIX_LEN)?.try_into().ok()?;
    let name = str::from_utf8(&key[TENANT_PREFIX_LEN..]).ok()?;
    Some((TenantId(u32::from_be_bytes(tenant)), name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Stored as _;

    #[test]
    fn tokens_are_unchanged_after_encoding_and_decoding() {
        let row = ConnectionTokenRow {
            generation: u64::MAX,
            tokens: "sealed:1:aaaa".into(),
            issued_at: Timestamp(1),
            life_ms: 2,
            renewal: Some(RenewalRow {
                attempt: 3,
                timeout_ms: 4,
            }),
            failures: 5,
            retry_at: Timestamp(6),
            problem: "invalid_grant".into(),
            needs_authorization: true,
            authorization: Some(AuthorizationRow {
                state: Hash([7; 32]),
                verifier: "sealed:1:bbbb".into(),
                redirect_url: "https://a.example/oauth/callback".into(),
                expires_at: Timestamp(8),
                attempt: 9,
                by: "user:ada".into(),
                token: u64::MAX,
            }),
        };
        assert_eq!(ConnectionTokenRow::from_bytes(row.to_bytes()), Ok(row));
    }

    #[test]
    fn connection_is_read_from_the_key_of_its_tokens() {
        let tenant = TenantId(7);
        for name in ["", "shop", "Büro"] {
            let key = connection_token_key(tenant, name);
            let expected = Some((tenant, name.to_owned()));
            assert_eq!(connection_of_token_key(&key), expected);
        }
    }
}
