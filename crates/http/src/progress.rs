//! Knows how far a request has come when it fails.
//!
//! The HTTP client reports a timeout in the same way whether it was still connecting or had already sent the request.
//! The difference decides whether the request may be repeated, so the connector reports to this module.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

tokio::task_local! {
    /// The request that this task sends. The client connects in the same task.
    static CURRENT: Arc<Progress>;
}

/// The progress of one request.
pub(crate) struct Progress {
    port: u16,
    is_connected: AtomicBool,
}

impl Progress {
    /// Creates the progress of a request that connects to this port.
    pub fn new(port: u16) -> Arc<Self> {
        Arc::new(Self {
            port,
            is_connected: AtomicBool::new(false),
        })
    }

    /// Runs a future that sends the request.
    pub async fn watch<F: Future>(self: &Arc<Self>, sending: F) -> F::Output {
        CURRENT.scope(Arc::clone(self), sending).await
    }

    /// Notes that a connection is open.
    pub fn connected(&self) {
        self.is_connected.store(true, Ordering::Relaxed);
    }

    /// Returns true if a connection was opened for this request, TLS included. The request may then have been sent.
    pub fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }
}

/// Returns the port to which the request of this task connects.
pub(crate) fn port() -> Option<u16> {
    CURRENT.try_with(|progress| progress.port).ok()
}

/// Returns the progress of the request that this task sends.
pub(crate) fn current() -> Option<Arc<Progress>> {
    CURRENT.try_with(Arc::clone).ok()
}
