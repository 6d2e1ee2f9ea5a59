//! Keeps a login that was held back from undoing a later change of its user.
//!
//! The provider's token may have the groups from the time at which it issued the code, and the browser decides when it
//! delivers the code. The token's own times do not help, because the provider may set them when the code is exchanged.

use std::sync::Arc;

use tidemill_proto::{
    convert,
    v1::{ExternalIdentity, Resource, resource::Spec},
};
use tidemill_types::TenantId;
use tonic::Status;

use super::pending::Pending;
use crate::{GatewayState, parts::resource_of_login};

/// Rejects a login that would replace the person or the roles of a user who has changed since the login began.
///
/// This check and the change are two requests, so two logins that end at the same moment may count in either order.
pub(super) async fn reject_outdated(
    gateway: &Arc<GatewayState>,
    tenant: &str,
    identity: &ExternalIdentity,
    login: &Pending,
) -> Result<(), Status> {
    let found = match &login.connect {
        Some(connecting) => Some((TenantId(connecting.tenant), connecting.user.clone())),
        None => gateway.node.access.table().user_of(tenant, identity),
    };
    let Some((tenant, name)) = found else {
        return Ok(());
    };
    // The leader has the user's last change, which the table of this node may still lack.
    let user = resource_of_login(gateway, tenant, "user", &name).await?;
    if user.is_some_and(|user| is_outdated(login, identity, &user)) {
        return Err(Status::unauthenticated(
            "your account has changed since this login began: log in again",
        ));
    }
    Ok(())
}

fn is_outdated(login: &Pending, identity: &ExternalIdentity, user: &Resource) -> bool {
    let Some(Spec::User(stored)) = &user.spec else {
        return false;
    };
    let changed_at = user.updated_at.as_ref().map(convert::timestamp_from);
    // A time after the end of the login comes from a wrong clock, and must not lock the person out until then.
    let has_changed = changed_at.is_some_and(|at| login.is_open_at(at));
    has_changed && stored.identity.as_ref() != Some(identity)
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::User;
    use tidemill_types::Timestamp;

    use super::*;
    use crate::oidc::pending::PENDING_MS;

    #[test]
    fn only_a_change_during_the_login_makes_it_outdated() {
        let begun = Timestamp(1_800_000_000_000_000);
        let login = Pending::new("/".into(), None, begun);
        for (changed_at, expected) in [
            (Timestamp(begun.0 - 1), false),
            (begun, true),
            (begun.plus_millis(PENDING_MS - 1), true),
            (begun.plus_millis(PENDING_MS), false),
        ] {
            let user = Resource {
                updated_at: Some(convert::timestamp(changed_at)),
                spec: Some(Spec::User(User::default())),
                ..Resource::default()
            };
            let found = is_outdated(&login, &ExternalIdentity::default(), &user);
            assert_eq!(found, expected, "{changed_at:?}");
        }
    }
}
