//! Commands for the catalog's decider, with their reply and effects.

use bytes::Bytes;
use tidemill_api::v1::{
    ApplyResourceRequest, ChangeCodeSettingsRequest, ChangeFlowOwnersRequest,
    DeleteResourceRequest, DeployFlowRequest, FlowOwner, PushCodeRequest, RecordEventRequest,
    Resource, SetPasswordRequest,
};
pub use tidemill_rows::table::CatalogReply;
use tidemill_rows::{
    Hash,
    table::{PendingLoginRow, Seal},
};
use tidemill_types::{FlowId, Scope, TenantId, Timestamp, flow::FlowDocument};

use super::{ChangeTokens, Restarted};
use crate::journal::ChangeJournal;

/// Commands for the catalog's decider.
#[derive(Clone, Debug)]
pub enum CatalogCommand {
    /// Creates a flow or replaces its draft.
    Apply(ApplyFlow),
    /// Changes top-level keys in the draft of an inactive flow.
    Patch(PatchFlow),
    /// Publishes the draft as a new version.
    Publish {
        /// The caller.
        scope: Scope,
        /// Id or name of the flow.
        flow: String,
        /// The revision that the draft must have; 0 accepts any revision.
        expected_revision: u64,
        /// Makes the request safe to repeat.
        request_id: String,
    },
    /// Starts a flow: `inactive → starting`.
    Start {
        /// The caller.
        scope: Scope,
        /// Id or name of the flow.
        flow: String,
        /// Number of the version to run. 0 means the newest one.
        version: u32,
        /// Starts the flow even if no worker serves its components.
        without_workers: bool,
        /// Makes the request safe to repeat.
        request_id: String,
    },
    /// Starts a flow with the version of another environment or an earlier one, or only checks that.
    Deploy {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id.
        request: DeployFlowRequest,
    },
    /// Stops a flow: `active | starting → stopping`.
    Stop {
        /// The caller.
        scope: Scope,
        /// Id or name of the flow.
        flow: String,
        /// Whether to cancel the running executions.
        cancel_running: bool,
        /// Makes the request safe to repeat.
        request_id: String,
    },
    /// Deletes an inactive flow.
    Delete {
        /// The caller.
        scope: Scope,
        /// Id or name of the flow.
        flow: String,
        /// Makes the request safe to repeat.
        request_id: String,
    },
    /// Adds and removes owners of a flow.
    ChangeOwners {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id.
        request: ChangeFlowOwnersRequest,
    },
    /// Publishes Python code as a flow, and starts it.
    PushCode {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id and the id of a new flow.
        request: PushCodeRequest,
    },
    /// Sets and removes settings of a flow's Python code.
    ChangeCodeSettings {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id.
        request: ChangeCodeSettingsRequest,
    },
    /// Checks whether the caller may run a draft. Makes the home partition know the flow, so that a trial can run there.
    PrepareTrial(PrepareTrial),
    /// Creates a resource, or replaces its spec and labels.
    ApplyResource {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id.
        request: ApplyResourceRequest,
    },
    /// Deletes a resource.
    DeleteResource {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id.
        request: DeleteResourceRequest,
    },
    /// Sets the password of a user.
    SetPassword {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id. It has the hash instead of the password.
        request: SetPasswordRequest,
    },
    /// Reports failed attempts to log in as a user.
    LoginsFailed {
        /// The tenant of the user.
        tenant: TenantId,
        /// Name of the user.
        user: String,
        /// Number of attempts.
        count: u64,
    },
    /// Adds an event of another program to the journal.
    RecordEvent {
        /// The caller.
        scope: Scope,
        /// The request as the API defines it, with a request id. The gateway has checked that the payload is JSON.
        request: RecordEventRequest,
    },
    /// Begins the login of a command line.
    BeginLogin {
        /// SHA-256 of the token that the command line has. Makes the request safe to repeat.
        token_hash: Hash,
        /// The login. The catalog sets its time.
        login: PendingLoginRow,
    },
    /// Confirms or rejects the login of a command line.
    AnswerLogin(AnswerLogin),
    /// Reports when tokens were last used.
    TokensUsed(Vec<TokenUse>),
    /// Changes the machines or the invitations of an agent.
    ChangeAgent(super::ChangeAgent),
    /// Creates or resets an administrator.
    RecoverAdmin(RecoverAdmin),
    /// Finds or creates the user of a person who logs in by single sign-on.
    AdmitPerson(AdmitPerson),
    /// Adds a seal, unless the tenant has one with this number already.
    AddSeal {
        /// The tenant whose secrets it encrypts.
        tenant: TenantId,
        /// The seal.
        seal: Seal,
    },
    /// Stores a resource whose secrets have been encrypted with another seal. Changes nothing if somebody has changed
    /// the resource meanwhile.
    Reseal {
        /// The tenant of the resource.
        tenant: TenantId,
        /// The resource with its present revision.
        resource: Resource,
    },
    /// Changes the tokens that a connection has got from its provider.
    ChangeTokens(ChangeTokens),
    /// Reports that the home partition has armed the flow.
    Armed {
        /// The flow that starts.
        flow: FlowId,
        /// Number of the activation.
        activation: u64,
    },
    /// Reports that the home partition has rejected the start of the flow.
    ArmRefused {
        /// The flow that cannot start.
        flow: FlowId,
        /// Number of the activation.
        activation: u64,
        /// Why the partition rejected the start.
        reason: String,
    },
    /// Reports that the home partition is deleting the rows of a deleted flow.
    Forgotten {
        /// The deleted flow.
        flow: FlowId,
    },
    /// Reports that the home partition knows the owners of the flow.
    OwnersKnown {
        /// The flow.
        flow: FlowId,
        /// Number of the change of the owners.
        revision: u64,
    },
    /// Reports that the home partition has disarmed the flow.
    Disarmed {
        /// The flow that stops.
        flow: FlowId,
        /// Number of the activation.
        activation: u64,
    },
    /// Reports that the home partition has a start, a stop or a deletion of the flow that the catalog has lost.
    HomeIsNewer {
        /// The flow.
        flow: FlowId,
        /// Number of the activation in the partition; `u64::MAX` after a deletion.
        activation: u64,
    },
    /// Archives or removes the oldest records of the journal.
    ChangeJournal(ChangeJournal),
    /// Reports that the catalog's time has jumped forward.
    ClockJumped {
        /// Length of the jump in milliseconds.
        by_ms: u64,
    },
    /// Sets the catalog's time back, because it is far ahead of the clocks. The decider must then be built again.
    SetTimeBack {
        /// The new time.
        to: Timestamp,
    },
    /// Reports that the decider panicked and was rebuilt from rows.
    Restarted(Restarted),
}

