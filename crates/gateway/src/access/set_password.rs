//! `SetPassword`: sets the password of a user.
//!
//! The password never leaves the node that the client has called. The leader of the catalog gets only its hash.

use tidemill_access::{check_password, enforce_everywhere};
use tidemill_core::{Catalog, command::CatalogCommand};
use tidemill_leader::{
    checks::{CheckResult, invalid},
    route::Origin,
};
use tidemill_proto::v1::{SetPasswordRequest, SetPasswordResponse};

use crate::call::{Call, Caller, Found, Leader};

impl Call for SetPasswordRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let node = &caller.gateway.node;
        if caller.origin == Origin::Client {
            for (field, is_empty) in [
                ("hash", self.hash.is_empty()),
                ("login", self.login.is_empty()),
            ] {
                if !is_empty {
                    return Err(invalid(field, "must be empty: the server sets it").into());
                }
            }
            self.login = caller.login.as_deref().unwrap_or_default().to_owned();
            check_password(&self.password)?;
            let password = std::mem::take(&mut self.password);
            let account = caller.scope.actor.to_string();
            let turn = node
                .access
                .hashing
                .turn_of(caller.scope.tenant, account)
                .await?;
            let request = format!("{} {} {}", caller.scope.tenant, self.user, self.request_id);
            self.hash = turn.hash(password, request).await?;
        }
        Ok((&node.catalog, ()))
    }

    async fn serve(&self, _: &(), leader: Leader<'_, Catalog>) -> CheckResult<SetPasswordResponse> {
        let command = CatalogCommand::SetPassword {
            scope: leader.scope.clone(),
            request: self.clone(),
        };
        leader.ask(command).await?;
        enforce_everywhere(&leader.gateway.node).await;
        Ok(SetPasswordResponse {})
    }
}
