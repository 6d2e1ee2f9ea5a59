//! Connections with OAuth: the calls that use their tokens, the renewals on the leader of the catalog, and a provider
//! that accepts each refresh token once. If one arrives a second time, it revokes everything that the connection has.
//!
//! A renewal follows the same steps as in the server (`core/src/renewal.rs`). Requests and answers get lost, and nodes
//! crash while they have an answer that nobody else can get.

use std::time::Duration;

use tidemill_api::v1::{
    ApplyResourceRequest, Connection, ConnectionAuth, Resource, resource::Spec,
};
use tidemill_core::{
    Rows as _,
    command::{CatalogCommand, ChangeTokens, IssuedTokens, TokenChange, TokenFailure},
    memory::MemoryRows,
    renewal::{ProviderAnswer, Renewal, RenewalStep, Usable, is_settled, usable},
};
use tidemill_rows::{
    Hash, Stored as _,
    table::{ConnectionTokenRow, connection_token_key},
};
use tidemill_types::{TenantId, limits::CONNECTION_TOKEN_REQUEST_MS_MAX};

use super::{
    Simulation,
    clients::Op,
    env::{Answer, Command, Envelope, Event, Origin, Reply},
    options::{Deposed, Planted},
    storms::Storms,
};

/// Each tenant has this number of connections.
const CONNECTIONS: usize = 2;
/// Life of a token. It is short, so that many renewals coincide with faults.
const LIFE_MS: u64 = 20_000;
/// Range of the time between two calls that use a connection.
const USE_MS: (u64, u64) = (100, 2_000);
/// Range of the time that a request or an answer needs.
const NETWORK_MS: (u64, u64) = (1, 1_000);
/// Pause between two looks at the row, and before tokens are offered again.
const AGAIN_MS: (u64, u64) = (250, 700);

/// An event that concerns tokens.
#[derive(Clone, Debug)]
pub enum TokenEvent {
    /// A call uses the connection.
    Use { login: usize },
    /// A new leader finishes a renewal.
    Finish { tenant: TenantId, name: String },
    /// A renewal takes its next step.
    Step { task: usize },
    /// The provider receives a request.
    Arrive { task: usize, token: String },
    /// The sender learns what has become of its request.
    Answered { task: usize, answer: ProviderAnswer },
    /// The sender offers new tokens to the leader.
    Offer { task: usize },
}

/// A connection at its provider.
struct Login {
    tenant: TenantId,
    name: String,
    /// The authorizations by people, in their order.
    grants: Vec<Grant>,
}

/// The tokens that follow from one authorization. The provider accepts only the newest one.
#[derive(Default)]
struct Grant {
    newest: u64,
    issued_ms: u64,
    is_revoked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The decider is asked whether the request may be sent.
    Begin,
    /// The request is on its way.
    Request,
    /// The new tokens are offered.
    Store,
    /// A failure is reported.
    Report,
    /// A person has begun an authorization.
    Authorize,
    /// The browser has returned with a code.
    UseCode,
    Over,
}

/// The work of one process for one connection.
struct Task {
    login: usize,
    node: usize,
    renewal: Renewal,
    phase: Phase,
    attempt: u64,
    /// The tokens that are renewed.
    generation: u64,
    /// The refresh token that was sent last, and when.
    sent: (String, u64),
    /// The new tokens.
    result: Option<TokenChange>,
}

/// All connections, and all tasks for them.
#[derive(Default)]
pub struct Tokens {
    logins: Vec<Login>,
    tasks: Vec<Task>,
}

impl Login {
    /// Returns the text of a token, which is different for each one of the run.
    fn text(&self, grant: usize, number: u64) -> String {
        format!("{}/{}/{grant}/{number}", self.tenant, self.name)
    }

    /// Issues the first token of a new grant.
    fn authorize(&mut self, now_ms: u64) -> String {
        self.grants.push(Grant {
            issued_ms: now_ms,
            ..Grant::default()
        });
        self.text(self.grants.len() - 1, 0)
    }

