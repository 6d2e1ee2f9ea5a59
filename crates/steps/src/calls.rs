//! Carries the messages about calls of sub-flows to the leaders of their partitions, and finds the flows that steps name.
//!
//! A partition sends each message again until it is answered. So this code drops what it cannot deliver soon, and must not
//! decide anything about a call.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemill_core::command::PartitionCommand;
use tidemill_leader::{
    checks::{CheckResult, invalid},
    peer::PeerCall,
    route::CallKind,
    scoped::Scoped,
};
use tidemill_proto::peer::v1::{DeliverCallsRequest, DeliverCallsResponse};
use tidemill_rows::{Stored as _, table::CallMessage};
use tidemill_types::{PartitionId, Scope};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tonic::Status;

use crate::{Node, activator::HOLD_MAX};

/// A packet ends with the message that makes it larger than this.
const PACKET_BYTES: usize = 256 * 1024;
/// Maximum time for delivering a packet, and maximum age of a message. Its sender repeats it sooner.
const PATIENCE: Duration = Duration::from_secs(2);

/// An account that cannot exist, because its name has a space.
const NOBODY: &str = "user:no body";

/// The messages that the leaders on this node have sent, by the partition that must get them.
#[derive(Default)]
pub struct Courier {
    queues: HashMap<PartitionId, Queue>,
    /// The number of the backup for which no message may leave, and until when.
    held: Mutex<Option<(u64, Instant)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Queue {
    messages: Mutex<Vec<(Instant, CallMessage)>>,
    added: Notify,
}

impl Courier {
    /// Creates a queue for each partition. The catalog is one of them.
    #[must_use]
    pub fn new(partitions: impl Iterator<Item = PartitionId>) -> Self {
        Self {
            queues: partitions.map(|to| (to, Queue::default())).collect(),
            held: Mutex::default(),
        }
    }

    /// Drops all further messages for at most [`HOLD_MAX`]. Their partitions send them again.
    pub(crate) fn hold(&self, number: u64) {
        *lock(&self.held) = Some((number, Instant::now() + HOLD_MAX));
    }

    /// Ends the hold with this number.
    pub(crate) fn release(&self, number: u64) {
        lock(&self.held).take_if(|(held, _)| *held == number);
    }

    /// Adds a message to its queue. The windows of the senders and [`PATIENCE`] limit the size of the queues.
    pub(crate) fn send(&self, message: CallMessage) {
        if lock(&self.held).is_some_and(|(_, until)| Instant::now() < until) {
            return;
        }
        if let Some(queue) = self.queues.get(&message.to()) {
            lock(&queue.messages).push((Instant::now(), message));
            queue.added.notify_one();
        }
    }
}

/// Starts a task for each partition, so that one without a leader delays no other.
pub fn spawn(node: &Arc<Node>) {
    for to in node.effects.courier.queues.keys().copied() {
        let stop = node.shutdown.clone();
        tokio::spawn(stop.run_until_cancelled_owned(run(Arc::clone(node), to)));
    }
}

async fn run(node: Arc<Node>, to: PartitionId) {
    let courier = &node.effects.courier;
    let queue = &courier.queues[&to];
    loop {
        queue.added.notified().await;
        let messages = std::mem::take(&mut *lock(&queue.messages));
        let mut messages = messages
            .into_iter()
            .filter(|(at, _)| at.elapsed() < PATIENCE);
        loop {
            let (mut packet, mut bytes) = (Vec::new(), 0);
            while bytes < PACKET_BYTES
                && let Some((_, message)) = messages.next()
            {
                bytes += message.bytes();
                packet.push(message);
            }
            if packet.is_empty() {
                break;
            }
            match timeout(PATIENCE, deliver(&node, to, &packet)).await {
                Ok(Ok(answers)) => answers.into_iter().for_each(|answer| courier.send(answer)),
                Ok(Err(error)) => tracing::debug!(partition = %to, %error, "calls not delivered"),
                Err(_) => tracing::debug!(partition = %to, "calls not delivered in time"),
            }
        }
    }
}

/// Brings messages to the leader of their partition. Returns the answers of the catalog.
async fn deliver(
    node: &Arc<Node>,
    to: PartitionId,
    packet: &[CallMessage],
) -> Result<Vec<CallMessage>, Status> {
    let request = DeliverCallsRequest {
        partition: to.0.into(),
        messages: packet.iter().map(CallMessage::to_bytes).collect(),
    };
    let answer = match node.partition(to) {
        Some(partition) => request.ask_leader(node, partition, None).await,
        None => request.ask_catalog(node).await,
    };
    Ok(decode(answer?.answers)?)
}

impl PeerCall<Node> for DeliverCallsRequest {
    /// An unknown outcome is as good as any other failure.
    const KIND: CallKind = CallKind::Read;

