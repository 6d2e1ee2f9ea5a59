//! Finds the caller of a request by its token. Requests read a table in memory and wait for nobody.
//!
//! A token may be so new that this node does not know it yet. Its request then waits until the node has caught up with
//! the catalog. All requests that arrive at about the same time share this wait, so strangers with invented tokens
//! cannot cause load. No rejection is remembered.

mod deadlines;
mod trusted;

use std::{
    fmt,
    future::pending,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use axum::http::HeaderMap;
use tidemill_core::Rejection;
use tidemill_leader::actor::AskError;
use tidemill_leader::peer::SCOPE;
use tidemill_node::clock;
use tidemill_types::{Permissions, Scope, Timestamp, agent::MACHINE_PERMISSION};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, interval_at, sleep, timeout},
};
use tonic::Status;

use self::{deadlines::Deadlines, trusted::Trusted};
use super::{
    Refusal,
    begun_logins::BegunLogins,
    check_somewhere,
    guesses::Guesses,
    log_in::FailedLogins,
    password::Hashing,
    proxies::Proxies,
    table::{KnownToken, Table, TokenHash},
};

/// How long a request with an unknown token waits until this node has caught up.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

/// How often an open stream counts as a use of its token. A worker may keep its stream for months.
const STREAM_USED_EVERY: Duration = Duration::from_secs(30 * 60);

/// The token of a call, to check it again while the call lasts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Credential {
    pub(super) token: TokenHash,
    /// When the token expires, unless it is used again.
    expires_at: Option<Timestamp>,
    /// The revision of the table with which the token was checked last.
    revision: u64,
    /// The caller's permissions in all environments at that time.
    permissions: Permissions,
    /// The [`reach`] of the caller at that time.
    reach: u64,
}

impl Credential {
    /// Checks that a call may continue, now that its token has this scope. The call still works with the scope of its beginning,
    /// and nobody knows here which parts of it. So it continues only while the caller has lost nothing.
    fn check(self, now: &Scope, path: &str, permission: &str) -> Result<(), Status> {
        check_somewhere(now, path, permission)?;
        if now.permissions.contains(self.permissions)
            && (self.reach == 0 || reach(now) == self.reach)
        {
            return Ok(());
        }
        Err(AskError::Rejected(Rejection::AccessChanged).into())
    }
}

/// Returns a number that changes with the caller's permissions in any environment. 0 if no grant names environments.
fn reach(scope: &Scope) -> u64 {
    let Some(environments) = &scope.environments else {
        return 0;
    };
    let mut hasher = DefaultHasher::new();
    scope.permissions.bits().hash(&mut hasher);
    for (name, permissions) in environments.iter() {
        (name, permissions.bits()).hash(&mut hasher);
    }
    hasher.finish().max(1)
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credential")
    }
}

impl Credential {
    /// Returns a number that stands for the token at the leaders of partitions. See [`Access::ended`].
    pub fn mark(&self) -> u64 {
        self.token.mark()
    }
}

/// The caller of a request from a client.
#[derive(Debug, PartialEq, Eq)]
pub struct SignedIn {
    pub scope: Scope,
    /// `None` if nobody can revoke the caller's token, or if the caller has none.
    pub credential: Option<Credential>,
    /// When the caller's token expires if nobody uses it any more. `None` means never.
    pub expires_at: Option<Timestamp>,
    /// Name of the caller's token, if it comes from a login.
    pub login: Option<Arc<str>>,
}

impl SignedIn {
    /// Adds the token that was found in this revision of the table.
    pub(super) fn with_token(self, token: TokenHash, revision: u64) -> Self {
        let credential = Some(Credential {
            token,
            expires_at: self.expires_at,
            revision,
            permissions: self.scope.permissions,
            reach: reach(&self.scope),
        });
        Self { credential, ..self }
    }

    /// Creates a caller without a token.
    pub fn without_token(scope: Scope) -> Self {
        Self {
            scope,
            credential: None,
            expires_at: None,
            login: None,
        }
    }
}

impl From<&KnownToken> for SignedIn {
    fn from(token: &KnownToken) -> Self {
        Self {
            scope: token.scope.clone(),
            credential: None,
            expires_at: token.end(),
            login: token.is_temporary.then(|| Arc::clone(&token.name)),
        }
    }
}

