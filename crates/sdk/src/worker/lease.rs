//! Tells a handler that its lease is lost, and remembers whether it has heard that.
//!
//! A handler that has heard it may stop and return anything, so its result must never reach the server. The results of all
//! other handlers are real, and may still count.

use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Held,
    Lost,
    Noticed,
}

/// The lease of one task, as its handler sees it. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease(watch::Sender<State>);

impl Lease {
    pub(super) fn lose(&self) {
        self.change(State::Held, State::Lost);
    }

    /// Takes back a loss that the handler has not noticed.
    pub(super) fn regain(&self) {
        self.change(State::Lost, State::Held);
    }

    /// Returns whether the lease is lost. Only for the handler.
    pub(super) fn notice_loss(&self) -> bool {
        self.change(State::Lost, State::Noticed);
        self.is_loss_noticed()
    }

    pub(super) fn is_loss_noticed(&self) -> bool {
        *self.0.borrow() == State::Noticed
    }

    /// Waits until the lease is lost. Only for the handler.
    pub(super) async fn lost(&self) {
        let mut changes = self.0.subscribe();
        while !self.notice_loss() {
            // Cannot fail: this struct has a sender.
            let _ = changes.changed().await;
        }
    }

    fn change(&self, from: State, to: State) {
        self.0.send_if_modified(|state| {
            let is_changed = *state == from;
            if is_changed {
                *state = to;
            }
            is_changed
        });
    }
}
