//! Commands for a cluster that answers, but commits nothing.

use std::future::pending;

use tidemill_sdk::api::*;
use tonic::{Status, Streaming};

use crate::{
    ends, err,
    server::{Methods, Server},
    tidemill,
};

/// Runs a command with a short timeout, and returns its error.
fn error_of(args: &[&str]) -> String {
    let methods = Methods::new(())
        .on(|(), _: GetStatusRequest| async { Ok(GetStatusResponse::default()) })
        .on(|(), _: AddMemberRequest| pending())
        .on(|(), _: RemoveMemberRequest| pending())
        .on(|(), _: StopFlowRequest| async {
            let flow = Some(Flow {
                status: FlowStatus::Stopping.into(),
                ..Flow::default()
            });
            Ok(StopFlowResponse {
                flow,
                changed: true,
            })
        })
        .on_stream(
            "/tidemill.v1.BackupService/ReadBackup",
            |(), _: Streaming<ReadBackupRequest>| async {
                Ok(tokio_stream::pending::<Result<ReadBackupResponse, Status>>())
            },
        );
    let node = Server::start(methods);
    let output = tidemill(&node.endpoint(), &[args, &["--timeout=2s"]].concat());
    ends(&output, 1);
    err(&output)
}

#[test]
fn change_of_members_has_an_unknown_outcome_after_the_timeout() {
    let removal = error_of(&["cluster", "remove", "3"]);
    assert!(removal.contains("has not ended after 2s"), "{removal}");
    let adding = error_of(&["cluster", "add", "4", "--peer=a:1", "--grpc=a:2"]);
    for error in [removal, adding] {
        assert!(error.contains("the outcome is unknown"), "{error}");
    }
}

#[test]
fn backup_fails_when_no_copy_begins_within_the_timeout() {
    let error = error_of(&["backup", "create", "unused"]);
    assert!(error.contains("there is no new backup"), "{error}");
}

#[test]
fn stop_fails_while_the_flow_is_still_stopping() {
    let error = error_of(&["flow", "stop", "orders"]);
    assert!(error.contains("the stop continues"), "{error}");
}