/// Determines the callers of the public ports.
pub struct Access {
    /// The scope of every caller if this node needs no tokens.
    open: Option<Scope>,
    table: ArcSwap<Table>,
    pub(super) trusted: Trusted,
    /// The revision of the table. Reports each new table.
    revision: watch::Sender<u64>,
    /// Whether the table can be trusted; see [`Refusal::Behind`].
    is_current: AtomicBool,
    /// Until when it can be trusted without a word from the catalog's leader.
    deadlines: ArcSwap<Deadlines>,
    /// Whether this node waits because no node has any data.
    has_no_data: AtomicBool,
    /// The last revision that the other nodes were asked to enforce.
    pub(super) announced: AtomicU64,
    pub(super) rounds: Rounds,
    /// Notified again and again while this node may have missed changes of the catalog.
    behind: Notify,
    pub hashing: Hashing,
    /// The proxies whose callers this node knows by a header.
    pub proxies: Proxies,
    pub(super) guesses: Guesses,
    pub(super) failed_logins: FailedLogins,
    pub(super) begun_logins: BegunLogins,
}

impl Default for Access {
    /// Creates access control for a node that needs no tokens.
    fn default() -> Self {
        Self::new(false)
    }
}

impl Access {
    /// Creates access control that knows no accounts yet. Without `needs_token`, every caller may do everything.
    pub fn new(needs_token: bool) -> Self {
        Self {
            open: (!needs_token).then(Scope::open),
            table: ArcSwap::default(),
            trusted: Trusted::default(),
            revision: watch::Sender::new(0),
            is_current: AtomicBool::new(false),
            deadlines: ArcSwap::default(),
            has_no_data: AtomicBool::new(false),
            announced: AtomicU64::new(0),
            rounds: Rounds::default(),
            behind: Notify::new(),
            hashing: Hashing::default(),
            proxies: Proxies::default(),
            guesses: Guesses::default(),
            failed_logins: FailedLogins::default(),
            begun_logins: BegunLogins::default(),
        }
    }

    /// Records whether this node waits because no node has any data. Operators then read this instead of an error about
    /// their token.
    pub fn set_no_data(&self, has_no_data: bool) {
        self.has_no_data.store(has_no_data, Relaxed);
    }

    /// Trusts these proxies to name their callers.
    pub fn behind(self, proxies: Proxies) -> Self {
        Self { proxies, ..self }
    }

    /// Finds the caller of a request from a client.
    ///
    /// Also removes the scope that the client may have sent, because only nodes of the cluster may send one.
    pub fn sign_in(&self, headers: &mut HeaderMap) -> Result<SignedIn, Refusal> {
        headers.remove(SCOPE);
        if let Some(open) = &self.open {
            // Clients of the Open Integration Hub log in and out here too.
            let token = TokenHash::of_request(headers).and_then(|token| self.look_up(&token));
            return Ok(SignedIn {
                login: token.ok().and_then(|token| token.login),
                ..SignedIn::without_token(open.clone())
            });
        }
        let token = TokenHash::of_request(headers)?;
        if !self.can_check(&token) {
            return Err(Refusal::Behind);
        }
        self.find(&token)
    }

    /// Returns the account of a request whose token this node knows. Returns `None` if it needs no tokens. This does not
    /// count as a use of the token.
    pub fn account(&self, headers: &HeaderMap) -> Option<Scope> {
        let token = TokenHash::of_request(headers).ok();
        let token = token.filter(|_| self.open.is_none())?;
        self.look_up(&token).ok().map(|caller| caller.scope)
    }

    /// Returns whether this node asks callers for a token.
    pub fn needs_token(&self) -> bool {
        self.open.is_none()
    }

    /// Returns the scope of a webhook request, which needs no token. It allows only what webhooks do: they find their flow,
    /// start it, and return its answer.
    pub fn webhook(&self) -> Scope {
        let needed = [
            "flows.read",
            "executions.start",
            "executions.read",
            "executions.data",
        ];
        let needed = needed.iter().filter_map(|name| Permissions::named(name));
        let webhook = || Scope {
            actor: crate::WEBHOOK_SENDER.into(),
            permissions: needed.fold(Permissions::default(), Permissions::and),
            ..Scope::open()
        };
        self.open.clone().unwrap_or_else(webhook)
    }

