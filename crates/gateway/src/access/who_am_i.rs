//! `WhoAmI`: returns the caller with its tenant and permissions. Any node answers.

use std::sync::Arc;

use tidemill_access::{public_url, webhook_url};
use tidemill_proto::{
    convert,
    v1::{EnvironmentPermissions, WhoAmIRequest, WhoAmIResponse},
};
use tidemill_types::environment;
use tonic::Status;

use crate::{Caller, GatewayState, Handle};

impl Handle for WhoAmIRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<WhoAmIResponse, Status> {
        let access = &caller.gateway.node.access;
        let permissions = caller.scope.permissions.names();
        let environments = caller.scope.environments.iter().flat_map(|all| all.iter());
        let environments = environments.map(|(name, permissions)| EnvironmentPermissions {
            environment: environment::shown(name).to_owned(),
            permissions: permissions.names().map(str::to_owned).collect(),
        });
        let subject = access.table().subject_of(&caller.scope).map(str::to_owned);
        Ok(WhoAmIResponse {
            subject: subject.unwrap_or_default(),
            environments: environments.collect(),
            principal: caller.scope.actor.to_string(),
            tenant: access.table().tenant_name(caller.scope.tenant),
            permissions: permissions.map(str::to_owned).collect(),
            expires_at: caller.expires_at.map(convert::timestamp),
            url: public_url(&caller.gateway.node),
            webhook_url: webhook_url(&caller.gateway.node).unwrap_or_default(),
            withheld: caller.scope.withheld.names().map(str::to_owned).collect(),
        })
    }
}
