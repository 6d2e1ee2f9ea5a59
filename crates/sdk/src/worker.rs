//! The worker: runs the steps of your components.
//!
//! A worker keeps each completion and resends it, to any node that responds, until the server has answered it. It
//! renews a task's lease while the handler runs, and notifies the handler if the lease is lost. It completes only tasks
//! that it ran, and survives panics of handlers.

use std::{collections::HashMap, fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use thiserror::Error;
use tidemill_proto::v1::{ComponentFunction, Hello};
use tidemill_types::environment;

use crate::{
    CaFile,
    client::{Client, ClientBuilder},
    limits::{
        CONCURRENCY_DEFAULT, CONCURRENCY_MAX, DRAIN_TIMEOUT, LEASE_DEFAULT, LEASE_MAX, LEASE_MIN,
        TIMEOUT_MAX, WORKER_NAME_CHARS_MAX,
    },
    nodes::InvalidEndpoint,
    token::Token,
};

mod durable;
mod fingerprint;
mod lease;
mod order;
mod outage;
mod outbox;
mod outcome;
mod running;
mod secrets;
mod session;
mod task;

pub use durable::Retry;
pub use outcome::{Outcome, TaskError};
pub use task::{TaskContext, run_handler};

/// A handler's result, boxed.
type HandlerFuture = Pin<Box<dyn Future<Output = Result<Outcome, TaskError>> + Send>>;
/// A registered function.
type Handler = Arc<dyn Fn(TaskContext) -> HandlerFuture + Send + Sync>;

/// Why a worker could not start. A running worker ends only when it is shut down.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WorkerError {
    /// An endpoint is invalid.
    #[error(transparent)]
    Endpoint(#[from] InvalidEndpoint),
    /// A setting is outside its limits.
    #[error("worker setting {setting}: {reason}")]
    Setting {
        /// Name of the setting.
        setting: &'static str,
        /// The allowed values.
        reason: String,
    },
}

/// Counts of a worker's tasks and completions, from its start to its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerReport {
    /// Tasks received.
    pub taken: u64,
    /// Completions that took effect.
    pub accepted: u64,
    /// Completions that an earlier attempt had already delivered.
    pub already: u64,
    /// Tasks whose lease was lost.
    pub lost: u64,
    /// Completions that the server rejected because of their content.
    pub invalid: u64,
    /// Handlers that panicked.
    pub panics: u64,
    /// Completions without an answer when the worker ended. Other workers get their steps.
    pub unanswered: u64,
    /// Handlers that were still running when the drain time was up. Other workers get their steps.
    pub abandoned: u64,
    /// Streams opened.
    pub connections: u64,
}

/// The functions that a worker serves.
#[derive(Clone, Default)]
struct Functions {
    by_name: HashMap<(String, String), Handler>,
}

impl Functions {
    /// Returns the handler of a function, or else the handler of its whole component.
    fn find(&self, component: &str, function: &str) -> Option<&Handler> {
        let key = |function: &str| (component.to_owned(), function.to_owned());
        self.by_name
            .get(&key(function))
            .or_else(|| self.by_name.get(&key("")))
    }

    fn names(&self) -> Vec<ComponentFunction> {
        let mut names: Vec<_> = self
            .by_name
            .keys()
            .map(|(component, function)| ComponentFunction {
                component: component.clone(),
                function: function.clone(),
            })
            .collect();
        names.sort_by(|a, b| (&a.component, &a.function).cmp(&(&b.component, &b.function)));
        names
    }
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_name.keys()).finish()
    }
}

/// Options for a new [`Worker`]. [`WorkerBuilder::run_until`] runs it.
#[derive(Clone, Debug)]
pub struct WorkerBuilder {
    client: ClientBuilder,
    name: String,
    functions: Functions,
    concurrency: u32,
    lease: Duration,
    drain_timeout: Duration,
    instance: String,
    sessions: u64,
    environment: String,
    confirm_deliveries: bool,
    share_concurrency: bool,
    keep_running: bool,
}

/// A worker with valid settings.
#[derive(Debug)]
pub struct Worker {
    client: Client,
    hello: Hello,
    functions: Functions,
    concurrency: u32,
    drain_timeout: Duration,
    keep_running: bool,
}