    /// Does the same as [`sign_in`](Self::sign_in). If this node does not know the token, it first catches up with the
    /// catalog.
    pub async fn sign_in_new(&self, headers: &mut HeaderMap) -> Result<SignedIn, Refusal> {
        match self.sign_in(headers) {
            Err(Refusal::Unknown) => {}
            known => return known,
        }
        if self.rounds.join().await {
            self.sign_in(headers)
        } else {
            Err(Refusal::Behind)
        }
    }

    /// Does the same for monitoring. While this node may lack changes, accepts every token that it knows: operators need
    /// to see what is wrong, and a token that was just revoked shows nothing secret there.
    pub async fn sign_in_to_monitor(&self, headers: &mut HeaderMap) -> Result<SignedIn, Refusal> {
        match self.sign_in_new(headers).await {
            Err(Refusal::Behind) => match self.look_up(&TokenHash::of_request(headers)?) {
                Err(Refusal::Unknown) if self.has_no_data.load(Relaxed) => Err(Refusal::NoData),
                // The token may be valid on the other nodes.
                Err(Refusal::Unknown) => Err(Refusal::Behind),
                known => known,
            },
            known => known,
        }
    }

    /// Finds the account of a token that somebody else asks about. Unlike [`sign_in`](Self::sign_in), this needs a
    /// valid token on every node.
    pub async fn introspect(&self, token: &str) -> Result<SignedIn, Refusal> {
        let token = TokenHash::of(token);
        self.find_new(|| self.look_up(&token)).await
    }

    /// Finds the user who has this invitation.
    pub async fn invited(&self, invitation: &str) -> Result<SignedIn, Refusal> {
        let invitation = TokenHash::of(invitation);
        let look_up = || {
            let table = self.table.load();
            table
                .invitation(&invitation, clock::corrected())
                .map(Into::into)
        };
        self.find_new(look_up).await
    }

    /// Looks for a token. If this node does not know it, catches up with the catalog and tries again.
    pub(super) async fn find_new(
        &self,
        look_up: impl Fn() -> Result<SignedIn, Refusal>,
    ) -> Result<SignedIn, Refusal> {
        if !self.is_current() {
            let known = look_up().ok();
            let known = known.filter(|caller| self.is_confirmed(caller.scope.tenant));
            return known.ok_or(Refusal::Behind);
        }
        let known = look_up();
        if known == Err(Refusal::Unknown) && self.rounds.join().await {
            return look_up();
        }
        known
    }

    /// Finds the account of a token, and remembers that the token is in use.
    fn find(&self, token: &TokenHash) -> Result<SignedIn, Refusal> {
        if let Some(trusted) = self.trusted.find(token) {
            return Ok(trusted);
        }
        let (table, now) = (self.table.load(), clock::corrected());
        let known = table.token(token, now)?;
        known.note_use(now);
        Ok(SignedIn::from(known).with_token(*token, table.revision))
    }

    fn look_up(&self, token: &TokenHash) -> Result<SignedIn, Refusal> {
        if let Some(trusted) = self.trusted.find(token) {
            return Ok(trusted);
        }
        let table = self.table.load();
        table.token(token, clock::corrected()).map(Into::into)
    }

    /// Finds the caller of a method with this permission: a machine or an account.
    fn look_up_for(&self, token: &TokenHash, permission: &str) -> Result<SignedIn, Refusal> {
        match permission {
            MACHINE_PERMISSION => self.look_up_machine(token),
            _ => self.look_up(token),
        }
    }

    /// Checks a token again, after something that may have taken long. This costs nothing if no account, role or token has
    /// changed since the last check.
    pub fn check_again(
        &self,
        credential: Option<Credential>,
        path: &str,
        permission: &str,
    ) -> Result<(), Status> {
        if credential.is_some_and(|earlier| !self.can_check(&earlier.token)) {
            return Err(Refusal::Behind.into());
        }
        let is_outdated = |earlier: &Credential| {
            earlier.revision != self.table.load().revision
                || earlier
                    .expires_at
                    .is_some_and(|at| at <= clock::corrected())
        };
        match credential.filter(is_outdated) {
            Some(earlier) => earlier.check(
                &self.look_up_for(&earlier.token, permission)?.scope,
                path,
                permission,
            ),
            None => Ok(()),
        }
    }

