//! `WorkerService`: the calls of workers.

use std::sync::Arc;

use tidemill_api::Method as _;
use tidemill_proto::{
    stream::Inbound,
    v1::{PollTasksRequest, PollTasksResponse, WorkRequest},
};
use tidemill_steps::work::{WorkerGateway, Working};
use tidemill_types::{Scope, limits::WORK_MESSAGE_BYTES_MAX};
use tonic::Status;

use super::{Caller, Handle};

impl Handle for PollTasksRequest {
    type Gateway = Arc<WorkerGateway>;
    const BYTES_MAX: usize = WORK_MESSAGE_BYTES_MAX;

    fn waits_with(&self, _: &Scope) -> Option<&'static str> {
        Some(Self::PERMISSION)
    }

    async fn handle(
        self,
        caller: &Caller<Arc<WorkerGateway>>,
    ) -> Result<PollTasksResponse, Status> {
        // The wait for tasks needs no memory.
        let forwarded = || caller.memory.release();
        let token = mark(caller);
        let gateway = &caller.gateway;
        gateway.poll(&caller.scope, token, self, forwarded).await
    }
}

/// Returns the mark of the worker's token, with which its leases end. 0 if it has none.
fn mark(caller: &Caller<Arc<WorkerGateway>>) -> u64 {
    caller.credential.map_or(0, |credential| credential.mark())
}

/// `Work`: opens the stream of a worker.
pub(super) async fn work(
    caller: Caller<Arc<WorkerGateway>>,
    inbound: Inbound<WorkRequest>,
) -> Result<Working, Status> {
    caller
        .gateway
        .work(&caller.scope, mark(&caller), inbound)
        .await
}
