//! Conversions of flows and versions.

use std::collections::BTreeMap;

use tidemill_rows::table::{DeploymentRow, FlowOwners, FlowRow, FlowStatus, FlowVersionRow};
use tidemill_types::{FlowId, account, environment};

use super::timestamp;
use crate::v1;

/// Converts the status of a flow to the API.
#[must_use]
pub const fn flow_status(status: FlowStatus) -> v1::FlowStatus {
    match status {
        FlowStatus::Inactive => v1::FlowStatus::Inactive,
        FlowStatus::Starting => v1::FlowStatus::Starting,
        FlowStatus::Active => v1::FlowStatus::Active,
        FlowStatus::Stopping => v1::FlowStatus::Stopping,
    }
}

/// Converts a filter for flows from the API. `None` means any status.
///
/// # Errors
/// The number, if it is not a status.
pub fn flow_status_filter(number: i32) -> Result<Option<FlowStatus>, i32> {
    Ok(
        match v1::FlowStatus::try_from(number).map_err(|_| number)? {
            v1::FlowStatus::Unspecified => None,
            v1::FlowStatus::Inactive => Some(FlowStatus::Inactive),
            v1::FlowStatus::Starting => Some(FlowStatus::Starting),
            v1::FlowStatus::Active => Some(FlowStatus::Active),
            v1::FlowStatus::Stopping => Some(FlowStatus::Stopping),
        },
    )
}

/// The texts of a flow that its row holds only inside the document.
#[derive(Clone, Debug, Default)]
pub struct FlowText {
    /// Description for people.
    pub description: String,
    /// The author's labels.
    pub labels: BTreeMap<String, String>,
}

impl FlowText {
    /// Reads the texts from a canonical document. Missing texts stay empty.
    #[must_use]
    pub fn of(document: &[u8]) -> Self {
        /// Each look-up of a flow comes here, so the graph is only skipped.
        #[derive(Default, serde::Deserialize)]
        #[serde(default)]
        struct Keys {
            description: serde_json::Value,
            labels: serde_json::Value,
        }
        let keys: Keys = serde_json::from_slice(document).unwrap_or_default();
        let labels = keys.labels.as_object();
        Self {
            description: keys.description.as_str().unwrap_or_default().to_owned(),
            labels: labels
                .into_iter()
                .flatten()
                .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
                .collect(),
        }
    }
}

/// Converts a flow in an environment to the API, without anything from its draft. `deployments` are all that the flow with
/// this id has, with their own ids.
#[must_use]
pub fn flow_without_draft(
    id: FlowId,
    row: FlowRow,
    environment: &str,
    deployments: &[(FlowId, DeploymentRow)],
) -> v1::Flow {
    let own = deployments
        .iter()
        .find(|(_, row)| *row.environment == *environment);
    let deployment = own.map(|(_, row)| row.clone()).unwrap_or_default();
    v1::Flow {
        id: own.map(|(id, _)| id.to_string()).unwrap_or_default(),
        name: environment::qualified(&row.name, environment),
        environment: environment.to_owned(),
        deployments: deployments.iter().map(self::deployment).collect(),
        status: flow_status(deployment.status).into(),
        last_active_version: deployment.last_active(),
        status_reason: deployment.reason,
        draft_revision: row.revision,
        latest_version: row.latest_version,
        active_version: deployment.version,
        previous_version: deployment.previous,
        partition: u32::from(id.partition().0),
        created_at: Some(timestamp(row.created_at)),
        updated_at: Some(timestamp(row.updated_at.max(deployment.updated_at))),
        owners: flow_owners(&row.owners),
        ..v1::Flow::default()
    }
}

fn deployment((id, row): &(FlowId, DeploymentRow)) -> v1::Deployment {
    let taken_back = row.taken_back.iter().map(|back| v1::TakenBack {
        version: back.version,
        by: back.by.clone(),
        reason: back.reason.clone(),
        at: Some(timestamp(back.at)),
    });
    v1::Deployment {
        environment: environment::shown(&row.environment).to_owned(),
        id: id.to_string(),
        status: flow_status(row.status).into(),
        status_reason: row.reason.clone(),
        version: row.version,
        last_active_version: row.last_active(),
        version_before: row.version_before(),
        taken_back: taken_back.collect(),
        group: row.group.clone(),
        started_by: row.started_by.to_string(),
        updated_at: Some(timestamp(row.updated_at)),
    }
}

/// Adds the description and the labels of its draft to a flow, and optionally the document. `source` stays empty.
#[must_use]
pub fn with_draft(flow: v1::Flow, draft: &[u8], with_document: bool) -> v1::Flow {
    let text = FlowText::of(draft);
    v1::Flow {
        description: text.description,
        labels: text.labels,
        document: if with_document {
            String::from_utf8_lossy(draft).into_owned()
        } else {
            String::new()
        },
        ..flow
    }
}

/// Converts the owners of a flow to the API. The tenant comes last.
#[must_use]
pub fn flow_owners(owners: &FlowOwners) -> Vec<v1::FlowOwner> {
    let accounts = owners.accounts.iter().filter_map(|name| account(name));
    let tenant = (!owners.is_private).then_some(("tenant", ""));
    let all = accounts.chain(tenant).map(|(kind, name)| v1::FlowOwner {
        r#type: kind.to_owned(),
        name: name.to_owned(),
        confirmation: String::new(),
    });
    all.collect()
}

/// Converts a version to the API, optionally with its document. `source` stays empty.
#[must_use]
pub fn flow_version(
    flow: FlowId,
    version: u32,
    row: &FlowVersionRow,
    with_document: bool,
) -> v1::FlowVersion {
    v1::FlowVersion {
        flow_id: flow.to_string(),
        version,
        content_hash: row.content_hash.to_string(),
        published_at: Some(timestamp(row.published_at)),
        document: if with_document {
            String::from_utf8_lossy(&row.document).into_owned()
        } else {
            String::new()
        },
        source: String::new(),
        limited_author: row.limited_author.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flow_status_is_a_valid_filter() {
        for number in 1..=4 {
            let status = FlowStatus::from_number(number).expect("a status");
            let wire = flow_status(status);
            assert_eq!(flow_status_filter(wire.into()), Ok(Some(status)));
            assert!(
                wire.as_str_name()
                    .ends_with(&status.as_str().to_uppercase())
            );
        }
        assert_eq!(flow_status_filter(0), Ok(None));
        assert_eq!(flow_status_filter(-1), Err(-1));
    }

    #[test]
    fn tenant_is_an_owner_unless_the_flow_is_private() {
        let mut owners = FlowOwners {
            accounts: vec!["service:ci".to_owned(), "user:ada".to_owned()],
            ..FlowOwners::default()
        };
        let shown = |owners: &FlowOwners| -> Vec<(String, String)> {
            let owners = flow_owners(owners).into_iter();
            owners.map(|owner| (owner.r#type, owner.name)).collect()
        };
        let expected = [("service_account", "ci"), ("user", "ada"), ("tenant", "")]
            .map(|(kind, name)| (kind.to_owned(), name.to_owned()));
        assert_eq!(shown(&owners), expected);
        owners.is_private = true;
        assert_eq!(shown(&owners), expected[..2]);
    }

    #[test]
    fn description_and_labels_are_read_from_the_document() {
        let text = FlowText::of(br#"{"description":"d","labels":{"a":"b","c":1}}"#);
        assert_eq!(text.description, "d");
        assert_eq!(text.labels, BTreeMap::from([("a".into(), "b".into())]));
        assert!(FlowText::of(b"not json").labels.is_empty());
    }
}
