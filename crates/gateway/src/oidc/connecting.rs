//! A user who connects a person at the provider, from the request until the provider has answered.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidemill_core::resource::is_full_login;
use tidemill_proto::v1::{Resource, resource::Spec};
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
    /// The mark of that token. Older releases do not set it.
    pub mark: Option<u64>,
}

impl Connecting {
    /// Returns `None` if the caller is not a user who has logged in.
    pub fn new(person: &Caller) -> Option<Self> {
        Some(Self {
            tenant: person.scope.tenant.0,
            user: person.scope.actor.strip_prefix("user:")?.to_owned(),
            login: person.login.as_deref()?.to_owned(),
            mark: person.scope.token,
        })
    }

    /// Returns whether the user is still logged in, and with all permissions of the account.
    ///
    /// A person who is connected gets all of them, for good. So a login that has fewer permissions, that has ended in the meantime,
    /// or that somebody else has issued must not connect anybody.
    pub async fn is_logged_in(&self, gateway: &Arc<GatewayState>) -> Result<bool, Status> {
        let tenant = TenantId(self.tenant);
        let token = resource_of_login(gateway, tenant, "token", &self.login).await?;
        let user = resource_of_login(gateway, tenant, "user", &self.user).await?;
        let Some(Spec::User(user)) = user.and_then(|user| user.spec) else {
            return Ok(false);
        };
        let account = format!("user:{}", self.user);
        Ok(token.is_some_and(|token| is_full_login(&token, &account)) && !user.disabled)
    }
}

/// Returns whether the person with this id at the provider may log in as the user.
pub(super) fn is_connected(user: &Resource, subject: &str) -> bool {
    let Some(Spec::User(user)) = &user.spec else {
        return false;
    };
    let identity = user.identity.as_ref();
    identity.is_some_and(|it| it.subject == subject && !it.disconnected)
}
