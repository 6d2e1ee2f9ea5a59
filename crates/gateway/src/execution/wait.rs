//! `WaitExecution`: answers when the execution has ended. After the timeout, returns its current state.

use std::{sync::Arc, time::Duration};

use tidemill_api::Method as _;
use tidemill_core::Partition;
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, Checks, invalid},
    route::CallKind,
    turns::{Party, no_place, party},
};
use tidemill_proto::v1::{WaitExecutionRequest, WaitExecutionResponse};
use tidemill_shares::Shares;
use tidemill_steps::work::ExpectedEnd;
use tidemill_types::{
    ExecutionId, Scope,
    limits::{EXECUTION_WAIT_MS_DEFAULT, EXECUTION_WAIT_MS_MAX},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::read;
use crate::{
    Caller, GatewayState, Handle, Leader,
    data_permission::{DATA, data_or},
};

/// Maximum number of waiting calls that read a large result at once.
pub const LARGE_RESULTS_MAX: usize = 8;
/// An execution with more bytes may have a large result.
const LARGE_BYTES: u64 = 256 * 1024;
/// Maximum time for which a call holds its turn to read a large result.
const TURN_MAX: Duration = Duration::from_secs(1);

impl Handle for WaitExecutionRequest {
    type Gateway = Arc<GatewayState>;

    fn waits_with(&self, scope: &Scope) -> Option<&'static str> {
        Some(data_or(scope, Self::PERMISSION))
    }

    fn also_needs(&self) -> Option<&'static str> {
        (self.with_output || self.or_reply).then_some(DATA)
    }

    async fn handle(self, caller: &Caller) -> Result<WaitExecutionResponse, Status> {
        let node = &caller.gateway.node;
        let (home, id) = Checks::execution(&self.execution_id, node)?;
        let timeout = Duration::from_millis(timeout_ms(&self)?.into());
        let deadline = Instant::now() + timeout;
        let request = &self;
        let local = |home| async move {
            let leader = Leader::new(caller, home);
            until_ended(&leader, id, deadline, request, Applied::Unknown).await
        };
        let remote = |channel| {
            let request = WaitExecutionRequest {
                timeout_ms: remaining_ms(deadline),
                ..request.clone()
            };
            caller.forward(channel, request)
        };
        node.on_leader(caller.origin, CallKind::Read, home, local, remote)
            .await
    }
}

/// Returns the timeout of a request, or the default if it has none.
fn timeout_ms(request: &WaitExecutionRequest) -> CheckResult<u32> {
    Ok(match check_wait_ms("timeout_ms", request.timeout_ms)? {
        0 => EXECUTION_WAIT_MS_DEFAULT,
        ms => ms,
    })
}

/// Checks that a waiting time is within the limit.
pub(super) fn check_wait_ms(field: &str, ms: u32) -> CheckResult<u32> {
    if ms <= EXECUTION_WAIT_MS_MAX {
        return Ok(ms);
    }
    let reason = format!("must be at most {EXECUTION_WAIT_MS_MAX}");
    Err(invalid(field, reason))
}

/// Returns the time until the deadline, for a request to another node. At least 1, because 0 has a special meaning.
pub(super) fn remaining_ms(deadline: Instant) -> u32 {
    let left = deadline.saturating_duration_since(Instant::now());
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1)
}

/// What the leader is known to have applied when the wait begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Applied {
    /// Nothing is known. The leader may still have to apply entries that were committed before the request.
    Unknown,
    /// The start of the execution, because the same request has started it.
    Start,
}

/// Waits for the leader's notification that a new execution has ended.
/// Returns `None` if it does not arrive before the deadline. The caller then reads the rows instead.
pub(super) async fn notified_end(
    leader: &Leader<'_, Partition>,
    id: ExecutionId,
    deadline: Instant,
    mut expected: ExpectedEnd,
) -> Option<WaitExecutionResponse> {
    let ended = tokio::select! {
        ended = timeout_at(deadline, expected.of(id)) => ended.ok()??,
        () = leader.gateway.node.shutdown.cancelled() => return None,
    };
    let output = read::page(ended.output.into_iter().map(Ok)).ok()?;
    Some(WaitExecutionResponse {
        execution: Some(read::execution(leader.scope, id, ended.row)),
        ended: true,
        output: output.messages,
        output_truncated: output.is_truncated,
        reply: None,
    })
}

