//! Limits the total size of the tasks that a worker holds, and of the tasks that wait in a gateway.
//!
//! The gateway sets both limits.
//! One task may exceed them, so that a task larger than the whole limit does not get stuck.

use std::collections::BTreeMap;

use tidemill_types::TenantId;

use super::{Session, Work};
use crate::command::SessionKey;

/// The size limit of one gateway stream. Both numbers are in bytes and count all tasks since the stream began.
#[derive(Debug, Default)]
pub(super) struct Window {
    sent: u64,
    /// The gateway raises this value when its workers have read tasks.
    room: u64,
    /// The bytes that the workers of each tenant have not read yet, if there are any. `None` if the gateway does not
    /// report them.
    unread: Option<BTreeMap<TenantId, u64>>,
}

impl Window {
    /// Returns true if the workers of a tenant may get another task.
    ///
    /// A tenant may use as much as it leaves free (Choudhury and Hahne, "Dynamic Queue Length Thresholds", 1998). Its
    /// first task always fits, because a few large tasks of others can fill a small window.
    fn has_room(&self, tenant: TenantId) -> bool {
        let free = self.room.saturating_sub(self.sent);
        match &self.unread {
            Some(unread) => unread.get(&tenant).is_none_or(|unread| *unread < free),
            None => free > 0,
        }
    }

    fn note_read(&mut self, read: Vec<(TenantId, u64)>) {
        let unread = self.unread.get_or_insert_default();
        for (tenant, bytes) in read {
            if let Some(before) = unread.remove(&tenant)
                && before > bytes
            {
                unread.insert(tenant, before - bytes);
            }
        }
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
        let keys: Vec<_> = self.sessions_of(gateway).collect();
        for key in keys {
            self.forget_session(key);
        }
        self.windows.remove(&gateway);
    }

    fn sessions_of(&self, gateway: u64) -> impl Iterator<Item = SessionKey> {
        let [from, to] = [0, u64::MAX].map(|session| SessionKey { gateway, session });
        self.sessions.range(from..=to).map(|(key, _)| *key)
    }

    /// Sets how many bytes of tasks a gateway's stream may receive in total, and notes whose tasks were read.
    pub fn set_gateway_room(
        &mut self,
        gateway: u64,
        room: u64,
        read: Option<Vec<(TenantId, u64)>>,
    ) {
        let window = self.windows.entry(gateway).or_default();
        window.room = room;
        if let Some(read) = read {
            window.note_read(read);
        }
        self.update_free_of(gateway);
    }

    pub(super) fn gateway_has_room(&self, gateway: u64, tenant: TenantId) -> bool {
        // Gateways of older releases have no window and therefore no limit.
        self.windows
            .get(&gateway)
            .is_none_or(|window| window.has_room(tenant))
    }

    /// Counts a leased task for its session, and for the session's tenant at its gateway.
    pub(super) fn count_task(&mut self, key: SessionKey, tenant: TenantId, bytes: u64) {
        if let Some(session) = self.sessions.get_mut(&key) {
            session.held += 1;
            session.held_bytes += bytes;
        }
        if let Some(window) = self.windows.get_mut(&key.gateway) {
            window.sent += bytes;
            if let Some(unread) = &mut window.unread {
                *unread.entry(tenant).or_default() += bytes;
            }
            if !window.has_room(tenant) {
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

    const TASK: u64 = MESSAGE_BYTES_MAX as u64;
    const KEY: SessionKey = SessionKey {
        gateway: 1,
        session: 1,
    };

    /// Sends tasks to workers that read nothing, until there is no room. Returns their size.
    fn fill(work: &mut Work, tenant: u32) -> u64 {
        let mut sent = 0;
        while work.gateway_has_room(KEY.gateway, TenantId(tenant)) {
            work.count_task(KEY, TenantId(tenant), TASK);
            sent += TASK;
        }
        sent
    }

    #[test]
    fn gateway_gets_no_more_tasks_when_they_have_the_maximum_size() {
        let mut work = Work::default();
        work.set_gateway_room(KEY.gateway, GATEWAY_TASKS_BYTES_MAX, None);
        let sent = fill(&mut work, 1);
        assert!((GATEWAY_TASKS_BYTES_MAX..GATEWAY_TASKS_BYTES_MAX + TASK).contains(&sent));
        // A worker has read a task.
        work.set_gateway_room(KEY.gateway, GATEWAY_TASKS_BYTES_MAX + TASK, None);
        assert_eq!(fill(&mut work, 1), TASK);
    }

    #[test]
    fn tenant_whose_workers_do_not_read_leaves_room_for_others() {
        const SIZE: u64 = 8 * TASK;
        let mut work = Work::default();
        work.set_gateway_room(KEY.gateway, SIZE, Some(Vec::new()));
        let sent = [1, 2, 3, 4, 5].map(|tenant| fill(&mut work, tenant) / TASK);
        assert_eq!(sent, [4, 2, 1, 1, 1]);
        // The last tenant reads its task. That gives the others nothing.
        let read = vec![(TenantId(5), TASK)];
        work.set_gateway_room(KEY.gateway, SIZE + TASK, Some(read));
        let sent = [1, 2, 3, 4, 5].map(|tenant| fill(&mut work, tenant) / TASK);
        assert_eq!(sent, [0, 0, 0, 0, 1]);
    }
}
