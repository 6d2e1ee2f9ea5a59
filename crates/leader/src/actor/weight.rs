//! Estimates the memory of commands that can need much more of it than their requests have bytes.

use prost::Message as _;
use tidemill_api::{
    ITEM_BYTES,
    v1::{ApplyResourceRequest, ChangeCodeSettingsRequest, Grant, Resource, resource::Spec},
};
use tidemill_core::command::Repair;
use tidemill_types::limits::{FLOW_DOCUMENT_BYTES_MAX, MESSAGE_BYTES_MAX};

/// Maximum estimate for a change of the catalog. A heavier command would leave no room for other tenants, or never find any.
const CHANGE_BYTES_MAX: usize = MESSAGE_BYTES_MAX;

pub(super) fn of_repair(repair: &Repair) -> usize {
    match repair {
        Repair::Data(data) => data.len(),
        Repair::Skip { result, .. } => result.as_ref().map_or(0, bytes::Bytes::len),
    }
}

/// Even a small document counts as large, because the catalog needs time to check it.
pub(super) fn of_document(parsed_bytes: usize) -> usize {
    parsed_bytes.clamp(FLOW_DOCUMENT_BYTES_MAX / 8, CHANGE_BYTES_MAX)
}

pub(super) fn of_settings(request: &ChangeCodeSettingsRequest) -> usize {
    let items = request.set.len() + request.remove.len();
    (request.encoded_len() + items * ITEM_BYTES).min(CHANGE_BYTES_MAX)
}

pub(super) fn of_resource(request: &ApplyResourceRequest) -> usize {
    let items = request.resource.as_ref().map_or(0, items_of_resource);
    (request.encoded_len() + items * ITEM_BYTES).min(CHANGE_BYTES_MAX)
}

/// Counts the items of the lists and maps that a caller can fill.
pub(crate) fn items_of_resource(resource: &Resource) -> usize {
    resource.labels.len() + resource.sealed.len() + resource.spec.as_ref().map_or(0, items_of)
}

fn items_of(spec: &Spec) -> usize {
    let of_grants = |grants: &[Grant]| -> usize {
        grants
            .iter()
            .map(|grant| 1 + grant.environments.len())
            .sum()
    };
    match spec {
        Spec::Role(role) => role.permissions.len(),
        Spec::User(user) => {
            let identity = user.identity.as_ref();
            of_grants(&user.grants) + identity.map_or(0, |identity| of_grants(&identity.grants))
        }
        Spec::ServiceAccount(account) => of_grants(&account.grants) + account.components.len(),
        Spec::Token(token) => token.permissions.len(),
        Spec::Connection(connection) => {
            let auth = connection.auth.as_ref();
            let of_auth = auth.map_or(0, |auth| auth.scopes.len() + auth.parameters.len());
            of_auth
                + connection.headers.len()
                + connection.networks.len()
                + connection.expired_status.len()
        }
        Spec::Code(code) => code.settings.len(),
        Spec::Alert(alert) => alert.flows.len(),
        Spec::Environment(_) | Spec::Tenant(_) | Spec::Agent(_) | Spec::Pause(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use tidemill_api::v1::User;

    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn weight_of_a_document_has_a_minimum_and_a_maximum() {
        assert_eq!(of_document(1), FLOW_DOCUMENT_BYTES_MAX / 8);
        assert_eq!(of_document(2 * MIB), 2 * MIB);
        assert_eq!(of_document(usize::MAX), CHANGE_BYTES_MAX);
    }

    #[test]
    fn empty_items_of_a_resource_have_a_weight() {
        let of_grants = |count: usize| {
            let user = User {
                grants: vec![Grant::default(); count],
                ..User::default()
            };
            let resource = Resource {
                spec: Some(user.into()),
                ..Resource::default()
            };
            of_resource(&ApplyResourceRequest {
                resource: Some(resource),
                ..ApplyResourceRequest::default()
            })
        };
        assert!(of_grants(10_000) > MIB);
        assert_eq!(of_grants(200_000), CHANGE_BYTES_MAX);
    }
}
