//! Finds or creates the user of a person whom the provider has identified.

use std::sync::Arc;

use tidemill_core::{
    command::{AdmitPerson, CatalogCommand},
    resource::user_grants,
};
use tidemill_leader::{checks::CheckResult, peer::PeerCall};
use tidemill_proto::peer::v1::{AdmitPersonRequest, AdmitPersonResponse};
use tidemill_types::Scope;

use crate::{Node, enforce_everywhere, rows::committed_person};

impl PeerCall<Node> for AdmitPersonRequest {
    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<AdmitPersonResponse> {
        let AdmitPersonRequest {
            tenant,
            identity,
            connect,
            name,
            display_name,
            request_id,
            login,
        } = self;
        let identity = identity.unwrap_or_default();
        let command = CatalogCommand::AdmitPerson(AdmitPerson {
            limit: Vec::new(),
            tenant: tenant.clone(),
            identity: identity.clone(),
            connect: (!connect.is_empty()).then_some(connect),
            name,
            display_name,
            request_id,
            login,
        });
        node.catalog.ask(command).await?;
        // The person may have lost roles, and the session that begins now must be valid on all nodes.
        enforce_everywhere(node).await;
        let found = committed_person(&node.catalog, &tenant, &identity).await?;
        let answer = found.map(|(tenant, name, user)| AdmitPersonResponse {
            tenant: tenant.0,
            user: name,
            has_role: user_grants(&user).next().is_some(),
            disabled: user.disabled,
        });
        Ok(answer.unwrap_or_default())
    }
}
