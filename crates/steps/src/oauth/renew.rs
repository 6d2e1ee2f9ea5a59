//! Renews tokens while this node leads the catalog.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, join_all},
};
use secrecy::zeroize::Zeroizing;
use tidemill_core::{
    command::{
        CatalogCommand, CatalogReply, ChangeTokens, IssuedTokens, TokenChange, TokenFailure,
    },
    renewal::{ProviderAnswer, Renewal, RenewalStep, Usable, must_renew, usable},
};
use tidemill_leader::{actor::AskError, checks::CheckResult};
use tidemill_proto::{peer::v1::StoreTokensResponse, v1::Connection};
use tidemill_rows::table::ConnectionTokenRow;
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    TenantId, environment,
    limits::{CONNECTION_RENEWALS_MAX, CONNECTION_RENEWALS_PER_TENANT_MAX},
    sharing::Tier,
};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tonic::Status;

use super::{
    ConnectionId, ask_for_others,
    held::Held,
    notes::Notes,
    peers,
    provider::{Asked, Provider},
    rows,
};
use crate::Node;

/// The request must begin this soon after its attempt. A process that was paused for longer must not send it any more:
/// the next leader may have sent its own.
const SEND_WITHIN: Duration = Duration::from_secs(5);
/// Pause between two looks at the row while another node may still store its result.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Pause before new tokens are offered again.
const OFFER_EVERY: Duration = Duration::from_millis(500);
/// Maximum time for an offer.
const OFFER_MAX: Duration = Duration::from_secs(10);
/// New tokens are offered for this time. After it, a person has to authorize the connection again.
const KEPT_MAX: Duration = Duration::from_secs(10 * 60);

/// A renewal that several callers can wait for.
type Running = Shared<BoxFuture<'static, CheckResult<()>>>;

/// An environment, and the agent or host that its connections ask for tokens. If that is silent, all of them wait for it.
type Source = (String, String);

/// The renewals that run on this node, at most one for each connection.
pub(super) struct Renewals {
    running: Mutex<HashMap<ConnectionId, Running>>,
    permits: Shares<TenantId>,
    /// Bounded by the number of tenants.
    of_tenants: Mutex<HashMap<TenantId, Shares<Source>>>,
    /// The number of failures in the row after this node's last request, and how many of them were unclear answers to logins.
    failures: Notes<(u32, u32)>,
    /// Threads for the expressions in `login.token`, which must not slow down everything else.
    pub threads: Shares<Tier>,
}

impl Default for Renewals {
    fn default() -> Self {
        Self {
            running: Mutex::default(),
            permits: Shares::new(CONNECTION_RENEWALS_MAX),
            of_tenants: Mutex::default(),
            failures: Notes::default(),
            threads: Shares::of_processors(),
        }
    }
}

impl Renewals {
    fn lock(&self) -> MutexGuard<'_, HashMap<ConnectionId, Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn of_tenant(&self, tenant: TenantId) -> Shares<Source> {
        let all = self.of_tenants.lock();
        let mut all = all.unwrap_or_else(PoisonError::into_inner);
        let environment_of = |(environment, _): &Source| (environment.clone(), String::new());
        let new = || Shares::grouped(CONNECTION_RENEWALS_PER_TENANT_MAX, environment_of);
        all.entry(tenant).or_insert_with(new).clone()
    }

    /// Returns how many of the row's failures may have counted as a wrong password. These are all, unless this node has seen
    /// them: a new leader must not lock the account.
    fn unclear(&self, id: &ConnectionId, row: &ConnectionTokenRow) -> u32 {
        match self.failures.get(id, row.generation) {
            Some((failures, unclear)) if failures == row.failures => unclear,
            _ => row.failures,
        }
    }

    /// Notes the number of unclear answers after one more failure than `row` has.
    fn note_failure(&self, id: &ConnectionId, row: &ConnectionTokenRow, unclear: u32) {
        let failures = row.failures.saturating_add(1);
        self.failures.set(id, row.generation, (failures, unclear));
    }

    /// Waits until the tokens of a connection may be renewed.
    async fn place(
        &self,
        id: &ConnectionId,
        connection: &Connection,
    ) -> (Share<Source>, Share<TenantId>) {
        let (_, environment) = environment::split(&id.name).unwrap_or_default();
        let token_url = connection.auth.as_ref().map_or("", |auth| &auth.token_url);
        let host = [token_url, &connection.base_url]
            .into_iter()
            .find_map(|url| url.split('/').nth(2));
        let asked = if connection.agent.is_empty() {
            host.unwrap_or_default()
        } else {
            &connection.agent
        };
        // A machine accepts half as many requests as a tenant has places, and a rejected one would pause its connection.
        let places = if connection.agent.is_empty() { 1 } else { 2 };
        let of_tenant = self
            .of_tenant(id.tenant)
            .take_many((environment.to_owned(), asked.to_owned()), places)
            .await;
        (of_tenant, self.permits.take(id.tenant).await)
    }
}

