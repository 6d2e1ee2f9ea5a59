//! Shows which reads of a state are in progress, so that another thread can notice a read that never ends.
//!
//! Each thread has a counter of its own, which is odd during a read. So readers need no lock and no clock.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError, Weak,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// The counters of all threads that have read a state.
static READERS: Mutex<Vec<Weak<Reader>>> = Mutex::new(Vec::new());
static NEXT_THREAD: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static READER: Arc<Reader> = register();
}

/// The alignment keeps the counters of two threads out of one cache line.
#[repr(align(128))]
struct Reader {
    thread: u64,
    count: AtomicU64,
}

impl Reader {
    fn advance(&self) {
        // Only one thread writes, so a plain store is enough.
        self.count.store(self.count.load(Relaxed) + 1, Relaxed);
    }
}

/// Ends a read when it is dropped, also after a panic.
struct Reading<'a>(&'a Reader);

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.advance();
    }
}

/// Identifies one read. No two reads of a process have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId {
    thread: u64,
    count: u64,
}

fn readers() -> MutexGuard<'static, Vec<Weak<Reader>>> {
    READERS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn register() -> Arc<Reader> {
    let reader = Arc::new(Reader {
        thread: NEXT_THREAD.fetch_add(1, Relaxed),
        count: AtomicU64::new(0),
    });
    let mut all = readers();
    all.retain(|other| other.strong_count() > 0);
    all.push(Arc::downgrade(&reader));
    reader
}

/// Runs one call of RocksDB that reads one row. The call must not do other work, or long work would look like a disk that hangs.
pub(crate) fn watched<T>(read: impl FnOnce() -> T) -> T {
    READER.with(|reader| {
        reader.advance();
        let _reading = Reading(reader);
        read()
    })
}

/// Returns the reads of states that are in progress in this process. Each row of a scan is a read of its own. Never waits for
/// the disk.
#[must_use]
pub fn reads_in_progress() -> Vec<ReadId> {
    let all = readers();
    all.iter()
        .filter_map(Weak::upgrade)
        .map(|reader| ReadId {
            thread: reader.thread,
            count: reader.count.load(Relaxed),
        })
        .filter(|read| read.count % 2 == 1)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leaves out the reads of other tests.
    fn own_reads() -> Vec<ReadId> {
        let thread = READER.with(|reader| reader.thread);
        let mut reads = reads_in_progress();
        reads.retain(|read| read.thread == thread);
        reads
    }

    #[test]
    fn read_keeps_its_own_id_until_it_ends() {
        let (first, again) = watched(|| (own_reads(), own_reads()));
        assert_eq!(first.len(), 1);
        assert_eq!(first, again);
        assert!(own_reads().is_empty());
        assert_ne!(watched(own_reads), first);
    }
}
