//! Wakes calls that wait for a change. The number of calls is limited, and waking them never blocks.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tidemill_types::limits::WATCHERS_MAX;
use tokio::sync::watch;

struct Entries<K> {
    senders: HashMap<K, watch::Sender<()>>,
    waiting: usize,
}

/// Calls that wait for changes, by the key that they watch.
pub struct Watchers<K> {
    entries: Arc<Mutex<Entries<K>>>,
}

impl<K> Default for Watchers<K> {
    fn default() -> Self {
        Self {
            entries: Arc::new(Mutex::new(Entries {
                senders: HashMap::new(),
                waiting: 0,
            })),
        }
    }
}

fn lock<K>(entries: &Mutex<Entries<K>>) -> MutexGuard<'_, Entries<K>> {
    entries.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<K: Copy + Eq + Hash> Watchers<K> {
    /// Watches `key` from now on. Returns `None` if too many calls are watching.
    pub fn watch(&self, key: K) -> Option<Watch<K>> {
        let mut entries = lock(&self.entries);
        if entries.waiting >= WATCHERS_MAX {
            return None;
        }
        entries.waiting += 1;
        let sender = entries
            .senders
            .entry(key)
            .or_insert_with(|| watch::Sender::new(()));
        Some(Watch {
            receiver: sender.subscribe(),
            key,
            entries: Arc::clone(&self.entries),
        })
    }

    /// Wakes the calls that watch `key`.
    pub fn notify(&self, key: K) {
        if let Some(sender) = lock(&self.entries).senders.get(&key) {
            sender.send_replace(());
        }
    }

    /// Wakes all calls.
    pub fn notify_all(&self) {
        for sender in lock(&self.entries).senders.values() {
            sender.send_replace(());
        }
    }
}

/// A call that watches one key. Dropping it ends the watch.
pub struct Watch<K: Eq + Hash> {
    receiver: watch::Receiver<()>,
    key: K,
    entries: Arc<Mutex<Entries<K>>>,
}

impl<K: Eq + Hash> Watch<K> {
    /// Ignores all changes so far. Call this before you read the present state.
    pub fn seen(&mut self) {
        self.receiver.mark_unchanged();
    }

    #[cfg(test)]
    pub fn has_news(&self) -> bool {
        self.receiver.has_changed().expect("the sender lives")
    }

    /// Waits for a change that was not ignored.
    pub async fn changed(&mut self) {
        // Cannot fail: the map keeps the sender as long as it has a receiver.
        let _ = self.receiver.changed().await;
    }
}

impl<K: Eq + Hash> Drop for Watch<K> {
    fn drop(&mut self) {
        let mut entries = lock(&self.entries);
        entries.waiting -= 1;
        // The count includes this receiver, which is still alive here.
        if entries
            .senders
            .get(&self.key)
            .is_some_and(|sender| sender.receiver_count() <= 1)
        {
            entries.senders.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_calls_that_watch_a_key_are_woken() {
        let watchers = Watchers::default();
        let mut one = watchers.watch(1).expect("room");
        let mut same = watchers.watch(1).expect("room");
        let other = watchers.watch(2).expect("room");
        watchers.notify(1);
        watchers.notify(3);
        one.changed().await;
        same.changed().await;
        assert!(!other.has_news());
        watchers.notify_all();
        assert!(other.has_news());
    }

    #[tokio::test]
    async fn seen_changes_do_not_wake_a_call() {
        let watchers = Watchers::default();
        let mut watch = watchers.watch(1).expect("room");
        watchers.notify(1);
        watch.seen();
        assert!(!watch.has_news());
    }

    #[test]
    fn keys_without_calls_are_removed() {
        let watchers = Watchers::default();
        let one = watchers.watch(1).expect("room");
        let same = watchers.watch(1).expect("room");
        drop(one);
        assert_eq!(lock(&watchers.entries).senders.len(), 1);
        drop(same);
        assert!(lock(&watchers.entries).senders.is_empty());
    }

    #[test]
    fn watching_calls_are_limited() {
        let watchers = Watchers::default();
        let held: Vec<_> = (0..WATCHERS_MAX).map_while(|k| watchers.watch(k)).collect();
        assert_eq!(held.len(), WATCHERS_MAX);
        assert!(watchers.watch(0).is_none());
    }
}