/// Finishes the renewals that former leaders have begun, and asks for tokens in the background. When the node stops,
/// waits until its own renewals have ended: they may have tokens that nobody can get a second time.
pub fn start(node: &Arc<Node>) -> JoinHandle<()> {
    let node = Arc::clone(node);
    tokio::spawn(async move {
        tokio::select! {
            () = finish(&node) => {}
            () = ask_for_others(&node) => {}
            () = node.shutdown.cancelled() => {}
        }
        renewals_ended(&node).await;
    })
}

/// Waits for the renewals that run on this node now. Their own callers get the results.
pub async fn renewals_ended(node: &Node) {
    let running: Vec<_> = node.tokens.renewals.lock().values().cloned().collect();
    if !running.is_empty() {
        tracing::info!("waiting for renewals of tokens");
    }
    join_all(running).await;
}

async fn finish(node: &Arc<Node>) {
    loop {
        for (tenant, name) in node.effects.catalog.next_renewals().await {
            // If this node leads no longer, the next leader finds the same renewals.
            let _ = join(node, &ConnectionId { tenant, name }, 0);
        }
    }
}

/// Returns the tokens of a connection, and whether a call may use them. Renews them first if that is necessary. Works
/// only on the leader of the catalog.
pub(super) async fn newest(
    node: &Arc<Node>,
    id: &ConnectionId,
    refused: u64,
) -> CheckResult<(Option<ConnectionTokenRow>, bool)> {
    let judge = |row: &Option<ConnectionTokenRow>| {
        let now = (node.clock)();
        row.as_ref()
            .map_or(Usable::No, |row| usable(row, refused, now))
    };
    let is_refused =
        |row: &Option<ConnectionTokenRow>| row.as_ref().is_some_and(|row| row.needs_authorization);
    let mut row = rows::committed(node, id).await?;
    let mut is_own = false;
    // A renewal that was running already may not have known that the API refuses the token.
    while !is_own && judge(&row) != Usable::Yes && !is_refused(&row) {
        if node.finishing.is_cancelled() && judge(&row) != Usable::No {
            // No step waits for this renewal, so the node might stop before the answer.
            break;
        }
        let (running, is_new) = join(node, id, refused)?;
        is_own = is_new;
        running.await?;
        row = rows::on_leader(node, id)?;
    }
    let is_usable = judge(&row) != Usable::No;
    Ok((row, is_usable))
}

/// Returns the renewal of a connection that is running. Starts one if there is none. Also returns whether it is new.
fn join(node: &Arc<Node>, id: &ConnectionId, refused: u64) -> CheckResult<(Running, bool)> {
    let mut running = node.tokens.renewals.lock();
    if let Some(known) = running.get(id) {
        return Ok((known.clone(), false));
    }
    if node.shutdown.is_cancelled() {
        // The next leader will do it.
        return Err(AskError::NotLeader { leader: None });
    }
    // In a task of its own: if the caller gives up, the request must still be finished.
    let task = tokio::spawn(run(Arc::clone(node), id.clone(), refused));
    let task = task.map(|done| done.unwrap_or(Err(AskError::Unknown)));
    let task = task.boxed().shared();
    running.insert(id.clone(), task.clone());
    Ok((task, true))
}

/// Removes a renewal from the running ones when it ends, also by a panic.
struct Entry {
    node: Arc<Node>,
    id: ConnectionId,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.node.tokens.renewals.lock().remove(&self.id);
    }
}

async fn run(node: Arc<Node>, id: ConnectionId, refused: u64) -> CheckResult<()> {
    let _entry = Entry {
        node: Arc::clone(&node),
        id: id.clone(),
    };
    let found = node.credentials(id.tenant, &id.name);
    let found = found.map_err(|error| AskError::Unavailable(error.message))?;
    let _place = node.tokens.renewals.place(&id, &found.connection).await;
    renew(&node, &id, refused).await
}

