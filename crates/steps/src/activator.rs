//! Arms and disarms flows in their home partitions, and notifies these about new owners. The catalog's leader sends each
//! change until the home partition has answered.
//!
//! Both sides are idempotent, so a change can be sent again at any time. If a start gets no answer, a deadline in the
//! catalog ends it. This module must not decide whether a flow may start, because the home partition does. It must not
//! continue after the epoch has ended.

mod due;
mod hold;
mod repair;
mod sink;
mod watchers;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use tidemill_core::{Rows, command::CatalogCommand};
use tidemill_leader::{
    actor::AskError,
    peer::PeerCall,
    rows::{get, stored},
    status::code_of,
};
use tidemill_proto::peer::v1::{
    self, ArmRequest, ChangeOwnersRequest, DisarmRequest, ForgetRequest,
};
use tidemill_rows::table::{
    DeploymentRow, FlowDeletionRow, FlowOwners, FlowRow, FlowStatus, FlowVersionRow,
    deployment_key, flow_deletion_key, flow_key, flow_version_key, owners_change_key,
};
use tidemill_types::{FlowId, TenantId, environment::qualified};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tonic::{Code, Status};

use self::due::Due;
pub use self::hold::HOLD_MAX;
pub use self::sink::CatalogSink;
use crate::Node;

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// For this time, ignore the answer that no worker serves the flow. After a change of leader, the gateways must first
/// report their workers to the new leader.
const SERVED_WAIT: Duration = Duration::from_secs(3);
const SERVED_PAUSE: Duration = Duration::from_millis(200);

/// Starts the task that arms and disarms flows while this node leads the catalog. After a start from copies of disks, or from a
/// backup that may be a rescued one, it also repairs the partitions that this node leads.
pub fn spawn(node: Arc<Node>) {
    let stop = node.shutdown.clone();
    if node.config.accept_old_copies.is_some() || node.replica.was_restored() {
        let repair = repair::run(Arc::clone(&node));
        tokio::spawn(stop.clone().run_until_cancelled_owned(repair));
    }
    tokio::spawn(stop.run_until_cancelled_owned(run(node)));
}

async fn run(node: Arc<Node>) {
    let sink = Arc::clone(&node.effects.catalog);
    let mut epoch = None;
    let mut due = Due::default();
    let mut waiting = Waiting::default();
    let mut tasks: JoinSet<Option<Retry>> = JoinSet::new();
    let mut running: HashMap<tokio::task::Id, FlowId> = HashMap::new();
    loop {
        let next_retry = waiting.next();
        tokio::select! {
            (now, flows) = sink.next() => {
                if now != epoch {
                    // Dropping the set aborts the tasks of the previous epoch.
                    (tasks, running, waiting, due) = Default::default();
                    epoch = now;
                }
                due.changes.add(flows);
            }
            Some(ended) = tasks.join_next_with_id() => {
                let (id, retry) = match ended {
                    Ok(ended) => ended,
                    Err(error) => {
                        tracing::error!(%error, "the task that arms or disarms a flow has failed");
                        (error.id(), Some(Retry::after_failure()))
                    }
                };
                if let (Some(flow), Some(retry)) = (running.remove(&id), retry) {
                    waiting.add(flow, retry);
                }
            }
            () = sleep_until(next_retry.unwrap_or_else(Instant::now)), if next_retry.is_some() => {}
        }
        due.retries.add(waiting.due(Instant::now()));
        let busy: HashSet<FlowId> = running.values().copied().collect();
        for flow in due.take_next(busy) {
            let before = waiting.remove(flow);
            let task = tasks.spawn(update_home(Arc::clone(&node), flow, before));
            running.insert(task.id(), flow);
        }
    }
}

/// The next attempt to update the home partition of a flow.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Retry {
    at: Instant,
    /// The delay after the next failure.
    pause: Duration,
    /// The activation that no worker serves, and since when.
    not_served_since: Option<(u64, Instant)>,
}

impl Retry {
    fn now() -> Self {
        Self {
            at: Instant::now(),
            pause: PAUSE_MIN,
            not_served_since: None,
        }
    }

    fn after_failure() -> Self {
        let now = Self::now();
        Self {
            at: now.at + PAUSE_MAX,
            ..now
        }
    }
}

