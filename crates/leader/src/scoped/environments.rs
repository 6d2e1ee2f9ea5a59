//! Flows in their environments: `NAME@ENVIRONMENT`, and the ids of deployments.

use tidemill_api::v1::Environment;
use tidemill_core::{Owned as _, Rejection, Rows, catalog::FlowIn};
use tidemill_rows::table::{ArmedFlowRow, DeploymentRow, FlowRow, armed_flow_key, deployment_key};
use tidemill_types::{FlowId, environment};

use super::Scoped;
use crate::{
    actor::AskError,
    checks::{CheckResult, FlowRef, invalid},
    rows::{damaged, stored},
};

impl<R: Rows + Sync> Scoped<R> {
    /// Finds a flow in the catalog, with the environment that the caller names.
    pub fn flow_in(&self, flow: &FlowRef) -> CheckResult<FlowIn> {
        let found = match flow {
            FlowRef::Id(id) => self.flow_of_deployment(*id)?,
            FlowRef::Name(name) => self.named_flow(name)?,
        };
        found.ok_or_else(|| AskError::Rejected(Rejection::FlowNotFound(flow.to_string())))
    }

    /// Returns the flow with this name or short id. These, and a whole id, may end with an environment.
    pub fn named_flow(&self, name: &str) -> CheckResult<Option<FlowIn>> {
        let (mut found, mut environment) = (self.plain_flow(name)?, "");
        if found.is_none()
            && let Some((rest, end)) = self.split(name)?
        {
            environment = end;
            found = match rest.parse() {
                Ok(id) => self
                    .flow_of_deployment(id)?
                    .map(|found| (found.flow, found.row)),
                Err(_) => self.plain_flow(rest)?,
            };
        }
        let environment = environment.to_owned();
        Ok(found.map(|(flow, row)| FlowIn {
            flow,
            row,
            environment,
        }))
    }

    pub(super) fn flow_of_deployment(&self, id: FlowId) -> CheckResult<Option<FlowIn>> {
        let (mut flow, mut environment) = (id, String::new());
        let mut row = self.flow_row(id)?;
        if row.is_none()
            && let Some(other) = stored::<DeploymentRow>(&self.rows, &deployment_key(id))?
        {
            (flow, environment) = (other.flow, other.environment.to_string());
            row = self.flow_row(flow)?;
        }
        Ok(row.map(|row| FlowIn {
            flow,
            row,
            environment,
        }))
    }

    /// Returns all deployments of a flow with their ids. That of `default` comes first.
    pub fn deployments(
        &self,
        flow: FlowId,
        row: &FlowRow,
    ) -> CheckResult<Vec<(FlowId, DeploymentRow)>> {
        assert_eq!(
            row.tenant, self.scope.tenant,
            "the flow belongs to the caller's tenant"
        );
        let read = |id| {
            let found = stored(&self.rows, &deployment_key(id))?;
            Ok((
                id,
                found.ok_or_else(|| damaged(format!("the deployment of {id} is missing")))?,
            ))
        };
        row.deployment_ids(flow).map(read).collect()
    }

    /// Returns the environment that a name belongs to; empty for `default`.
    pub fn environment_of<'a>(&self, name: &'a str) -> CheckResult<&'a str> {
        Ok(self.split(name)?.map_or("", |(_, environment)| environment))
    }

    /// Splits a name that ends with an existing environment.
    fn split<'a>(&self, name: &'a str) -> CheckResult<Option<(&'a str, &'a str)>> {
        Ok(match environment::split(name) {
            Some((rest, end)) if self.has_environment(end)? => Some((rest, end)),
            _ => None,
        })
    }

    fn has_environment(&self, name: &str) -> CheckResult<bool> {
        Ok(name.is_empty()
            || self
                .stored_resource(&Environment::default().into(), name)?
                .is_some())
    }

    /// Checks that the environment in this field of a request exists. Returns it as it is stored.
    pub fn environment<'a>(&self, field: &str, name: &'a str) -> CheckResult<&'a str> {
        let name = environment::stored(name);
        if !name.is_empty() && !environment::is_name(name) {
            return Err(invalid(field, environment::NAME_RULE));
        }
        if !self.has_environment(name)? {
            let reason = format!(
                "there is no environment {name:?}; `tidemill get environment` shows those that exist"
            );
            return Err(invalid(field, reason));
        }
        Ok(name)
    }

    /// Limits the lists of executions to an environment, such as `default`. An empty text keeps all.
    #[must_use]
    pub fn only_in(self, name: &str) -> Self {
        let only_in = (!name.is_empty()).then(|| environment::stored(name).to_owned());
        Self { only_in, ..self }
    }

    /// Returns a flow in its home partition, if its executions belong into the caller's lists.
    pub(super) fn listed_flow(&self, id: FlowId) -> CheckResult<Option<ArmedFlowRow>> {
        let row: Option<ArmedFlowRow> = stored(&self.rows, &armed_flow_key(id))?;
        let is_wanted = |row: &ArmedFlowRow| {
            self.only_in
                .as_deref()
                .is_none_or(|only| *only == *row.environment)
        };
        Ok(row.filter(|row| row.is_seen_by(&self.scope) && is_wanted(row)))
    }
}