/// Follows the steps of [`Renewal`].
async fn renew(node: &Arc<Node>, id: &ConnectionId, refused: u64) -> CheckResult<()> {
    let provider = Provider::new(node, id).await?;
    can_keep(node, id).await?;
    let begun = Instant::now();
    let mut renewal = Renewal::new(refused, provider.is_repeatable());
    while provider.is_current(node, id) {
        let row = rows::on_leader(node, id)?;
        // The catalog would ignore the attempt, but it would use up a ration while the disk is nearly full.
        let is_needless = |row: &ConnectionTokenRow| {
            row.renewal.is_none() && !must_renew(row, refused, (node.clock)())
        };
        if row.as_ref().is_some_and(is_needless) {
            return Ok(());
        }
        let attempt = rand::random::<u64>().max(1);
        let change = match renewal.next(row.as_ref(), attempt, begun.elapsed()) {
            RenewalStep::Begin(change) => change,
            RenewalStep::Wait(left) => {
                sleep(left.min(LOOK_EVERY)).await;
                continue;
            }
        };
        let asked = Instant::now();
        match ask(node, id, change).await {
            Ok(_) => {}
            // The attempt may be in the row. Nothing was sent, so the next one can replace it.
            Err(AskError::Unknown) => {
                sleep(LOOK_EVERY).await;
                continue;
            }
            Err(error) => return Err(error),
        }
        let Some(row) = rows::on_leader(node, id)? else {
            return Ok(());
        };
        let Some(current) = &row.renewal else {
            return Ok(());
        };
        // After the row was read, so that its refresh token goes to the provider that has issued it.
        let is_changed = !provider.is_current(node, id);
        if is_changed || current.attempt != attempt || asked.elapsed() > SEND_WITHIN {
            continue;
        }
        let held = held(node, id, &row)?;
        let sent = Instant::now();
        let mut unclear = node.tokens.renewals.unclear(id, &row);
        let said = provider.renew(held, &mut unclear).await;
        let (answer, tokens) = outcome(node, id, said.limited());
        let Some(change) = renewal.answered(row.generation, answer) else {
            continue;
        };
        match tokens {
            Some(tokens) => {
                keep(node, id, change, &tokens, sent).await;
            }
            // If this fails, the next leader finds the attempt and finishes it.
            None => {
                node.tokens.renewals.note_failure(id, &row, unclear);
                ask(node, id, change).await?;
            }
        }
        return Ok(());
    }
    Ok(())
}

/// Decrypts the tokens of a row, if there are some.
pub(super) fn held(
    node: &Node,
    id: &ConnectionId,
    row: &ConnectionTokenRow,
) -> CheckResult<Option<Held>> {
    if row.tokens.is_empty() {
        return Ok(None);
    }
    let text = node.open(id.tokens(), &row.tokens)?;
    Ok(Held::from_text(&text))
}

/// Converts what a provider has said for the catalog, and counts it.
fn outcome(node: &Node, id: &ConnectionId, asked: Asked) -> (ProviderAnswer, Option<Held>) {
    let (label, answer, tokens) = match asked {
        Asked::Issued { tokens, life_ms } => {
            let issued = IssuedTokens {
                life_ms,
                ..IssuedTokens::default()
            };
            ("issued", ProviderAnswer::Issued(issued), Some(tokens))
        }
        Asked::Nothing(problem) => ("no_answer", ProviderAnswer::Nothing { problem }, None),
        Asked::Later(problem, pause) => {
            // The steps that show this problem run on any node.
            let problem = format!("{problem} (node {} has asked)", node.config.node_id);
            let after_ms = pause.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
            let failure = TokenFailure::Later { after_ms };
            ("later", ProviderAnswer::Failed { problem, failure }, None)
        }
        Asked::Refused(problem) => {
            tracing::warn!(
                tenant = id.tenant.0,
                connection = id.name,
                problem,
                "a connection must be authorized again: until then, all steps that use it fail"
            );
            let failure = TokenFailure::Refused;
            ("refused", ProviderAnswer::Failed { problem, failure }, None)
        }
    };
    node.metrics.connection_tokens.with(&[label]).add(1);
    (answer, tokens)
}