/// Flows that wait for their next attempt. Only a running attempt holds a place, because hundreds of flows may wait for
/// minutes until their executions have ended.
#[derive(Debug, Default)]
struct Waiting {
    retries: HashMap<FlowId, Retry>,
    by_time: BTreeSet<(Instant, FlowId)>,
}

impl Waiting {
    fn add(&mut self, flow: FlowId, retry: Retry) {
        self.remove(flow);
        self.by_time.insert((retry.at, flow));
        self.retries.insert(flow, retry);
    }

    fn remove(&mut self, flow: FlowId) -> Option<Retry> {
        let retry = self.retries.remove(&flow)?;
        self.by_time.remove(&(retry.at, flow));
        Some(retry)
    }

    fn next(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Returns the flows whose next attempt is due. Their retries stay until [`remove`](Self::remove).
    fn due(&mut self, now: Instant) -> Vec<FlowId> {
        let mut due = Vec::new();
        while let Some((_, flow)) = self.by_time.first().filter(|(at, _)| *at <= now).copied() {
            self.by_time.pop_first();
            due.push(flow);
        }
        due
    }
}

/// The answer of the home partition to one attempt.
enum HomeAnswer {
    /// The partition has made the change.
    Done,
    /// The partition has rejected the change for this reason.
    Rejected(String),
    /// No worker serves a component of the flow, as far as the partition knows.
    NotServed(String),
    /// There is no final answer, for this reason. Try again.
    Retry(String),
}

/// Makes one attempt to update the home partition of a flow. Returns the next attempt, or `None` when the catalog has
/// stored the partition's answer, or when this node no longer leads the catalog.
async fn update_home(node: Arc<Node>, flow: FlowId, before: Option<Retry>) -> Option<Retry> {
    let mut retry = before.unwrap_or_else(Retry::now);
    let attempted = {
        let _allowed = node.effects.catalog.hold.update().await;
        attempt(&node, flow, &mut retry.not_served_since).await
    };
    let wait = match attempted {
        Ok(None) | Err(AskError::NotLeader { .. }) => return None,
        Ok(Some(wait)) => wait,
        Err(error) => {
            // A partition without a leader can have thousands of such flows.
            if retry.pause == Retry::now().pause {
                tracing::warn!(flow_id = %flow, %error, "cannot arm or disarm the flow yet, trying again");
            }
            let wait = retry.pause;
            retry.pause = (wait * 2).min(PAUSE_MAX);
            wait
        }
    };
    retry.at = Instant::now() + wait;
    Some(retry)
}

/// Makes one attempt. Returns `None` when nothing is left to do, or else the delay before the next attempt.
async fn attempt(
    node: &Arc<Node>,
    flow: FlowId,
    not_served_since: &mut Option<(u64, Instant)>,
) -> Result<Option<Duration>, AskError> {
    let applied = node.catalog.system().read().await?;
    let Some(deployment) = stored::<DeploymentRow>(&applied, &deployment_key(flow))? else {
        let Some(deleted) = stored::<FlowDeletionRow>(&applied, &flow_deletion_key(flow))? else {
            return Ok(None);
        };
        // The flow has been deleted, so its home partition must delete its rows too.
        return match forget(node, flow, deleted.tenant).await {
            HomeAnswer::Done | HomeAnswer::Rejected(_) | HomeAnswer::NotServed(_) => {
                let forgotten = CatalogCommand::Forgotten { flow };
                node.catalog.ask(forgotten).await.map(|_| None)
            }
            HomeAnswer::Retry(reason) => Err(AskError::Unavailable(reason)),
        };
    };
    let row = flow_of(&applied, flow, &deployment)?;
    let has_new_owners = get(&applied, &owners_change_key(flow))?.is_some();
    let activation = deployment.activation;
    let answer = match deployment.status {
        FlowStatus::Active | FlowStatus::Inactive if has_new_owners => {
            let revision = row.owners.revision;
            match change_owners(node, flow, row, &deployment).await {
                HomeAnswer::Done => CatalogCommand::OwnersKnown { flow, revision },
                HomeAnswer::Rejected(reason)
                | HomeAnswer::NotServed(reason)
                | HomeAnswer::Retry(reason) => return Err(AskError::Unavailable(reason)),
            }
        }
        FlowStatus::Active | FlowStatus::Inactive => return Ok(None),
        FlowStatus::Stopping => match disarm(node, flow, row, &deployment).await {
            HomeAnswer::Done => CatalogCommand::Disarmed { flow, activation },
            // Whatever the answer, the flow still runs. Its status must not become `inactive` yet.
            HomeAnswer::Rejected(reason)
            | HomeAnswer::NotServed(reason)
            | HomeAnswer::Retry(reason) => {
                return Err(AskError::Unavailable(reason));
            }
        },
        FlowStatus::Starting => match arm(node, flow, row, &deployment, &applied).await? {
            HomeAnswer::Done => CatalogCommand::Armed { flow, activation },
            HomeAnswer::Rejected(reason) => CatalogCommand::ArmRefused {
                flow,
                activation,
                reason,
            },
            HomeAnswer::NotServed(reason) => {
                let since = match *not_served_since {
                    Some((of, since)) if of == activation => since,
                    Some(_) | None => Instant::now(),
                };
                *not_served_since = Some((activation, since));
                if since.elapsed() < SERVED_WAIT {
                    return Ok(Some(SERVED_PAUSE));
                }
                CatalogCommand::ArmRefused {
                    flow,
                    activation,
                    reason,
                }
            }
            HomeAnswer::Retry(reason) => return Err(AskError::Unavailable(reason)),
        },
    };
    match node.catalog.ask(answer).await {
        // The home partition needs the new owners too. It must know the flow first.
        Ok(_) if has_new_owners => Ok(Some(Duration::ZERO)),
        Ok(_) => Ok(None),
        // The flow has changed in the meantime, because of its deadline or a stop. Look at it again.
        Err(AskError::Rejected(_)) => Ok(Some(PAUSE_MIN)),
        Err(error) => Err(error),
    }
}

/// Returns the flow of a deployment. It has the name of the deployment, because partitions know only deployments.
fn flow_of(
    catalog: &dyn Rows,
    id: FlowId,
    deployment: &DeploymentRow,
) -> Result<FlowRow, AskError> {
    let mut row: FlowRow = stored(catalog, &flow_key(deployment.flow))?
        .ok_or_else(|| AskError::Corrupt(format!("the flow of {id} is missing")))?;
    row.name = qualified(&row.name, &deployment.environment);
    Ok(row)
}

async fn arm(
    node: &Arc<Node>,
    flow: FlowId,
    row: FlowRow,
    deployment: &DeploymentRow,
    catalog: &(impl Rows + Sync),
) -> Result<HomeAnswer, AskError> {
    let number = deployment.version;
    let version: FlowVersionRow = stored(catalog, &flow_version_key(deployment.flow, number))?
        .ok_or_else(|| AskError::Corrupt(format!("version {number} of {flow} is missing")))?;
    let request = ArmRequest {
        flow_id: flow.to_string(),
        name: row.name,
        version: deployment.version,
        document: version.document,
        content_hash: bytes::Bytes::copy_from_slice(&version.content_hash.0),
        activation: deployment.activation,
        without_workers: deployment.without_workers,
        tenant: row.tenant.0,
        owners: Some(message(&row.owners)),
        started_by: deployment.started_by.to_string(),
        co_starters: deployment.co_starters.clone(),
        environment: deployment.environment.to_string(),
    };
    Ok(change_home(node, flow, request).await)
}

async fn disarm(
    node: &Arc<Node>,
    flow: FlowId,
    row: FlowRow,
    deployment: &DeploymentRow,
) -> HomeAnswer {
    let request = DisarmRequest {
        flow_id: flow.to_string(),
        activation: deployment.activation,
        cancel_running: deployment.cancel_running,
        tenant: row.tenant.0,
        name: row.name,
        owners: Some(message(&row.owners)),
        environment: deployment.environment.to_string(),
    };
    change_home(node, flow, request).await
}

async fn change_owners(
    node: &Arc<Node>,
    flow: FlowId,
    row: FlowRow,
    deployment: &DeploymentRow,
) -> HomeAnswer {
    let request = ChangeOwnersRequest {
        flow_id: flow.to_string(),
        owners: Some(message(&row.owners)),
        tenant: row.tenant.0,
        name: row.name,
        environment: deployment.environment.to_string(),
    };
    change_home(node, flow, request).await
}

fn message(owners: &FlowOwners) -> v1::FlowOwners {
    v1::FlowOwners {
        accounts: owners.accounts.clone(),
        is_private: owners.is_private,
        revision: owners.revision,
    }
}

async fn forget(node: &Arc<Node>, flow: FlowId, tenant: TenantId) -> HomeAnswer {
    let request = ForgetRequest {
        flow_id: flow.to_string(),
        tenant: tenant.0,
    };
    change_home(node, flow, request).await
}

/// Sends a change to the leader of the flow's home partition.
async fn change_home(node: &Arc<Node>, flow: FlowId, request: impl PeerCall<Node>) -> HomeAnswer {
    let Some(home) = node.partition(flow.partition()) else {
        return HomeAnswer::Retry(format!("partition {} is not open", flow.partition()));
    };
    // Do not wait here until there is one: the flows of other partitions need the place.
    let leadership = *home.leadership().borrow();
    if !leadership.is_self && leadership.leader.is_none() {
        return HomeAnswer::Retry(format!("partition {} has no leader", flow.partition()));
    }
    home_answer(request.ask_leader(node, home, None).await.map(drop))
}

fn home_answer(answer: Result<(), Status>) -> HomeAnswer {
    let Err(error) = answer else {
        return HomeAnswer::Done;
    };
    let text = error.message().to_owned();
    match (error.code(), code_of(&error).as_deref()) {
        // The partition knows a newer start or stop of the flow. The catalog has it too, so read the catalog again.
        (_, Some("TM0109")) => HomeAnswer::Retry(text),
        (_, Some("TM0107")) => HomeAnswer::NotServed(format!("TM0107: {text}")),
        (Code::FailedPrecondition | Code::InvalidArgument | Code::NotFound, Some(code)) => {
            HomeAnswer::Rejected(format!("{code}: {text}"))
        }
        _ => HomeAnswer::Retry(text),
    }
}

#[cfg(test)]
mod tests {
    use tidemill_core::Rejection;
    use tidemill_leader::status::status;
    use tidemill_types::{PartitionId, limits::HAND_OVERS_MAX};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_flows_hold_no_place() {
        let flow = |number| FlowId::new(0, PartitionId(1), number);
        let mut waiting = Waiting::default();
        let retry = Retry::after_failure();
        for number in 0..2 * HAND_OVERS_MAX as u64 {
            waiting.add(flow(number), retry);
        }
        // The flow changes while it waits: its task begins at once and takes the retry along.
        assert_eq!(waiting.remove(flow(3)), Some(retry));
        assert_eq!(waiting.next(), Some(retry.at));
        assert_eq!(waiting.due(Instant::now()), []);
        let due = waiting.due(retry.at);
        assert_eq!(due.len(), 2 * HAND_OVERS_MAX - 1);
        assert!(!due.contains(&flow(3)));
        assert_eq!((waiting.next(), waiting.remove(flow(3))), (None, None));
        assert_eq!(waiting.remove(flow(4)), Some(retry), "for its next attempt");
    }