    /// Accepts a refresh token once. Returns the next one.
    fn refresh(&mut self, token: &str, now_ms: u64) -> Option<String> {
        let (at, number) = parse(token)?;
        let grant = self.grants.get_mut(at)?;
        if grant.is_revoked || number != grant.newest {
            grant.is_revoked = true;
            return None;
        }
        grant.newest += 1;
        grant.issued_ms = now_ms;
        let next = grant.newest;
        Some(self.text(at, next))
    }

    /// Returns the grant of a token, if it is the newest one and nothing is revoked.
    fn valid(&self, token: &str) -> Option<&Grant> {
        let (at, number) = parse(token)?;
        let grant = self.grants.get(at)?;
        (!grant.is_revoked && grant.newest == number).then_some(grant)
    }
}

/// Returns the grant and the number of a token.
fn parse(token: &str) -> Option<(usize, u64)> {
    let mut parts = token.rsplit('/');
    let number = parts.next()?.parse().ok()?;
    Some((parts.next()?.parse().ok()?, number))
}

impl Simulation {
    /// Creates the connections, and begins to use them. Other runs look for other bugs, and stay as they are.
    pub(super) fn begin_tokens(&mut self) {
        let options = &self.env.options;
        if options.deposed != Deposed::ByChance || options.storms != Storms::None {
            return;
        }
        for tenant in [0, 1].map(TenantId) {
            for number in 0..CONNECTIONS {
                let name = format!("ledger{number}");
                let request = ApplyResourceRequest {
                    resource: Some(Resource {
                        name: name.clone(),
                        spec: Some(Spec::Connection(connection())),
                        ..Resource::default()
                    }),
                    ..ApplyResourceRequest::default()
                };
                let op = Op::ApplyResource(Box::new(request));
                let request = self.clients.add_request(tenant, op);
                self.send_request(request);
                self.tokens.logins.push(Login {
                    tenant,
                    name,
                    grants: Vec::new(),
                });
                let login = self.tokens.logins.len() - 1;
                self.token_event(USE_MS, TokenEvent::Use { login });
            }
        }
    }

    fn token_event(&mut self, (least, most): (u64, u64), event: TokenEvent) {
        let ms = self.env.random.between(least, most);
        self.env.after(ms, Event::Tokens(event));
    }

    pub(super) fn token_changed(&mut self, event: TokenEvent) {
        match event {
            TokenEvent::Use { login } => {
                self.use_connection(login);
                self.token_event(USE_MS, TokenEvent::Use { login });
            }
            TokenEvent::Finish { tenant, name } => {
                let mut logins = self.tokens.logins.iter();
                let is_it = |login: &Login| login.tenant == tenant && login.name == name;
                if let Some(login) = logins.position(is_it) {
                    self.renew(login, 0);
                }
            }
            TokenEvent::Step { task } => self.step(task),
            TokenEvent::Arrive { task, token } => self.arrive(task, &token),
            TokenEvent::Answered { task, answer } => self.provider_answered(task, answer),
            TokenEvent::Offer { task } => self.offer(task),
        }
    }

    /// Sends a request to the API with the token that a node has. Gets another one if that is necessary.
    fn use_connection(&mut self, login: usize) {
        let node = self.env.random.index(self.up.len());
        if !self.up[node] {
            return;
        }
        let row = row(
            &self.tokens.logins[login],
            &self.catalog.replicas[node].rows,
        );
        let row = row.unwrap_or_default();
        let now = self.env.clock(node);
        let mut refused = 0;
        let usable = usable(&row, 0, now);
        if usable != Usable::No {
            let checked = self.env.checks.tokens.on_used(&row.tokens);
            self.env.check(checked);
            let valid = self.tokens.logins[login].valid(&row.tokens);
            if valid.is_none_or(|grant| grant.issued_ms + LIFE_MS <= self.env.now_ms) {
                self.env.count("tokens refused by the API");
                refused = row.generation;
            }
        }
        // After the faults, nobody authorizes a connection any more.
        let needs_person = row.tokens.is_empty() || row.needs_authorization;
        if needs_person && self.env.faults && self.env.random.chance(300) {
            self.authorize(login);
        } else if refused != 0 || usable != Usable::Yes {
            self.renew(login, refused);
        }
    }

