//! `TestConnection`, `AuthorizeConnection` and `RotateSecrets`.

use std::sync::Arc;

use tidemill_access::{catch_up, secrets::rotate};
use tidemill_api::{Kind as _, Method as _};
use tidemill_core::{Catalog, Rejection, owners::require_in};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, invalid},
    scoped::Scoped,
    turns::{no_place, party},
};
use tidemill_proto::v1::{
    AuthorizeConnectionRequest, AuthorizeConnectionResponse, Connection, RotateSecretsRequest,
    RotateSecretsResponse, TestConnectionRequest, TestConnectionResponse, resource::Spec,
};
use tidemill_steps::{
    http_steps::test_connection,
    oauth::{authorize, reseal_tokens},
};
use tonic::Status;

use super::{
    GatewayState,
    call::{Call, Caller, Found, Handle, Leader, follows_catalog, stale},
};

/// Maximum number of tests of connections that a node runs at once.
pub(super) const TESTS_MAX: usize = 64;

/// Checks that the caller has a permission in the environment of a connection.
fn check_environment(rows: &Scoped, permission: &'static str, connection: &str) -> CheckResult<()> {
    require_in(rows.scope(), permission, rows.environment_of(connection)?)
        .map_err(AskError::Rejected)
}

// Any node answers: all of them send the requests of flows.
impl Handle for TestConnectionRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<TestConnectionResponse, Status> {
        // The connection may have been revoked. A node that has just started only needs a moment.
        if !follows_catalog(&caller.gateway) && !Box::pin(catch_up(&caller.gateway.node)).await {
            let reason = "this node does not receive changes of the catalog: use another node";
            return Err(AskError::Unavailable(reason.into()).into());
        }
        let rows = stale(&caller.gateway.node.catalog, &caller.scope);
        check_environment(&rows, Self::PERMISSION, &self.name)?;
        let place = caller.gateway.testing.try_take(party(&caller.scope));
        let _place = place.ok_or_else(no_place)?;
        let tested = test_connection(&caller.gateway.node, caller.scope.tenant, &self.name).await;
        Ok(tested.map_err(|error| invalid("name", error.message))?)
    }
}

impl Call for AuthorizeConnectionRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(
        &self,
        _: &(),
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<AuthorizeConnectionResponse> {
        let name = self.name.as_str();
        let kind = Spec::from(Connection::default());
        let rows = leader.read().await?;
        check_environment(&rows, Self::PERMISSION, name)?;
        let found = rows.resource(&kind, name)?;
        let Some(Spec::Connection(connection)) = found.and_then(|found| found.spec) else {
            return Err(AskError::Rejected(Rejection::ResourceNotFound {
                kind: Connection::INFO.name,
                name: name.to_owned(),
            }));
        };
        let (node, scope) = (&leader.gateway.node, leader.scope);
        let auth = connection.auth.unwrap_or_default();
        if connection.disabled {
            let reason = "the connection is disabled: apply its document again";
            return Err(invalid("name", reason));
        }
        authorize(node, scope, name, &auth, &self.request_id).await
    }
}

impl Call for RotateSecretsRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(
        &self,
        _: &(),
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<RotateSecretsResponse> {
        let GatewayState { node, lists, .. } = leader.gateway;
        let mut rotated = rotate(node, lists, leader.scope).await?;
        let (tokens, unreadable) = reseal_tokens(node, lists, leader.scope).await?;
        rotated.changed += tokens;
        rotated.unreadable.extend(unreadable);
        rotated.done &= tokens == 0;
        Ok(rotated)
    }
}
