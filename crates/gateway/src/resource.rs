//! `ResourceService`: applies, reads, lists and deletes resources of all kinds.
//!
//! The permission depends on the kind, so these methods check it themselves. The catalog and `Scoped` check
//! the environment.

use tidemill_access::{self as access, enforce_everywhere, secrets::reseal_early};
use tidemill_api::{
    Method as _,
    v1::{
        Alert, ApplyResourceRequest, ApplyResourceResponse, DeleteResourceRequest,
        DeleteResourceResponse, Flow, GetResourceRequest, GetResourceResponse, ListFlowsRequest,
        ListResourcesRequest, ListResourcesResponse, PageRequest, resource::Spec,
    },
};
use tidemill_core::{
    Catalog, Rejection,
    command::CatalogCommand,
    resource::{self, declared, set_server_fields, user::take_identity},
};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
    route::Origin,
    scoped::Scoped,
};
use tidemill_steps::Node;
use tidemill_types::{environment, level::Feature, limits::PAGE_SIZE_MAX};
use tonic::Status;

use super::{
    call::{Call, Caller, Found, Leader},
    page::{self, Page},
};

/// Returns an empty spec of the kind with this name.
fn kind(name: &str) -> CheckResult<Spec> {
    resource::kind(name).map_err(AskError::Rejected)
}

/// Rejects requests that store settings of code until all nodes can read them.
pub fn require_settings(node: &Node) -> CheckResult<()> {
    if node.replica.has(Feature::Code) {
        return Ok(());
    }
    let reason = "a node of the cluster has an older release, which cannot read settings";
    Err(AskError::Unavailable(reason.to_owned()))
}

/// Rejects requests that need environments until all nodes know them.
pub fn require_environments(node: &Node) -> CheckResult<()> {
    if node.replica.has(Feature::Environments) {
        return Ok(());
    }
    let reason = "a node of the cluster has an older release, which knows no environments";
    Err(AskError::Unavailable(reason.to_owned()))
}

/// Returns whether releases before [`Feature::Data`] would drop or misread a resource.
fn needs_data_level(spec: &Spec) -> bool {
    match spec {
        Spec::Connection(own) => {
            let has_new_oauth = own.auth.as_ref().is_some_and(|auth| {
                auth.r#type == "oauth2" && (!auth.name.is_empty() || auth.grant == "jwt")
            });
            resource::is_for_connector(own) || has_new_oauth
        }
        Spec::Pause(_) | Spec::Alert(_) => true,
        _ => false,
    }
}

impl Call for ApplyResourceRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let resource = self.resource.get_or_insert_default();
        // The core rejects a resource without a spec, and lists its other problems too.
        if let Some(spec) = &mut resource.spec {
            access::check_somewhere(&caller.scope, Self::PATH, declared(spec).write)?;
            // The catalog compares it with the stored one, and then drops it.
            let identity = take_identity(spec);
            set_server_fields(spec, None);
            if let Spec::User(user) = spec {
                user.identity = identity;
            }
        }
        Checks::resource_items(resource)?;
        let node = &caller.gateway.node;
        if matches!(resource.spec, Some(Spec::Code(_))) {
            require_settings(node)?;
        }
        // An older leader would drop the environments, and the grant would count everywhere.
        if resource
            .spec
            .as_ref()
            .is_some_and(resource::names_environments)
        {
            require_environments(node)?;
        }
        match &resource.spec {
            Some(Spec::Agent(_)) => crate::agent::require(node, Feature::Agents)?,
            Some(Spec::Connection(own)) if !own.agent.is_empty() => {
                crate::agent::require(node, Feature::Agents)?
            }
            _ => {}
        }
        if resource.spec.as_ref().is_some_and(needs_data_level) {
            crate::agent::require(node, Feature::Data)?;
        }
        // The secrets never leave the node that the client has called.
        if caller.origin == Origin::Client {
            node.seal_secrets(caller.scope.tenant, resource).await?;
        }
        Ok((&node.catalog, ()))
    }

    async fn serve(
        &self,
        _: &(),
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<ApplyResourceResponse> {
        let command = CatalogCommand::ApplyResource {
            scope: leader.scope.clone(),
            request: self.clone(),
        };
        let asked = self.resource.as_ref();
        let spec = asked.and_then(|asked| Some((asked.spec.as_ref()?, &asked.name)));
        let old_alert = match spec {
            Some((spec @ Spec::Alert(_), name)) => {
                leader.read().await?.stored_resource(spec, name)?
            }
            _ => None,
        };
        if let Some((spec @ Spec::Connection(_), name)) = spec {
            let stored = leader.read().await?.stored_resource(spec, name)?;
            if let Some(stored) = stored {
                reseal_early(&leader.gateway.node, leader.scope.tenant, stored).await?;
            }
        }
        let reply = leader.ask(command).await?;
        enforce_everywhere(&leader.gateway.node).await;
        let resource = match spec {
            Some((spec, name)) => leader.applied().resource(spec, name)?,
            None => None,
        };
        let note = match spec {
            Some((Spec::User(_), name)) => {
                let table = leader.gateway.node.access.table();
                table.note_of_limit(leader.scope.tenant, name)
            }
            Some((Spec::Connection(_), name)) if reply.created => {
                let is_plain = leader.applied().environment_of(name)?.is_empty();
                let end = environment::split(name).filter(|_| is_plain);
                end.map(|(_, end)| {
                    format!(
                        "There is no environment {end:?}, so this connection belongs to default."
                    )
                })
            }
            _ => match old_alert {
                Some(old) => note_of_alert(&leader.applied(), &old.updated_by, reply.changed)?,
                None => None,
            },
        };
        Ok(ApplyResourceResponse {
            resource,
            created: reply.created,
            changed: reply.changed,
            notes: note.into_iter().collect(),
        })
    }

    async fn finish(
        &self,
        _: &(),
        caller: &Caller,
        answer: Result<ApplyResourceResponse, Status>,
    ) -> Result<ApplyResourceResponse, Status> {
        let mut answer = answer?;
        let spec = self.resource.as_ref().and_then(|own| own.spec.as_ref());
        if let Some(Spec::Alert(alert)) = spec
            && !alert.flows.is_empty()
            && Box::pin(matches_no_flow(caller, alert)).await
        {
            let note = "So far, no flow that you see has all labels in `flows`, so this alert watches nothing.";
            answer.notes.push(note.to_owned());
        }
        Ok(answer)
    }
}

