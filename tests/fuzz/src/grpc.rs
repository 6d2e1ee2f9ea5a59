//! Requests of the public API.

use std::fmt::Debug;

use prost::Message;
use tidemill_proto::v1 as api;
use tidemill_steps::work::fuzz;
use tidemill_types::{ExecutionId, FlowId, TaskId};

/// The input is a byte for the type of the request, then its protobuf message. Accepts a request that can be decoded
/// and passes all checks that need no state.
pub fn grpc(bytes: &[u8]) -> bool {
    let Some((kind, message)) = bytes.split_first() else {
        return false;
    };
    ids(message);
    match REQUESTS.get(usize::from(*kind)) {
        Some((_, request)) => request(message),
        None => false,
    }
}

/// Checks that formatting an id and parsing it again returns the same id.
fn ids(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    if let Ok(id) = text.parse::<ExecutionId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    if let Ok(id) = text.parse::<FlowId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    if let Ok(id) = text.parse::<TaskId>() {
        assert_eq!(id.to_string().parse(), Ok(id));
    }
}

/// Decodes a message. Encoding it and decoding it again must return the same message.
pub fn read<M: Message + Default + PartialEq + Debug>(bytes: &[u8]) -> Option<M> {
    let message = M::decode(bytes).ok()?;
    let written = message.encode_to_vec();
    let again = M::decode(written.as_slice()).expect("we wrote it");
    assert_eq!(again, message);
    Some(message)
}

fn read_only<M: Message + Default + PartialEq + Debug>(bytes: &[u8]) -> bool {
    read::<M>(bytes).is_some()
}

type Read = fn(&[u8]) -> bool;

macro_rules! read_only {
    ($($name:ident)*) => { [$((stringify!($name), read_only::<api::$name> as Read)),*] };
}

/// All types of requests. Seeds contain the position in this list, so add new types at the end.
pub const REQUESTS: &[(&str, Read)] = &{
    let checked: [(&str, Read); 3] = [
        ("StartExecutionRequest", |bytes| {
            read(bytes).is_some_and(fuzz::start_execution)
        }),
        ("CancelExecutionRequest", |bytes| {
            read(bytes).is_some_and(fuzz::cancel_execution)
        }),
        ("WorkRequest", |bytes| read(bytes).is_some_and(fuzz::work)),
    ];
    const REST: &[(&str, Read)] = &read_only!(
        GetStatusRequest AddMemberRequest RemoveMemberRequest TransferLeadershipRequest
        GetExecutionRequest ListExecutionsRequest ListStepsRequest WatchExecutionRequest
        WaitExecutionRequest RedriveExecutionRequest ApplyFlowRequest ValidateFlowRequest GetFlowRequest
        ListFlowsRequest PublishFlowRequest ListFlowVersionsRequest GetFlowVersionRequest StartFlowRequest
        StopFlowRequest DeleteFlowRequest ReadJournalRequest GetHeadsRequest PreviewScheduleRequest
        GetScheduleRequest PauseScheduleRequest ResumeScheduleRequest BackfillScheduleRequest
        ListOccurrencesRequest PollTasksRequest StartExecutionsRequest PatchFlowRequest
        ApplyResourceRequest GetResourceRequest ListResourcesRequest DeleteResourceRequest
        WhoAmIRequest CheckAccessRequest CreateTokenRequest CreateAdminRequest SetPasswordRequest
        ChangeFlowOwnersRequest
        StartLoginRequest PollLoginRequest LogOutRequest
        RecordEventRequest
        TestConnectionRequest RotateSecretsRequest AuthorizeConnectionRequest
        StartTrialRequest GetActivityRequest ListComponentsRequest
        EvaluateExpressionRequest ListSchedulesRequest
        ReadBackupRequest AnswerStepRequest
        SaveCheckpointRequest ListCheckpointsRequest
        GetTaskFieldsRequest GetNodeStateRequest PushCodeRequest
        GetCodeSettingsRequest ChangeCodeSettingsRequest DeleteExecutionsRequest
        DeployFlowRequest
        ListAgentsRequest InviteMachineRequest RemoveMachineRequest GetAuthorityRequest JoinAgentRequest
        GetMachineRequest GetMachineCodeRequest RenewMachineTokenRequest RunAgentRequest AgentRequest
        UpgradeMachineRequest GetProgramRequest
        SetPlaceRequest SendSignalRequest
        SetReplicasRequest MoveReplicaRequest
    );
    let mut all = [checked[0]; 3 + REST.len()];
    let mut at = 0;
    while at < all.len() {
        all[at] = if at < 3 { checked[at] } else { REST[at - 3] };
        at += 1;
    }
    all
};
