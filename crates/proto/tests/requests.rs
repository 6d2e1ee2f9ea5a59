//! Goes over all fields of the requests of the public API, so that somebody decides about each new one.
//!
//! A list needs a limit. A text may need the client's environment: a client for `staging` must never act on production.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, FieldDescriptor, Kind};
use tidemill_api::FIELDS_IN_ENVIRONMENT;

/// All lists and maps in public requests. The limit of the codec protects only memory, so each one needs another limit.
const LISTS: &[&str] = &[
    // Limited by `Checks::short_list`.
    "ApplyFlowRequest.owners",
    "ChangeCodeSettingsRequest.remove",
    "ChangeFlowOwnersRequest.add",
    "ChangeFlowOwnersRequest.remove",
    "ListExecutionsRequest.states",
    "ListStepsRequest.states",
    "PatchFlowRequest.owners",
    "PushCodeRequest.owners",
    // Limited by `RESOURCE_ITEMS_MAX`.
    "Alert.flows",
    "CodeSettings.settings",
    "Connection.expired_status",
    "Connection.headers",
    "Connection.networks",
    "ConnectionAuth.parameters",
    "ConnectionAuth.scopes",
    "ExternalIdentity.grants",
    "Grant.environments",
    "Resource.labels",
    "Resource.sealed",
    "Role.permissions",
    "ServiceAccount.components",
    "ServiceAccount.grants",
    "Token.permissions",
    "User.grants",
    // The gateway drops these, because only the server sets them.
    "Agent.invitations",
    "Agent.machines",
    "User.password_permissions",
    // Limited by `CODE_SETTINGS_MAX`.
    "ChangeCodeSettingsRequest.set",
    "PushCodeRequest.settings",
    // Limited by `COMPLETION_ITEMS_MAX`.
    "OutputMessage.targets",
    "Success.messages",
    // Limited by `MESSAGE_HEAD_BYTES_MAX`.
    "Message.attachments",
    "Message.headers",
    // Limited by `WORK_ITEMS_PER_MESSAGE_MAX`.
    "PollTasksRequest.completions",
    "PollTasksRequest.renewals",
    "RunAgentRequest.answers",
    "RunAgentRequest.completions",
    "RunAgentRequest.renewals",
    "WorkRequest.completions",
    "WorkRequest.renewals",
    // Limited by `WORKER_HOLDS_MAX`.
    "Hello.holds",
    "MachineHello.holds",
    // Limited by `WORKER_FUNCTIONS_MAX`.
    "Hello.serves",
    // Limited by `PAGE_SIZE_MAX`.
    "ListSchedulesRequest.flow_ids",
    // Limited by `EXECUTION_STEPS_MAX`.
    "RedriveExecutionRequest.steps",
    // Limited by `STARTS_PER_MESSAGE_MAX`.
    "StartExecutionsRequest.starts",
    // The gateway drops a large answer.
    "AgentAnswer.headers",
    // A node makes one backup at a time, and sends one file after the other.
    "ReadBackupRequest.files",
];

/// Reasons, each with the fields that the client leaves as they are for this reason.
const EXEMPT: &[(&str, &str)] = &[
    (
        "An id names its own environment.",
        "ApplyFlowRequest.flow_id ListSchedulesRequest.flow_ids PushCodeRequest.new_flow_id \
         ReadJournalRequest.flow_id",
    ),
    (
        "The kind decides whether the name has an environment. The command line adds it with \
         `Context::resource_name`, or when it reads the document. Callers of the SDK write the whole name.",
        "Resource.name GetResourceRequest.name DeleteResourceRequest.name TestConnectionRequest.name \
         AuthorizeConnectionRequest.name",
    ),
    (
        "All environments share the name in the document of a flow.",
        "ApplyFlowRequest.document ValidateFlowRequest.document PatchFlowRequest.changes",
    ),
    (
        "The server reads it in the environment of the flow or the alert that contains it.",
        "PushCodeRequest.connection Alert.start Alert.flows",
    ),
    (
        "It names another environment than the chosen one, on purpose.",
        "DeployFlowRequest.from Grant.environments",
    ),
    (
        "Callers always write the whole name of an agent: docs/environments.md.",
        "Connection.agent InviteMachineRequest.agent ListAgentsRequest.name RemoveMachineRequest.agent \
         UpgradeMachineRequest.agent",
    ),
    (
        "The machine of an agent repeats the whole name that it got with the task.",
        "AgentCompletion.connection",
    ),
    (
        "It filters a list whose field `environment` is set.",
        "ListFlowsRequest.name_contains ListSchedulesRequest.name_contains",
    ),
    (
        "It names no flow and no resource of an environment.",
        "AgentHeader.name BackupFileId.name Checkpoint.name Connection.from ConnectionAuth.name \
         CreateAdminRequest.name CreateTokenRequest.name FlowOwner.name Machine.name RecordEventRequest.name \
         SendSignalRequest.name",
    ),
];

