//! I17: every reference between resources has both ends, and every resource has its references. The drafts of flows refer
//! to connections in the same way, but these may be missing.

use std::collections::BTreeSet;

use prost::Message as _;
use serde_json::Value;
use tidemill_api::{
    Kind as _,
    v1::{Connection, Grant, Resource, Role, ServiceAccount, User, resource::Spec, token::Owner},
};
use tidemill_core::memory::MemoryRows;
use tidemill_rows::{
    key::Table,
    table::{
        DeploymentRow, FLOW_KIND, FlowRow, FlowVersionRow, ReferenceId, ResourceId, deployment_key,
        flow_key, flow_of_key, flow_version_key, reference_of_key, resource_of_key,
    },
};
use tidemill_types::PartitionId;

use super::{Checked, Violation, view};

const NAME: &str = "I17 references have both ends";

/// The roles without a row that the simulated clients use.
const BUILT_IN: [&str; 2] = ["admin", "viewer"];

fn violation(what: String) -> Violation {
    Violation::new(NAME, what)
}

/// Checks the references of all tenants.
///
/// # Errors
/// If a reference is missing, or if one of its ends is.
pub fn references(rows: &MemoryRows) -> Checked {
    let (mut existing, mut expected) = (BTreeSet::new(), BTreeSet::new());
    for (key, value) in view::table(rows, PartitionId::CATALOG, Table::Resource) {
        let (tenant, user) = resource_of_key(&key)
            .ok_or_else(|| violation(format!("key {key:?} names no resource")))?;
        let resource = Resource::decode(value)
            .map_err(|error| violation(format!("resource {user:?}: {error}")))?;
        for used in used_by(&resource) {
            let user = user.clone();
            expected.insert(ReferenceId { tenant, used, user });
        }
        existing.insert((tenant, user));
    }
    add_uses_of_flows(&mut expected, rows)?;
    let stored = view::table(rows, PartitionId::CATALOG, Table::Reference);
    let found: BTreeSet<_> = stored
        .iter()
        .filter_map(|(key, _)| reference_of_key(key))
        .collect();
    if found.len() != stored.len() || found != expected {
        let different: Vec<_> = found.symmetric_difference(&expected).collect();
        return Err(violation(format!(
            "these references are missing, or nobody has them: {different:?}"
        )));
    }
    for ReferenceId { tenant, used, user } in expected {
        let is_built_in = used.kind == Role::INFO.number && BUILT_IN.contains(&&*used.name);
        let may_be_missing = is_built_in || user.kind == FLOW_KIND;
        if !may_be_missing && !existing.contains(&(tenant, used.clone())) {
            return Err(violation(format!(
                "{user:?} of tenant {tenant} uses {used:?}, which does not exist"
            )));
        }
    }
    Ok(())
}

/// Adds the references of all drafts and of all running versions to connections, and those of the versions to the flows
/// that they call.
fn add_uses_of_flows(expected: &mut BTreeSet<ReferenceId>, rows: &MemoryRows) -> Checked {
    for (key, value) in view::table(rows, PartitionId::CATALOG, Table::FlowDraft) {
        let row = flow_of_key(&key).map(|id| view::row::<FlowRow>(rows, &flow_key(id)));
        let Some(flow) = row.transpose()?.flatten() else {
            return Err(violation(format!("the draft {key:?} belongs to no flow")));
        };
        let mut documents = vec![value];
        if let Some(id) = flow_of_key(&key) {
            let deployment: DeploymentRow =
                view::row(rows, &deployment_key(id))?.unwrap_or_default();
            for version in [deployment.version, deployment.previous] {
                let version: Option<FlowVersionRow> =
                    view::row(rows, &flow_version_key(id, version))?;
                documents.extend(version.map(|version| version.document));
            }
        }
        let documents = documents.iter().map(|document| {
            serde_json::from_slice::<Value>(document)
                .map_err(|error| violation(format!("a document of {}: {error}", flow.name)))
        });
        let documents = documents.collect::<Result<Vec<_>, _>>()?;
        // The first document is the draft.
        let versions = documents.iter().skip(1);
        let running = versions.filter_map(|document| document["graph"]["nodes"].as_array());
        for node in running.flatten() {
            if matches!(node["componentId"].as_str(), Some("subflow" | "signal"))
                && let Some(called) = node["fields"]["flow"].as_str()
            {
                let [used, user] = [called, flow.name.as_str()].map(|name| ResourceId {
                    kind: FLOW_KIND,
                    name: name.to_owned(),
                });
                let tenant = flow.tenant;
                expected.insert(ReferenceId { tenant, used, user });
            }
        }
        let nodes = documents
            .iter()
            .filter_map(|document| document["graph"]["nodes"].as_array());
        for node in nodes.flatten() {
            let name = node["connection"].as_str();
            let Some(name) = name.or_else(|| node["credentials_id"].as_str()) else {
                continue;
            };
            expected.insert(ReferenceId {
                tenant: flow.tenant,
                used: ResourceId {
                    kind: Connection::INFO.number,
                    name: name.to_owned(),
                },
                user: ResourceId {
                    kind: FLOW_KIND,
                    name: flow.name.clone(),
                },
            });
        }
    }
    Ok(())
}

fn used_by(resource: &Resource) -> Vec<ResourceId> {
    let id = |kind, name: &String| ResourceId {
        kind,
        name: name.clone(),
    };
    let roles = |grants: &[Grant]| -> Vec<ResourceId> {
        let role = |grant: &Grant| id(Role::INFO.number, &grant.role);
        grants.iter().map(role).collect()
    };
    match &resource.spec {
        Some(Spec::User(user)) => roles(&user.grants),
        Some(Spec::ServiceAccount(account)) => roles(&account.grants),
        Some(Spec::Token(token)) => match &token.owner {
            Some(Owner::User(name)) => vec![id(User::INFO.number, name)],
            Some(Owner::ServiceAccount(name)) => vec![id(ServiceAccount::INFO.number, name)],
            None => Vec::new(),
        },
        _ => Vec::new(),
    }
}
