//! The memory for the credentials and settings that this node adds to tasks.
//!
//! A leader counts the rest of a task before it sends it. It does not know these parts, which may be far larger.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prost::Message as _;
use tidemill_leader::turns::{Party, places};
use tidemill_proto::v1::Task;
use tidemill_shares::Shares;
use tokio::time::Instant;

use super::{session::Session, window::OnWay};

/// Maximum total size of the credentials and settings in tasks that workers have not read.
const BYTES_MAX: usize = 128 * 1024 * 1024;
/// The memory that an entry of a list or a map needs besides its texts.
const ENTRY_BYTES: usize = 64;
/// The memory counts as scarce for this time after a task did not fit.
const PRESSED_FOR: Duration = Duration::from_secs(30);

/// Tenants share this memory, and then their accounts.
pub(super) struct AddedMemory {
    memory: Shares<Party>,
    refused_at: Mutex<Option<Instant>>,
}

impl Default for AddedMemory {
    fn default() -> Self {
        Self {
            memory: places(BYTES_MAX),
            refused_at: Mutex::default(),
        }
    }
}

impl AddedMemory {
    /// Counts `bytes` for a session's account while a task is on its way. Returns false if they do not fit.
    pub fn hold(&self, session: &Session, bytes: usize, on_way: &mut OnWay) -> bool {
        if bytes == 0 {
            return true;
        }
        let party = (session.tenant, Arc::clone(&session.account));
        on_way.added = self.memory.try_take_many(party, bytes).map(Box::new);
        if on_way.added.is_none() {
            *self.refused_at() = Some(Instant::now());
        }
        on_way.added.is_some()
    }

    /// Returns true if a task has lately had to wait for this memory.
    pub fn is_pressed(&self) -> bool {
        let refused_at = *self.refused_at();
        refused_at.is_some_and(|at| at.elapsed() < PRESSED_FOR)
    }

    fn refused_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.refused_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the memory of a task's credentials and settings.
pub(super) fn added_bytes(task: &Task) -> usize {
    let credentials = task.credentials.as_ref().map_or(0, |it| {
        it.encoded_len() + ENTRY_BYTES * (it.headers.len() + it.query.len() + it.secrets.len())
    });
    let settings = task.settings.as_ref().map_or(0, |it| {
        it.encoded_len() + ENTRY_BYTES * (it.secrets.len() + it.changes.len())
    });
    credentials + settings
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::Hello;
    use tidemill_types::{Scope, TenantId};

    use super::{super::window::Window, *};

    #[tokio::test(start_paused = true)]
    async fn unread_credentials_of_one_tenant_leave_memory_for_others() {
        const MIB: usize = 1024 * 1024;
        let (memory, window) = (AddedMemory::default(), Window::new(100, Arc::default()));
        let send = |tenant: u32, account: u32, bytes: usize| {
            let scope = Scope {
                tenant: TenantId(tenant),
                actor: format!("service:{account}").into(),
                ..Scope::open()
            };
            let session = Session::new(1, &scope, Hello::default(), 1, 0, Arc::default());
            let mut on_way = window.arrive(scope.tenant, 1);
            memory.hold(&session, bytes, &mut on_way).then_some(on_way)
        };
        assert!(!memory.is_pressed());
        let mut unread = Vec::new();
        for account in 0..100 {
            unread.extend(std::iter::from_fn(|| send(1, account, MIB)));
        }
        assert!((64..=96).contains(&unread.len()), "{}", unread.len());
        assert!(memory.is_pressed());
        assert!(send(1, 0, 0).is_some(), "a task without credentials");
        assert!(send(2, 0, MIB).is_some());
        drop(unread);
        assert!(send(1, 0, MIB).is_some());
    }
}
