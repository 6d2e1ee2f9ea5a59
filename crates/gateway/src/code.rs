//! `PushCode`: publishes Python code as a flow and starts it.
//!
//! The node that the client has called first lets the catalog check the whole request. Then it lets the workers install the
//! packages. Only after that, the catalog changes everything in one batch. So a push that fails before its start leaves
//! nothing behind.

mod install;
mod settings;

use std::{collections::BTreeMap, mem, sync::Arc};

use tidemill_access::{self as access, enforce_everywhere, public_url, webhook_url};
use tidemill_api::{
    Kind as _, Method as _,
    v1::{
        CodeSetting, CodeSettings, Flow, PushBase, PushCodeRequest, PushCodeResponse, Resource,
        StartFlowRequest, resource::Spec,
    },
};
use tidemill_core::{
    Catalog, Rejection,
    catalog::{push_base, pushed_code},
    command::CatalogCommand,
    resource::validate,
};
use tidemill_flow::python;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks},
    route::{CallKind, Origin},
    status::start_rejected,
    turns::{no_place, party},
};
use tidemill_node::clock;
use tidemill_types::{
    FlowId, TenantId, environment, language::Language, level::Feature, text::url_encoded,
};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{
    Caller, GatewayState, Handle, Leader, SMALL_REQUEST_BYTES_MAX,
    flow::{SWITCH_WAIT, api_flow, not_started, settled, until_settled},
    parts,
    resource::require_settings,
};

/// Maximum number of pushes that a node serves at once.
pub(super) const PUSHES_MAX: usize = 128;

impl Handle for PushCodeRequest {
    type Gateway = Arc<GatewayState>;
    const BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX;

    async fn handle(mut self, caller: &Caller) -> Result<PushCodeResponse, Status> {
        Checks::flow("flow", &self.flow)?;
        Checks::short_list("owners", &self.owners)?;
        if !self.no_start {
            access::check_somewhere(&caller.scope, Self::PATH, StartFlowRequest::PERMISSION)?;
        }
        if caller.origin == Origin::Peer {
            return ask_catalog(caller, &self).await;
        }
        let place = caller.gateway.pushing.try_take(party(&caller.scope));
        let _place = place.ok_or_else(no_place)?;
        require_settings(&caller.gateway.node)?;
        if self.connection.is_some() {
            crate::agent::require(&caller.gateway.node, Feature::CodeAtAgents)?;
        }
        if self.concurrency.is_some() {
            crate::agent::require(&caller.gateway.node, Feature::PushedConcurrency)?;
        }
        if Language::of(&self.file) != Language::Python {
            // Before the trials, which would reach older workers.
            crate::agent::require(&caller.gateway.node, Feature::Languages)?;
        }
        let check = || pushed_code(&self).map(|_| ()).map_err(AskError::Rejected);
        caller.compute(check).await?;
        seal_settings(caller, &self.flow, &mut self.settings).await?;
        let partitions = caller.gateway.node.partition_count();
        self.new_flow_id = FlowId::anywhere(clock::now(), partitions, rand::random()).to_string();
        let check = Self {
            check_only: true,
            ..self.clone()
        };
        let checked = ask_catalog(caller, &check).await?;
        if self.check_only {
            return answer(caller, &self, checked);
        }
        let mut notes = checked.notes.clone();
        if !self.no_start {
            self.base = self.base.or(checked.base);
            notes.extend(install::install(caller, &self, checked).await?);
        }
        let pushed = ask_catalog(caller, &self).await?;
        if let (Some(flow), false) = (&pushed.flow, self.no_start)
            && let Some(reason) = not_started(flow, pushed.version, false)
        {
            let note = "; the settings of this push apply already, also to an earlier version";
            let note = if self.settings.is_empty() { "" } else { note };
            return Err(start_rejected(&format!("{reason}{note}")));
        }
        answer(caller, &self, PushCodeResponse { notes, ..pushed })
    }
}

/// Sends the request to the leader of the catalog.
async fn ask_catalog(
    caller: &Caller,
    request: &PushCodeRequest,
) -> Result<PushCodeResponse, Status> {
    // The code itself decides how long its trial takes.
    caller.check_again::<PushCodeRequest>()?;
    let node = &caller.gateway.node;
    let local = |catalog| push(Leader::new(caller, catalog), request);
    let remote = |channel| caller.forward(channel, request.clone());
    let pushed = node
        .on_leader(caller.origin, CallKind::Write, &node.catalog, local, remote)
        .await;
    match caller.origin {
        Origin::Client => pushed.map_err(|error| access::explain_limit(&caller.scope, error)),
        Origin::Peer => pushed,
    }
}