/// Fails if this node cannot encrypt tokens. After the request to the provider, that would be too late.
pub(super) async fn can_keep(node: &Node, id: &ConnectionId) -> CheckResult<()> {
    let sealed = node.seal(id.tokens(), "").await;
    sealed.map_err(|status| AskError::Unavailable(status.message().to_owned()))?;
    Ok(())
}

/// Stores new tokens. If this node leads the catalog no longer, offers them to the next leader until one takes them.
/// Returns false if nobody needs them any more.
pub(super) async fn keep(
    node: &Arc<Node>,
    id: &ConnectionId,
    change: TokenChange,
    tokens: &Held,
    sent: Instant,
) -> bool {
    let text = tokens.to_text();
    let begun = Instant::now();
    while begun.elapsed() < KEPT_MAX {
        let offered = timeout(OFFER_MAX, offer(node, id, &change, &text, sent)).await;
        match offered {
            Ok(Ok(StoreTokensResponse {
                settled: true,
                changed,
            })) => return changed,
            Ok(Ok(_)) | Err(_) => {}
            Ok(Err(error)) => tracing::debug!(%error, "new tokens are not stored yet"),
        }
        sleep(OFFER_EVERY).await;
    }
    tracing::error!(
        tenant = id.tenant.0,
        connection = id.name,
        "no leader of the catalog has taken the new tokens of a connection, so they are lost"
    );
    false
}

async fn offer(
    node: &Arc<Node>,
    id: &ConnectionId,
    change: &TokenChange,
    text: &Zeroizing<String>,
    sent: Instant,
) -> Result<StoreTokensResponse, Status> {
    // Each time anew, because the seal may have been replaced.
    let sealed = node.seal(id.tokens(), text).await?;
    let age_ms = u64::try_from(sent.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut change = change.clone();
    if let TokenChange::Renewed { tokens, .. } | TokenChange::Authorized { tokens, .. } =
        &mut change
    {
        tokens.sealed = sealed;
        tokens.age_ms = age_ms;
    }
    peers::store(node, id, change).await
}

/// Asks the decider of the catalog on this node for a change of a connection's tokens.
pub(super) async fn ask(
    node: &Node,
    id: &ConnectionId,
    change: TokenChange,
) -> CheckResult<CatalogReply> {
    let command = ChangeTokens {
        tenant: id.tenant,
        connection: id.name.clone(),
        change,
    };
    let command = CatalogCommand::ChangeTokens(command);
    node.catalog.ask(command).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_errors_do_not_count_as_unclear_logins() {
        let renewals = Renewals::default();
        let id = ConnectionId {
            tenant: TenantId::DEFAULT,
            name: "erp".into(),
        };
        let row = |failures| ConnectionTokenRow {
            failures,
            ..ConnectionTokenRow::default()
        };
        renewals.note_failure(&id, &row(4), 1);
        assert_eq!(renewals.unclear(&id, &row(5)), 1);
        assert_eq!(renewals.unclear(&id, &row(6)), 6, "another node has led");
        assert_eq!(renewals.unclear(&id, &row(0)), 0, "a person tries again");
    }

    #[test]
    fn agent_gets_no_more_requests_than_a_machine_accepts() {
        let renewals = Renewals::default();
        let id = ConnectionId {
            tenant: TenantId::DEFAULT,
            name: "erp".into(),
        };
        let connection = Connection {
            agent: "warehouse".into(),
            ..Connection::default()
        };
        let held: Vec<_> =
            std::iter::from_fn(|| renewals.place(&id, &connection).now_or_never()).collect();
        assert!(held.len() < tidemill_types::limits::MACHINE_REQUESTS_MAX);
    }

    #[test]
    fn silent_provider_leaves_places_for_other_hosts_and_environments() {
        let renewals = Renewals::default();
        let place = |name: &str, host: usize| {
            let id = ConnectionId {
                tenant: TenantId::DEFAULT,
                name: name.into(),
            };
            let connection = Connection {
                base_url: format!("https://{host}.example/api"),
                ..Connection::default()
            };
            renewals.place(&id, &connection).now_or_never()
        };
        let mut held: Vec<_> = std::iter::from_fn(|| place("shop@staging", 0)).collect();
        assert!(place("crm@staging", 1).is_some());
        held.extend((1..100).filter_map(|host| place("crm@staging", host)));
        assert!(place("shop", 0).is_some());
    }
}
