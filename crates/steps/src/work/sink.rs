//! Receives the effects of a partition, and passes them to the streams of gateways and to calls that watch executions.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_core::command::{CompletionStatus, PartitionEffect, SessionKey, TaskGrant};
use tidemill_leader::actor::{AskError, EffectSink};
use tidemill_node::telemetry::admit_flow_log;
use tidemill_types::{ExecutionId, PartitionId, StepId, TaskId, limits::GATEWAY_QUEUE_MAX};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

use super::{
    changes::{Changes, ExecutionWatch, ExecutionWatchers},
    ends::{ExpectedEnd, ExpectedEnds},
    progress::Progress,
};
use crate::calls::Courier;

/// How long a new stream of a gateway waits for this node's epoch to begin.
const EPOCH_WAIT: Duration = Duration::from_secs(5);

/// An event for one session of a gateway.
#[derive(Debug)]
pub(super) enum GatewayEvent {
    Task(Box<TaskGrant>),
    Result {
        session: u64,
        task: TaskId,
        status: CompletionStatus,
    },
    LostLease {
        session: u64,
        task: TaskId,
    },
    Superseded(u64),
}

#[derive(Default)]
struct State {
    gateways: HashMap<u64, mpsc::Sender<GatewayEvent>>,
    progress: Progress,
}

/// The effect sink for a partition's actor.
pub struct PartitionSink {
    partition: PartitionId,
    state: Mutex<State>,
    leading: watch::Sender<bool>,
    watchers: ExecutionWatchers,
    /// Calls that wait for the end of an execution. They are not woken for every step.
    ends: ExecutionWatchers,
    /// Callers that have started an execution and get its result directly.
    expected: Arc<ExpectedEnds>,
    courier: Arc<Courier>,
}

