//! The connections that flows use. References from drafts and from running versions protect them from being deleted.
//! Running versions also refer to the names of the flows that they call, which protects private flows in the same way.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use bytes::Bytes;
use serde_json::Value;
use tidemill_api::v1::{Alert, Connection, Environment};
use tidemill_flow::{
    Builtin, Problem, code,
    connector::{component_of, second_connection},
    python::runs_code,
};
use tidemill_rows::table::{
    FLOW_KIND, FlowRow, FlowVersionRow, ReferenceId, ResourceId, flow_version_key, reference_key,
};
use tidemill_types::{
    FlowId, Scope, TenantId, Timestamp,
    environment::qualified,
    flow::{FlowDocument, FlowNode},
    limits::BATCH_ROWS_MAX,
};

use super::{Catalog, resource::user_name};
use crate::{
    DecideError, Rejection,
    owners::require_in,
    resource::{self, Resources, alerts_that_start, micros, refusal_of_code},
    write_buffer::{Damage, Rows},
};

/// The permission to use connections in flows.
const USE: &str = "connections.use";
/// Length of an id from the Open Integration Hub, in hex digits.
const OIH_ID_DIGITS: usize = 24;

impl Catalog {
    /// Checks that the connections of a flow exist in an environment, and that the caller may use them there. Without an
    /// environment, any one will do for each connection: a version belongs to all of them. Only looks at the nodes for
    /// which `runs` returns true.
    pub(super) fn check_connections(
        &self,
        scope: &Scope,
        document: &FlowDocument,
        environment: Option<&str>,
        runs: impl Fn(&FlowNode) -> bool,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let environments = match environment {
            Some(only) => vec![only.to_owned()],
            None => [vec![String::new()], resources.environments()?].concat(),
        };
        let may_use = environments.iter().any(|one| scope.has_in(USE, one));
        let mut problems = Vec::new();
        // Many nodes may use the same connection, and reading a large one takes time.
        let mut known: BTreeMap<&str, Usable> = BTreeMap::new();
        let nodes = document.graph.nodes.iter().enumerate();
        let uses = nodes
            .filter(|(_, node)| runs(node))
            .flat_map(|(position, node)| {
                named_by(node).map(move |(key, name)| (position, node, key, name))
            });
        for (position, node, key, name) in uses {
            let usable = match known.entry(name) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => *new.insert(usable(scope, resources, name, &environments)?),
            };
            let full = qualified(name, environment.unwrap_or_default());
            let served =
                Builtin::from_component(&node.component_id).filter(|one| !one.runs_on_leader());
            let needed = served.map(|one| {
                if one == Builtin::Table {
                    Builtin::File
                } else {
                    one
                }
            });
            let message = match usable {
                // The flow gets the secrets of a connection that is created later, so this needs the permission too.
                Usable::Missing if is_foreign(node) && may_use => continue,
                Usable::Missing if !is_foreign(node) => {
                    format!("there is no connection {full:?}: apply it first")
                }
                Usable::NamesEnvironment => format!(
                    "{name:?} must not name an environment: each environment uses its own connection of the same name"
                ),
                Usable::Missing | Usable::NotAllowed => {
                    if let Some(environment) = environment {
                        require_in(scope, USE, environment)?;
                    }
                    return Err(Rejection::PermissionMissing {
                        actor: scope.actor.to_string(),
                        what: "use connections in flows",
                        permission: USE,
                    }
                    .into());
                }
                Usable::ByWorkers { .. } if served.is_some() => {
                    format!("the connection {full:?} has no `baseUrl`, so only workers can use it")
                }
                Usable::ByAll { component, .. }
                    if needed.is_some_and(|needed| needed != component) =>
                {
                    format!(
                        "the `baseUrl` of the connection {full:?} is for `{}` steps",
                        component.component()
                    )
                }
                Usable::ByWorkers { has_agent: true }
                | Usable::ByAll {
                    has_agent: true, ..
                } if environment.is_some() && served.is_none() && !runs_code(node) => {
                    format!(
                        "the connection {full:?} has an agent, so only built-in steps and Python code can use it"
                    )
                }
                Usable::ByWorkers { .. } | Usable::ByAll { .. } => continue,
            };
            let pointer = format!("/graph/nodes/{position}/{key}");
            problems.push(Problem::error(pointer, code::INVALID_VALUE, message));
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(Rejection::InvalidDocument(problems).into())
        }
    }

    /// Checks early that the agents of a flow's code accept it. Its connections may get other agents later, so each task is
    /// checked too.
    pub(super) fn check_code_at_agents<'a>(
        &self,
        tenant: TenantId,
        nodes: impl Iterator<Item = &'a FlowNode>,
        environment: &str,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let resources = Resources::new(tenant, &self.writes, rows);
        let code = nodes.filter(|node| runs_code(node));
        for name in code
            .filter_map(FlowNode::connection_name)
            .collect::<BTreeSet<_>>()
        {
            let connection = resources.get::<Connection>(&qualified(name, environment))?;
            let agent = connection
                .map(|found| found.agent)
                .filter(|agent| !agent.is_empty());
            if let Some(reason) = agent.and_then(|agent| refusal_of_code(&agent, environment)) {
                return Err(Rejection::invalid("connection", reason).into());
            }
        }
        Ok(())
    }

    /// Rejects the deletion or a new name of a private flow while an alert or a running version can reach it. Anybody could
    /// take the free name, get their notices, calls and signals, and choose the results.
    ///
    /// The flow does not exist for other alerts and callers. If they counted, any developer could block its owners.
    pub(super) fn require_unused_name(
        &self,
        scope: &Scope,
        id: FlowId,
        row: &FlowRow,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        if !row.owners.is_private {
            return Ok(());
        }
        let user = match self.caller_that_reaches(id, row, rows)? {
            Some(caller) => Some(caller),
            None => self.alert_that_reaches(id, row, rows)?,
        };
        let Some(user) = user else {
            return Ok(());
        };
        let resources = Resources::new(row.tenant, &self.writes, rows);
        Err(Rejection::ResourceInUse {
            kind: "the name of the private flow",
            name: row.name.clone(),
            by: user_name(scope, resources, &user)?,
        }
        .into())
    }

    /// Returns the first deployment with a running version that can call or signal a private flow.
    fn caller_that_reaches(
        &self,
        id: FlowId,
        row: &FlowRow,
        rows: &dyn Rows,
    ) -> Result<Option<ResourceId>, Damage> {
        let resources = Resources::new(row.tenant, &self.writes, rows);
        // With a limit, callers that do not count could hide one that does.
        for caller in resources.users_of(&name_of_flow(&row.name), usize::MAX)? {
            // A leader with an older release leaves these references behind when it stops a flow.
            let found = resources.flow(&caller.name)?;
            let it = resources.deployment(found.and_then(|it| it.deployment_id()))?;
            if row.deployment_in(id, &it.environment).is_none() {
                continue;
            }
            for (version, starter, others) in [
                (it.version, &it.started_by, &it.co_starters),
                (
                    it.previous,
                    &it.previous_started_by,
                    &it.previous_co_starters,
                ),
            ] {
                if version > 0 && self.are_owners(row, starter, others, it.updated_at, rows)? {
                    return Ok(Some(caller));
                }
            }
        }
        Ok(None)
    }

    /// Returns the first alert that can start a private flow.
    fn alert_that_reaches(
        &self,
        id: FlowId,
        row: &FlowRow,
        rows: &dyn Rows,
    ) -> Result<Option<ResourceId>, Damage> {
        let resources = Resources::new(row.tenant, &self.writes, rows);
        for alert in alerts_that_start(&row.name, resources)? {
            let environment = resources.environment_of(&alert.name)?;
            let since = alert.updated_at.as_ref().map(micros).unwrap_or_default();
            if row.deployment_in(id, environment).is_some()
                && self.are_owners(row, &alert.updated_by, &[], since, rows)?
            {
                return Ok(Some(resource::id::<Alert>(&alert.name)));
            }
        }
        Ok(None)
    }

    /// Returns whether `account` and all `others` own a flow, and have existed at this time.
    fn are_owners(
        &self,
        row: &FlowRow,
        account: &str,
        others: &[String],
        since: Timestamp,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        for name in others.iter().map(String::as_str).chain([account]) {
            let is_listed = row.owners.accounts.iter().any(|owner| owner == name);
            if !is_listed || !self.exists_since(row.tenant, name, since, rows)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Adds the references of a new flow to its connections.
    pub(super) fn add_uses(&mut self, flow: FlowId, rows: &dyn Rows) -> Result<(), Damage> {
        for added in self.uses_of(flow, rows)? {
            self.writes.put(reference_key(&added), Bytes::new());
        }
        Ok(())
    }

    /// Makes a change to a deployment, and then updates its references.
    pub(super) fn update_uses<T>(
        &mut self,
        deployment: FlowId,
        rows: &dyn Rows,
        change: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, Damage> {
        self.update_all_uses(&[deployment], rows, change)
    }

    /// Checks that one batch can replace the references of these deployments. Each has the name of the flow in its key.
    pub(super) fn require_few_uses(
        &self,
        deployments: &[FlowId],
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let mut count = 0;
        for id in deployments {
            count += self.uses_of(*id, rows)?.len();
            if count > BATCH_ROWS_MAX {
                let reason = format!(
                    "cannot change while the flow uses more than {BATCH_ROWS_MAX} connections in all environments: stop it in some first"
                );
                return Err(Rejection::invalid("/name", reason).into());
            }
        }
        Ok(())
    }

    /// Makes a change to several deployments, and then updates their references.
    pub(super) fn update_all_uses<T>(
        &mut self,
        deployments: &[FlowId],
        rows: &dyn Rows,
        change: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, Damage> {
        let uses = |catalog: &Self| {
            let mut all = BTreeSet::new();
            for id in deployments {
                all.extend(catalog.uses_of(*id, rows)?);
            }
            Ok::<_, Damage>(all)
        };
        let old = uses(self)?;
        let done = change(self);
        let new = uses(self)?;
        for gone in old.difference(&new) {
            self.writes.delete(reference_key(gone));
        }
        // An older release may have started the version, without references to the flows that it calls.
        let may_be_missing = |one: &&ReferenceId| one.used.kind == FLOW_KIND || !old.contains(*one);
        for added in new.iter().filter(may_be_missing) {
            self.writes.put(reference_key(added), Bytes::new());
        }
        Ok(done)
    }

    /// Returns what a deployment uses: the connections and the called flows in the versions that run. In `default`, also the
    /// connections in the draft; elsewhere, also the environment.
    fn uses_of(&self, id: FlowId, rows: &dyn Rows) -> Result<BTreeSet<ReferenceId>, Damage> {
        let Some(found) = self.flow_of(id, rows)? else {
            return Ok(BTreeSet::new());
        };
        let mut used = match found.environment.as_str() {
            "" => connections_in(&json_of(&self.draft(id, rows)?), ""),
            other => vec![resource::id::<Environment>(other)],
        };
        let deployment = self.deployment(id, rows)?;
        for version in [deployment.version, deployment.previous] {
            let key = flow_version_key(found.flow, version);
            if version > 0
                && let Some(version) = self.writes.read::<FlowVersionRow>(rows, &key)?
            {
                let document = json_of(&version.document);
                used.extend(connections_in(&document, &found.environment));
                let called = called_in(&document).filter(|name| fits_in_key(name));
                used.extend(called.map(name_of_flow));
            }
        }
        let reference = |used| ReferenceId {
            tenant: found.row.tenant,
            used,
            user: ResourceId {
                kind: FLOW_KIND,
                name: found.name(),
            },
        };
        Ok(used.into_iter().map(reference).collect())
    }
}

/// How a caller can use a connection, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Usable {
    /// Otherwise, a flow in `default` could use the passwords of another environment.
    NamesEnvironment,
    Missing,
    NotAllowed,
    /// It has no address.
    ByWorkers {
        has_agent: bool,
    },
    ByAll {
        has_agent: bool,
        /// The built-in component that reaches its address.
        component: Builtin,
    },
}

/// Returns how the caller can use the connection with this name, in the best of these environments.
fn usable(
    scope: &Scope,
    resources: Resources<'_>,
    name: &str,
    environments: &[String],
) -> Result<Usable, Damage> {
    if !resources.environment_of(name)?.is_empty() {
        return Ok(Usable::NamesEnvironment);
    }
    let mut best = Usable::Missing;
    for environment in environments {
        best = best.max(
            match resources.get::<Connection>(&qualified(name, environment))? {
                None => Usable::Missing,
                Some(_) if !scope.has_in(USE, environment) => Usable::NotAllowed,
                Some(found) if found.base_url.is_empty() => Usable::ByWorkers {
                    has_agent: !found.agent.is_empty(),
                },
                Some(found) => {
                    return Ok(Usable::ByAll {
                        component: component_of(&found.base_url).unwrap_or(Builtin::Http),
                        has_agent: !found.agent.is_empty(),
                    });
                }
            },
        );
    }
    Ok(best)
}

/// Returns the connections that a node names, each with its place in the node.
pub(super) fn named_by(node: &FlowNode) -> impl Iterator<Item = (&'static str, &str)> {
    let key = match node.connection {
        Some(_) => "connection",
        None => "credentials_id",
    };
    let second = second_connection(&node.component_id, node.fields.get("to"));
    let second = second.map(|name| ("fields/to/connection", name));
    node.connection_name()
        .map(|name| (key, name))
        .into_iter()
        .chain(second)
}

/// Returns whether a node has an id from the Open Integration Hub. Tidemill does not know the secrets there, so the
/// connection may be missing.
fn is_foreign(node: &FlowNode) -> bool {
    let id = node.credentials_id.as_deref().unwrap_or_default();
    let is_id = id.len() == OIH_ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    // Otherwise, a connector could name a second connection that nobody has checked.
    let is_connector =
        Builtin::from_component(&node.component_id).is_some_and(Builtin::is_connector);
    node.connection.is_none() && is_id && !is_connector
}

/// Reads a stored document as plain JSON, because a draft does not have to be a valid flow.
pub(super) fn json_of(document: &[u8]) -> Value {
    serde_json::from_slice(document).unwrap_or_default()
}

/// Returns the connections that a document uses in an environment.
fn connections_in(document: &Value, environment: &str) -> Vec<ResourceId> {
    let nodes = document["graph"]["nodes"].as_array().into_iter().flatten();
    let names = nodes.flat_map(|node| {
        let name = node["connection"].as_str();
        let component = node["componentId"].as_str().unwrap_or_default();
        let second = second_connection(component, node["fields"].get("to"));
        name.or_else(|| node["credentials_id"].as_str())
            .into_iter()
            .chain(second)
    });
    let names = names.filter(|name| fits_in_key(name));
    let id = |name| resource::id::<Connection>(&qualified(name, environment));
    names.map(id).collect()
}

/// Returns the names of the flows that a document calls or signals. All environments share these names.
pub(super) fn called_in(document: &Value) -> impl Iterator<Item = &str> {
    let nodes = document["graph"]["nodes"].as_array().into_iter().flatten();
    let calls = nodes.filter(|node| {
        let component = node["componentId"]
            .as_str()
            .and_then(Builtin::from_component);
        matches!(component, Some(Builtin::Subflow | Builtin::Signal))
    });
    calls.filter_map(|node| node["fields"]["flow"].as_str())
}

/// A name that is empty or has control characters belongs to no resource, and has no place in a key.
fn fits_in_key(name: &str) -> bool {
    !name.is_empty() && !name.chars().any(char::is_control)
}

fn name_of_flow(name: &str) -> ResourceId {
    ResourceId {
        kind: FLOW_KIND,
        name: name.to_owned(),
    }
}
