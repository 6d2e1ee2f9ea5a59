//! A user who connects a person at the provider, from the request until the provider has answered.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidemill_proto::v1::{resource::Spec, token::Owner};
use tidemill_types::TenantId;
use tonic::Status;

use crate::{Caller, GatewayState, parts::resource_of_login};

/// A user who connects a person, and the login with which the user has asked for it.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(super) struct Connecting {
    /// Number of the user's tenant.
    pub tenant: u32,
    /// Name of the user.
    pub user: String,
    /// Name of the login's token.
    pub login: String,
}

impl Connecting {
    /// Returns `None` if the caller is not a user who has logged in.
    pub fn new(person: &Caller) -> Option<Self> {
        Some(Self {
            tenant: person.scope.tenant.0,
            user: person.scope.actor.strip_prefix("user:")?.to_owned(),
            login: person.login.as_deref()?.to_owned(),
        })
    }

    /// Returns whether the user is still logged in, and with all permissions of the account.
    ///
    /// A person who is connected gets all of them. So a login that
    /// has fewer permissions, or that has ended in the meantime, must not connect anybody.
    pub async fn is_logged_in(&self, gateway: &Arc<GatewayState>) -> Result<bool, Status> {
        let tenant = TenantId(self.tenant);
        let token = resource_of_login(gateway, tenant, "token", &self.login).await?;
        let user = resource_of_login(gateway, tenant, "user", &self.user).await?;
        let (Some(Spec::Token(token)), Some(Spec::User(user))) = (token, user) else {
            return Ok(false);
        };
        let is_own = matches!(&token.owner, Some(Owner::User(owner)) if *owner == self.user);
        Ok(is_own && token.permissions.is_empty() && !user.disabled)
    }
}
