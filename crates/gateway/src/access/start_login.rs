//! `StartLogin`: begins the login of a command line, for `tidemill login`.
//!
//! The text of the token never leaves the node that the client has called. The other nodes get only its hash.

use tidemill_access::{self as access, TokenHash, enforce_everywhere, public_url};
use tidemill_core::{Catalog, command::CatalogCommand};
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    route::Origin,
};
use tidemill_node::clock;
use tidemill_proto::{
    convert,
    v1::{StartLoginRequest, StartLoginResponse},
};
use tidemill_rows::table::PendingLoginRow;
use tidemill_types::{
    limits::{PENDING_LOGIN_MS_MAX, RESOURCE_NAME_CHARS_MAX},
    token::{TokenKind, TokenText},
};
use tonic::Status;

use crate::call::{Call, Caller, Found, Leader};

/// Time between two calls of `PollLogin`.
const POLL_MS: u32 = 2_000;

impl Call for StartLoginRequest {
    type Decider = Catalog;
    /// The token of the command line, on the node that the client has called.
    type Checked = Option<TokenText>;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let node = &caller.gateway.node;
        if caller.origin == Origin::Peer {
            return Ok((&node.catalog, None));
        }
        if !node.access.needs_token() {
            let reason = "is not necessary: this server answers requests without a token";
            return Err(invalid("login", reason).into());
        }
        Checks::text("machine", &self.machine, RESOURCE_NAME_CHARS_MAX)?;
        node.access.admit_login(&caller.scope)?;
        let text = TokenText::new(TokenKind::CommandLine, rand::random());
        self.code = access::new_code();
        self.token_hash = TokenHash::of(text.expose()).to_bytes();
        text.last_four().clone_into(&mut self.last_four);
        Ok((&node.catalog, Some(text)))
    }

    async fn serve(
        &self,
        _: &Self::Checked,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<StartLoginResponse> {
        let token_hash = self.token_hash.as_ref().try_into().map(tidemill_rows::Hash);
        let login = PendingLoginRow {
            code: self.code.clone(),
            machine: self.machine.clone(),
            address: leader.scope.actor.to_string(),
            last_four: self.last_four.clone(),
            ..PendingLoginRow::default()
        };
        let command = CatalogCommand::BeginLogin {
            token_hash: token_hash.map_err(|_| invalid("token_hash", "must have 32 bytes"))?,
            login,
        };
        leader.ask(command).await?;
        enforce_everywhere(&leader.gateway.node).await;
        Ok(StartLoginResponse::default())
    }

    async fn finish(
        &self,
        text: &Self::Checked,
        caller: &Caller,
        answer: Result<StartLoginResponse, Status>,
    ) -> Result<StartLoginResponse, Status> {
        answer?;
        let code = access::shown_code(&self.code);
        let url = public_url(&caller.gateway.node);
        let expires_at = clock::corrected().plus_millis(PENDING_LOGIN_MS_MAX);
        Ok(StartLoginResponse {
            token: text.as_ref().map_or("", TokenText::expose).to_owned(),
            url: format!("{url}/login/code?code={code}"),
            code,
            expires_at: Some(convert::timestamp(expires_at)),
            poll_ms: POLL_MS,
        })
    }
}