    /// Starts a renewal on the node that seems to lead, if none is running there.
    fn renew(&mut self, login: usize, refused: u64) {
        let node = self.catalog.target(&mut self.env);
        let is_running = |task: &Task| {
            let phases = [Phase::Authorize, Phase::UseCode, Phase::Over];
            task.login == login && task.node == node && !phases.contains(&task.phase)
        };
        if !self.up[node] || self.tokens.tasks.iter().any(is_running) {
            return;
        }
        // With the planted bug, a new leader repeats the request of the former one at once.
        let is_repeatable = self.env.planted(Planted::TokenSentTwice);
        let renewal = Renewal::new(refused, is_repeatable);
        let task = self.add_task(login, node, renewal, Phase::Begin);
        self.step(task);
    }

    fn add_task(&mut self, login: usize, node: usize, renewal: Renewal, phase: Phase) -> usize {
        self.tokens.tasks.push(Task {
            login,
            node,
            renewal,
            phase,
            attempt: 0,
            generation: 0,
            sent: (String::new(), 0),
            result: None,
        });
        self.tokens.tasks.len() - 1
    }

    /// Lets a renewal take its next step, if its node still leads.
    fn step(&mut self, id: usize) {
        let attempt = self.env.random.draw().max(1);
        let steady = self.env.steady();
        let task = &mut self.tokens.tasks[id];
        if task.phase == Phase::Over {
            return;
        }
        if !self.catalog.is_leading(task.node) {
            task.phase = Phase::Over;
            return;
        }
        let login = &self.tokens.logins[task.login];
        let row = row(login, &self.catalog.replicas[task.node].rows);
        match task.renewal.next(row.as_ref(), attempt, steady) {
            RenewalStep::Wait(left) => {
                self.env.count("renewals that wait for a former leader");
                let ms = left.min(Duration::from_secs(1)).as_millis() as u64;
                self.token_event((ms, ms), TokenEvent::Step { task: id });
            }
            RenewalStep::Begin(change) => {
                (task.phase, task.attempt) = (Phase::Begin, attempt);
                self.ask_own_node(id, change);
            }
        }
    }

    fn command(&self, id: usize, change: TokenChange, is_own: bool) -> Envelope {
        let login = &self.tokens.logins[self.tokens.tasks[id].login];
        let command = ChangeTokens {
            tenant: login.tenant,
            connection: login.name.clone(),
            change,
        };
        Envelope {
            command: Command::Catalog(CatalogCommand::ChangeTokens(command)),
            origin: Origin::Tokens { task: id, is_own },
        }
    }

    /// Asks the decider on the same node. It never forwards the question.
    fn ask_own_node(&mut self, id: usize, change: TokenChange) {
        let envelope = self.command(id, change, true);
        let node = self.tokens.tasks[id].node;
        let event = Event::Deliver {
            group: 0,
            node,
            envelope,
        };
        self.env.after(0, event);
    }

    /// Processes the decider's answer to a command of a task.
    pub(super) fn tokens_answered(&mut self, id: usize, answer: &Answer) {
        let changed = match answer {
            Answer::Done(Reply::Catalog(reply)) => Some(reply.changed),
            _ => None,
        };
        let task = &mut self.tokens.tasks[id];
        match (task.phase, changed) {
            (Phase::Begin, Some(_)) => self.begun(id),
            // The attempt may have been committed, but its request was not sent.
            (Phase::Begin, None) if matches!(answer, Answer::Unknown) => {
                self.token_event(AGAIN_MS, TokenEvent::Step { task: id });
            }
            (Phase::Store, Some(changed)) => {
                let row = row(&self.tokens.logins[task.login], &self.catalog.truth.rows);
                let result = task.result.as_ref().expect("there are new tokens");
                if is_settled(result, changed, row.as_ref()) {
                    task.phase = Phase::Over;
                    self.env.count(if changed {
                        "tokens renewed"
                    } else {
                        "tokens nobody needs any more"
                    });
                }
            }
            (Phase::Authorize, Some(true)) => {
                task.phase = Phase::UseCode;
                let state = state(id);
                let attempt = task.attempt;
                let envelope = self.command(id, TokenChange::UseCode { state, attempt }, false);
                self.send(0, envelope);
            }
            (Phase::UseCode, Some(true)) => {
                let login = &mut self.tokens.logins[task.login];
                let tokens = issued(login.authorize(self.env.now_ms));
                let attempt = task.attempt;
                task.result = Some(TokenChange::Authorized { attempt, tokens });
                task.phase = Phase::Store;
                self.env.count("connections authorized");
                self.offer(id);
            }
            // Offers are repeated.
            (Phase::Store, None) => {}
            _ => task.phase = Phase::Over,
        }
    }

