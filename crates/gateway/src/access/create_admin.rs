//! `CreateAdmin`: creates an administrator for another tenant, or resets one who has lost access.
//!
//! It works like `tidemill admin create`: the text of the token never leaves the node that the client has called.

use std::sync::Arc;

use tidemill_access::admin;
use tidemill_leader::checks::invalid;
use tidemill_proto::v1::{CreateAdminRequest, CreateAdminResponse};
use tidemill_types::TenantId;
use tonic::Status;

use crate::{Caller, GatewayState, Handle};

impl Handle for CreateAdminRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<CreateAdminResponse, Status> {
        let Self { tenant, name } = self;
        // Otherwise, this permission would include all others.
        if tenant == TenantId::DEFAULT_NAME {
            let reason =
                "must be another tenant; for this one, run `tidemill admin create` on a node";
            return Err(invalid("tenant", reason).into());
        }
        let by = &caller.scope;
        let token = admin::recover_anywhere(&caller.gateway.node, tenant, name, by, false).await?;
        Ok(CreateAdminResponse {
            text: token.expose().to_owned(),
        })
    }
}
