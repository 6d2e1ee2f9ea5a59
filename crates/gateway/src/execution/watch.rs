//! `WatchExecution`: sends the current state of an execution, then every change until it has ended.
//!
//! The partition's leader records which steps each batch changes, so only those steps are read and sent. If the client
//! reads slowly, several changes share a message. If it knows an earlier state, the leader reads all steps once, and
//! sends those with a later revision.

use std::{collections::BTreeSet, pin::Pin};

use bytes::Bytes;
use tidemill_core::{Partition, Rows};
use tidemill_leader::peer::with_scope;
use tidemill_leader::{
    actor::{AskError, PartitionHandle},
    checks::{CheckResult, Checks},
    route::CallKind,
    rows::get,
    scoped::OwnRows,
    status::status,
    turns::{Party, no_place},
};
use tidemill_proto::{
    stream::{self, Inbound},
    v1::{WatchExecutionRequest, WatchExecutionResponse},
};
use tidemill_rows::table::step_key;
use tidemill_shares::Shares;
use tidemill_steps::work::Changes;
use tidemill_types::{ExecutionId, Scope, StepId, limits::ANSWER_BYTES_MAX};
use tokio_stream::Stream;
use tonic::Status;

use super::read;
use crate::{Caller, Leader, data_permission::hide_data, unread};

pub const WATCH_PATH: &str = "/tidemill.v1.ExecutionService/WatchExecution";
/// Maximum number of messages that wait for a slow client. With more, the client would only receive older states.
const QUEUE: usize = 2;
/// Maximum number of steps in a message.
/// A step with its attempts has at most 90 KiB, so a message stays below 4 MiB, the default limit of gRPC clients.
const STEPS_PER_MESSAGE: usize = 40;
/// The memory that the number of a step needs in a set.
const NUMBER_BYTES: usize = 12;

type Watching = Pin<Box<dyn Stream<Item = Result<WatchExecutionResponse, Status>> + Send>>;

pub async fn watch(
    caller: Caller,
    request: Inbound<WatchExecutionRequest>,
) -> Result<Watching, Status> {
    let request = request.only().await?;
    let node = &caller.gateway.node;
    let (home, id) = Checks::execution(&request.execution_id, node)?;
    let known = request.from_revision;
    let local = |home| local(caller.clone(), home, id, known);
    let remote = |channel| {
        let request = with_scope(&caller.scope, request.clone());
        async move {
            let changes = stream::send(channel, WATCH_PATH, request, ANSWER_BYTES_MAX).await?;
            Ok(Box::pin(changes) as Watching)
        }
    };
    node.on_leader(caller.origin, CallKind::Watch, home, local, remote)
        .await
}

async fn local(
    caller: Caller,
    home: PartitionHandle<Partition>,
    id: ExecutionId,
    known: u64,
) -> CheckResult<Watching> {
    // Read the execution before the stream begins, so that an unknown one is a normal error and not a broken stream.
    let rows = Leader::new(&caller, home.clone()).read().await?;
    rows.execution(id)?;
    let (sender, receiver) = unread::channel(&caller.gateway.paused_answers, &caller.scope, QUEUE);
    tidemill_leader::processor::spawn(async move {
        let leader = Leader::new(&caller, home);
        let ended = tokio::select! {
            ended = send_changes(&leader, id, known, &sender) => ended,
            () = sender.closed() => return,
            () = caller.gateway.node.shutdown.cancelled() => {
                Err(AskError::Unavailable("the node is shutting down".into()))
            }
        };
        if let Err(error) = ended {
            sender.fail(status(error)).await;
        }
    });
    Ok(Box::pin(receiver))
}

