//! Finds the flow and the environment that a request names.

use sha2::{Digest as _, Sha256};
use tidemill_rows::{
    Stored as _,
    journal::{NewRecord, kind},
    key::{self, Table},
    table::{DeployedIn, DeploymentRow, FlowRow, FlowStatus, deployment_key, flow_of_key},
};
use tidemill_types::{FlowId, PartitionId, Scope, TenantId, environment, level::Feature, short_id};

use super::Catalog;
use crate::{
    DecideError, Rejection,
    owners::Owned as _,
    resource::Resources,
    write_buffer::{Damage, Rows},
};

/// A flow in an environment. It may never have been started there.
#[derive(Clone, Debug)]
pub struct FlowIn {
    /// Id of the flow itself, which its draft and its versions have.
    pub flow: FlowId,
    /// The row of the flow.
    pub row: FlowRow,
    /// The environment; empty for `default`.
    pub environment: String,
}

impl FlowIn {
    /// Returns the id of the deployment, or `None` if the flow has never been started or tried in the environment.
    #[must_use]
    pub fn deployment_id(&self) -> Option<FlowId> {
        self.row.deployment_in(self.flow, &self.environment)
    }

    /// Returns the name with the environment, such as `orders@staging`.
    #[must_use]
    pub fn name(&self) -> String {
        environment::qualified(&self.row.name, &self.environment)
    }

    /// Returns the flow with its environment as an argument of a command that people paste into a shell. It has the id,
    /// because somebody could give the name to another flow between a check and a start.
    pub(super) fn argument(&self) -> String {
        environment::qualified(&self.flow.to_string(), &self.environment)
    }

    /// Rejects the request unless a deployment of this flow, in any environment, is inactive.
    pub(crate) fn require_inactive(
        &self,
        deployment: &DeploymentRow,
        needed: &'static str,
    ) -> Result<(), Rejection> {
        let status = deployment.status;
        match &*deployment.environment {
            _ if status == FlowStatus::Inactive => Ok(()),
            "" => Err(Rejection::WrongStatus {
                flow: self.flow,
                status,
                needed,
            }),
            other => {
                let flow = environment::qualified(&self.row.name, other);
                Err(Rejection::WrongStatusElsewhere {
                    flow,
                    status,
                    needed,
                })
            }
        }
    }
}

impl Catalog {
    /// Finds a flow by its id, its name or the short form of its id, if the caller sees it. These may end with an
    /// environment. The id of a deployment names its environment too.
    pub(super) fn find(
        &self,
        scope: &Scope,
        flow: &str,
        rows: &dyn Rows,
    ) -> Result<FlowIn, DecideError> {
        self.find_any(scope.tenant, |row| row.is_seen_by(scope), flow, rows)
    }

    /// Finds a flow of this tenant, if `is_seen` accepts it.
    pub(super) fn find_any(
        &self,
        tenant: TenantId,
        is_seen: impl Fn(&FlowRow) -> bool,
        flow: &str,
        rows: &dyn Rows,
    ) -> Result<FlowIn, DecideError> {
        if let Some(found) = self.find_plain(tenant, &is_seen, flow, rows)? {
            return Ok(found);
        }
        if let Some((name, environment)) = Resources::new(tenant, &self.writes, rows).split(flow)?
            && let Some(found) = self.find_plain(tenant, &is_seen, name, rows)?
        {
            let environment = environment.to_owned();
            return Ok(FlowIn {
                environment,
                ..found
            });
        }
        Err(Rejection::FlowNotFound(flow.into()).into())
    }

    fn find_plain(
        &self,
        tenant: TenantId,
        is_seen: impl Fn(&FlowRow) -> bool,
        text: &str,
        rows: &dyn Rows,
    ) -> Result<Option<FlowIn>, DecideError> {
        let id = match text.parse::<FlowId>() {
            Ok(id) => Some(id),
            // Older releases allowed a flow to have the short id of another one as its name.
            Err(_) => match self.flow_by_short_id(&is_seen, text, rows)? {
                Some(id) => Some(id),
                None => self.flow_by_name(tenant, text, rows)?,
            },
        };
        let found = id.map(|id| self.flow_of(id, rows)).transpose()?;
        Ok(found.flatten().filter(|found| is_seen(&found.row)))
    }

    /// Returns the flow and the environment of a deployment.
    pub(super) fn flow_of(&self, id: FlowId, rows: &dyn Rows) -> Result<Option<FlowIn>, Damage> {
        let (mut flow, mut environment) = (id, String::new());
        let mut row = self.flow(id, rows)?;
        if row.is_none()
            && let Some(other) = self
                .writes
                .read::<DeploymentRow>(rows, &deployment_key(id))?
        {
            (flow, environment) = (other.flow, other.environment.to_string());
            row = self.flow(flow, rows)?;
        }
        Ok(row.map(|row| FlowIn {
            flow,
            row,
            environment,
        }))
    }