/// Pushes the code on the leader of the catalog. The answer has the draft of the flow.
async fn push(
    leader: Leader<'_, Catalog>,
    request: &PushCodeRequest,
) -> CheckResult<PushCodeResponse> {
    let command = CatalogCommand::PushCode {
        scope: leader.scope.clone(),
        request: request.clone(),
    };
    let deadline = Instant::now() + SWITCH_WAIT;
    let reply = loop {
        match leader.ask(command.clone()).await {
            // The flow is starting or stopping, for example because of another push.
            Err(AskError::Rejected(Rejection::WrongStatus { flow, .. }))
                if Instant::now() < deadline =>
            {
                until_settled(&leader, flow).await?;
            }
            reply => break reply?,
        }
    };
    // By name, because the flow may have no deployment in this environment yet.
    let id = Checks::flow("flow", &request.flow)?;
    if !request.check_only {
        enforce_everywhere(&leader.gateway.node).await;
        settled(&leader, reply.flow, request.no_start).await?;
    }
    let rows = match leader.read().await {
        Err(error) if !request.check_only => return Err(error.after_commit()),
        rows => rows?,
    };
    let flow = match api_flow(&rows, &id, true) {
        Ok(flow) => flow,
        Err(AskError::Rejected(Rejection::FlowNotFound(_))) if request.check_only => {
            return Ok(PushCodeResponse {
                version: reply.version,
                base: Some(PushBase::default()),
                ..PushCodeResponse::default()
            });
        }
        Err(error) => return Err(error),
    };
    let mut notes = Vec::new();
    if request.check_only && reply.changed && !flow.source.is_empty() {
        notes.push("The draft of this flow loses the comments in its YAML.".to_owned());
    }
    let settings = rows.resource(&CodeSettings::default().into(), &flow.name)?;
    let mut base = None;
    if request.check_only {
        let found = rows.flow_in(&id)?;
        let mut deployments = rows.deployments(found.flow, &found.row)?.into_iter();
        let deployment = deployments.find(|(id, _)| Some(*id) == found.deployment_id());
        let revision = settings.as_ref().map_or(0, |found| found.revision);
        base = Some(push_base(&deployment.unwrap_or_default().1, revision));
    }
    let settings = settings.and_then(|found| CodeSettings::of(found.spec.as_ref()?).cloned());
    Ok(PushCodeResponse {
        flow: Some(flow),
        version: reply.version,
        settings: settings.unwrap_or_default().settings,
        notes,
        base,
        ..PushCodeResponse::default()
    })
}

/// Completes the answer of the catalog's leader for the client.
fn answer(
    caller: &Caller,
    request: &PushCodeRequest,
    mut pushed: PushCodeResponse,
) -> Result<PushCodeResponse, Status> {
    let read = python::settings_read(&request.source).into_iter();
    let is_missing = |name: &&str| {
        !(pushed.settings.contains_key(*name) || request.settings.contains_key(*name))
    };
    pushed.missing_settings = read.filter(is_missing).map(str::to_owned).collect();
    pushed.base = pushed.base.filter(|_| request.check_only);
    pushed.node = Language::of(&request.file).id().to_owned();
    if let Some(flow) = &mut pushed.flow {
        let draft = crate::documents::parse(&mem::take(&mut flow.document))?;
        flow.source.clear();
        if let Ok(position) = python::code_node(&draft, &request.node) {
            pushed.node.clone_from(&draft.graph.nodes[position].id);
        }
        if draft.webhook().is_some() {
            pushed.address = address(caller, flow);
        }
    }
    Ok(pushed)
}

/// Encrypts the new values of secrets, because the catalog must not see them. A setting that is a secret stays one if its
/// new value is a text; the catalog rejects other values.
async fn seal_settings(
    caller: &Caller,
    given: &str,
    settings: &mut BTreeMap<String, CodeSetting>,
) -> Result<(), Status> {
    if settings.is_empty() {
        return Ok(());
    }
    let flow = parts::flow(caller, given.to_owned()).await;
    let mut name = if_found(flow)?.name;
    if name.is_empty() {
        // The name of a new flow.
        name = match environment::split(given) {
            Some((name, "")) => name.to_owned(),
            _ => given.to_owned(),
        };
    }
    let stored = parts::resource(caller, CodeSettings::INFO.name, &name).await;
    let stored = if_found(stored)?;
    let known = stored.spec.as_ref().and_then(CodeSettings::of);
    for (name, setting) in settings.iter_mut() {
        let known = known.and_then(|known| known.settings.get(name));
        if known.is_some_and(|known| known.value.is_empty())
            && let Ok(text) = serde_json::from_str::<String>(&setting.value)
        {
            *setting = CodeSetting {
                secret: Some(text),
                ..CodeSetting::default()
            };
        }
    }
    let code = CodeSettings {
        settings: mem::take(settings),
        ..CodeSettings::default()
    };
    let mut resource = Resource {
        name,
        spec: Some(code.into()),
        ..Resource::default()
    };
    let problems = validate(&resource);
    if !problems.is_empty() {
        return Err(AskError::Rejected(Rejection::InvalidDocument(problems)).into());
    }
    let node = &caller.gateway.node;
    node.seal_secrets(caller.scope.tenant, &mut resource)
        .await?;
    if let Some(Spec::Code(sealed)) = resource.spec {
        *settings = sealed.settings;
    }
    Ok(())
}

/// Returns what was found, or an empty message if there is nothing.
fn if_found<T: Default>(found: Result<T, Status>) -> Result<T, Status> {
    match found {
        Err(error) if error.code() == Code::NotFound => Ok(T::default()),
        found => found,
    }
}

/// Returns the address of a flow's webhook.
fn address(caller: &Caller, flow: &Flow) -> String {
    let node = &caller.gateway.node;
    let url = webhook_url(node).unwrap_or_else(|| public_url(node));
    // Only in the tenant `default`, names identify flows for everybody.
    let name = match caller.scope.tenant {
        TenantId::DEFAULT => &flow.name,
        _ => &flow.id,
    };
    format!("{url}/hook/{}", url_encoded(name, "@"))
}
