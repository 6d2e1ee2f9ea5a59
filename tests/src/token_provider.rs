//! An OAuth provider for tests, with an API that accepts its tokens. It accepts each refresh token once and then issues
//! another one. If a token arrives again, it revokes everything, like many real providers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

pub use crate::api::form;
use crate::{Api, Reaction, api::Received};

/// A running provider. `/token` is its token URL, and all other paths belong to the API.
#[derive(Debug)]
pub struct Provider {
    /// The server of both.
    pub api: Api,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    life_seconds: u64,
    /// Number of the newest tokens.
    newest: u64,
    /// Number of requests that the API refuses although their token is valid.
    refusals: u32,
    is_revoked: bool,
    /// The number of the request with a refresh token that gets no answer, from 1.
    hangs: Option<usize>,
    /// All refresh tokens that have arrived.
    refreshed: Vec<String>,
    /// `code_challenge` of the authorization that a test has begun.
    challenge: String,
}

impl Provider {
    /// Starts a provider. It has already issued the refresh token `refresh-0`.
    ///
    /// # Errors
    /// If there is no free port.
    pub async fn start(life_seconds: u64) -> Result<Self> {
        let state = Arc::new(Mutex::new(State {
            life_seconds,
            newest: 0,
            refusals: 0,
            is_revoked: false,
            hangs: None,
            refreshed: Vec::new(),
            challenge: String::new(),
        }));
        let shared = Arc::clone(&state);
        let api = Api::start(move |_, request| lock(&shared).answer(request)).await?;
        Ok(Self { api, state })
    }

    /// Lets the request with this refresh token hang: `number` counts them from 1. The provider does not process it.
    pub fn hang_at(&self, number: usize) {
        lock(&self.state).hangs = Some(number);
    }

    /// Lets the API refuse this number of requests although their token is valid, like one that does not know a new token
    /// yet.
    pub fn refuse(&self, requests: u32) {
        lock(&self.state).refusals = requests;
    }

    /// Sets the hash of the code verifier that must come with the next code.
    pub fn expect(&self, challenge: &str) {
        challenge.clone_into(&mut lock(&self.state).challenge);
    }

    /// Revokes all tokens.
    pub fn revoke(&self) {
        lock(&self.state).is_revoked = true;
    }

    /// Returns whether all tokens are revoked.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        lock(&self.state).is_revoked
    }

    /// Returns all refresh tokens that have arrived.
    #[must_use]
    pub fn refreshed(&self) -> Vec<String> {
        lock(&self.state).refreshed.clone()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    fn answer(&mut self, request: &Received) -> Reaction {
        if request.path != "/token" {
            let expected = format!("Bearer access-{}", self.newest);
            let is_valid = request.headers.get("authorization") == Some(&expected);
            let is_refused = self.refusals > 0;
            self.refusals = self.refusals.saturating_sub(1);
            return if is_valid && !is_refused && !self.is_revoked {
                Reaction::ok(json!({ "token": self.newest }))
            } else {
                Reaction::status(401, json!({}))
            };
        }
        let form = form(&request.body);
        let field = |name: &str| form.get(name).map_or("", String::as_str);
        match field("grant_type") {
            "client_credentials" if field("client_secret") == "s3cret" => self.issue(),
            "authorization_code" => {
                let hash = Sha256::digest(field("code_verifier"));
                if URL_SAFE_NO_PAD.encode(hash) != self.challenge {
                    return refused();
                }
                self.challenge.clear();
                self.is_revoked = false;
                self.issue()
            }
            "refresh_token" => {
                let token = field("refresh_token").to_owned();
                let is_newest = token == format!("refresh-{}", self.newest);
                self.refreshed.push(token);
                if self.hangs == Some(self.refreshed.len()) {
                    return Reaction::Hang;
                }
                if self.is_revoked || !is_newest {
                    self.is_revoked = true;
                    return refused();
                }
                self.issue()
            }
            _ => refused(),
        }
    }

    fn issue(&mut self) -> Reaction {
        self.newest += 1;
        Reaction::ok(json!({
            "access_token": format!("access-{}", self.newest),
            "refresh_token": format!("refresh-{}", self.newest),
            "token_type": "Bearer",
            // Some providers send a text instead of a number.
            "expires_in": self.life_seconds.to_string(),
        }))
    }
}

fn refused() -> Reaction {
    let error: Value = json!({ "error": "invalid_grant", "error_description": "Token is revoked" });
    Reaction::status(400, error)
}