    pub(super) fn flow_by_name(
        &self,
        tenant: TenantId,
        name: &str,
        rows: &dyn Rows,
    ) -> Result<Option<FlowId>, Damage> {
        Resources::new(tenant, &self.writes, rows).flow_id(name)
    }

    fn flow_by_short_id(
        &self,
        is_seen: impl Fn(&FlowRow) -> bool,
        text: &str,
        rows: &dyn Rows,
    ) -> Result<Option<FlowId>, DecideError> {
        let Some(short) = short_id(text) else {
            return Ok(None);
        };
        let mut prefix = key::prefix(PartitionId::CATALOG, Table::Flow).to_vec();
        prefix.extend_from_slice(&short);
        let mut found = Vec::new();
        // Flows that the caller does not see may have the same short id. They must not make it ambiguous.
        for (key, value) in self.writes.scan_prefix(rows, &prefix)? {
            if is_seen(&FlowRow::from_bytes(value)?) {
                found.extend(flow_of_key(&key));
            }
        }
        match found.as_slice() {
            [] => Ok(None),
            [id] => Ok(Some(*id)),
            _ => Err(Rejection::invalid(
                "flow",
                "two flows have ids that begin so: use the whole id",
            )
            .into()),
        }
    }

    /// Returns the deployment of a flow with its id. If there is none, returns a new one that is not written yet; see
    /// [`add_deployment`](Self::add_deployment).
    pub(super) fn deployment_or_new(
        &self,
        found: &FlowIn,
        rows: &dyn Rows,
    ) -> Result<(FlowId, DeploymentRow), DecideError> {
        if let Some(id) = found.deployment_id() {
            return Ok((id, self.deployment(id, rows)?));
        }
        self.require_environments("flow")?;
        let now = self.writes.now();
        // The time counts, because a home partition refuses the id of a deleted deployment for ever.
        let digest = Sha256::new()
            .chain_update(found.flow.0)
            .chain_update(now.0.to_be_bytes())
            .chain_update(found.row.updated_at.0.to_be_bytes())
            .chain_update(&found.environment);
        let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = digest.finalize().into();
        let entropy = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let row = DeploymentRow {
            flow: found.flow,
            tenant: found.row.tenant,
            environment: found.environment.as_str().into(),
            updated_at: now,
            ..DeploymentRow::default()
        };
        Ok((
            FlowId::new(now.as_millis(), found.flow.partition(), entropy),
            row,
        ))
    }

    /// Adds a deployment to its flow, if it is new. The caller writes its row.
    pub(super) fn add_deployment(
        &mut self,
        scope: &Scope,
        found: &FlowIn,
        id: FlowId,
        request_id: &str,
    ) {
        if found.deployment_id().is_some() {
            return;
        }
        let mut row = found.row.clone();
        let environment = found.environment.clone();
        row.deployments.push(DeployedIn { environment, id });
        row.deployments
            .sort_by(|a, b| a.environment.cmp(&b.environment));
        self.put_flow(found.flow, &row);
        self.record(
            row.tenant,
            id,
            NewRecord {
                request_id,
                detail: &format!("{} {}", found.flow, found.name()),
                ..NewRecord::of(kind::FLOW_DEPLOYED, &scope.actor)
            },
        );
    }

    /// Rejects this field of a request until all nodes know environments.
    pub(super) fn require_environments(&self, field: &str) -> Result<(), Rejection> {
        if self.level >= Feature::Environments.level() {
            return Ok(());
        }
        let reason = "needs environments, but a node has an older release: upgrade all nodes";
        Err(Rejection::invalid(field, reason))
    }

    /// Rejects a new name of a flow that ends with an environment, or that no URL can contain.
    pub(super) fn require_plain_name(
        &self,
        tenant: TenantId,
        name: &str,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        if matches!(name, "." | "..") {
            let reason =
                "must not be `.` or `..`, because no URL can name such a flow: choose another name";
            return Err(Rejection::invalid("/name", reason).into());
        }
        let Some((plain, end)) = Resources::new(tenant, &self.writes, rows).split(name)? else {
            return Ok(());
        };
        let end = environment::shown(end);
        let reason = format!(
            "must not end with the environment {end}, because all environments share a flow: name it {plain:?}"
        );
        Err(Rejection::invalid("/name", reason).into())
    }
}