/// Waits for the end of an execution and returns it, or its current state after the deadline. Works on the leader only.
pub(super) async fn until_ended(
    leader: &Leader<'_, Partition>,
    id: ExecutionId,
    deadline: Instant,
    request: &WaitExecutionRequest,
    applied: Applied,
) -> CheckResult<WaitExecutionResponse> {
    let node = &leader.gateway.node;
    let _place = leader.place_to_wait()?;
    let sink = node.effects.of(id.partition());
    let sink = sink.ok_or_else(|| AskError::Unavailable("the partition is not open".into()))?;
    // A caller that waits only for the end of the execution does not need notifications about steps.
    let changes = match request.or_reply {
        true => sink.watch(id),
        false => sink.watch_end(id),
    };
    let changes = changes.ok_or_else(no_place)?;
    let mut is_timed_out = false;
    let mut is_current = applied == Applied::Start;
    let mut turn = None;
    loop {
        // Clear the notifications: the following read includes all changes so far.
        changes.take();
        // The first read needs a barrier (one round trip between the nodes), unless the leader has applied the start.
        // Later reads need none, because those changes happened during the request. After the timeout, the response
        // contains the current state. That needs another barrier, so that a former leader cannot return an old state.
        let rows = if is_current && !is_timed_out {
            leader.read_on()?
        } else {
            leader.read().await?
        };
        is_current = true;
        let (row, own) = rows.execution(id)?;
        let ended = row.state.is_ended();
        let reply = row.reply.filter(|_| request.or_reply);
        let has_result = reply.is_some() || ended && request.with_output;
        if has_result && row.bytes > LARGE_BYTES && turn.is_none() {
            // Thousands of calls may wake at once. Only those with a turn stand in the runtime's queue before other tenants.
            drop(rows);
            let turns = &leader.gateway.large_results;
            turn = Some(turn_for_large_result(turns, party(leader.scope), deadline).await?);
            continue;
        }
        let reply = reply.map(|number| read::message(&own, id, number));
        let reply = reply.transpose()?;
        if ended || is_timed_out || reply.is_some() {
            let output = if ended && request.with_output && reply.is_none() {
                read::output(&own, id)?
            } else {
                read::Output::default()
            };
            return Ok(WaitExecutionResponse {
                execution: Some(read::execution(leader.scope, id, row)),
                ended,
                output: output.messages,
                output_truncated: output.is_truncated,
                reply,
            });
        }
        drop(rows);
        tokio::select! {
            changed = timeout_at(deadline, changes.changed()) => is_timed_out = changed.is_err(),
            () = node.shutdown.cancelled() => {
                return Err(AskError::Unavailable("the node is shutting down".into()));
            }
        }
    }
}

/// Waits for a turn to read a large result. A task of its own holds it, for a second at most: nobody polls the starts of a stream
/// whose client reads nothing.
///
/// Fails if the call has no turn a second after its deadline. With this second, a call that only reads the state gets a turn too.
async fn turn_for_large_result(
    turns: &Shares<Party>,
    party: Party,
    deadline: Instant,
) -> CheckResult<AbortOnDropHandle<()>> {
    let turns = turns.clone();
    let (grant, granted) = oneshot::channel();
    let holder = AbortOnDropHandle::new(tokio::spawn(async move {
        let _turn = turns.take(party).await;
        let _ = grant.send(());
        sleep(TURN_MAX).await;
    }));
    match timeout_at(deadline.max(Instant::now()) + TURN_MAX, granted).await {
        Ok(_) => Ok(holder),
        // An answer without the result would look like an empty result.
        Err(_) => Err(no_place()),
    }
}

#[cfg(test)]
mod tests {
    use tidemill_leader::turns::places;
    use tidemill_types::{TenantId, limits::WAITING_CALLS_MAX};

    use super::*;

    #[test]
    fn waiting_calls_of_one_account_leave_places_for_others() {
        let party = |name: &str| -> Party { (TenantId::DEFAULT, name.into()) };
        let waiting = places(WAITING_CALLS_MAX);
        let take = || waiting.try_take(party("user:eve"));
        let held: Vec<_> = std::iter::from_fn(take).collect();
        assert_eq!(held.len(), WAITING_CALLS_MAX / 16 * 9);
        let others: Vec<_> = (0..1_000)
            .map_while(|number| waiting.try_take(party(&number.to_string())))
            .collect();
        assert_eq!(others.len(), 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_large_result_ends_when_no_turn_is_free_in_time() {
        let (turns, eve) = (places(LARGE_RESULTS_MAX), party(&Scope::open()));
        let held: Vec<_> = std::iter::from_fn(|| turns.try_take(eve.clone())).collect();
        let deadline = Instant::now();
        let turn = turn_for_large_result(&turns, eve.clone(), deadline).await;
        assert!(matches!(turn, Err(AskError::Overloaded { .. })));
        drop(held);
        let turn = turn_for_large_result(&turns, eve, deadline).await;
        assert!(turn.is_ok(), "a free turn is taken after the deadline too");
    }

    #[test]
    fn wait_uses_the_default_when_the_request_has_no_timeout() {
        let of = |timeout_ms| {
            self::timeout_ms(&WaitExecutionRequest {
                timeout_ms,
                ..WaitExecutionRequest::default()
            })
        };
        assert_eq!(of(0).expect("allowed"), EXECUTION_WAIT_MS_DEFAULT);
        assert_eq!(of(1).expect("allowed"), 1);
        let most = EXECUTION_WAIT_MS_MAX;
        assert_eq!(of(most).expect("allowed"), most);
        assert!(of(most + 1).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn call_that_nobody_polls_loses_its_turn_for_large_results() {
        let (turns, eve) = (places(1), party(&Scope::open()));
        let _frozen = turn_for_large_result(&turns, eve.clone(), Instant::now()).await;
        assert!(turns.try_take(eve.clone()).is_none());
        let next = tokio::time::timeout(Duration::from_secs(60), turns.take(eve));
        assert!(next.await.is_ok());
    }
}
