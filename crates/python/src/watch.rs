//! Ends users' code that takes too much of the machine, and everything that outlives its run.
//!
//! The kernel's own limits hold for a single process, or for all processes of a user, and some do not hold for root. So
//! they neither stop a run that starts thousands of processes, nor protect other runs from it. cgroups could, but most
//! nodes may not create them. So one thread adds up what each run uses, several times a second. It sees every process in
//! `/proc`, because the sandbox keeps code from hiding there. Others add up files, and delete them (`watch/disk.rs`).
//!
//! The parent of a run has loaded users' code, so nothing here depends on what it does or reports:
//!
//! - A process only counts as the one that was reported if the kernel knows the same parent. All others count for the
//!   parent itself.
//! - The sandbox does not let a process give its orphans away (`PR_SET_CHILD_SUBREAPER`). So what a run leaves behind
//!   becomes a child of the process that has started the run.
//! - That process only waits for requests. Each child that nobody has requested is a leftover, and is killed. So dropping
//!   a [`Watched`] kills its process.
//! - What the top of a file has started before may live on, but nobody pays for its work (`watch/rest.rs`).
//!
//! Runs with many busy processes get a lower priority (`watch/priority.rs`). All code together has limits of memory,
//! sockets and threads too (`watch/total.rs`), and of the disk (`watch/disk/share.rs`).

#![allow(
    clippy::disallowed_methods,
    reason = "the threads that watch belong to no runtime, so they may sleep"
)]

mod allowance;
mod descriptors;
mod disk;
mod inodes;
mod machine;
mod priority;
mod rest;
mod total;
mod tree;

