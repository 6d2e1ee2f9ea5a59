//! Nodes that respond as a test tells them to.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tidemill_sdk::api::{
    AddMemberRequest, AddMemberResponse, GetExecutionRequest, GetExecutionResponse,
    GetStatusRequest, GetStatusResponse, Member, NumberedAnswer, StartExecutionRequest,
    StartExecutionResponse, StartExecutionsRequest, StartExecutionsResponse, WatchExecutionRequest,
    WatchExecutionResponse, WorkRequest, WorkResponse, numbered_answer::Outcome,
};
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Status, Streaming};

use crate::server::{Methods, Server, only};

/// The response to the next call.
pub enum Answer {
    Ok,
    Status(Status),
    /// No response at all.
    Hang,
}

/// How a node handles streams of starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamsOfStarts {
    #[default]
    Answered,
    /// Rejects the method, like a node of an older version.
    Unknown,
    /// Ends the stream normally after the first message, without an answer.
    Ended,
    /// Ends the stream after the first message, because the caller's token is no longer valid.
    NotSignedIn,
}

/// A worker's stream. The test plays the server.
pub struct WorkStream {
    pub requests: Streaming<WorkRequest>,
    pub responses: mpsc::Sender<Result<WorkResponse, Status>>,
}

/// What a node answers, and what it was asked.
#[derive(Default)]
pub struct State {
    /// Responses to AddMember, StartExecution and GetExecution, in order. Later calls succeed.
    pub answers: VecDeque<Answer>,
    /// The request id of each start, `add` for each AddMember, and `read` for each GetExecution.
    pub calls: Vec<String>,
    /// Number of starts in each message of a stream; 0 for a start by a separate call.
    pub starts: Vec<usize>,
    pub streams_of_starts: StreamsOfStarts,
    /// The messages of the next watches, in order. Each list ends the stream or breaks it.
    pub watches: VecDeque<Vec<Result<WatchExecutionResponse, Status>>>,
    /// How long a watch is quiet before each of these messages.
    pub watch_silence: Duration,
    pub members: Vec<String>,
}

#[derive(Clone)]
struct Mock {
    state: Arc<Mutex<State>>,
    streams: mpsc::Sender<WorkStream>,
}

/// A running node.
pub struct Node {
    pub server: Server,
    /// The only token that the node accepts. While it is empty, the node asks for none.
    pub token: Arc<Mutex<String>>,
    pub streams: mpsc::Receiver<WorkStream>,
    state: Arc<Mutex<State>>,
}

impl Node {
    pub fn start() -> Self {
        let (sender, streams) = mpsc::channel(8);
        let state = Arc::<Mutex<State>>::default();
        let mock = Mock {
            state: Arc::clone(&state),
            streams: sender,
        };
        let methods = Methods::new(mock)
            .on(|mock: Mock, _: GetStatusRequest| async move { Ok(mock.status()) })
            .on(|mock: Mock, _: AddMemberRequest| async move {
                mock.next_answer("add").await?;
                Ok(AddMemberResponse {})
            })
            .on(|mock: Mock, _: GetExecutionRequest| async move {
                mock.next_answer("read").await?;
                Ok(GetExecutionResponse::default())
            })
            .on(|mock: Mock, request: StartExecutionRequest| async move {
                mock.state().starts.push(0);
                mock.start(request).await
            })
            .on_stream(
                "/tidemill.v1.ExecutionService/StartExecutions",
                Mock::start_many,
            )
            .on_stream("/tidemill.v1.ExecutionService/WatchExecution", Mock::watch)
            .on_stream("/tidemill.v1.WorkerService/Work", Mock::work);
        Self {
            token: Arc::clone(&methods.token),
            server: Server::start(methods),
            streams,
            state,
        }
    }

    pub fn endpoint(&self) -> String {
        self.server.endpoint()
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn answer(&self, answers: impl IntoIterator<Item = Answer>) {
        self.state().answers.extend(answers);
    }

    pub fn calls(&self) -> Vec<String> {
        self.state().calls.clone()
    }
}

/// Returns an address on which no server listens.
pub fn unreachable_endpoint() -> String {
    format!("http://{}", tidemill_test_servers::free_address())
}

impl Mock {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn next_answer(&self, call: &str) -> Result<(), Status> {
        self.state().calls.push(call.to_owned());
        let answer = self.state().answers.pop_front();
        match answer.unwrap_or(Answer::Ok) {
            Answer::Ok => Ok(()),
            Answer::Status(status) => Err(status),
            Answer::Hang => std::future::pending().await,
        }
    }

    fn status(&self) -> GetStatusResponse {
        let members = self.state().members.clone().into_iter();
        let member = |grpc| Member {
            grpc,
            ..Member::default()
        };
        GetStatusResponse {
            members: members.map(member).collect(),
            ..GetStatusResponse::default()
        }
    }

    async fn start(
        &self,
        request: StartExecutionRequest,
    ) -> Result<StartExecutionResponse, Status> {
        self.next_answer(&request.request_id).await?;
        Ok(StartExecutionResponse {
            execution_id: "exe_1".to_owned(),
            request_id: request.request_id,
            created: true,
            ..StartExecutionResponse::default()
        })
    }

    async fn start_many(
        self,
        mut inbound: Streaming<StartExecutionsRequest>,
    ) -> Result<ReceiverStream<Result<StartExecutionsResponse, Status>>, Status> {
        let how = self.state().streams_of_starts;
        if how == StreamsOfStarts::Unknown {
            return Err(Status::unimplemented("no such call"));
        }
        let (sender, receiver) = mpsc::channel(64);
        tokio::spawn(async move {
            while let Ok(Some(message)) = inbound.message().await {
                self.state().starts.push(message.starts.len());
                if how == StreamsOfStarts::NotSignedIn {
                    let status = Status::unauthenticated("the token has expired");
                    let _ = sender.send(Err(status)).await;
                }
                if how != StreamsOfStarts::Answered {
                    return;
                }
                for start in message.starts {
                    let (mock, sender) = (self.clone(), sender.clone());
                    tokio::spawn(async move {
                        let outcome = match mock.start(start.request.unwrap()).await {
                            Ok(started) => Outcome::Started(started),
                            Err(status) => Outcome::Error(tidemill_proto::start_error(&status)),
                        };
                        let answer = NumberedAnswer {
                            number: start.number,
                            outcome: Some(outcome),
                            leader: String::new(),
                        };
                        let response = StartExecutionsResponse {
                            answers: vec![answer],
                            refused: Vec::new(),
                        };
                        let _ = sender.send(Ok(response)).await;
                    });
                }
            }
        });
        Ok(ReceiverStream::new(receiver))
    }

    async fn watch(
        self,
        requests: Streaming<WatchExecutionRequest>,
    ) -> Result<impl Stream<Item = Result<WatchExecutionResponse, Status>>, Status> {
        only(requests).await?;
        let messages = self.state().watches.pop_front();
        let messages = messages.ok_or_else(|| Status::not_found("no such execution"))?;
        let silence = self.state().watch_silence;
        Ok(
            tokio_stream::iter(messages).then(move |message| async move {
                tokio::time::sleep(silence).await;
                message
            }),
        )
    }

    async fn work(
        self,
        requests: Streaming<WorkRequest>,
    ) -> Result<ReceiverStream<Result<WorkResponse, Status>>, Status> {
        let (responses, receiver) = mpsc::channel(64);
        let stream = WorkStream {
            requests,
            responses,
        };
        let _ = self.streams.send(stream).await;
        Ok(ReceiverStream::new(receiver))
    }
}
