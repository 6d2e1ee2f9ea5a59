//! `ExecutionService`, with one file for each call. The leader of the execution's partition answers.

mod activity;
mod answer;
mod cancel;
mod checkpoints;
mod delete;
mod get;
mod list;
mod nodes;
mod read;
mod redrive;
mod rejections;
mod signal;
mod start;
mod starts;
mod steps;
mod task_fields;
mod trial;
mod wait;
mod watch;

use std::pin::Pin;

use tidemill_proto::v1::{
    StartExecutionsRequest, StartExecutionsResponse, WatchExecutionRequest, WatchExecutionResponse,
    execution_service_server::ExecutionService,
};
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

pub(super) use self::{
    nodes::NodeNames,
    read::{DATA, data_or},
    rejections::RejectionCache,
    trial::start_at_home,
    wait::LARGE_RESULTS_MAX,
};
use super::Caller;

type Starting = Pin<Box<dyn Stream<Item = Result<StartExecutionsResponse, Status>> + Send>>;
type Watching = Pin<Box<dyn Stream<Item = Result<WatchExecutionResponse, Status>> + Send>>;

#[tonic::async_trait]
impl ExecutionService for Caller {
    type StartExecutionsStream = Starting;
    type WatchExecutionStream = Watching;

    async fn start_executions(
        &self,
        request: Request<Streaming<StartExecutionsRequest>>,
    ) -> Result<Response<Starting>, Status> {
        let answers = starts::serve(self.clone(), request.into_inner());
        Ok(Response::new(Box::pin(answers)))
    }

    async fn watch_execution(
        &self,
        request: Request<WatchExecutionRequest>,
    ) -> Result<Response<Watching>, Status> {
        let watching = watch::watch(self, request.into_inner()).await;
        watching.map(Response::new)
    }
}