impl PartitionSink {
    /// Creates the sink of a partition.
    #[must_use]
    pub fn new(partition: PartitionId, courier: Arc<Courier>) -> Self {
        Self {
            courier,
            partition,
            state: Mutex::default(),
            leading: watch::Sender::new(false),
            watchers: ExecutionWatchers::default(),
            ends: ExecutionWatchers::default(),
            expected: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Collects the changes of an execution from now on. Returns `None` if too many calls are watching.
    pub fn watch(&self, execution: ExecutionId) -> Option<ExecutionWatch> {
        self.watchers.watch(execution)
    }

    /// Watches for the end of an execution. Returns `None` if too many calls are waiting.
    pub fn watch_end(&self, execution: ExecutionId) -> Option<ExecutionWatch> {
        self.ends.watch(execution)
    }

    /// Registers a caller for the result of the execution that it is going to start. `entropy` will be part of the
    /// execution's id. Returns `None` if too many callers are waiting.
    pub fn expect_end(&self, entropy: u64) -> Option<ExpectedEnd> {
        self.expected.expect(entropy)
    }

    /// Returns the latest progress that the step's worker has reported.
    pub fn progress(&self, step: StepId) -> Option<String> {
        self.lock().progress.get(step).cloned()
    }

    pub(super) fn set_progress(&self, step: StepId, text: String) {
        self.lock().progress.set(step, text);
        let changes = Changes {
            has_progress: true,
            steps: [step.step].into(),
            ..Changes::default()
        };
        self.watchers.notify(step.execution, &changes);
    }

    /// Wakes all waiting calls after a change of leader, so that they look for the new one.
    fn wake_all(&self) {
        self.watchers.notify_all();
        self.ends.notify_all();
        self.expected.forget_all();
    }

    /// Waits for this node's epoch to begin, then registers a stream of a gateway. The stream ends with the epoch.
    pub(super) async fn attach(
        &self,
        gateway: u64,
    ) -> Result<mpsc::Receiver<GatewayEvent>, AskError> {
        let mut leading = self.leading.subscribe();
        // The result locks `leading`, so it must be dropped before `state` is locked: the actor locks them in the other order.
        let begins = timeout(EPOCH_WAIT, leading.wait_for(|leading| *leading));
        if begins.await.is_err() {
            return Err(AskError::NotLeader { leader: None });
        }
        let (sender, receiver) = mpsc::channel(GATEWAY_QUEUE_MAX);
        let mut state = self.lock();
        // Check again under the lock, because the epoch may just have ended. A stream that is registered later would
        // never end.
        if !*self.leading.borrow() {
            return Err(AskError::NotLeader { leader: None });
        }
        state.gateways.insert(gateway, sender);
        Ok(receiver)
    }

    pub(super) fn detach(&self, gateway: u64) {
        self.lock().gateways.remove(&gateway);
    }

    /// Notifies a session that it has lost the lease that it wanted to renew.
    pub(super) fn lease_lost(&self, SessionKey { gateway, session }: SessionKey, task: TaskId) {
        let event = GatewayEvent::LostLease { session, task };
        self.lock().send(self.partition, gateway, event);
    }
}

impl State {
    fn send(&mut self, partition: PartitionId, gateway: u64, event: GatewayEvent) {
        let Some(sender) = self.gateways.get(&gateway) else {
            // The gateway has disconnected. Its leases will expire.
            return;
        };
        if sender.try_send(event).is_err() {
            // The gateway reads too slowly, or has disconnected. Its stream ends, and it connects again when it can.
            tracing::warn!(%partition, gateway, "disconnecting a gateway that reads too slowly");
            self.gateways.remove(&gateway);
        }
    }
}

impl EffectSink<PartitionEffect> for PartitionSink {
    fn deliver(&self, effects: Vec<PartitionEffect>) {
        let mut changed = Vec::new();
        let mut ended_executions = Vec::new();
        let mut state = self.lock();
        for effect in effects {
            match effect {
                PartitionEffect::Grant(grant) => {
                    let gateway = grant.session.gateway;
                    state.send(self.partition, gateway, GatewayEvent::Task(grant));
                }
                PartitionEffect::Completed {
                    session: SessionKey { gateway, session },
                    task,
                    status,
                } => {
                    state.progress.remove(task.step);
                    let event = GatewayEvent::Result {
                        session,
                        task,
                        status,
                    };
                    state.send(self.partition, gateway, event);
                }
                PartitionEffect::LeaseExpired { task, session }
                | PartitionEffect::LeaseCancelled { task, session } => {
                    state.progress.remove(task.step);
                    if let Some(SessionKey { gateway, session }) = session {
                        let event = GatewayEvent::LostLease { session, task };
                        state.send(self.partition, gateway, event);
                    }
                }
                PartitionEffect::LeaseFreed { task } => state.progress.remove(task.step),
                PartitionEffect::SessionSuperseded {
                    session: SessionKey { gateway, session },
                } => {
                    let event = GatewayEvent::Superseded(session);
                    state.send(self.partition, gateway, event);
                }
                PartitionEffect::Changed {
                    execution,
                    state,
                    steps,
                } => {
                    let changes = Changes {
                        has_ended: state.is_ended(),
                        steps,
                        ..Changes::default()
                    };
                    changed.push((execution, changes));
                }
                PartitionEffect::Call(message) => self.courier.send(*message),
                PartitionEffect::Ended(ended) => ended_executions.push(ended),
                PartitionEffect::EndUntold { execution } => {
                    self.expected.forget(execution);
                }
                PartitionEffect::Failed { .. } | PartitionEffect::OccurrenceDecided { .. } => {
                    // Only the metrics need them.
                }
                PartitionEffect::RowsContradict { step } => {
                    tracing::error!(
                        partition = %self.partition,
                        execution_id = %step.execution,
                        step_id = step.step,
                        "stored rows of a step are missing or contradict each other: start its execution again, and report this bug"
                    );
                }
                PartitionEffect::SetAside { culprit, reason } => {
                    tracing::error!(
                        partition = %self.partition,
                        %culprit,
                        reason,
                        "this work is set aside, because Tidemill has failed on it; everything else continues: report this bug, and see docs/operations.md, \"Work that is set aside\""
                    );
                }
                PartitionEffect::Log {
                    step,
                    node,
                    tier,
                    text,
                } => {
                    if !admit_flow_log(tier, &text) {
                        continue;
                    }
                    tracing::info!(
                        target: "tidemill::flow",
                        partition = %self.partition,
                        execution_id = %step.execution,
                        step_id = step.step,
                        node = %node,
                        text,
                        "flow log"
                    );
                }
            }
        }
        drop(state);
        self.expected.notify(ended_executions);
        for (execution, changes) in changed {
            self.watchers.notify(execution, &changes);
            if changes.has_ended {
                self.ends.notify(execution, &changes);
            }
        }
    }

    fn epoch_ended(&self) {
        let mut state = self.lock();
        self.leading.send_replace(false);
        state.gateways.clear();
        state.progress.clear();
        drop(state);
        self.wake_all();
    }

    fn epoch_began(&self) {
        let mut state = self.lock();
        // The new leader knows nothing about sessions from earlier streams, so these streams end.
        state.gateways.clear();
        self.leading.send_replace(true);
        drop(state);
        self.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use tidemill_rows::table::ExecutionState;

    use super::*;

    fn result(gateway: u64) -> PartitionEffect {
        PartitionEffect::Completed {
            session: SessionKey {
                gateway,
                session: 7,
            },
            task: TaskId::default(),
            status: CompletionStatus::Accepted,
        }
    }

    #[tokio::test]
    async fn effects_reach_the_gateway_of_their_session() {
        let sink = PartitionSink::new(PartitionId(1), Arc::default());
        sink.epoch_began();
        let mut events = sink.attach(1).await.expect("leads");
        let mut others = sink.attach(2).await.expect("leads");
        sink.deliver(vec![result(1), result(99)]);
        let event = events.recv().await;
        assert!(matches!(
            event,
            Some(GatewayEvent::Result { session: 7, .. })
        ));
        sink.detach(2);
        assert!(others.recv().await.is_none());
    }

    #[tokio::test]
    async fn slow_gateway_is_disconnected_and_blocks_nobody() {
        let sink = PartitionSink::new(PartitionId(1), Arc::default());
        sink.epoch_began();
        let mut events = sink.attach(1).await.expect("leads");
        sink.deliver((0..=GATEWAY_QUEUE_MAX).map(|_| result(1)).collect());
        let mut taken = 0;
        while events.recv().await.is_some() {
            taken += 1;
        }
        assert_eq!(taken, GATEWAY_QUEUE_MAX);
    }

    #[tokio::test]
    async fn streams_end_with_the_epoch() {
        let sink = PartitionSink::new(PartitionId(1), Arc::default());
        sink.epoch_began();
        let mut events = sink.attach(1).await.expect("leads");
        let watch = sink.watch(ExecutionId::default()).expect("room");
        sink.epoch_ended();
        assert!(events.recv().await.is_none());
        watch.changed().await;
        assert!(watch.take().all, "the call must read all steps again");
    }

    #[tokio::test]
    async fn call_that_waits_for_the_end_is_not_woken_earlier() {
        let sink = PartitionSink::new(PartitionId(1), Arc::default());
        sink.epoch_began();
        let execution = ExecutionId::default();
        let any = sink.watch(execution).expect("room");
        let end = sink.watch_end(execution).expect("room");
        let changed = |state| PartitionEffect::Changed {
            execution,
            state,
            steps: [3].into(),
        };
        sink.deliver(vec![changed(ExecutionState::Running)]);
        any.changed().await;
        let changes = any.take();
        assert!(changes.steps == [3].into() && !changes.has_ended);
        assert_eq!(end.take(), Changes::default());
        sink.deliver(vec![changed(ExecutionState::Succeeded)]);
        end.changed().await;
        end.take();
        sink.epoch_ended();
        end.changed().await;
    }

    #[tokio::test]
    async fn early_gateway_waits_for_the_epoch() {
        let sink = PartitionSink::new(PartitionId(1), Arc::default());
        let (attached, ()) = tokio::join!(sink.attach(1), async { sink.epoch_began() });
        attached.expect("leads");
    }

    #[test]
    fn gateway_that_attaches_does_not_block_the_end_of_an_epoch() {
        let sink = PartitionSink::new(PartitionId(1), Arc::default());
        sink.epoch_began();
        std::thread::scope(|scope| {
            let gateway = scope.spawn(|| {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = runtime.enable_time().build().expect("a runtime");
                for _ in 0..20_000 {
                    drop(runtime.block_on(sink.attach(1)));
                }
            });
            while !gateway.is_finished() {
                sink.epoch_ended();
                sink.epoch_began();
            }
        });
    }
}