impl Worker {
    /// Starts to configure a worker that finds the cluster through any of these endpoints.
    pub fn builder<E: AsRef<str>>(endpoints: impl IntoIterator<Item = E>) -> WorkerBuilder {
        WorkerBuilder {
            client: Client::builder(endpoints),
            name: format!("worker-{:08x}", rand::random::<u32>()),
            functions: Functions::default(),
            concurrency: CONCURRENCY_DEFAULT,
            lease: LEASE_DEFAULT,
            drain_timeout: DRAIN_TIMEOUT,
            instance: format!("{:032x}", rand::random::<u128>()),
            sessions: 0,
            environment: String::new(),
            confirm_deliveries: false,
            share_concurrency: false,
            keep_running: false,
        }
    }

    /// Serves tasks until `shutdown` completes, then stops gracefully: the worker accepts no more tasks, and waits a
    /// limited time for its handlers and for the answers to its completions.
    pub async fn run_until(self, shutdown: impl Future<Output = ()>) -> WorkerReport {
        session::run(self, shutdown).await
    }
}

impl WorkerBuilder {
    /// Sets the name shown to people, such as host name and process id. Default: a random name.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the environment whose steps the worker runs, such as `staging`. `*` means all. Default: `default`.
    #[must_use]
    pub fn environment(mut self, name: impl Into<String>) -> Self {
        self.environment = name.into();
        self
    }

    /// Serves one function of a component.
    #[must_use]
    pub fn function<F, Fut>(
        mut self,
        component: impl Into<String>,
        function: impl Into<String>,
        handler: F,
    ) -> Self
    where
        F: Fn(TaskContext) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Outcome, TaskError>> + Send + 'static,
    {
        let handler: Handler = Arc::new(move |task| Box::pin(handler(task)));
        let key = (component.into(), function.into());
        self.functions.by_name.insert(key, handler);
        self
    }

    /// Serves all functions of a component that have no handler of their own.
    #[must_use]
    pub fn component<F, Fut>(self, component: impl Into<String>, handler: F) -> Self
    where
        F: Fn(TaskContext) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Outcome, TaskError>> + Send + 'static,
    {
        self.function(component, "", handler)
    }

    /// Sets the maximum number of tasks at once: 1 to [`CONCURRENCY_MAX`].
    #[must_use]
    pub fn concurrency(mut self, tasks: u32) -> Self {
        self.concurrency = tasks;
        self
    }

    /// Sets whether each flow leaves a part of the [`concurrency`](Self::concurrency) to the others. One flow then gets about
    /// three quarters at most, and its further steps stay pending. Default: false.
    #[must_use]
    pub fn share_concurrency(mut self, share: bool) -> Self {
        self.share_concurrency = share;
        self
    }

    /// Sets the lease of a task: [`LEASE_MIN`] to [`LEASE_MAX`]. If the worker dies, another worker gets its steps
    /// after at most this time. If a cluster node dies, the worker keeps its steps: it reports them to the next node.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets whether the server asks if the worker is there before it sends tasks. This costs a round trip. In return, tasks
    /// for a worker whose line has broken go to another one after seconds instead of a lease, and do not count as
    /// [possibly run](TaskContext::may_have_run). Default: false.
    #[must_use]
    pub fn confirm_deliveries(mut self, confirm: bool) -> Self {
        self.confirm_deliveries = confirm;
        self
    }

    /// Sets whether handlers continue when the worker has no connection for longer than the lease. If true,
    /// [`TaskContext::lease_lost`] completes only when the server reports the loss. The results then count unless another
    /// worker has got the step, but both may run it at the same time. Default: false.
    #[must_use]
    pub fn keep_running(mut self, keep: bool) -> Self {
        self.keep_running = keep;
        self
    }

