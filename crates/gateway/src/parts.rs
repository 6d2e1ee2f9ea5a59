//! Requests that the server itself sends while it answers another one.
//!
//! An inner call keeps the caller's permissions: pass the caller to [`answer`]. The functions here are the only
//! exceptions. They write each of these requests completely, so a caller cannot choose what they do. Each adds the one
//! permission that its method needs, never more. While somebody logs in, there is no caller yet, so the server itself sends
//! the requests. A test in `tests/tests/imports.rs` finds other ways.

use std::sync::Arc;

use serde_json::json;
use tidemill_access::{Lifetime, SignedIn, new_login_name};
use tidemill_api::{Kind as _, Method as _};
use tidemill_core::resource::{self, declared};
use tidemill_leader::{
    actor::{AskError, OWN_SERVICE},
    route::Origin,
};
use tidemill_proto::v1::{
    ApplyResourceRequest, CreateTokenRequest, DeleteResourceRequest, Flow, GetFlowRequest,
    GetResourceRequest, GetTaskFieldsRequest, GetTaskFieldsResponse, ListComponentsRequest,
    ListComponentsResponse, ListStepsRequest, ListStepsResponse, RecordEventRequest, Resource,
    Token, User, WaitExecutionRequest, WaitExecutionResponse, resource::Spec, token::Owner,
};
use tidemill_types::{Permissions, Scope, TenantId, account, token::TokenText};
use tonic::{Code, Status};

use super::{Caller, GatewayState, answer, data_permission::DATA};

/// Returns the caller for one request of the server.
fn with(caller: &Caller, permission: &str) -> Caller {
    let added = Permissions::named(permission).expect("the permission exists");
    let scope = Scope {
        permissions: caller.scope.permissions.and(added),
        token: None,
        ..caller.scope.clone()
    };
    Caller {
        origin: Origin::Client,
        scope,
        // The token does not have the added permission. The caller's own call checks it again.
        credential: None,
        ..caller.clone()
    }
}

/// Returns the caller for requests of the server itself, with all permissions in a tenant.
fn system(gateway: &Arc<GatewayState>, tenant: TenantId, actor: &str) -> Caller {
    let scope = Scope {
        tenant,
        actor: actor.into(),
        ..Scope::open()
    };
    let signed_in = SignedIn::without_token(scope);
    Caller::new(Arc::clone(gateway), Origin::Client, signed_in)
}

/// Logs a person in with a browser who has proved to be this user. Works on every node. Give the token to the browser
/// in a cookie or with `pages::hand_over`. For passwords, use [`log_in`](tidemill_access::log_in()).
///
/// `is_proven` tells whether the proof still holds for the user. A new password ends only the logins that exist, so one that
/// was on its way must not reach the browser.
pub(super) async fn start_session(
    gateway: &Arc<GatewayState>,
    tenant: TenantId,
    user: &str,
    is_proven: impl FnOnce(&Resource) -> bool,
) -> Result<TokenText, Status> {
    let caller = system(gateway, tenant, &format!("user:{user}"));
    let request = CreateTokenRequest {
        name: new_login_name(),
        token: Some(Token {
            owner: Some(Owner::User(user.to_owned())),
            ..Lifetime::BROWSER.token()
        }),
        request_id: String::new(),
    };
    let text = answer(&caller, request).await?.text;
    let token = TokenText::read(&text)
        .ok_or_else(|| Status::unavailable("the token was lost on the way: log in again"))?;
    // The user may be disabled.
    gateway.node.access.introspect(token.expose()).await?;
    let now = resource_of_login(gateway, tenant, User::INFO.name, user).await?;
    if !now.as_ref().is_some_and(is_proven) {
        return Err(Status::unauthenticated(
            "the user has just changed: log in again",
        ));
    }
    Ok(token)
}