    #[test]
    fn only_a_final_answer_ends_the_attempts() {
        let of = |error| home_answer(Err(status(error)));
        let not_served = Rejection::NotServed(vec!["shop".into()]);
        assert!(matches!(
            of(AskError::Rejected(not_served)),
            HomeAnswer::NotServed(reason) if reason.starts_with("TM0107: no worker serves shop")
        ));
        let missing = Rejection::FlowNotFound("orders".into());
        assert!(matches!(
            of(AskError::Rejected(missing)),
            HomeAnswer::Rejected(reason) if reason.starts_with("TM0101: ")
        ));
        let stale = Rejection::StaleActivation {
            flow: FlowId::default(),
            got: 1,
            current: 2,
        };
        for retried in [
            AskError::Rejected(stale),
            AskError::NotLeader { leader: None },
            AskError::Unavailable("x".into()),
            AskError::Overloaded { retry_after_ms: 1 },
            AskError::Unknown,
            AskError::Corrupt("x".into()),
        ] {
            assert!(matches!(of(retried), HomeAnswer::Retry(_)));
        }
        let transport = Status::invalid_argument("not from the partition");
        assert!(matches!(home_answer(Err(transport)), HomeAnswer::Retry(_)));
        assert!(matches!(home_answer(Ok(())), HomeAnswer::Done));
    }
}