/// Prepares the trial of a draft.
#[derive(Clone, Debug)]
pub struct PrepareTrial {
    /// The caller.
    pub scope: Scope,
    /// Id or name of the flow.
    pub flow: String,
    /// Revision of the draft that will run.
    pub revision: u64,
    /// Id of the only flow node that will run. Empty if the whole draft will.
    pub node: String,
    /// Whether the caller allows requests to APIs.
    pub calls_apis: bool,
}

/// Creates a flow or replaces its draft.
#[derive(Clone, Debug)]
pub struct ApplyFlow {
    /// The caller.
    pub scope: Scope,
    /// The document. The gateway has parsed and validated it.
    pub document: Box<FlowDocument>,
    /// The gateway's estimate of the memory of `document`. The command counts with it while it waits for the leader.
    pub document_bytes: usize,
    /// The document as its author wrote it. Empty if that was JSON, which has no comments.
    pub source: String,
    /// The flow whose draft to replace. `None` means the flow with the document's name, or a new flow.
    pub flow: Option<FlowId>,
    /// Replaces the draft only if it has this revision. 0 means any revision.
    pub expected_revision: u64,
    /// Rejects the name of an existing flow instead of replacing that flow's draft.
    pub create_only: bool,
    /// Makes the request safe to repeat.
    pub request_id: String,
    /// Random number that makes the id of a new flow unique.
    pub entropy: u64,
    /// Number of partitions that can be the home of a new flow.
    pub partitions: u16,
    /// The owners of a new flow. By default, these are the caller and the whole tenant.
    pub owners: Vec<FlowOwner>,
}