/// Returns false if the caller may not list flows, or if they need more than one page.
async fn matches_no_flow(caller: &Caller, alert: &Alert) -> bool {
    let request = ListFlowsRequest {
        page: Some(PageRequest {
            size: PAGE_SIZE_MAX,
            token: String::new(),
        }),
        ..ListFlowsRequest::default()
    };
    let matches = |flow: &Flow| {
        let mut labels = alert.flows.iter();
        labels.all(|(key, value)| flow.labels.get(key) == Some(value))
    };
    let list = crate::answer(caller, request).await;
    list.is_ok_and(|list| list.next_token.is_empty() && !list.flows.iter().any(matches))
}

/// Warns of private flows that an alert cannot watch after the caller has applied it. The alert has acted for `former` so far.
fn note_of_alert(rows: &Scoped, former: &str, is_changed: bool) -> CheckResult<Option<String>> {
    let caller = &*rows.scope().actor;
    let [owner, acting] = if is_changed {
        [former, caller]
    } else {
        [caller, former]
    };
    Ok(rows.hides_flows([owner, acting])?.then(|| {
        format!(
            "This alert acts for {acting}, so it cannot watch some private flows of {owner}: they need a separate alert, \
             or {acting} as an owner."
        )
    }))
}

impl Call for GetResourceRequest {
    type Decider = Catalog;
    type Checked = Spec;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let kind = kind(&self.kind)?;
        access::check_somewhere(&caller.scope, Self::PATH, declared(&kind).read)?;
        Ok((&caller.gateway.node.catalog, kind))
    }

    async fn serve(
        &self,
        kind: &Spec,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<GetResourceResponse> {
        let found = leader.read().await?.resource(kind, &self.name)?;
        let not_found = || Rejection::ResourceNotFound {
            kind: kind.kind().name,
            name: self.name.clone(),
        };
        let resource = found.ok_or_else(|| AskError::Rejected(not_found()))?;
        Ok(GetResourceResponse {
            resource: Some(resource),
        })
    }
}

impl Call for ListResourcesRequest {
    type Decider = Catalog;
    type Checked = (Spec, Page, Option<String>);

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let kind = kind(&self.kind)?;
        access::check_somewhere(&caller.scope, Self::PATH, declared(&kind).read)?;
        let page = Page::check(self.page.clone())?;
        let last = page.after.clone().map(String::from_utf8).transpose();
        let last =
            last.map_err(|_| invalid("page.token", "must be the next_token of the previous page"))?;
        Ok((&caller.gateway.node.catalog, (kind, page, last)))
    }

    async fn serve(
        &self,
        (kind, page, last): &Self::Checked,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<ListResourcesResponse> {
        let rows = leader.read().await?;
        let read = || rows.resources(kind, last.as_deref(), page.size);
        let (resources, has_more) = leader.list(read).await?;
        let next_token = match resources.last() {
            Some(last) if has_more => page::token(last.name.as_bytes()),
            _ => String::new(),
        };
        Ok(ListResourcesResponse {
            resources,
            next_token,
        })
    }
}

impl Call for DeleteResourceRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let kind = kind(&self.kind)?;
        access::check_somewhere(&caller.scope, Self::PATH, declared(&kind).write)?;
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(
        &self,
        _: &(),
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<DeleteResourceResponse> {
        let command = CatalogCommand::DeleteResource {
            scope: leader.scope.clone(),
            request: self.clone(),
        };
        let changed = leader.ask(command).await?.changed;
        // The caller would believe that the resource is gone.
        if !changed
            && self.name.ends_with("@default")
            && declared(&kind(&self.kind)?).in_environment
        {
            return Err(invalid(
                "name",
                "must not end with @default: names without an environment belong to it",
            ));
        }
        enforce_everywhere(&leader.gateway.node).await;
        Ok(DeleteResourceResponse { changed })
    }
}
