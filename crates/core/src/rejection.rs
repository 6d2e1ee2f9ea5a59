//! The reasons why a decider rejects a command. A rejection is a normal reply, not a failure of the server.

use thiserror::Error;
use tidemill_flow::Problem;
use tidemill_rows::table::{ExecutionState, FlowStatus};
use tidemill_types::{ErrorClass, ExecutionId, FlowId, StepId, Timestamp, environment};

/// Why a command was rejected. Nothing has changed, except as described for [`FlowBusy`](Self::FlowBusy).
///
/// Each reason has a stable code with a page in `docs/errors/`.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum Rejection {
    /// A field of the request is invalid.
    #[error("{field}: {reason}")]
    Invalid {
        /// Name of the field, or a JSON pointer to it.
        field: String,
        /// The problem and the allowed values.
        reason: String,
    },
    /// The document of a flow or a resource has errors.
    #[error("the document has {} problem(s)", .0.len())]
    InvalidDocument(Vec<Problem>),
    /// The tenant has no flow with this id or name.
    #[error("there is no flow {:?}{}; `tidemill flow list` shows those that exist", .0, or_environment(.0))]
    FlowNotFound(String),
    /// The flow cannot start executions because it is not active.
    #[error("flow {0} is not active; start it with `tidemill flow start`")]
    FlowNotActive(FlowId),
    /// The flow has no deployment in the environment. The text is its name there, such as `orders@staging`.
    #[error("{0} has never been started; start it with `tidemill flow start` or `tidemill deploy`")]
    NotDeployed(String),
    /// The request id was already used for a different request.
    #[error("request id {0:?} was used before with another meaning; use a new one")]
    RequestIdReused(String),
    /// The tenant has no such execution, or its retention has ended.
    #[error("there is no execution {0}; finished ones are removed when their retention ends")]
    ExecutionNotFound(ExecutionId),
    /// Only failed executions can be redriven, and running ones with dead steps.
    #[error(
        "execution {execution} is {state}, only a failed one can be redriven, or a running one with dead steps that is not being redriven"
    )]
    NotRedrivable {
        /// The execution in the request.
        execution: ExecutionId,
        /// Its current state.
        state: ExecutionState,
    },
    /// A person has started the message anew, as this execution. So no redrive or further start may repeat it.
    #[error(
        "the message was started anew as {0}, so its work would happen twice; look at that execution"
    )]
    StartedAnew(ExecutionId),
    /// A step in a redrive request is not dead.
    #[error("step {step} of execution {execution} is not dead")]
    StepNotDead {
        /// The execution in the request.
        execution: ExecutionId,
        /// Number of the step within the execution.
        step: u32,
    },
    /// The step has got another answer.
    #[error("step {step} was answered by {by} at {at}; only its first answer counts")]
    AlreadyAnswered {
        /// The step in the request.
        step: StepId,
        /// The caller that has answered, as in the journal.
        by: String,
        /// When that answer arrived.
        at: Timestamp,
    },
    /// The step has ended without an answer, or its execution is ending.
    #[error("step {0} has ended without an answer and takes none any more")]
    NotWaiting(StepId),
    /// The caller has none of the roles in `waitFor.from`.
    #[error(
        "{actor} may not answer this step: it needs the role {roles}, and a login or token that is not limited"
    )]
    RoleMissing {
        /// The caller, as in the journal.
        actor: String,
        /// The roles, for people.
        roles: String,
    },
    /// The flow uses component functions that no connected worker serves.
    #[error("no worker serves {}; start one, or start the flow with `--without-workers`", .0.join(", "))]
    NotServed(Vec<String>),
    /// The command belongs to an earlier activation of the flow.
    #[error("activation {got} of flow {flow} is stale, the newest is {current}")]
    StaleActivation {
        /// The flow in the command.
        flow: FlowId,
        /// The activation in the command.
        got: u64,
        /// The newest activation of the flow.
        current: u64,
    },
    /// The command is quarantined because it made the decider panic before.
    #[error("this command is quarantined because it made the partition fail: {0}")]
    Quarantined(String),
    /// The stored data of the execution or flow is damaged. All others are intact.
    #[error("the stored data that this request needs is damaged: {0}")]
    Damaged(String),
    /// Another flow has this name.
    #[error("the name {name:?} belongs to {}", by_name(.owner.as_ref()))]
    NameTaken {
        /// The requested name.
        name: String,
        /// The flow that has the name. `None` if the caller does not see it.
        owner: Option<FlowId>,
    },
    /// The draft or the resource has changed since the client read it.
    #[error("the current revision is {current}, not {expected}: read it again, then apply")]
    RevisionMismatch {
        /// The revision in the request.
        expected: u64,
        /// The revision in the catalog. 0 if there is no such flow or resource.
        current: u64,
    },
    /// The flow has no published version.
    #[error("flow {0} has no published version; publish it with `tidemill flow publish`")]
    NothingPublished(FlowId),
    /// The flow has no version with this number.
    #[error("flow {flow} has no version {version}")]
    VersionNotFound {
        /// The flow in the request.
        flow: FlowId,
        /// The version in the request.
        version: u32,
    },
    /// The flow's status does not allow the request.
    #[error("flow {flow} is {status}: {needed}")]
    WrongStatus {
        /// The flow in the request.
        flow: FlowId,
        /// Its current status.
        status: FlowStatus,
        /// What the client must do first.
        needed: &'static str,
    },
    /// The flow's status in another environment does not allow the request.
    #[error("{flow} is {status}: {needed}")]
    WrongStatusElsewhere {
        /// Name of the flow in that environment, such as `orders@staging`.
        flow: String,
        /// Its status there.
        status: FlowStatus,
        /// What the client must do first.
        needed: &'static str,
    },
    /// Somebody has started another version since the client looked.
    #[error("version {current} has been started last, not {expected}: look at the flow again")]
    OtherVersion {
        /// The version in the request.
        expected: u32,
        /// The version that is active, or was active last.
        current: u32,
    },
    /// The source of a promotion runs another version than the one that the client has checked.
    #[error("{flow} now runs version {current}, not {expected}: check the promotion again")]
    OtherVersionElsewhere {
        /// Name of the flow in that environment, such as `orders@staging`.
        flow: String,
        /// The version in the request.
        expected: u32,
        /// The version that is active there.
        current: u32,
    },
    /// The active version asks senders for another proof than the one that a webhook request was checked for.
    #[error("the webhook of the flow has changed in the meantime: send the request again")]
    WebhookChanged,
    /// Somebody has taken the version back in this environment.
    #[error(
        "version {version} of {flow} was taken back by {by}{}; publish a newer one, or insist with `tidemill deploy \
         {deployment} --flow-version {version} --force`",
        because(.reason)
    )]
    TakenBack {
        /// Name of the flow with its environment.
        flow: String,
        /// Id of the flow in that environment.
        deployment: FlowId,
        /// The version in the request.
        version: u32,
        /// Who has taken it back, as in the journal.
        by: String,
        /// Their reason. May be empty.
        reason: String,
    },
    /// The flow is busy with work that takes several batches.
    ///
    /// A stop that gets this error may have begun. The flow then starts no more executions, and a repeated stop
    /// succeeds when the running ones are cancelled.
    #[error("flow {flow} is busy {with}; retry in a moment")]
    FlowBusy {
        /// The flow in the request.
        flow: FlowId,
        /// What the flow is busy with.
        with: &'static str,
    },
    /// The steps of the flow must wait for disk space, so its running executions may store no more.
    #[error(
        "the disk is nearly full, so the executions of flow {0} must wait; nothing has happened"
    )]
    DiskFull(FlowId),
    /// Too many steps are pending.
    #[error(
        "{waiting} steps of {scope} wait to be run and {limit} allows {most}: run more workers, start slower, or raise it"
    )]
    BacklogFull {
        /// Whose steps count: the flow's, the tenant's, or those of all flows in the partition.
        scope: &'static str,
        /// Number of pending steps.
        waiting: u64,
        /// Name of the configuration option that sets the limit.
        limit: &'static str,
        /// The limit, or the share of this flow or tenant.
        most: u64,
    },
    /// Too many executions of a flow with `concurrency` wait for their turn with the key of this one.
    #[error(
        "{most} executions with this key wait for their turn, which is the limit: start slower, raise `concurrency.max` of the flow, or cancel the execution that they wait for"
    )]
    KeyFull {
        /// The limit.
        most: u64,
    },
    /// The tenant has no resource of this kind with this name.
    #[error("there is no {kind} {name:?}; `tidemill get {kind}` shows those that exist")]
    ResourceNotFound {
        /// Name of the kind.
        kind: &'static str,
        /// The name in the request.
        name: String,
    },
    /// Other resources refer to this one, or belong to this tenant.
    #[error("{kind} {name:?} is used by {by}: change or delete them first")]
    ResourceInUse {
        /// Name of the kind.
        kind: &'static str,
        /// The name in the request.
        name: String,
        /// The other resources, or some of them.
        by: String,
    },
    /// The request may only create a resource.
    #[error("there is a {kind} {name:?} already")]
    ResourceExists {
        /// Name of the kind.
        kind: &'static str,
        /// The name in the request.
        name: String,
    },
    /// No other enabled user has the role `admin`.
    #[error("{0:?} is the last user with the role admin: give this role to somebody else first")]
    LastAdministrator(String),
    /// The caller would give others a permission that it does not have.
    #[error("{actor} cannot give away the permission {permission} without having it")]
    PermissionNotHeld {
        /// The caller, as in the journal.
        actor: String,
        /// Name of the permission.
        permission: &'static str,
    },
    /// The caller lacks a permission that this request needs besides the one of its method.
    #[error("{actor} may not {what}: this needs the permission {permission}")]
    PermissionMissing {
        /// The caller, as in the journal.
        actor: String,
        /// The rejected action.
        what: &'static str,
        /// Name of the permission.
        permission: &'static str,
    },
    /// The caller has the permission only in other environments.
    #[error("{actor} does not have the permission {permission} in the environment {}", environment::shown(.environment))]
    PermissionElsewhere {
        /// The caller, as in the journal.
        actor: String,
        /// Name of the permission.
        permission: &'static str,
        /// The environment in the request; empty for `default`.
        environment: String,
    },
    /// The node cannot encrypt or decrypt secrets. The text says what to configure.
    #[error("{0}")]
    NoSecretsKey(String),
    /// The secrets in the request are encrypted with a key that has just been replaced.
    #[error("the key for the secrets of this tenant has just been replaced; repeat the request")]
    SealReplaced,
    /// The caller has lost its token or a permission since the call began. A new call gets the exact reason.
    #[error("the permissions of the account have changed; call again, with the same request id")]
    AccessChanged,
    /// The flow is archived for good.
    #[error("flow {0} is archived: it cannot be changed or started any more")]
    CodeArchived(FlowId),
    /// A worker cannot load Python code that somebody pushes.
    #[error("the worker {worker} cannot load this code: {code}: {reason}; nothing has changed")]
    CodeNotLoaded {
        /// Name of the worker.
        worker: String,
        /// Code of the worker's error, such as `PYTHON_LOAD`.
        code: String,
        /// Message of the worker's error.
        reason: String,
    },
    /// Something has reached its maximum number, such as the running backfills of a flow.
    #[error("{what} has reached its limit of {limit}")]
    LimitReached {
        /// What has reached its limit.
        what: &'static str,
        /// The maximum number.
        limit: u64,
    },
}

