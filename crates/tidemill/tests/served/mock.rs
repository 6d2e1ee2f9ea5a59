//! A mock node with one flow, one execution and a journal of two partitions.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard},
};

use prost::Message as _;
use serde_json::Value;
use tidemill::journal::chain::next_hash;
use tidemill_sdk::api::*;
use tonic::{Code, Status, Streaming};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::server::{Methods, Server, only};

/// What a node stores.
#[derive(Default)]
pub struct State {
    id: u64,
    pub documents: Vec<Value>,
    pub started: Vec<String>,
    pub members: Vec<Member>,
    pub journal: BTreeMap<u32, Vec<JournalEntry>>,
}

type Shared = Arc<Mutex<State>>;

pub struct Node {
    server: Server,
    state: Shared,
    /// The only token that the node accepts. While it is empty, the node asks for none.
    pub token: Arc<Mutex<String>>,
}

impl Node {
    pub fn start(id: u64) -> Self {
        let chains = [(0, 3), (1, 4)];
        let chains = chains.map(|(partition, count)| (partition, chain(partition, count, "w")));
        let state = Shared::new(Mutex::new(State {
            id,
            journal: chains.into(),
            ..State::default()
        }));
        // Streams of starts are missing, as on a node of an older version.
        let methods = Methods::new(Arc::clone(&state))
            .on(|state: Shared, _: GetStatusRequest| async move {
                let state = state.lock().unwrap();
                Ok(GetStatusResponse {
                    cluster: "test".to_owned(),
                    node_id: state.id,
                    members: state.members.clone(),
                    ..GetStatusResponse::default()
                })
            })
            .on(|state: Shared, request: ApplyFlowRequest| async move {
                let document = tidemill_flow::parse(&request.document).unwrap();
                let document = tidemill_flow::canonical_json(&document[0]);
                let document: Value = serde_json::from_str(&document).unwrap();
                let name = document["name"].as_str().unwrap().to_owned();
                if name == "too-late" {
                    return Err(Status::unauthenticated("the token has expired"));
                }
                state.lock().unwrap().documents.push(document);
                Ok(ApplyFlowResponse {
                    flow: Some(Flow {
                        id: format!("flw_{name}"),
                        name,
                        status: FlowStatus::Inactive as i32,
                        ..Flow::default()
                    }),
                    created: true,
                    ..ApplyFlowResponse::default()
                })
            })
            .on(|_: Shared, _: PublishFlowRequest| async {
                let version = Some(FlowVersion {
                    version: 1,
                    ..FlowVersion::default()
                });
                let created = true;
                Ok(PublishFlowResponse { version, created })
            })
            .on(|_: Shared, _: StartFlowRequest| async {
                let flow = Some(Flow {
                    status: FlowStatus::Active as i32,
                    ..Flow::default()
                });
                let changed = true;
                Ok(StartFlowResponse { flow, changed })
            })
            .on(|_: Shared, _: StopFlowRequest| async {
                Err(Status::permission_denied("you need flows.control"))
            })
            .on(|_: Shared, request: ListOccurrencesRequest| async move {
                // The schedule is a year old. Nobody may read it from its beginning to see the latest occurrences.
                if !request.newest_first || !request.page_token.is_empty() {
                    return Err(Status::invalid_argument("this reads too many rows"));
                }
                let occurrences = (0..request.page_size).map(|number| Occurrence {
                    nominal: format!("latest-{number}"),
                    ..Occurrence::default()
                });
                Ok(ListOccurrencesResponse {
                    occurrences: occurrences.collect(),
                    next_token: "earlier".to_owned(),
                    newest_first: true,
                })
            })
            .on(|state: Shared, request: StartExecutionRequest| async move {
                if request.flow == "closing" && !request.request_id.ends_with("-0") {
                    return Err(Status::permission_denied("you may no longer start it"));
                }
                if request.flow == "closed" {
                    return Err(Status::permission_denied("you may not start it"));
                }
                let data = request.message.unwrap_or_default().data;
                let started = format!("{} {}", request.flow, String::from_utf8_lossy(&data));
                state.lock().unwrap().started.push(started);
                Ok(StartExecutionResponse {
                    execution_id: "exe_1".to_owned(),
                    request_id: request.request_id,
                    created: true,
                    ..StartExecutionResponse::default()
                })
            })
            .on(|_: Shared, request: GetExecutionRequest| async move {
                let id = request.execution_id;
                if id == "exe_1" {
                    let execution = Some(run(ExecutionState::Running));
                    return Ok(GetExecutionResponse {
                        execution,
                        ..GetExecutionResponse::default()
                    });
                }
                let details = ErrorDetails::with_error_info("TM0107", "tidemill", HashMap::new());
                let message = format!("there is no execution {id}");
                Err(Status::with_error_details(Code::NotFound, message, details))
            })
            .on(|_: Shared, _: WaitExecutionRequest| async {
                let output = Message {
                    data: "{\"done\": true}".into(),
                    ..Message::default()
                };
                Ok(WaitExecutionResponse {
                    execution: Some(run(ExecutionState::Failed)),
                    ended: true,
                    output: vec![output],
                    ..WaitExecutionResponse::default()
                })
            })
            .on(|state: Shared, _: GetHeadsRequest| async move {
                let state = state.lock().unwrap();
                let heads = state.journal.iter().map(|(partition, chain)| Head {
                    partition: *partition,
                    seq: chain.len() as u64,
                    hash: chain.last().unwrap().hash.clone(),
                    cut: None,
                });
                Ok(GetHeadsResponse {
                    node_id: state.id,
                    heads: heads.collect(),
                    // Like an older release, so that the export must ask for the status.
                    cluster: String::new(),
                    ..GetHeadsResponse::default()
                })
            })
            .on_stream("/tidemill.v1.ExecutionService/WatchExecution", watch)
            .on_stream("/tidemill.v1.JournalService/ReadJournal", read);
        Self {
            token: Arc::clone(&methods.token),
            server: Server::start(methods),
            state,
        }
    }