    async fn serve(self, node: &Arc<Node>, _: Option<&Scope>) -> CheckResult<DeliverCallsResponse> {
        let packet = decode(self.messages)?;
        let mut answers = Vec::new();
        if self.partition == u32::from(PartitionId::CATALOG.0) {
            answers = find_flows(node, &packet).await?;
        } else {
            // These partitions send their answers as requests of their own.
            let partition = node.named_partition(self.partition)?;
            for message in packet {
                partition.offer(PartitionCommand::Call(Box::new(message)))?;
            }
        }
        let answers = answers.iter().map(CallMessage::to_bytes).collect();
        Ok(DeliverCallsResponse { answers })
    }
}

fn decode(messages: Vec<bytes::Bytes>) -> CheckResult<Vec<CallMessage>> {
    let messages = messages.into_iter().map(CallMessage::from_bytes);
    let messages: Result<_, _> = messages.collect();
    messages.map_err(|error| invalid("messages", error.to_string()))
}

/// Answers the messages that ask for a flow by its name. Works only on the leader of the catalog.
async fn find_flows(node: &Node, packet: &[CallMessage]) -> CheckResult<Vec<CallMessage>> {
    let catalog = node.catalog.system();
    // A flow that was started a moment ago must be found.
    catalog.read().await?;
    let accounts = node.access.table();
    let find = |message: &CallMessage| {
        let mut scope = Scope {
            tenant: message.tenant,
            ..Scope::open()
        };
        let is_newer = |account: &str| {
            let started_at = message.started_at;
            started_at.is_some_and(|at| accounts.is_newer(message.tenant, account, at))
        };
        let co_starters = &message.co_starters;
        let is_gone = is_newer(&message.account) || co_starters.iter().any(|name| is_newer(name));
        if !message.account.is_empty() && !is_gone {
            scope.actor = message.account.clone();
        } else if node.access.needs_token() {
            // The caller was started by a deleted account, or before there were accounts, so it owns nothing.
            scope.actor = NOBODY.into();
        }
        let found = Scoped::new(catalog.stale(), &scope).named_flow(&message.name);
        // If the row of one flow is damaged, only its callers wait.
        let flow = found
            .ok()?
            .filter(|found| found.row.owners.admit_all(co_starters))
            .and_then(|found| found.row.deployment_in(found.flow, &message.environment));
        Some(message.found(flow))
    };
    Ok(packet.iter().filter_map(find).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_message_leaves_until_the_backup_releases_its_hold_or_is_late() {
        let to = CallMessage::default().to();
        let courier = Courier::new([to].into_iter());
        let leaves = || {
            courier.send(CallMessage::default());
            lock(&courier.queues[&to].messages).pop().is_some()
        };
        courier.hold(2);
        courier.release(1);
        assert!(!leaves());
        courier.release(2);
        assert!(leaves());
        courier.hold(3);
        tokio::time::advance(HOLD_MAX).await;
        assert!(leaves());
    }
}
