//! Limits the total size of the tasks that are on their way from a partition's leader to the workers of this gateway.
//!
//! The leader counts the bytes of the tasks that it sends on a stream. The gateway counts the bytes that it has
//! delivered, and reports to the leader how many more may come. So neither holds more than one window, however slowly
//! the workers read. The report also says whose workers have read, so that the leader can share the window between tenants.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemill_leader::turns::Party;
use tidemill_proto::peer::v1::{AttachRequest, ReadTasks};
use tidemill_shares::Share;
use tidemill_types::TenantId;
use tokio::sync::Notify;

/// Counts the bytes in flight on one stream from a leader, and limits them to `size`.
pub(super) struct Window {
    size: u64,
    counts: Mutex<Counts>,
    /// Notified when the leader should get a new report.
    news: Arc<Notify>,
}

#[derive(Default)]
struct Counts {
    on_way: u64,
    delivered: u64,
    /// The value of `delivered` in the last report to the leader.
    reported: u64,
    /// The bytes that were delivered since then, by the number of the tenant.
    read: HashMap<u32, u64>,
}

/// A task that has arrived at the gateway and has not been delivered yet.
pub(super) struct OnWay {
    window: Arc<Window>,
    tenant: TenantId,
    bytes: u64,
    /// The memory of its credentials and settings. Boxed, because most tasks have none.
    pub added: Option<Box<Share<Party>>>,
}

impl Window {
    pub fn new(size: u64, news: Arc<Notify>) -> Arc<Self> {
        Arc::new(Self {
            size,
            counts: Mutex::default(),
            news,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds to a request how many bytes the leader may send on this stream in total, and whose tasks were read.
    pub fn report(&self, request: &mut AttachRequest) {
        let mut counts = self.lock();
        counts.reported = counts.delivered;
        request.room = counts.delivered + self.size;
        let bytes = std::mem::take(&mut counts.read);
        request.read = Some(ReadTasks { bytes });
    }

    /// Returns true if enough bytes have been delivered since the last report.
    ///
    /// The leader stops a tenant that seems to use as much as is free. So the report must come before a tenant that has
    /// read everything reaches half of the free room.
    pub fn has_news(&self) -> bool {
        self.is_due(&self.lock())
    }

    fn is_due(&self, counts: &Counts) -> bool {
        counts.delivered - counts.reported > self.size.saturating_sub(counts.on_way) / 4
    }

    /// Returns true if workers that do not read their tasks may take room from other workers. Below a third of the
    /// window, the leader stops no tenant.
    pub fn is_pressed(&self) -> bool {
        self.lock().on_way >= self.size / 3
    }

    /// Counts a task that has arrived for a worker of this tenant. It counts as delivered when the returned value is
    /// dropped.
    pub fn arrive(self: &Arc<Self>, tenant: TenantId, bytes: u64) -> OnWay {
        self.change(|counts| counts.on_way += bytes);
        OnWay {
            window: Arc::clone(self),
            tenant,
            bytes,
            added: None,
        }
    }

    fn change(&self, change: impl FnOnce(&mut Counts)) {
        let mut counts = self.lock();
        change(&mut counts);
        if self.is_due(&counts) {
            self.news.notify_one();
        }
    }
}

impl Drop for OnWay {
    fn drop(&mut self) {
        self.window.change(|counts| {
            counts.on_way -= self.bytes;
            counts.delivered += self.bytes;
            *counts.read.entry(self.tenant.0).or_default() += self.bytes;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(window: &Window) -> (u64, Vec<(u32, u64)>) {
        let mut request = AttachRequest::default();
        window.report(&mut request);
        let read = request.read.expect("every report has it");
        let mut read: Vec<_> = read.bytes.into_iter().collect();
        read.sort_unstable();
        (request.room, read)
    }

    #[test]
    fn leader_may_send_more_when_tasks_are_delivered() {
        let window = Window::new(100, Arc::default());
        assert_eq!(report(&window), (100, vec![]));
        let first = window.arrive(TenantId(1), 10);
        let second = window.arrive(TenantId(2), 60);
        assert!(window.is_pressed() && !window.has_news());
        drop(first);
        assert!(!window.has_news(), "too little for a report");
        drop(second);
        assert!(window.has_news() && !window.is_pressed());
        assert_eq!(report(&window), (170, vec![(1, 10), (2, 60)]));
        assert!(!window.has_news());
    }

    #[test]
    fn small_task_is_reported_when_others_have_filled_the_window() {
        let window = Window::new(100, Arc::default());
        drop(window.arrive(TenantId(1), 1));
        assert!(!window.has_news());
        let _unread = window.arrive(TenantId(2), 120);
        assert!(window.has_news());
        assert_eq!(report(&window), (101, vec![(1, 1)]));
        assert!(!window.has_news());
    }
}