    /// Sends the request of an attempt that is committed.
    fn begun(&mut self, id: usize) {
        let task = &mut self.tokens.tasks[id];
        let login = &self.tokens.logins[task.login];
        let row = row(login, &self.catalog.replicas[task.node].rows).unwrap_or_default();
        match &row.renewal {
            None => {
                task.phase = Phase::Over;
                return;
            }
            Some(other) if other.attempt != task.attempt => {
                return self.token_event(AGAIN_MS, TokenEvent::Step { task: id });
            }
            Some(_) => {}
        }
        task.phase = Phase::Request;
        task.generation = row.generation;
        if row.tokens.is_empty() {
            let answer = refused("nobody has authorized the connection");
            return self.provider_answered(id, answer);
        }
        task.sent = (row.tokens.clone(), self.env.now_ms);
        let checked = self.env.checks.tokens.on_sent(self.env.now_ms, &row.tokens);
        self.env.check(checked);
        if self.env.fault(50) {
            self.env.count("providers out of reach");
            let answer = ProviderAnswer::Failed {
                problem: "no connection".into(),
                failure: TokenFailure::Later { after_ms: None },
            };
            return self.token_event(NETWORK_MS, TokenEvent::Answered { task: id, answer });
        }
        if self.env.fault(50) {
            self.env.count("requests for tokens lost");
            return self.time_out(id);
        }
        let token = row.tokens;
        self.token_event(NETWORK_MS, TokenEvent::Arrive { task: id, token });
    }

    /// Lets the sender notice after the timeout that there is no answer.
    fn time_out(&mut self, id: usize) {
        let (_, sent_ms) = &self.tokens.tasks[id].sent;
        let ms = (sent_ms + CONNECTION_TOKEN_REQUEST_MS_MAX).saturating_sub(self.env.now_ms);
        let answer = ProviderAnswer::Nothing {
            problem: "no answer".into(),
        };
        self.token_event((ms, ms), TokenEvent::Answered { task: id, answer });
    }

    /// The provider processes a request, even if its sender has crashed.
    fn arrive(&mut self, id: usize, token: &str) {
        let login = self.tokens.tasks[id].login;
        let answer = match self.tokens.logins[login].refresh(token, self.env.now_ms) {
            Some(next) => ProviderAnswer::Issued(issued(next)),
            None => refused("invalid_grant"),
        };
        if self.env.fault(100) {
            self.env.count("answers with tokens lost");
            return self.time_out(id);
        }
        self.token_event(NETWORK_MS, TokenEvent::Answered { task: id, answer });
    }

    fn provider_answered(&mut self, id: usize, answer: ProviderAnswer) {
        let task = &mut self.tokens.tasks[id];
        if task.phase != Phase::Request {
            return;
        }
        if !matches!(answer, ProviderAnswer::Issued(_)) {
            self.env.checks.tokens.on_lost(&task.sent.0);
        }
        match task.renewal.answered(task.generation, answer) {
            None => self.step(id),
            Some(change @ TokenChange::Renewed { .. }) => {
                (task.phase, task.result) = (Phase::Store, Some(change));
                self.offer(id);
            }
            Some(change) => {
                if let TokenChange::Failed { failure, .. } = &change {
                    self.env.count(match failure {
                        TokenFailure::Refused => "tokens refused by the provider",
                        TokenFailure::Later { .. } => "renewals postponed",
                    });
                }
                task.phase = Phase::Report;
                self.ask_own_node(id, change);
            }
        }
    }

