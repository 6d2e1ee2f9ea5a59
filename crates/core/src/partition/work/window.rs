//! Limits the total size of the tasks that a worker holds, and of the tasks that wait in a gateway.
//!
//! The gateway sets both limits.
//! One task may exceed them, so that a task larger than the whole limit does not get stuck.

use tidemill_types::TenantId;

use super::{Session, Work};
use crate::command::SessionKey;

/// The size limit of one gateway stream. Both numbers are in bytes and count all tasks since the stream began.
#[derive(Debug, Default)]
pub(super) struct Window {
    sent: u64,
    /// The gateway raises this value when its workers have read tasks.
    room: u64,
}

impl Window {
    fn is_full(&self) -> bool {
        self.sent >= self.room
    }
}

impl Session {
    /// Returns true if the session can accept another task.
    pub(super) fn can_accept(&self) -> bool {
        let has_spare = self.held_bytes < self.bytes_max.saturating_add(self.spare_bytes);
        self.held < self.limit && (self.bytes_max == 0 || has_spare)
    }

    /// Returns the bytes that are left of the session's limit.
    pub(super) fn free_bytes(&self) -> u64 {
        match self.bytes_max {
            // Gateways of older releases set no size limit.
            0 => u64::MAX,
            max => max.saturating_sub(self.held_bytes),
        }
    }

    /// Returns true for a worker inside a node, which serves all tenants.
    pub(super) fn is_inside_node(&self) -> bool {
        let first = self.serves.first();
        first.is_some_and(|served| served.tenant == TenantId::ALL)
    }
}

impl Work {
    /// Removes all sessions of a gateway's stream.
    pub fn forget_gateway(&mut self, gateway: u64) {
        let keys = self.sessions_of(gateway).collect();
        self.forget_sessions(&keys);
        self.windows.remove(&gateway);
    }

    fn sessions_of(&self, gateway: u64) -> impl Iterator<Item = SessionKey> {
        let [from, to] = [0, u64::MAX].map(|session| SessionKey { gateway, session });
        self.sessions.range(from..=to).map(|(key, _)| *key)
    }

    /// Sets how many bytes of tasks a gateway's stream may receive in total.
    pub fn set_gateway_room(&mut self, gateway: u64, room: u64) {
        self.windows.entry(gateway).or_default().room = room;
        self.update_free_of(gateway);
    }

    pub(super) fn gateway_has_room(&self, gateway: u64) -> bool {
        // Gateways of older releases have no window and therefore no limit.
        self.windows
            .get(&gateway)
            .is_none_or(|window| !window.is_full())
    }

    /// Counts a leased task for its session and its gateway.
    pub(super) fn count_task(&mut self, key: SessionKey, bytes: u64) {
        if let Some(session) = self.sessions.get_mut(&key) {
            session.held += 1;
            session.held_bytes += bytes;
        }
        if let Some(window) = self.windows.get_mut(&key.gateway) {
            window.sent += bytes;
            if window.is_full() {
                self.update_free_of(key.gateway);
            }
        }
        self.update_free(key);
    }

    fn update_free_of(&mut self, gateway: u64) {
        let keys: Vec<SessionKey> = self.sessions_of(gateway).collect();
        for key in keys {
            self.update_free(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::limits::{GATEWAY_TASKS_BYTES_MAX, MESSAGE_BYTES_MAX};

    use super::*;

    #[test]
    fn gateway_gets_no_more_tasks_when_they_have_the_maximum_size() {
        const TASK: u64 = MESSAGE_BYTES_MAX as u64;
        let key = SessionKey {
            gateway: 1,
            session: 1,
        };
        let mut work = Work::default();
        work.set_gateway_room(key.gateway, GATEWAY_TASKS_BYTES_MAX);
        let mut sent = 0;
        while work.gateway_has_room(key.gateway) {
            work.count_task(key, TASK);
            sent += TASK;
        }
        assert!((GATEWAY_TASKS_BYTES_MAX..GATEWAY_TASKS_BYTES_MAX + TASK).contains(&sent));
        // A worker has read a task.
        work.set_gateway_room(key.gateway, GATEWAY_TASKS_BYTES_MAX + TASK);
        assert!(work.gateway_has_room(key.gateway));
    }
}