    /// Waits until the caller of a stream, or of a call that waits, has lost a permission, or until this node could
    /// miss that. Returns the error for the caller. Meanwhile, the call counts as a use of the token.
    pub fn revoked(
        self: &Arc<Self>,
        credential: Option<Credential>,
        path: &'static str,
        permission: &'static str,
    ) -> impl Future<Output = Status> + Send + use<> {
        let access = Arc::clone(self);
        async move {
            // Calls from other nodes have no token. The node that the client has called ends them.
            let Some(earlier @ Credential { token, .. }) = credential else {
                return pending().await;
            };
            let mut revision = access.revision.subscribe();
            let mut uses = interval_at(Instant::now() + STREAM_USED_EVERY, STREAM_USED_EVERY);
            loop {
                let caller = match access.look_up_for(&token, permission) {
                    Ok(caller) => caller,
                    Err(refusal) => return refusal.into(),
                };
                if let Err(status) = earlier.check(&caller.scope, path, permission) {
                    return status;
                }
                tokio::select! {
                    _ = revision.changed() => {}
                    () = access.left_behind() => {
                        if !access.can_check(&token) {
                            return Refusal::Behind.into();
                        }
                    }
                    () = expired(caller.expires_at) => {}
                    _ = uses.tick() => {
                        let _ = access.find(&token);
                    }
                }
            }
        }
    }

    /// Returns those of these tokens with which workers can no longer work. The tokens are named by their
    /// [marks](Credential::mark). Call [`catch_up`](super::catch_up) first, because this node may not know the newest.
    pub fn ended(&self, marks: &[u64]) -> Vec<u64> {
        let valid = self.table.load().working(clock::corrected());
        let ended = marks.iter().filter(|mark| !valid.contains(mark));
        ended.copied().collect()
    }

    /// Reports each new table.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// Returns the accounts and roles as this node knows them.
    pub fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    /// Uses a new table from now on.
    pub(super) fn replace(&self, mut table: Table) {
        let revision = table.revision;
        table.keep_uses(&self.table.load());
        self.table.store(Arc::new(table));
        self.revision.send_replace(revision);
    }

    /// Waits until this node enforces the changes up to this revision.
    pub(super) async fn enforces(&self, revision: u64) {
        let mut enforced = self.revision.subscribe();
        // Cannot fail, because `self` has the sender.
        let _ = enforced.wait_for(|enforced| *enforced >= revision).await;
    }

    /// Waits until this node may have missed changes of the catalog. Without access control, this never returns.
    pub async fn left_behind(&self) {
        self.behind.notified().await;
    }

    /// Ends the waits in [`left_behind`](Self::left_behind) if that is the case.
    pub(super) fn report_if_behind(&self) {
        if !self.is_current() {
            self.behind.notify_waiters();
        }
    }

    /// Sets whether this node can check tokens. Returns whether clients notice the change.
    pub(super) fn set_current(&self, is_current: bool) -> bool {
        let was_current = self.is_current.swap(is_current, Relaxed);
        self.open.is_none() && was_current != is_current
    }
}

/// Waits until a token expires.
async fn expired(at: Option<Timestamp>) {
    let Some(at) = at else {
        return pending().await;
    };
    let left = at.0.saturating_sub(clock::corrected().0).max(0);
    sleep(Duration::from_micros(left.unsigned_abs())).await;
}

/// Lets requests wait until this node has caught up with the catalog. The task in `follow` does it in rounds. A request
/// needs a round that begins after it has arrived.
#[derive(Default)]
pub(super) struct Rounds {
    /// Number of the last round that has begun.
    begun: AtomicU64,
    wanted: Notify,
    ended: watch::Sender<Round>,
}

/// A round that has ended.
#[derive(Clone, Copy, Default)]
struct Round {
    number: u64,
    has_caught_up: bool,
}

impl Rounds {
    /// Waits for the next round. Returns whether the node has caught up.
    pub async fn join(&self) -> bool {
        let next = self.begun.load(SeqCst) + 1;
        let mut ended = self.ended.subscribe();
        self.wanted.notify_one();
        let round = timeout(CATCH_UP_MAX, ended.wait_for(|round| round.number >= next)).await;
        matches!(round, Ok(Ok(round)) if round.has_caught_up)
    }

    /// Waits until a request needs a round.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Runs a round. `catch_up` returns whether the node has caught up.
    pub async fn run(&self, catch_up: impl Future<Output = bool>) {
        let number = self.begun.fetch_add(1, SeqCst) + 1;
        let has_caught_up = catch_up.await;
        self.ended.send_replace(Round {
            number,
            has_caught_up,
        });
    }
}

#[cfg(test)]
mod tests;