/// Ids name their own environment, in every message.
const IDS: [&str; 2] = ["execution_id", "task_id"];

/// These fields name no flow and no resource of an environment, in any message. A word that could do so, such as `name`,
/// belongs in [`EXEMPT`] with its message.
const UNRELATED: &str = "\
    access_key_id attachments authorization_url base_url ca calm certificate checkpoint client_auth client_id \
    client_secret code component components confirmation description detail display_name endpoint error_code expression \
    fail_after failed_at failed_node fault file function grant group grpc headers holds host host_key http \
    idempotency_header idempotency_table idempotency_time in instance invitation issuer keep key kind \
    label_contains labels last_error last_four log login machine message method networks node page_token \
    parameters password password_field password_permissions path payload peer per permission permissions \
    platform prefix principal problem progress proxy python reason refresh_token region release remove \
    renewals repeat request_id requirements role schedule scopes sealed secret secret_access_key service \
    service_account session_token set settings silent source state subject targets tenant token token_url \
    traceparent tracestate type updated_by used_by user username username_field value webhook_guard worker";

/// Returns the wanted fields that a request of the public API can contain at any depth, such as `Hello.worker`.
fn fields_of_requests(is_wanted: impl Fn(&FieldDescriptor) -> bool) -> BTreeSet<String> {
    let pool = DescriptorPool::decode(tidemill_proto::DESCRIPTORS).unwrap();
    let mut pending = Vec::new();
    for service in pool.services() {
        if service.package_name() == "tidemill.v1" {
            pending.extend(service.methods().map(|method| method.input()));
        }
    }
    let (mut seen, mut fields) = (BTreeSet::new(), BTreeSet::new());
    while let Some(message) = pending.pop() {
        if !seen.insert(message.full_name().to_owned()) {
            continue;
        }
        for field in message.fields() {
            if is_wanted(&field) && !message.is_map_entry() {
                fields.insert(format!("{}.{}", message.name(), field.name()));
            }
            if let Kind::Message(inner) = field.kind() {
                pending.push(inner);
            }
        }
    }
    fields
}

#[test]
fn each_list_in_a_request_has_a_known_limit() {
    let lists = fields_of_requests(|field| field.is_list() || field.is_map());
    let known: BTreeSet<String> = LISTS.iter().map(ToString::to_string).collect();
    let wrong: Vec<_> = lists.symmetric_difference(&known).collect();
    assert!(
        wrong.is_empty(),
        "limit these at the gateway, and update LISTS: {wrong:?}"
    );
}

#[test]
fn every_text_of_a_request_gets_the_environment_or_is_exempt() {
    let mut texts =
        fields_of_requests(|field| field.is_map() || matches!(field.kind(), Kind::String));
    for field in FIELDS_IN_ENVIRONMENT {
        texts.remove(*field);
    }
    for (reason, fields) in EXEMPT {
        for field in fields.split_whitespace() {
            assert!(texts.remove(field), "{field} needs no exemption: {reason}");
        }
    }
    let known: BTreeSet<&str> = UNRELATED.split_whitespace().chain(IDS).collect();
    texts.retain(|field| {
        field
            .split_once('.')
            .is_none_or(|(_, name)| !known.contains(name))
    });
    assert!(
        texts.is_empty(),
        "{texts:?}: if a field names a flow, add it to FLOW_FIELDS in crates/api/build.rs; otherwise list it in this file"
    );
}
