//! The tokens of connections between nodes. They are always encrypted.

use std::sync::Arc;

use bytes::Bytes;
use tidemill_core::{
    command::{IssuedTokens, TokenChange},
    renewal::is_settled,
};
use tidemill_leader::{
    checks::{CheckResult, invalid},
    peer::PeerCall,
    route::CallKind,
    rows::damaged,
};
use tidemill_proto::peer::v1::{
    FinishAuthorizationRequest, FinishAuthorizationResponse, GetTokensRequest, GetTokensResponse,
    StoreTokensRequest, StoreTokensResponse,
};
use tidemill_rows::{Hash, Stored as _, table::ConnectionTokenRow};
use tidemill_types::{Scope, TenantId};
use tonic::Status;

use super::{ConnectionId, authorize, renew, rows};
use crate::Node;

/// Returns the tokens of a connection, and whether a call may use them. The leader renews them first if that is
/// necessary. `refused` is the number of the tokens that the API has refused, or 0.
pub(super) async fn newest(
    node: &Arc<Node>,
    id: &ConnectionId,
    refused: u64,
) -> Result<(Option<ConnectionTokenRow>, bool), Status> {
    let request = GetTokensRequest {
        tenant: id.tenant.0,
        connection: id.name.clone(),
        refused,
    };
    let answer = request.ask_catalog(node).await?;
    let row = answer.row.map(ConnectionTokenRow::from_bytes).transpose();
    Ok((row.map_err(damaged)?, answer.usable))
}

impl PeerCall<Node> for GetTokensRequest {
    /// A repeated request does no harm.
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<GetTokensResponse> {
        let id = id(self.tenant, self.connection);
        let (row, usable) = renew::newest(node, &id, self.refused).await?;
        let row = row.map(|row| row.to_bytes());
        Ok(GetTokensResponse { row, usable })
    }
}

/// Stores tokens from a provider, on whichever node leads the catalog.
pub(super) async fn store(
    node: &Arc<Node>,
    id: &ConnectionId,
    change: TokenChange,
) -> Result<StoreTokensResponse, Status> {
    message(id, change).ask_catalog(node).await
}

impl PeerCall<Node> for StoreTokensRequest {
    /// The number of the tokens makes a repeated request harmless.
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<StoreTokensResponse> {
        let (id, change) = change(self);
        let changed = renew::ask(node, &id, change.clone()).await?.changed;
        let settled = is_settled(&change, changed, rows::applied(node, &id)?.as_ref());
        Ok(StoreTokensResponse { settled, changed })
    }
}

/// Completes an authorization on the leader. Returns why it has failed, or an empty text.
pub async fn finish_authorization(
    node: &Arc<Node>,
    id: &ConnectionId,
    state: Hash,
    code: &str,
) -> Result<String, Status> {
    let request = FinishAuthorizationRequest {
        tenant: id.tenant.0,
        connection: id.name.clone(),
        state: Bytes::copy_from_slice(&state.0),
        code: code.to_owned(),
    };
    Ok(request.ask_catalog(node).await?.problem)
}

impl PeerCall<Node> for FinishAuthorizationRequest {
    async fn serve(
        self,
        node: &Arc<Node>,
        _: Option<&Scope>,
    ) -> CheckResult<FinishAuthorizationResponse> {
        let state = <[u8; 32]>::try_from(self.state.as_ref());
        let state = state.map_err(|_| invalid("state", "must be a hash"))?;
        let id = id(self.tenant, self.connection);
        let problem = authorize::finish(node, &id, Hash(state), self.code).await?;
        Ok(FinishAuthorizationResponse { problem })
    }
}

fn message(id: &ConnectionId, change: TokenChange) -> StoreTokensRequest {
    let (generation, attempt, tokens) = match change {
        TokenChange::Renewed {
            generation,
            attempt,
            tokens,
        } => (Some(generation), attempt, tokens),
        TokenChange::Authorized { attempt, tokens } => (None, attempt, tokens),
        other => unreachable!("{other:?} contains no new tokens"),
    };
    StoreTokensRequest {
        tenant: id.tenant.0,
        connection: id.name.clone(),
        generation,
        attempt,
        sealed: tokens.sealed,
        life_ms: tokens.life_ms,
        age_ms: tokens.age_ms,
    }
}

fn change(request: StoreTokensRequest) -> (ConnectionId, TokenChange) {
    let StoreTokensRequest {
        tenant,
        connection,
        generation,
        attempt,
        sealed,
        life_ms,
        age_ms,
    } = request;
    let tokens = IssuedTokens {
        sealed,
        life_ms,
        age_ms,
    };
    let change = match generation {
        Some(generation) => TokenChange::Renewed {
            generation,
            attempt,
            tokens,
        },
        None => TokenChange::Authorized { attempt, tokens },
    };
    (id(tenant, connection), change)
}

fn id(tenant: u32, name: String) -> ConnectionId {
    let tenant = TenantId(tenant);
    ConnectionId { tenant, name }
}