    /// Sets how long a graceful stop waits for handlers before it aborts them. With [`Duration::MAX`], it waits until they
    /// end. Default: [`DRAIN_TIMEOUT`].
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout.min(TIMEOUT_MAX);
        self
    }

    /// Replaces a worker whose process has ended. The server then frees its leases at once, instead of waiting until they
    /// expire. Both workers must have the same `id`, of at most 64 characters, and the former one must have had at most
    /// this number of sessions. With a number that is too low, the server may take steps that the former one has begun as not
    /// begun. By default, a worker replaces no other one.
    #[must_use]
    pub fn instance(mut self, id: impl Into<String>, sessions: u64) -> Self {
        self.instance = id.into();
        self.sessions = sessions;
        self
    }

    /// Sets whether the worker asks the cluster for its other nodes; see [`ClientBuilder::discover`].
    #[must_use]
    pub fn discover(mut self, discover: bool) -> Self {
        self.client = self.client.discover(discover);
        self
    }

    /// Sets the token that shows the server who runs this worker; see [`ClientBuilder::token`].
    #[must_use]
    pub fn token(mut self, token: impl Into<Option<Token>>) -> Self {
        self.client = self.client.token(token);
        self
    }

    /// Sets the certificates of the authority that signs those of the nodes; see [`ClientBuilder::ca`].
    #[must_use]
    pub fn ca(mut self, pem: impl Into<Option<Vec<u8>>>) -> Self {
        self.client = self.client.ca(pem);
        self
    }

    /// Does the same with a file, which the worker reads again for each new connection.
    #[must_use]
    pub fn ca_file(mut self, file: impl Into<Option<CaFile>>) -> Self {
        self.client = self.client.ca_file(file);
        self
    }

    /// Checks the settings. Call it within a Tokio runtime. The worker connects only when it runs.
    ///
    /// # Errors
    /// [`WorkerError`] if a setting is invalid.
    pub fn build(self) -> Result<Worker, WorkerError> {
        let refuse = |setting, reason: String| Err(WorkerError::Setting { setting, reason });
        if self.functions.by_name.is_empty() {
            return refuse("function", "at least one function is required".to_owned());
        }
        if self.name.is_empty() || self.name.chars().count() > WORKER_NAME_CHARS_MAX {
            let reason = format!("1 to {WORKER_NAME_CHARS_MAX} characters are allowed");
            return refuse("name", reason);
        }
        if !(1..=CONCURRENCY_MAX).contains(&self.concurrency) {
            return refuse("concurrency", format!("1 to {CONCURRENCY_MAX} is allowed"));
        }
        if !(LEASE_MIN..=LEASE_MAX).contains(&self.lease) {
            return refuse(
                "lease",
                format!("{LEASE_MIN:?} to {LEASE_MAX:?} is allowed"),
            );
        }
        if !["", environment::ALL].contains(&&*self.environment)
            && !environment::is_name(&self.environment)
        {
            return refuse("environment", environment::NAME_RULE.to_owned());
        }
        let lease_ms = u32::try_from(self.lease.as_millis()).expect("an hour of ms fits 32 bits");
        Ok(Worker {
            client: self.client.lazy()?,
            hello: Hello {
                worker: self.name,
                serves: self.functions.names(),
                lease_ms,
                instance: self.instance,
                session: self.sessions,
                environment: self.environment,
                first_session: self.sessions + 1,
                answers_pings: true,
                confirms_deliveries: self.confirm_deliveries,
                shares_credits: self.share_concurrency,
                ..Hello::default()
            },
            functions: self.functions,
            concurrency: self.concurrency,
            drain_timeout: self.drain_timeout,
            keep_running: self.keep_running,
        })
    }

    /// Checks the settings and serves tasks until `shutdown` completes; see [`Worker::run_until`].
    ///
    /// # Errors
    /// [`WorkerError`], before the worker serves any task.
    pub async fn run_until(
        self,
        shutdown: impl Future<Output = ()>,
    ) -> Result<WorkerReport, WorkerError> {
        Ok(self.build()?.run_until(shutdown).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn nothing(_: TaskContext) -> Result<Outcome, TaskError> {
        Ok(Outcome::none())
    }

    #[tokio::test]
    async fn settings_outside_their_limits_are_rejected_by_name() {
        let base = || Worker::builder(["127.0.0.1:1"]).function("c", "f", nothing);
        assert!(base().build().is_ok());
        for (builder, setting) in [
            (Worker::builder(["127.0.0.1:1"]), "function"),
            (base().name(""), "name"),
            (base().name("x".repeat(129)), "name"),
            (base().concurrency(0), "concurrency"),
            (base().concurrency(10_001), "concurrency"),
            (base().lease(Duration::from_millis(999)), "lease"),
            (base().lease(Duration::from_secs(3_601)), "lease"),
        ] {
            let error = builder.build().expect_err(setting).to_string();
            assert!(error.contains(setting), "{error}");
        }
    }
}