/// Sends everything that has changed since the revision `known`.
async fn send_changes(
    leader: &Leader<'_, Partition>,
    id: ExecutionId,
    mut known: u64,
    sender: &unread::Sender<WatchExecutionResponse>,
) -> CheckResult<()> {
    let gateway = leader.gateway;
    let _place = leader.place_to_wait()?;
    let sink = gateway.node.effects.of(id.partition());
    let sink = sink.ok_or_else(|| AskError::Unavailable("the partition is not open".into()))?;
    let watch = sink.watch(id).ok_or_else(no_place)?;
    let mut unsent = Changes {
        all: true,
        ..Changes::default()
    };
    loop {
        unsent.add(&watch.take());
        // This read needs no barrier: `local` has already made one,
        // and this node applies a change before it records it for watches.
        let mut rows = leader.read_on()?;
        let (execution, own) = rows.execution(id)?;
        let has_ended = execution.state.is_ended();
        // The rows can be newer than the recorded changes.
        // The last message must contain all changes, so wait until the end of the execution is recorded too.
        if !has_ended || unsent.all || unsent.has_ended {
            let (flow, version) = (execution.flow, execution.version);
            let execution = read::execution(leader.scope, id, execution);
            let changes = std::mem::take(&mut unsent);
            let bytes = NUMBER_BYTES * changes.steps.len();
            let _numbers = unread::hold(&gateway.paused_answers, leader.scope, bytes)?;
            let mut steps = if changes.all && execution.revision <= known {
                // The client knows this state already.
                Steps::Some(BTreeSet::new())
            } else {
                Steps::new(changes, known)
            };
            let mut part = next_part(leader, &mut steps, &own, id).await?;
            let mut next = next_part(leader, &mut steps, &own, id).await?;
            let mut names = gateway.nodes.of(&own, flow, version)?;
            loop {
                // Release the rows before sending: a slow client must not delay the removal of old rows.
                drop(rows);
                let mut shown = Vec::with_capacity(part.steps.len());
                for (number, value) in part.steps {
                    let mut step = read::step(number, read::step_row(value)?, &names)?;
                    let progress = sink.progress(StepId {
                        execution: id,
                        step: number,
                    });
                    step.progress = progress.unwrap_or_default();
                    shown.push(step);
                }
                // Only the message and the next part may wait for the client: they are counted.
                drop(names);
                drop(part.held);
                hide_data(leader.scope, &execution.environment, &mut shown);
                let is_last = next.steps.is_empty();
                let message = WatchExecutionResponse {
                    execution: Some(execution.clone()),
                    steps: shown,
                    known_revision: if is_last { execution.revision } else { known },
                };
                if !sender.send(message).await? {
                    return Ok(());
                }
                if is_last {
                    break;
                }
                rows = leader.read_on()?;
                let own = match rows.execution(id) {
                    Ok((_, own)) => own,
                    // The execution was removed in the meantime.
                    Err(AskError::Rejected(_)) => break,
                    Err(error) => return Err(error),
                };
                part = next;
                next = next_part(leader, &mut steps, &own, id).await?;
                names = gateway.nodes.of(&own, flow, version)?;
            }
            if has_ended {
                return Ok(());
            }
            known = execution.revision;
        }
        watch.changed().await;
    }
}

/// The steps that are still to be sent.
enum Steps {
    /// All steps with a later revision than `known`, beginning with the number `from`.
    Since { from: u32, known: u64 },
    /// Only the steps with these numbers.
    Some(BTreeSet<u32>),
}

/// The rows of the steps for one message. They may wait for a turn or for the client, so their memory counts.
struct Part {
    steps: Vec<(u32, Bytes)>,
    held: unread::Held,
}

impl Part {
    fn new(memory: &Shares<Party>, scope: &Scope, steps: Vec<(u32, Bytes)>) -> CheckResult<Self> {
        let bytes = steps.iter().map(|(_, value)| value.len()).sum();
        let held = unread::hold(memory, scope, bytes)?;
        Ok(Self { steps, held })
    }
}

/// Reads the steps for the next message. A search through all steps takes a while, so it counts as a list.
async fn next_part(
    leader: &Leader<'_, Partition>,
    steps: &mut Steps,
    rows: &OwnRows<'_>,
    id: ExecutionId,
) -> CheckResult<Part> {
    let found = match steps {
        Steps::Since { .. } => leader.list(|| steps.next_part(rows, id)).await?,
        Steps::Some(_) => steps.next_part(rows, id)?,
    };
    Part::new(&leader.gateway.paused_answers, leader.scope, found)
}

impl Steps {
    fn new(changes: Changes, known: u64) -> Self {
        if changes.all {
            Self::Since { from: 0, known }
        } else {
            Self::Some(changes.steps)
        }
    }