use std::{
    path::PathBuf,
    sync::{
        Arc, Condvar, Mutex, MutexGuard, Once, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use rustix::process::getpid;
use tidemill_types::limits::{
    PYTHON_FOLDER_FILES_MAX, PYTHON_PROCESSES_MAX, PYTHON_WRITTEN_BYTES_MIN,
};

pub(crate) use self::{
    allowance::Allowance,
    disk::{Place, free},
    inodes::{Supply, lacks_files},
    machine::{cpu_ms_of_children, parent_of},
    priority::STEPS_BELOW_NODE,
    total::threads_max,
};
use self::{
    descriptors::{deleted_bytes, has_hidden_files, has_more_watches},
    disk::Used,
    inodes::Quota,
    machine::{
        Machine, Seen, has_hidden_child, is_unreadable, memory, page_tables, shown_by, written,
    },
    priority::Busy,
    rest::Work,
    total::Total,
};

/// Time between two looks while code runs. It is longer if the machine has very many processes, but not much: an attack
/// may be the reason.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Additional time while all code waits for its next run.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// How often to look for leftovers that are too fast for the other looks.
const CHASE_EVERY: Duration = Duration::from_secs(1);
/// How much longer than a look the pause after it is.
const PAUSE_PER_LOOK: u32 = 20;
/// Number of looks after which a process must have asked for the ends of its children.
const NEGLECTED_LOOKS_MAX: u64 = 50;
/// Memory that a process may have beyond the limit for its data: to report that it had too little, and for its stack.
const SPARE_MIB: u64 = 72;
/// Watches of epoll for each file that may be open. Those that a child has inherited count again.
const WATCHES_PER_FILE: u64 = 16;
const MIB: u64 = 1024 * 1024;
/// Begins the reason why a process was killed that has written too much.
pub(crate) const WROTE: &str = "wrote more than";

/// The limit that a process has exceeded. It was killed then.
#[derive(Clone, Debug)]
pub(crate) struct Excess {
    pub(crate) is_memory: bool,
    /// Follows the name of the process in a sentence.
    pub(crate) message: String,
}

/// A process that is watched until this is dropped. Then it is killed with everything that it has started, if its parent
/// is watched too.
pub(crate) struct Watched(Arc<Entry>);

struct Entry {
    /// Empty until the parent has reported the id of the process.
    process: OnceLock<u32>,
    parent: u32,
    /// When the process was requested. All times are in ticks since the start of the machine.
    requested: u64,
    /// Since when the process only waits for requests to start others. 0 while it runs code.
    idle_since: AtomicU64,
    allowance: Allowance,
    /// The folder in which it may write, and what is there.
    place: Option<Place>,
    used: Used,
    /// Only for installations.
    quotas: OnceLock<Vec<Quota>>,
    busy: Mutex<Busy>,
    /// What it does while it only waits for requests, and the number of these requests.
    work: Mutex<Work>,
    requests: AtomicU64,
    /// Whether another process must replace it: together with its children, it has written too much, or it works too much
    /// between runs.
    is_worn: AtomicBool,
    /// In how many looks it had too many ended children.
    neglected: AtomicU64,
    /// The most bytes in memory that one of its processes had in a look.
    peak: AtomicU64,
    excess: OnceLock<Excess>,
}

static ENTRIES: Mutex<Vec<Arc<Entry>>> = Mutex::new(Vec::new());
/// Wakes up the threads when there is a new entry, or one less.
static CHANGED: Condvar = Condvar::new();

/// Watches a process that this one has started.
pub(crate) fn begin(process: u32, allowance: Allowance, place: Option<Place>) -> Watched {
    let watched = request(std::process::id(), allowance, place);
    watched.set_process(process);
    watched
}

/// Watches a process that `parent` is asked to start. It may only write in this folder.
pub(crate) fn request(parent: u32, allowance: Allowance, place: Option<Place>) -> Watched {
    static THREADS: Once = Once::new();
    THREADS.call_once(|| {
        for (name, watch) in [
            ("python-watch", watch as fn()),
            ("python-disk", disk::watch),
            ("python-clean", disk::clean),
        ] {
            if let Err(error) = thread::Builder::new().name(name.into()).spawn(watch) {
                tracing::error!(%error, "cannot limit the processes of Python code");
            }
        }
    });
    let entry = Arc::new(Entry::new(parent, allowance, place));
    let mut entries = entries();
    let mut parents = entries.iter();
    if let Some(parent) = parents.find(|other| other.process.get() == Some(&parent)) {
        parent.requests.fetch_add(1, Relaxed);
    }
    entries.push(Arc::clone(&entry));
    drop(entries);
    CHANGED.notify_all();
    Watched(entry)
}

impl Watched {
    /// Returns the id of the process. `None` until its parent has reported it.
    pub(crate) fn process(&self) -> Option<u32> {
        self.0.process.get().copied()
    }

    /// Notes the id that the parent has reported.
    pub(crate) fn set_process(&self, process: u32) {
        let _ = self.0.process.set(process);
    }

    /// Limits the files that an installation adds to the disks with these folders, and leaves `keep_free` bytes of them to others.
    pub(crate) fn limit_disks(&self, folders: Vec<PathBuf>, keep_free: Option<u64>) {
        let quotas = folders
            .into_iter()
            .map(|folder| Quota::new(folder, keep_free));
        let _ = self.0.quotas.set(quotas.collect());
    }

    /// Returns whether the kernel knows the same parent of the process.
    pub(crate) fn is_child(&self) -> bool {
        self.0.confirmed().is_some()
    }

    /// Notes that the process only waits for requests from now on. The kernel adds what its children write to its own
    /// count when they end, so this count no longer matters.
    ///
    /// Returns in the next tick of the kernel's clock: nobody could tell a child that began in this one from those that
    /// the process has started before, and it would survive its run.
    pub(crate) async fn rest(&self) {
        let now = machine::now();
        self.0.idle_since.store(now, Relaxed);
        while machine::now() == now {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns whether another process must replace this one, because it may keep deleted files open, or works between
    /// runs.
    pub(crate) fn is_worn(&self) -> bool {
        self.0.is_worn.load(Relaxed)
    }

    pub(crate) fn peak_mib(&self) -> u64 {
        self.0.peak.load(Relaxed).div_ceil(MIB)
    }

    /// Returns the limit for which the process was killed.
    pub(crate) fn excess(&self) -> Option<&Excess> {
        self.0.excess.get()
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        entries().retain(|entry| !Arc::ptr_eq(entry, &self.0));
        CHANGED.notify_all();
    }
}

/// Kills everything that this process has started, also through others.
pub(crate) fn end_all_children() {
    let own = getpid().as_raw_nonzero().get().unsigned_abs();
    tree::kill_below(own);
    let parent = Seen::read(own).map_or(0, |seen| seen.parent);
    let entry = Arc::new(Entry::new(parent, Allowance::build(), None));
    let _ = entry.process.set(own);
    machine::chase(own, |_, _| true);
    let look = || Machine::new(machine::processes(), vec![Arc::clone(&entry)]);
    machine::end(look, |machine| {
        let mut members = machine.members[0].clone();
        members.retain(|id| *id != own);
        members
    });
}

fn entries() -> MutexGuard<'static, Vec<Arc<Entry>>> {
    ENTRIES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn present() -> Vec<Arc<Entry>> {
    entries().clone()
}

fn watch() {
    let mut pause = PAUSE;
    let mut chased = Instant::now();
    let mut total = Total::new();
    loop {
        wait(IDLE_PAUSE);
        thread::sleep(pause);
        let begun = Instant::now();
        if chased.elapsed() >= CHASE_EVERY {
            chased = begun;
            for entry in present().iter().filter(|entry| entry.is_idle()) {
                if let Some(process) = entry.confirmed() {
                    machine::chase(process, |id, started| {
                        entry.has_leftover(id, started, &entries())
                    });
                }
            }
        }
        let machine = Machine::look();
        if !machine.leftovers.is_empty() {
            tracing::debug!(
                processes = machine.leftovers.len(),
                "killing what Python code has left behind"
            );
            machine::end(Machine::look, |machine| machine.leftovers.clone());
        }
        let mut largest = total.too_much(&machine);
        let mut for_total = Vec::new();
        for (index, entry) in machine.entries.iter().enumerate() {
            if !entry.is_idle() {
                entry.share_processor(index, &machine);
            }
            if let Some(excess) = entry.check(index, &machine) {
                end(vec![(entry, excess)]);
            } else if let Some(excess) = largest.remove(&index) {
                for_total.push((entry, excess));
            }
        }
        end(for_total);
        pause = (begun.elapsed() * PAUSE_PER_LOOK).clamp(PAUSE, PAUSE_MAX);
    }
}

/// Kills the members of these entries together. Each call needs several looks at all processes, so hundreds of calls would
/// take many seconds.
fn end(ended: Vec<(&Arc<Entry>, Excess)>) {
    let mut entries = Vec::new();
    for (entry, excess) in ended {
        tracing::warn!(
            process = entry.process.get(),
            reason = excess.message,
            "killing Python code"
        );
        // This fails if something has survived the first time.
        let _ = entry.excess.set(excess);
        entries.push(entry);
    }
    if !entries.is_empty() {
        machine::end(Machine::look, |machine| {
            let members = entries.iter().flat_map(|entry| machine.members_of(entry));
            members.collect()
        });
    }
}

/// Waits until there are entries, and then for this time if none of them runs code.
fn wait(idle_pause: Duration) {
    let mut entries = entries();
    while entries.is_empty() {
        let woken = CHANGED.wait(entries);
        entries = woken.unwrap_or_else(PoisonError::into_inner);
    }
    if entries.iter().all(|entry| entry.is_idle()) {
        drop(CHANGED.wait_timeout(entries, idle_pause));
    }
}

impl Entry {
    fn new(parent: u32, allowance: Allowance, place: Option<Place>) -> Self {
        Self {
            process: OnceLock::new(),
            parent,
            requested: machine::now(),
            idle_since: AtomicU64::new(0),
            allowance,
            place,
            used: Used::default(),
            quotas: OnceLock::new(),
            busy: Mutex::default(),
            work: Mutex::default(),
            requests: AtomicU64::new(0),
            is_worn: AtomicBool::new(false),
            neglected: AtomicU64::new(0),
            peak: AtomicU64::new(0),
            excess: OnceLock::new(),
        }
    }

    /// Returns the id of the process if the kernel knows the same parent. The id may be a lie, or in use again.
    fn confirmed(&self) -> Option<u32> {
        let process = *self.process.get()?;
        (Seen::read(process)?.parent == self.parent).then_some(process)
    }

    fn is_idle(&self) -> bool {
        self.idle_since.load(Relaxed) > 0
    }

    /// Returns whether nobody has requested this child of the process, although it was started while the process only
    /// waited for requests. `entries` are those after the child was seen.
    fn has_leftover(&self, child: u32, started: u64, entries: &[Arc<Self>]) -> bool {
        let is_requested = |other: &Arc<Self>| {
            let is_child = self.process.get() == Some(&other.parent);
            is_child
                && match other.process.get() {
                    Some(process) => *process == child,
                    // Nobody has reported its id yet.
                    None => started >= other.requested,
                }
        };
        self.is_idle()
            && started > self.idle_since.load(Relaxed)
            && !entries.iter().any(is_requested)
    }

    /// Returns the limit that the members of this entry exceed together.
    fn check(&self, index: usize, machine: &Machine) -> Option<Excess> {
        let members = &machine.members[index];
        if let Some(excess) = self.excess.get().filter(|_| !members.is_empty()) {
            // Something has survived.
            return Some(excess.clone());
        }
        let shown = members.iter().map(|id| shown_by(*id, &machine.seen[id]));
        let shown: Vec<(u32, u64)> = shown.collect();
        let sum = |of: &dyn Fn(u32) -> u64| shown.iter().map(|(id, _)| of(*id)).sum::<u64>();
        let excess = |message: String| {
            Some(Excess {
                is_memory: false,
                message,
            })
        };
        let hides = |id: &u32| {
            is_unreadable(*id, &machine.seen[id])
                || (machine.hides && has_hidden_child(*id, machine))
        };
        if members.iter().any(hides) {
            return excess("started a program that may not be read".into());
        }
        let is_idle = self.is_idle();
        if is_idle && self.works_too_much(index, machine) {
            self.is_worn.store(true, Relaxed);
            // Its runs may end first. Then nobody needs it.
            let has_child = |other: &Arc<Self>| self.process.get() == Some(&other.parent);
            if !machine.entries.iter().any(has_child) {
                return excess(rest::EXCESS.into());
            }
        }
        let (ended, living): (Vec<u32>, Vec<u32>) =
            members.iter().partition(|id| machine.seen[id].has_ended());
        // Those that have ended are left over from runs. An idle process soon asks for their ends.
        let counted = if is_idle { &living } else { members };
        let tasks = counted.iter().map(|id| machine.seen[id].tasks);
        if tasks.sum::<u64>() > PYTHON_PROCESSES_MAX || self.neglects(ended.len() as u64) {
            return excess(format!(
                "had more than {PYTHON_PROCESSES_MAX} processes and threads at once"
            ));
        }
        let Allowance {
            memory_mib,
            files,
            process_files,
            written_bytes,
            ..
        } = self.allowance;
        // A process that starts others holds a few descriptors for each one.
        let children = self.process.get().and_then(|id| machine.children.get(id));
        let of_children = 4 * children.copied().unwrap_or_default();
        let opened: Vec<u64> = shown
            .iter()
            .map(|(id, _)| machine.open_files(*id))
            .collect();
        if opened.iter().sum::<u64>() > files + of_children {
            return excess(format!("had more than {files} open files at once"));
        }
        if opened
            .iter()
            .any(|opened| *opened > process_files + of_children)
        {
            return excess(format!(
                "had more than {process_files} open files at once in a process"
            ));
        }
        let watches = WATCHES_PER_FILE * files;
        if has_more_watches(shown.iter().map(|(id, _)| *id), watches) {
            return excess(format!("had more than {watches} watches of epoll at once"));
        }
        let resident = || shown.iter().map(|(_, resident)| *resident);
        self.peak.fetch_max(resident().max().unwrap_or(0), Relaxed);
        let limit = ((memory_mib + SPARE_MIB) * MIB).saturating_sub(sum(&page_tables));
        // The exact number is expensive, and never larger than this one.
        let exact = shown
            .iter()
            .map(|(id, resident)| memory(*id).unwrap_or(*resident));
        if resident().sum::<u64>() > limit && exact.sum::<u64>() > limit {
            return Some(Excess {
                is_memory: true,
                message: format!(
                    "needed more than {memory_mib} MiB of memory, with everything that it had started"
                ),
            });
        }
        let on_disk = match is_idle {
            true => self.used.bytes(),
            false => sum(&written)
                .max(self.used.bytes() + deleted_bytes(shown.iter().map(|(id, _)| *id))),
        };
        if on_disk > written_bytes {
            let written_mib = written_bytes / MIB;
            return excess(format!("{WROTE} {written_mib} MiB to the disk"));
        }
        if !is_idle && let Some(place) = &self.place {
            if place.is_full() && shown.iter().any(|(id, _)| has_hidden_files(*id, place)) {
                return excess("kept files of unknown size, while the disk is nearly full".into());
            }
            // As the disk fills up, the runs that have written the most end first.
            let room = place.room().max(PYTHON_WRITTEN_BYTES_MIN);
            if on_disk > room {
                let room_mib = room / MIB;
                return excess(format!(
                    "{WROTE} {room_mib} MiB to the disk, which is nearly full"
                ));
            }
        }
        if self.used.files() > PYTHON_FOLDER_FILES_MAX {
            return excess(format!(
                "had more than {PYTHON_FOLDER_FILES_MAX} files and folders, or too many inside each other"
            ));
        }
        let quotas = self.quotas.get()?;
        if on_disk > PYTHON_WRITTEN_BYTES_MIN && quotas.iter().any(Quota::is_full) {
            let written_mib = on_disk / MIB;
            return excess(format!(
                "{WROTE} {written_mib} MiB to the disk, which is nearly full"
            ));
        }
        excess(quotas.iter().find_map(Quota::excess)?)
    }

    /// Adds what the process, and the programs that it has started itself, have done since the last look. Returns whether
    /// that is too much for somebody who only waits for requests.
    fn works_too_much(&self, index: usize, machine: &Machine) -> bool {
        let cpu = machine.members[index].iter().map(|id| {
            let seen = &machine.seen[id];
            if self.process.get() == Some(id) {
                // Its children are runs.
                seen.cpu
            } else if seen.has_ended() {
                // Perhaps a run that has just ended.
                0
            } else {
                seen.cpu + seen.cpu_of_children
            }
        });
        let mut work = self.work.lock().unwrap_or_else(PoisonError::into_inner);
        work.add(machine.at, cpu.sum(), machine.youngest[index]);
        let rested = machine.at.saturating_sub(self.idle_since.load(Relaxed));
        work.is_too_much(rested, self.requests.load(Relaxed))
    }

    /// Returns whether the process lets ended children pile up, which takes their ids from others.
    fn neglects(&self, ended: u64) -> bool {
        if ended <= PYTHON_PROCESSES_MAX {
            self.neglected.store(0, Relaxed);
            return false;
        }
        self.neglected.fetch_add(1, Relaxed) >= NEGLECTED_LOOKS_MAX
    }
}

#[cfg(test)]
mod tests;
