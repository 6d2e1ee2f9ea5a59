//! `PushCode`: puts Python code into a flow, publishes it, changes its settings and starts it. All of this is in one batch,
//! or nothing is.

use prost::Message as _;
use serde_json::{Value, json};
use tidemill_api::v1::{CodeSettings, PushBase, PushCodeRequest};
use tidemill_flow::{
    content_hash,
    python::{self, PushedCode},
};
use tidemill_rows::{
    Hash,
    table::{DeploymentRow, FlowRow, FlowVersionRow, flow_version_by_hash_key, flow_version_key},
};
use tidemill_types::{
    FlowId, Scope,
    environment::{self, qualified},
    flow::FlowDocument,
    limits::{PYTHON_MEMORY_MIB_DEFAULT, PYTHON_TIME_MS_DEFAULT},
};

use super::{
    Catalog, FlowIn, apply::Draft, connections::named_by, fingerprint, lifecycle::Wish,
    publish::parse_draft, settings::SettingsChange,
};
use crate::{
    DecideError, Rejection,
    command::CatalogReply,
    owners::{CONTROL, require_in},
    resource::{self, Resources},
    write_buffer::{Damage, Rows},
};

/// Rejects a schedule for code that handles requests.
const NEEDS_REQUEST: &str =
    "this code needs a request, so it cannot have a schedule: remove its parameter for the request";

impl Catalog {
    pub(super) fn push_code(
        &mut self,
        scope: &Scope,
        request: &PushCodeRequest,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let code = pushed_code(request)?;
        let meaning = PushCodeRequest {
            request_id: String::new(),
            new_flow_id: String::new(),
            check_only: false,
            base: None,
            ..request.clone()
        };
        let fingerprint = fingerprint("push code", &[&meaning.encode_to_vec()]);
        if let Some(reply) = self.repeated(scope, &request.request_id, fingerprint, rows)? {
            // Nothing was checked now, so the gateway must not run the code. It has no version to install.
            let version = if request.check_only { 0 } else { reply.version };
            return Ok(CatalogReply { version, ..reply });
        }
        let (before, effects) = (self.writes.savepoint(), self.effects.len());
        let pushed = self.push_parts(scope, request, &code, rows);
        match &pushed {
            Ok(reply) if !request.check_only => {
                self.remember(scope, &request.request_id, fingerprint, reply);
            }
            _ => {
                self.writes.return_to(before);
                self.effects.truncate(effects);
            }
        }
        pushed
    }

    /// Makes the parts of a push one after another. The caller takes them back if one of them is rejected.
    fn push_parts(
        &mut self,
        scope: &Scope,
        request: &PushCodeRequest,
        code: &PushedCode,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let request_id = &request.request_id;
        let (drafted, environment) = match self.find(scope, &request.flow, rows) {
            Ok(found) => {
                self.require_owners(scope, &found.row, &request.owners, rows)?;
                let id = found.flow;
                let mut document = parse_draft(id, &self.draft(id, rows)?)?;
                if request.no_start && scope.is_account() {
                    self.require_published_connections(id, &document, rows)?;
                }
                let replaced = code.replace_in(&mut document, &request.node);
                replaced.map_err(|reason| Rejection::invalid("node", reason))?;
                if code.misses_request(&document, &request.node) {
                    let reason = format!(
                        "{NEEDS_REQUEST}, or first replace the schedule in the trigger of the flow by a webhook"
                    );
                    return Err(Rejection::invalid("schedule", reason).into());
                }
                let draft = Draft::check(&document)?;
                if !request.no_start {
                    self.require_only_code(scope, &found, &document, &request.node, code, rows)?;
                }
                (
                    self.replace_draft(scope, id, found.row, draft, request_id, rows)?,
                    found.environment,
                )
            }
            Err(DecideError::Rejected(Rejection::FlowNotFound(name)))
                if name.parse::<FlowId>().is_err() =>
            {
                let resources = Resources::new(scope.tenant, &self.writes, rows);
                let (name, environment) = resources.split(&name)?.unwrap_or((&name, ""));
                // As part of a plain name, a misspelt environment would start the code in production.
                if let Some((_, end)) = environment::split(name).filter(|_| environment.is_empty())
                {
                    let reason = format!(
                        "there is no environment {end:?}: correct its name, or create it first"
                    );
                    return Err(Rejection::invalid("flow", reason).into());
                }
                (
                    self.push_new(scope, name, request, code, rows)?,
                    environment.to_owned(),
                )
            }
            Err(error) => return Err(error),
        };
        let id = drafted.flow;
        let row = self.pushed_flow(id, rows)?;
        let name = qualified(&row.name, &environment);
        let published = self.publish_draft(scope, id, row, request_id, rows)?;
        let change = SettingsChange {
            set: &request.settings,
            remove: &[],
            again: false,
        };
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        let stored = resources.stored(&resource::id::<CodeSettings>(&name))?;
        let revision = stored.map_or(0, |stored| stored.revision);
        let is_late = request
            .base
            .is_some_and(|base| base.settings_revision != revision);
        let set = self.set_settings(scope, &name, &change, request_id, rows)?;
        if is_late && set.changed && !request.settings.is_empty() {
            return Err(overtaken("changed the settings").into());
        }
        let version = published.version;
        let found = FlowIn {
            flow: id,
            row: self.pushed_flow(id, rows)?,
            environment,
        };
        let mut flow = found.deployment_id().unwrap_or(id);
        // A start also changes memory that cannot be taken back, so it is the last part.
        if !request.no_start {
            let started = self.start_pushed(scope, &found, version, request, rows)?;
            flow = started.unwrap_or(flow);
        }
        Ok(CatalogReply {
            flow,
            version,
            ..drafted
        })
    }