    /// Offers new tokens to the leader, whichever node that is, until one takes them.
    fn offer(&mut self, id: usize) {
        let task = &self.tokens.tasks[id];
        let Some(change) = task.result.clone().filter(|_| task.phase == Phase::Store) else {
            return;
        };
        if self.catalog.leader != Some(task.node) {
            self.env.count("tokens offered to the next leader");
        }
        let envelope = self.command(id, change, false);
        self.send(0, envelope);
        self.token_event(AGAIN_MS, TokenEvent::Offer { task: id });
    }

    /// A person authorizes a connection in a browser. If a message gets lost, the person begins again later.
    fn authorize(&mut self, login: usize) {
        let node = self.catalog.target(&mut self.env);
        if !self.up[node] {
            return;
        }
        let id = self.add_task(login, node, Renewal::new(0, false), Phase::Authorize);
        self.tokens.tasks[id].attempt = self.env.random.draw().max(1);
        let change = TokenChange::Authorize {
            state: state(id),
            verifier: String::new(),
            redirect_url: String::new(),
            token: 0,
            by: "client".into(),
            request_id: String::new(),
        };
        let envelope = self.command(id, change, false);
        self.send(0, envelope);
    }

    /// Ends the tasks of a node that has crashed. Nobody gets the answers to their requests.
    pub(super) fn crash_tokens(&mut self, node: usize) {
        for task in &mut self.tokens.tasks {
            if task.node != node || task.phase == Phase::Over {
                continue;
            }
            if matches!(task.phase, Phase::Request | Phase::Store) {
                self.env.count("tokens lost in a crash");
                self.env.checks.tokens.on_lost(&task.sent.0);
            }
            task.phase = Phase::Over;
        }
    }

    /// Describes a connection that is neither ready nor waits for a person, if there is one.
    pub(super) fn unsettled_connection(&self) -> Option<String> {
        let is_open = |task: &Task| {
            let phases = [Phase::Begin, Phase::Request, Phase::Store, Phase::Report];
            phases.contains(&task.phase)
        };
        if self.tokens.tasks.iter().any(is_open) {
            return Some("the tokens of a connection are being renewed".into());
        }
        for login in &self.tokens.logins {
            let row = row(login, &self.catalog.truth.rows).unwrap_or_default();
            let is_refused = !row.tokens.is_empty() && login.valid(&row.tokens).is_none();
            if row.renewal.is_some()
                || (!row.needs_authorization && (row.failures > 0 || is_refused))
            {
                let name = &login.name;
                return Some(format!("connection {name} is neither ready nor refused"));
            }
        }
        None
    }
}

/// Returns the row with the tokens of a connection.
fn row(login: &Login, rows: &MemoryRows) -> Option<ConnectionTokenRow> {
    let value = rows.get(&connection_token_key(login.tenant, &login.name));
    let value = value.expect("rows in memory can be read")?;
    Some(ConnectionTokenRow::from_bytes(value).expect("the row of tokens can be decoded"))
}

/// Returns the hash of the parameter `state` of a task.
fn state(task: usize) -> Hash {
    let mut hash = [0; 32];
    hash[..8].copy_from_slice(&(task as u64 + 1).to_be_bytes());
    Hash(hash)
}

fn issued(token: String) -> IssuedTokens {
    IssuedTokens {
        sealed: token,
        life_ms: LIFE_MS,
        age_ms: 0,
    }
}

fn refused(problem: &str) -> ProviderAnswer {
    ProviderAnswer::Failed {
        problem: problem.to_owned(),
        failure: TokenFailure::Refused,
    }
}

/// Returns a connection that needs no secrets: the simulator has no key to encrypt them.
fn connection() -> Connection {
    Connection {
        base_url: "https://erp.example".into(),
        auth: Some(ConnectionAuth {
            r#type: "oauth2".into(),
            grant: "authorizationCode".into(),
            authorization_url: "https://login.example/authorize".into(),
            token_url: "https://login.example/token".into(),
            client_id: "tidemill".into(),
            ..ConnectionAuth::default()
        }),
        ..Connection::default()
    }
}