fn or_environment(flow: &str) -> String {
    match environment::split(flow) {
        None | Some((_, "")) => String::new(),
        Some((_, environment)) => format!(", or no environment {environment:?}"),
    }
}

fn because(reason: &str) -> String {
    match reason {
        "" => String::new(),
        reason => format!(" ({reason:?})"),
    }
}

fn by_name(flow: Option<&FlowId>) -> String {
    flow.map_or_else(
        || "a private flow of somebody else: use another one".to_owned(),
        |flow| format!("flow {flow}"),
    )
}

impl Rejection {
    /// Rejects a part of a flow document until the cluster has the level that it needs.
    pub(crate) fn check_level(
        part: Option<&tidemill_flow::NewPart>,
        level: u32,
    ) -> Result<(), Self> {
        match part {
            Some(part) if level < part.feature.level() => {
                let reason =
                    "cannot run yet, because a node has an older release: upgrade all nodes";
                Err(Self::invalid(&part.pointer, reason))
            }
            _ => Ok(()),
        }
    }

    /// Returns the stable error code, such as `TM0101`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Invalid { .. } => "TM0001",
            Self::InvalidDocument(_) => "TM0002",
            Self::FlowNotFound(_) => "TM0101",
            Self::FlowNotActive(_) | Self::NotDeployed(_) => "TM0102",
            Self::RequestIdReused(_) => "TM0103",
            Self::ExecutionNotFound(_) => "TM0104",
            Self::NotRedrivable { .. } => "TM0105",
            Self::StepNotDead { .. } => "TM0106",
            Self::NotServed(_) => "TM0107",
            Self::StaleActivation { .. } => "TM0109",
            Self::Quarantined(_) => "TM0110",
            Self::NameTaken { .. } => "TM0111",
            Self::RevisionMismatch { .. }
            | Self::OtherVersion { .. }
            | Self::OtherVersionElsewhere { .. }
            | Self::WebhookChanged => "TM0112",
            Self::NothingPublished(_) => "TM0113",
            Self::VersionNotFound { .. } => "TM0114",
            Self::WrongStatus { .. } | Self::WrongStatusElsewhere { .. } => "TM0115",
            Self::LimitReached { .. } => "TM0116",
            Self::PermissionNotHeld { .. }
            | Self::PermissionMissing { .. }
            | Self::PermissionElsewhere { .. } => "TM0118",
            Self::AlreadyAnswered { .. } => "TM0122",
            Self::NotWaiting(_) => "TM0123",
            Self::RoleMissing { .. } => "TM0124",
            Self::FlowBusy { .. } => "TM0130",
            Self::ResourceNotFound { .. } => "TM0141",
            Self::ResourceInUse { .. } => "TM0142",
            Self::ResourceExists { .. } => "TM0143",
            Self::LastAdministrator(_) => "TM0144",
            Self::NoSecretsKey(_) => "TM0145",
            Self::SealReplaced => "TM0146",
            Self::AccessChanged => "TM0125",
            Self::StartedAnew(_) => "TM0126",
            Self::CodeArchived(_) => "TM0147",
            Self::CodeNotLoaded { .. } => "TM0148",
            Self::Damaged(_) => "TM0149",
            Self::TakenBack { .. } => "TM0170",
            Self::DiskFull(_) => "TM0201",
            Self::BacklogFull { .. } => "TM0205",
            Self::KeyFull { .. } => "TM0206",
        }
    }

    /// Returns the class of the error, which tells the caller what to do next.
    #[must_use]
    pub const fn class(&self) -> ErrorClass {
        match self {
            Self::Invalid { .. } | Self::InvalidDocument(_) => ErrorClass::Invalid,
            Self::FlowNotFound(_)
            | Self::ExecutionNotFound(_)
            | Self::VersionNotFound { .. }
            | Self::ResourceNotFound { .. } => ErrorClass::NotFound,
            Self::PermissionNotHeld { .. }
            | Self::PermissionMissing { .. }
            | Self::RoleMissing { .. }
            | Self::PermissionElsewhere { .. } => ErrorClass::NotAllowed,
            Self::FlowBusy { .. }
            | Self::SealReplaced
            | Self::AccessChanged
            | Self::DiskFull(_) => ErrorClass::Unavailable,
            Self::BacklogFull { .. } | Self::KeyFull { .. } => ErrorClass::Overloaded,
            Self::FlowNotActive(_)
            | Self::RequestIdReused(_)
            | Self::NotRedrivable { .. }
            | Self::StartedAnew(_)
            | Self::StepNotDead { .. }
            | Self::AlreadyAnswered { .. }
            | Self::NotWaiting(_)
            | Self::NotServed(_)
            | Self::StaleActivation { .. }
            | Self::Quarantined(_)
            | Self::Damaged(_)
            | Self::NameTaken { .. }
            | Self::RevisionMismatch { .. }
            | Self::NothingPublished(_)
            | Self::WrongStatus { .. }
            | Self::WrongStatusElsewhere { .. }
            | Self::NotDeployed(_)
            | Self::OtherVersion { .. }
            | Self::OtherVersionElsewhere { .. }
            | Self::WebhookChanged
            | Self::TakenBack { .. }
            | Self::ResourceInUse { .. }
            | Self::ResourceExists { .. }
            | Self::LastAdministrator(_)
            | Self::NoSecretsKey(_)
            | Self::CodeArchived(_)
            | Self::CodeNotLoaded { .. }
            | Self::LimitReached { .. } => ErrorClass::Rejected,
        }
    }

    /// Creates a rejection of one field of the request.
    pub fn invalid(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.into(),
            reason: reason.into(),
        }
    }
}