    /// Rejects a push that would publish other changes of a draft that uses connections. A start does not check
    /// `connections.use`, so an editor without this permission could start the version.
    fn require_published_connections(
        &self,
        id: FlowId,
        draft: &FlowDocument,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        if draft.graph.nodes.iter().flat_map(named_by).count() == 0 {
            return Ok(());
        }
        let key = flow_version_by_hash_key(id, Hash(content_hash(draft)));
        if self.writes.get(rows, &key)?.is_some() {
            return Ok(());
        }
        let reason = format!(
            "the draft uses connections and has unpublished changes, which somebody else may have made: check it with \
             `tidemill flow get {id}`, publish it with `tidemill flow publish {id}`, and push again"
        );
        Err(Rejection::invalid("flow", reason).into())
    }

    /// Rejects a push that would start other changes of the draft together with the code. The caller has seen only the code,
    /// and an editor who may not start the flow here could have made these changes. A draft does not record its authors.
    fn require_only_code(
        &self,
        scope: &Scope,
        found: &FlowIn,
        draft: &FlowDocument,
        node: &str,
        code: &PushedCode,
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let resources = Resources::new(found.row.tenant, &self.writes, rows);
        // Without access control, all callers have the same rights. The draft can still be meant for another environment.
        if !scope.is_account() && resources.environments()?.is_empty() {
            return Ok(());
        }
        let (_, deployment) = self.deployment_or_new(found, rows)?;
        let key = flow_version_key(found.flow, deployment.last_active());
        let mut known = match self.writes.read::<FlowVersionRow>(rows, &key)? {
            Some(version) => parse_draft(found.flow, &version.document)?,
            None => code.new_flow(&found.row.name),
        };
        known.name.clone_from(&draft.name);
        // Documents are equal in any order of their keys, but `xml` and forms are sent in that order.
        if code.replace_in(&mut known, node).is_ok() && content_hash(&known) == content_hash(draft)
        {
            return Ok(());
        }
        let (name, word) = (found.name(), found.argument());
        let reason = format!(
            "the draft has other changes than this code, which {name} has not run yet, and somebody else may have made them: push \
             with --no-start, check the version with `tidemill flow get {word} --document --flow-version N`, and start it with \
             `tidemill flow start {word} --flow-version N`"
        );
        Err(Rejection::invalid("flow", reason).into())
    }

    /// Starts a pushed version, and returns the id of its deployment if that has changed. Rejects a push whose calls need more
    /// rights. To keep only the earlier account instead would lend that account's private flows to the pushed code.
    fn start_pushed(
        &mut self,
        scope: &Scope,
        found: &FlowIn,
        version: u32,
        request: &PushCodeRequest,
        rows: &dyn Rows,
    ) -> Result<Option<FlowId>, DecideError> {
        require_in(scope, CONTROL, &found.environment)?;
        let (id, deployment) = self.deployment_or_new(found, rows)?;
        let is_late = request
            .base
            .is_some_and(|base| base != push_base(&deployment, base.settings_revision));
        if is_late && deployment.version != version {
            return Err(overtaken("started, stopped or deleted the flow").into());
        }
        self.check_first_start(scope, found, &deployment, rows)?;
        let carried = self.carry_over(scope, version, &deployment, rows)?;
        // A check that passes this point has an objection, so it never reaches the start.
        if request.check_only && carried.objection.is_none() {
            return Ok(None);
        }
        if !self.check_start(scope, found, id, &deployment, version, rows)? {
            return Ok(None);
        }
        if let Some(call) = carried.objection {
            let word = found.argument();
            let reason = format!(
                "{call}: push with --no-start, check the version with `tidemill flow get {word} --document --flow-version N`, and start it \
                 with `tidemill flow start {word} --flow-version N`"
            );
            return Err(Rejection::invalid("flow", reason).into());
        }
        let wish = Wish {
            version,
            without_workers: false,
            co_starters: carried.co_starters,
        };
        self.add_deployment(scope, found, id, &request.request_id);
        self.begin_start(scope, id, deployment, wish, &request.request_id, rows)?;
        Ok(Some(id))
    }