/// Confirms or rejects the login of a command line, for a person. Only the first answer counts, and it is safe to
/// repeat.
#[derive(Clone, Debug)]
pub struct AnswerLogin {
    /// The person.
    pub scope: Scope,
    /// SHA-256 of the token that the command line has.
    pub token_hash: Hash,
    /// Whether the person has confirmed the login. The command line's token then works.
    pub confirmed: bool,
    /// Name of the token.
    pub token_name: String,
    /// The token, without its hash, its description and its permissions.
    pub token: tidemill_api::v1::Token,
    /// Name of the token with which the person has logged in. Empty if the person's node has an older release.
    pub login: String,
}

/// The last use of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenUse {
    /// The tenant of the token.
    pub tenant: TenantId,
    /// Name of the token.
    pub name: String,
    /// When it was used.
    pub at: Timestamp,
}

/// Creates an administrator, or resets one who has lost access: the user gets the role `admin` and a new token, and all
/// former tokens of the user end.
#[derive(Clone, Debug)]
pub struct RecoverAdmin {
    /// Name of the tenant that the user belongs to.
    pub tenant: String,
    /// Name of the user.
    pub name: String,
    /// The new token, without its owner.
    pub token: tidemill_api::v1::Token,
    /// Changes nothing if the user exists.
    pub only_new: bool,
    /// The caller. Its tenant is always `default`, even if the administrator is in another one.
    pub by: Scope,
    /// Makes the request safe to repeat.
    pub request_id: String,
}

/// Finds or creates the user of a person whom the provider of single sign-on has identified, and renews the roles that
/// the person's groups give.
///
/// If the person has no user, and no group gives a role, nothing changes. The reply does not name the user: read it
/// with [`identity_id`](crate::resource::identity_id). The request is safe to repeat without being remembered.
#[derive(Clone, Debug)]
pub struct AdmitPerson {
    /// Name of the tenant that the user belongs to.
    pub tenant: String,
    /// The provider and its id of the person, with the roles that the person's groups give. Roles that do not exist are
    /// ignored.
    pub identity: tidemill_api::v1::ExternalIdentity,
    /// Connects the person with this existing user, who has asked for it.
    pub connect: Option<String>,
    /// The [mark](tidemill_types::token::mark) of the login with which that user has asked.
    pub login: Option<u64>,
    /// The limit of the password, if a login with it ends the roles of groups. Empty means no limit.
    pub limit: Vec<String>,
    /// Name of a new user. If the name is taken, the user gets a similar one.
    pub name: String,
    /// Display name of a new user.
    pub display_name: String,
    /// Identifies the request in the journal.
    pub request_id: String,
}

/// Changes top-level keys in the draft of an inactive flow.
#[derive(Clone, Debug)]
pub struct PatchFlow {
    /// The caller.
    pub scope: Scope,
    /// Id or name of the flow.
    pub flow: String,
    /// A JSON object with the new values. `null` removes a key.
    pub changes: Bytes,
    /// The new owners. Empty keeps the present ones.
    pub owners: Vec<FlowOwner>,
    /// Makes the request safe to repeat.
    pub request_id: String,
}

/// What the catalog's actor does when the batch is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogEffect {
    /// Makes the home partition arm, disarm or forget the flow, or change its owners, depending on the rows in the
    /// catalog. The server repeats the request until the partition answers.
    HandOver(FlowId),
    /// Notifies clients that wait for a change of the flow's status or owners.
    StatusChanged(FlowId),
    /// Finishes an attempt to renew the tokens of a connection, which a former leader has begun.
    RenewTokens {
        /// The tenant of the connection.
        tenant: TenantId,
        /// Name of the connection.
        connection: String,
    },
}
