//! Changes of the tokens that connections have got from their providers, with OAuth or with a login.

use std::fmt;

use tidemill_rows::Hash;
use tidemill_types::TenantId;

/// A change of the tokens of one connection. It changes nothing if it is outdated.
#[derive(Clone, Debug)]
pub struct ChangeTokens {
    /// The tenant of the connection.
    pub tenant: TenantId,
    /// Name of the connection.
    pub connection: String,
    /// The change of the tokens.
    pub change: TokenChange,
}

/// A change of a connection's tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenChange {
    /// Begins an attempt to renew the tokens, if that is necessary now. The sender may send one request to the provider
    /// after this is committed, and none before.
    Begin {
        /// The API has refused the tokens with this number. 0 if it has refused none.
        refused: u64,
        /// Random number of the attempt.
        attempt: u64,
        /// The attempt that this one replaces, because it will have no result. 0 if there is none.
        instead_of: u64,
        /// The time for the request and for storing its result, in milliseconds.
        timeout_ms: u64,
    },
    /// The provider has issued new tokens.
    Renewed {
        /// The number of the tokens that they replace.
        generation: u64,
        /// Number of the attempt.
        attempt: u64,
        /// The new tokens.
        tokens: IssuedTokens,
    },
    /// The provider has issued no tokens.
    Failed {
        /// The number of the tokens that were to be replaced.
        generation: u64,
        /// Number of the attempt.
        attempt: u64,
        /// The reason, for people.
        problem: String,
        /// The consequence for the next attempts.
        failure: TokenFailure,
    },
    /// Somebody begins to authorize the connection in a browser. This replaces an earlier authorization.
    Authorize {
        /// SHA-256 of the parameter `state`.
        state: Hash,
        /// The code verifier, encrypted by a node.
        verifier: String,
        /// The URL to which the browser returns.
        redirect_url: String,
        /// The mark of the token with which it was requested, or 0.
        token: u64,
        /// The actor who requested it, as in the journal.
        by: String,
        /// The id of the request.
        request_id: String,
    },
    /// The browser has returned with a code, which can be used once.
    UseCode {
        /// SHA-256 of the parameter `state`.
        state: Hash,
        /// Random number of the request that exchanges the code.
        attempt: u64,
    },
    /// The provider has issued tokens for the code.
    Authorized {
        /// Number of the request that has exchanged the code.
        attempt: u64,
        /// The new tokens.
        tokens: IssuedTokens,
    },
    /// Somebody wants to try again, although the provider has refused the credentials.
    TryAgain {
        /// The actor who requested it, as in the journal.
        by: String,
        /// The id of the request.
        request_id: String,
    },
    /// The same tokens are encrypted with another seal.
    Reseal {
        /// The number of the tokens.
        generation: u64,
        /// The encrypted tokens.
        sealed: String,
    },
}

/// Tokens from a provider.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct IssuedTokens {
    /// The tokens, encrypted by a node.
    pub sealed: String,
    /// How long they are valid, in milliseconds. 0 if the provider has not said it.
    pub life_ms: u64,
    /// The time since they were requested, in milliseconds.
    pub age_ms: u64,
}

impl fmt::Debug for IssuedTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedTokens")
            .field("life_ms", &self.life_ms)
            .field("age_ms", &self.age_ms)
            .finish_non_exhaustive()
    }
}

/// The consequence of a failed attempt to renew tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenFailure {
    /// The provider does not accept the credentials. Only a person can help.
    Refused,
    /// The provider cannot answer now.
    Later {
        /// The provider has asked for this pause, in milliseconds.
        after_ms: Option<u64>,
    },
}