    /// Creates a flow that runs only this code.
    fn push_new(
        &mut self,
        scope: &Scope,
        name: &str,
        request: &PushCodeRequest,
        code: &PushedCode,
        rows: &dyn Rows,
    ) -> Result<CatalogReply, DecideError> {
        let id = request.new_flow_id.parse::<FlowId>();
        let id = id.map_err(|error| Rejection::invalid("new_flow_id", error.to_string()))?;
        let draft = Draft::check(&code.new_flow(name))?;
        self.require_plain_name(scope.tenant, name, rows)?;
        // The caller does not see this flow.
        if let Some(other) = self.flow_by_name(scope.tenant, &draft.name, rows)? {
            return Err(self.name_taken(scope, draft.name, other, rows)?.into());
        }
        let owners = self.first_owners(scope, &request.owners, rows)?;
        let owners = (owners, !request.owners.is_empty());
        self.create(scope, id, draft, owners, &request.request_id, rows)?;
        Ok(CatalogReply {
            flow: id,
            version: 0,
            created: true,
            changed: true,
        })
    }

    fn pushed_flow(&self, id: FlowId, rows: &dyn Rows) -> Result<FlowRow, Damage> {
        let row = self.flow(id, rows)?;
        row.ok_or_else(|| Damage::Missing(format!("the flow {id}")))
    }
}

/// Returns the state of a flow that must not change during a push.
#[must_use]
pub fn push_base(deployment: &DeploymentRow, settings_revision: u64) -> PushBase {
    PushBase {
        activation: deployment.activation,
        settings_revision,
        is_running: deployment.status.is_running(),
    }
}

/// Rejects a push that would undo a later change. Installing its packages can take minutes.
fn overtaken(change: &str) -> Rejection {
    let reason = format!(
        "somebody has {change} during this push, so the push has changed nothing: look at the flow, and push again"
    );
    Rejection::invalid("flow", reason)
}

/// Reads the code in a request.
///
/// # Errors
/// All problems of the code, with the names of the request's fields.
pub fn pushed_code(request: &PushCodeRequest) -> Result<PushedCode, Rejection> {
    let or = |given: u64, default: u64| if given == 0 { default } else { given };
    // The fields of the request, and those of the flow node.
    let fields: [(&str, &str, Value); 6] = [
        ("file", "file", json!(request.file)),
        ("python", "python", json!(request.python)),
        ("source", "source", json!(request.source)),
        ("requirements", "requirements", json!(request.requirements)),
        (
            "time_ms",
            "timeMs",
            json!(or(request.time_ms, PYTHON_TIME_MS_DEFAULT)),
        ),
        (
            "memory_mib",
            "memoryMib",
            json!(or(request.memory_mib, PYTHON_MEMORY_MIB_DEFAULT)),
        ),
    ];
    let node = fields
        .iter()
        .map(|(_, key, value)| ((*key).to_owned(), value.clone()));
    let node = node.collect();
    let mut problems = python::check(&node);
    for problem in &mut problems {
        let key = problem.pointer.trim_start_matches("/fields/");
        if let Some((name, ..)) = fields.iter().find(|(_, known, _)| *known == key) {
            problem.pointer = (*name).to_owned();
        }
    }
    if !problems.is_empty() {
        return Err(Rejection::InvalidDocument(problems));
    }
    let schedule = match request.schedule.as_str() {
        "" => None,
        _ if !request.without_request => {
            return Err(Rejection::invalid("schedule", NEEDS_REQUEST));
        }
        text => {
            let schedule = python::schedule(text);
            Some(schedule.map_err(|reason| Rejection::invalid("schedule", reason))?)
        }
    };
    Ok(PushedCode {
        fields: node,
        takes_request: !request.without_request,
        connection: request.connection.clone(),
        concurrency: request.concurrency,
        schedule,
    })
}