    /// Reads the steps for the next message. Returns none if all steps are sent.
    fn next_part(&mut self, rows: &dyn Rows, id: ExecutionId) -> CheckResult<Vec<(u32, Bytes)>> {
        match self {
            Self::Since { from, known: 0 } => {
                let part = read::stored_steps(rows, id, *from, STEPS_PER_MESSAGE)?;
                if let Some((last, _)) = part.last() {
                    *from = last + 1;
                }
                Ok(part)
            }
            Self::Since { from, known } => {
                let mut changed = Vec::new();
                loop {
                    let part = read::stored_steps(rows, id, *from, read::STEPS_PER_SCAN)?;
                    if part.is_empty() {
                        return Ok(changed);
                    }
                    for (number, value) in part {
                        *from = number + 1;
                        if read::step_row(value.clone())?.revision > *known {
                            changed.push((number, value));
                        }
                        if changed.len() == STEPS_PER_MESSAGE {
                            return Ok(changed);
                        }
                    }
                }
            }
            Self::Some(numbers) => {
                let mut part = Vec::new();
                while part.len() < STEPS_PER_MESSAGE
                    && let Some(step) = numbers.pop_first()
                {
                    let key = step_key(StepId {
                        execution: id,
                        step,
                    });
                    part.extend(get(rows, &key)?.map(|value| (step, value)));
                }
                Ok(part)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tidemill_core::{RowsError, memory::MemoryRows};
    use tidemill_rows::{Key, Mutation, Stored as _, table::StepRow};
    use tidemill_types::{
        PartitionId,
        limits::{EXECUTION_STEPS_MAX, PAGE_BYTES_MAX},
    };

    use super::*;

    /// Rows that count how many of them a test reads.
    struct Counted {
        rows: MemoryRows,
        read: Cell<usize>,
    }

    impl Rows for Counted {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowsError> {
            self.read.set(self.read.get() + 1);
            self.rows.get(key)
        }

        fn scan(
            &self,
            from: &[u8],
            to: &[u8],
            limit: usize,
            reverse: bool,
        ) -> Result<Vec<(Key, Bytes)>, RowsError> {
            assert!(limit * 90 * 1024 <= PAGE_BYTES_MAX, "{limit} large steps");
            let found = self.rows.scan(from, to, limit, reverse)?;
            self.read.set(self.read.get() + found.len());
            Ok(found)
        }
    }

    #[test]
    fn watch_reads_only_changed_steps() {
        let execution = ExecutionId::new(0, PartitionId(1), 1);
        let put = |step| Mutation::Put {
            key: step_key(StepId { execution, step }),
            value: StepRow {
                revision: u64::from(step) + 1,
                ..StepRow::default()
            }
            .to_bytes(),
        };
        let mut rows = MemoryRows::default();
        rows.apply(&(0..EXECUTION_STEPS_MAX).map(put).collect::<Vec<_>>());
        let rows = Counted {
            rows,
            read: Cell::new(0),
        };
        let sent = |changes, known| {
            let mut steps = Steps::new(changes, known);
            let mut sent = Vec::new();
            loop {
                let part = steps.next_part(&rows, execution).expect("rows");
                assert!(part.len() <= STEPS_PER_MESSAGE);
                if part.is_empty() {
                    return sent;
                }
                sent.extend(part.into_iter().map(|(number, _)| number));
            }
        };
        let some = Changes {
            steps: [7, 70_000].into(),
            ..Changes::default()
        };
        assert_eq!(sent(some, 0), [7, 70_000]);
        assert_eq!(rows.read.get(), 2);
        let all = Changes {
            all: true,
            ..Changes::default()
        };
        assert!(sent(all.clone(), 0).into_iter().eq(0..EXECUTION_STEPS_MAX));
        let known = u64::from(EXECUTION_STEPS_MAX) - 50;
        let later = EXECUTION_STEPS_MAX - 50..EXECUTION_STEPS_MAX;
        assert!(sent(all, known).into_iter().eq(later));
    }

    #[test]
    fn steps_that_are_read_ahead_count_as_memory() {
        let memory = tidemill_leader::turns::places(1_000_000);
        let large = Bytes::from(vec![0; 100_000]);
        let read = || Part::new(&memory, &Scope::open(), vec![(0, large.clone())]);
        let parts: Vec<_> = (0..11).map(|_| read()).collect();
        assert!(parts[0].is_ok() && parts[10].is_err());
        drop(parts);
        assert!(read().is_ok());
    }
}