    pub fn endpoint(&self) -> String {
        self.server.endpoint()
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Returns this node as a member of a cluster.
    pub fn member(&self) -> Member {
        Member {
            id: self.state().id,
            grpc: self.server.address.to_string(),
            voter: true,
            reachable: true,
            ..Member::default()
        }
    }
}

type Answers<T> = Result<tokio_stream::Iter<std::vec::IntoIter<Result<T, Status>>>, Status>;

async fn watch(
    _: Shared,
    requests: Streaming<WatchExecutionRequest>,
) -> Answers<WatchExecutionResponse> {
    if only(requests).await?.execution_id == "exe_quiet" {
        return std::future::pending().await;
    }
    let step = |number, node: &str, state: StepState| Step {
        number,
        node: node.to_owned(),
        state: state as i32,
        attempt: 1,
        ..Step::default()
    };
    let dead = Step {
        attempt: 3,
        error: Some(StepError {
            code: "HTTP_500".to_owned(),
            message: "no".to_owned(),
            ..StepError::default()
        }),
        ..step(1, "push", StepState::Dead)
    };
    let change = |state, steps| {
        let execution = Some(run(state));
        Ok(WatchExecutionResponse {
            execution,
            steps,
            known_revision: 0,
        })
    };
    let running = vec![step(0, "fetch", StepState::Running)];
    let ended = vec![step(0, "fetch", StepState::Succeeded), dead];
    Ok(tokio_stream::iter(vec![
        change(ExecutionState::Running, running),
        change(ExecutionState::Failed, ended),
    ]))
}

async fn read(
    state: Shared,
    requests: Streaming<ReadJournalRequest>,
) -> Answers<ReadJournalResponse> {
    let request = only(requests).await?;
    let from = request.from_seq.max(1) as usize - 1;
    let limit = match request.limit {
        0 => usize::MAX,
        limit => limit as usize,
    };
    let entries = state.lock().unwrap().journal[&request.partition].clone();
    let entries: Vec<_> = entries.into_iter().skip(from).take(limit).collect();
    // Send two entries per message, so that there are several messages.
    let answers = entries.chunks(2).map(|entries| {
        let entries = entries.to_vec();
        Ok(ReadJournalResponse {
            entries,
            next_seq: 0,
        })
    });
    Ok(tokio_stream::iter(answers.collect::<Vec<_>>()))
}

fn run(state: ExecutionState) -> Execution {
    Execution {
        id: "exe_1".to_owned(),
        flow_id: "flw_1".to_owned(),
        flow_version: 1,
        state: state as i32,
        steps: 2,
        ..Execution::default()
    }
}

/// Returns a valid chain of records that name `worker`.
pub fn chain(partition: u32, count: u64, worker: &str) -> Vec<JournalEntry> {
    let mut hash = [0; 32];
    let entry = |seq| {
        let record = JournalRecord {
            seq,
            at_us: 1_795_229_999_000_000 + seq as i64,
            partition,
            kind: "step.succeeded".to_owned(),
            actor: format!("worker:{worker}"),
            ..JournalRecord::default()
        }
        .encode_to_vec();
        hash = next_hash(&hash, &record);
        JournalEntry {
            record: record.into(),
            hash: hash.to_vec().into(),
            ..JournalEntry::default()
        }
    };
    (1..=count).map(entry).collect()
}