/// Reads a resource that decides whether a login continues. Nobody gets to see it.
pub(super) async fn resource_of_login(
    gateway: &Arc<GatewayState>,
    tenant: TenantId,
    kind: &str,
    name: &str,
) -> Result<Option<Resource>, Status> {
    let caller = system(gateway, tenant, &Scope::open().actor);
    let request = GetResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    match answer(&caller, request).await {
        Ok(found) => Ok(found.resource),
        Err(error) if error.code() == Code::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads a flow for a method that looks it up, such as a start. The method must not return more of it than its answer has.
pub(super) async fn flow(caller: &Caller, flow: String) -> Result<Flow, Status> {
    let caller = with(caller, GetFlowRequest::PERMISSION);
    let found = answer(&caller, GetFlowRequest { flow }).await?;
    Ok(found.flow.unwrap_or_default())
}

/// Lists the functions that workers serve in an environment, for a push of code or the check of a deployment.
pub(super) async fn served(
    caller: &Caller,
    environment: &str,
) -> Result<ListComponentsResponse, Status> {
    let caller = with(caller, ListComponentsRequest::PERMISSION);
    let request = ListComponentsRequest {
        environment: environment.to_owned(),
        partition: None,
    };
    answer(&caller, request).await
}

/// Waits until a trial has ended that a push of code has started, but only for a limited time.
pub(super) async fn trial_ended(
    caller: &Caller,
    trial: &str,
) -> Result<WaitExecutionResponse, Status> {
    let request = WaitExecutionRequest {
        execution_id: trial.to_owned(),
        ..WaitExecutionRequest::default()
    };
    answer(&with(caller, WaitExecutionRequest::PERMISSION), request).await
}

/// Reads the steps of such a trial, whose errors the caller may see: it has written the code.
pub(super) async fn trial_steps(caller: &Caller, trial: &str) -> Result<ListStepsResponse, Status> {
    let request = ListStepsRequest {
        execution_id: trial.to_owned(),
        ..ListStepsRequest::default()
    };
    let caller = with(&with(caller, ListStepsRequest::PERMISSION), DATA);
    answer(&caller, request).await
}

/// Reads the fields of a task for the machine of an agent. It gets them only if it has the lease.
pub(super) async fn task_fields(
    machine: &Caller,
    task_id: String,
) -> Result<GetTaskFieldsResponse, Status> {
    let caller = with(machine, GetTaskFieldsRequest::PERMISSION);
    answer(&caller, GetTaskFieldsRequest { task_id }).await
}

/// Reads a resource that the caller may change, or that belongs to the caller's own account.
pub(super) async fn resource(caller: &Caller, kind: &str, name: &str) -> Result<Resource, Status> {
    let spec = resource::kind(kind).map_err(AskError::Rejected)?;
    let request = GetResourceRequest {
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    let found = answer(&with(caller, declared(&spec).read), request).await?;
    Ok(found.resource.unwrap_or_default())
}

/// Returns the caller for setting the own password with an invitation. The catalog checks that the invitation allows as
/// much as the user has, and gives the password the limit of the invitation.
pub(super) fn invited(gateway: &Arc<GatewayState>, invited: &SignedIn) -> Caller {
    let signed_in = SignedIn {
        login: invited.login.clone(),
        ..SignedIn::without_token(invited.scope.clone())
    };
    let caller = Caller::new(Arc::clone(gateway), Origin::Client, signed_in);
    let user = declared(&User::default().into());
    with(&with(&caller, user.read), user.write)
}

/// Deletes the token that the caller has from a login. Everybody may log out. Returns false if there is no login.
pub(super) async fn end_login(caller: &Caller) -> Result<bool, Status> {
    let Some(login) = &caller.login else {
        return Ok(false);
    };
    let request = DeleteResourceRequest {
        kind: Token::INFO.name.to_owned(),
        name: login.to_string(),
        ..DeleteResourceRequest::default()
    };
    let permission = declared(&Token::default().into()).write;
    answer(&with(caller, permission), request).await?;
    Ok(true)
}

/// Gives the caller's own user the names and labels of `named`. Nothing else changes, whatever `named` contains.
pub(super) async fn rename_self(caller: &Caller, named: Resource) -> Result<(), Status> {
    let (kind, name) = account(&caller.scope.actor).unwrap_or_default();
    let mut own = resource(caller, kind, name).await?;
    if let (Some(Spec::User(own)), Some(Spec::User(named))) = (&mut own.spec, named.spec) {
        own.display_name = named.display_name;
    }
    own.labels = named.labels;
    caller.check_again::<ApplyResourceRequest>()?;
    let permission = declared(&User::default().into()).write;
    let request = ApplyResourceRequest {
        expected_revision: own.revision,
        resource: Some(own),
        ..ApplyResourceRequest::default()
    };
    answer(&with(caller, permission), request).await?;
    Ok(())
}

/// Records in the journal that the caller reads a backup, which contains the data of all tenants.
pub(super) async fn record_backup(caller: &Caller) -> Result<(), Status> {
    let node = caller.gateway.node.config.node_id.0;
    let event = RecordEventRequest {
        name: "backup.started".into(),
        service: OWN_SERVICE.into(),
        payload: json!({ "node": node }).to_string(),
        request_id: String::new(),
    };
    answer(&with(caller, RecordEventRequest::PERMISSION), event).await?;
    Ok(())
}

/// Records in the journal that the caller upgrades a machine. A repeated request adds no record.
pub(super) async fn record_upgrade(
    caller: &Caller,
    agent: &str,
    machine: &str,
    request_id: &str,
) -> Result<(), Status> {
    let event = RecordEventRequest {
        name: "agent.upgrade_requested".into(),
        service: OWN_SERVICE.into(),
        payload: json!({ "agent": agent, "machine": machine }).to_string(),
        request_id: request_id.to_owned(),
    };
    answer(&with(caller, RecordEventRequest::PERMISSION), event).await?;
    Ok(())
}
