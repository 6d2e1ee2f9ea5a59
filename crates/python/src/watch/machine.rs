//! The processes of this machine, and which of them run users' code.

use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
    fs,
    io::ErrorKind,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    process::{
        Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal,
        test_kill_process,
    },
    time::{ClockId, clock_gettime},
};

use super::{Entry, present};

/// How often to look for processes that still run before all are killed.
const STOPS_MAX: usize = 100;
/// Time for the kernel to stop a process.
const STOP_PAUSE: Duration = Duration::from_millis(1);
/// Maximum time to wait until killed processes have ended.
const END_TIME: Duration = Duration::from_secs(5);
/// Maximum time for which leftovers are chased, before others are looked at.
const CHASE_TIME: Duration = Duration::from_millis(100);
/// Number of looks without a leftover after which there is none.
const CALM_LOOKS: u32 = 10;

/// All processes that this one can see, and the entries for which they count.
pub(super) struct Machine {
    pub(super) seen: HashMap<u32, Seen>,
    pub(super) entries: Vec<Arc<Entry>>,
    /// For each entry, its process and everything below it, except what counts for another entry.
    pub(super) members: Vec<Vec<u32>>,
    /// Processes that still run although the run that started them has ended.
    pub(super) leftovers: Vec<u32>,
    /// The number of entries whose parent is this process.
    pub(super) children: HashMap<u32, u64>,
    /// For each entry, when the youngest process was started that counts for it, besides its own. 0 if there is none.
    pub(super) youngest: Vec<u64>,
    /// When the processes were seen.
    pub(super) at: u64,
    /// Whether the system shows only processes that this one may read, as the systemd unit asks for.
    pub(super) hides: bool,
    /// The results of [`Self::open_files`] so far.
    opened: RefCell<HashMap<u32, u64>>,
}

/// Where a process belongs: to the entry with this index, and below this child of the entry's process.
#[derive(Clone, Copy)]
struct Place {
    entry: usize,
    child: Option<u32>,
}

impl Machine {
    /// Looks at the processes, and then at the entries. In this order, a run that has just begun counts neither for its
    /// parent nor as a leftover.
    pub(super) fn look() -> Self {
        let seen = processes();
        Self::new(seen, present())
    }

    pub(super) fn new(seen: HashMap<u32, Seen>, entries: Vec<Arc<Entry>>) -> Self {
        let hides = !seen.contains_key(&1);
        let mut members = vec![Vec::new(); entries.len()];
        let mut leftovers = Vec::new();
        let mut youngest = vec![0; entries.len()];
        let mut children = HashMap::new();
        let mut is_leftover: HashMap<u32, bool> = HashMap::new();
        let mut places: HashMap<u32, Option<Place>> = HashMap::new();
        for (index, entry) in entries.iter().enumerate() {
            let Some(process) = entry.process.get() else {
                continue;
            };
            let parent = seen.get(process).map(|process| process.parent);
            if parent == Some(entry.parent) {
                let place = Place {
                    entry: index,
                    child: None,
                };
                places.insert(*process, Some(place));
                *children.entry(entry.parent).or_default() += 1;
            }
        }
        for id in seen.keys() {
            let mut path = Vec::new();
            let mut next = *id;
            let mut place = loop {
                if let Some(place) = places.get(&next) {
                    break *place;
                }
                // Processes start and end while the list is read, so it may contain a circle.
                places.insert(next, None);
                path.push(next);
                match seen.get(&next) {
                    Some(process) => next = process.parent,
                    None => break None,
                }
            };
            if let Some(place) = &mut place {
                place.child = place.child.or(path.last().copied());
            }
            places.extend(path.into_iter().map(|id| (id, place)));
            let Some(Place { entry, child }) = place else {
                continue;
            };
            let is_leftover = child.is_some_and(|child| {
                youngest[entry] = seen[id].started.max(youngest[entry]);
                let decide = || entries[entry].has_leftover(child, seen[&child].started, &entries);
                *is_leftover.entry(child).or_insert_with(decide)
            });
            if is_leftover && !seen[id].has_ended() {
                leftovers.push(*id);
            } else {
                members[entry].push(*id);
            }
        }
        Self {
            seen,
            entries,
            members,
            leftovers,
            children,
            youngest,
            at: now(),
            hides,
            opened: RefCell::default(),
        }
    }

    /// Returns the number of open files of a process. Several limits need it, so it is read only once in each look.
    pub(super) fn open_files(&self, id: u32) -> u64 {
        let mut opened = self.opened.borrow_mut();
        *opened.entry(id).or_insert_with(|| open_files(id))
    }

    /// Returns the processes that end if an entry exceeds a limit.
    pub(super) fn members_of(&self, entry: &Arc<Entry>) -> Vec<u32> {
        let mut entries = self.entries.iter();
        let index = entries.position(|other| Arc::ptr_eq(other, entry));
        let mut members = index.map_or_else(Vec::new, |index| self.members[index].clone());
        members.retain(|id| !entry.allowance.keeps || entry.process.get() != Some(id));
        members
    }
}

/// Kills the processes that `find` returns. Stops them first: otherwise they could start new ones as fast as others are
/// killed.
pub(super) fn end(look: impl Fn() -> Machine, find: impl Fn(&Machine) -> Vec<u32>) {
    let mut machine = look();
    let mut found = find(&machine);
    for _ in 0..STOPS_MAX {
        let members: HashSet<u32> = found.iter().copied().collect();
        let running = members.iter().filter(|id| machine.seen[id].runs());
        let running: Vec<u32> = running.copied().collect();
        if running.is_empty() {
            break;
        }
        // A signal to a group reaches all of it at once, also what it is just starting.
        let groups = running.iter().map(|id| machine.seen[id].group);
        let groups = groups.filter(|id| members.contains(id) && machine.seen[id].is_still(*id));
        let groups: HashSet<u32> = groups.collect();
        for group in &groups {
            let group = i32::try_from(*group).ok().and_then(Pid::from_raw);
            let _ = group.map(|group| kill_process_group(group, Signal::STOP));
        }
        for id in running {
            if !groups.contains(&machine.seen[&id].group) {
                machine.seen[&id].signal(id, Signal::STOP);
            }
        }
        thread::sleep(STOP_PAUSE);
        machine = look();
        found = find(&machine);
    }
    for id in &found {
        machine.seen[id].signal(*id, Signal::KILL);
    }
    // Those whose parent ends first become children of another process. They must not count for it.
    let killed = Instant::now();
    while found.iter().any(|id| machine.seen[id].lives(*id)) && killed.elapsed() < END_TIME {
        thread::sleep(STOP_PAUSE);
    }
}

/// Kills the leftovers among the children of a process as fast as possible. A program may start another one and end at once,
/// again and again. Then each one is gone before a look at all processes ends.
pub(super) fn chase(parent: u32, is_leftover: impl Fn(u32, u64) -> bool) {
    let begun = Instant::now();
    // If the first look finds nothing, there is nothing.
    let mut calm = CALM_LOOKS - 1;
    while calm < CALM_LOOKS && begun.elapsed() < CHASE_TIME {
        calm += 1;
        for id in children(parent) {
            let process = i32::try_from(id).ok().and_then(Pid::from_raw);
            let handle = process.and_then(|process| pidfd_open(process, PidfdFlags::empty()).ok());
            if let Some(handle) = handle
                && let Some(seen) = Seen::read(id)
                && !seen.has_ended()
                && is_leftover(id, seen.started)
            {
                let _ = pidfd_send_signal(handle, Signal::KILL);
                calm = 0;
            }
        }
    }
}

/// Returns the children of all threads of a process.
pub(super) fn children(id: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{id}/task"));
    let threads = threads.into_iter().flatten().flatten();
    let lists = threads.map(|thread| read_text(thread.path().join("children")));
    let mut found = Vec::new();
    for list in lists.flatten() {
        found.extend(
            list.split_whitespace()
                .filter_map(|id| id.parse::<u32>().ok()),
        );
    }
    found
}

/// Returns the present time in the unit of [`Seen::started`].
pub(super) fn now() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let ticks = ticks(1_000);
    let part = now.tv_nsec.unsigned_abs() * ticks / 1_000_000_000;
    now.tv_sec.unsigned_abs() * ticks + part
}

/// Returns the time for which the ended children of this process have used a processor.
pub(crate) fn cpu_ms_of_children() -> u64 {
    let own = Seen::read(std::process::id());
    own.map_or(0, |own| own.cpu_of_children * 1_000 / ticks(1_000))
}

/// Converts milliseconds into the unit of [`Seen::started`].
pub(super) fn ticks(ms: u64) -> u64 {
    ms * rustix::param::clock_ticks_per_second() / 1_000
}

pub(super) fn processes() -> HashMap<u32, Seen> {
    in_folder("/proc").collect()
}

/// Returns the parent of a process, as the kernel knows it.
pub(crate) fn parent_of(process: Pid) -> Option<Pid> {
    let seen = Seen::read(process.as_raw_nonzero().get().unsigned_abs())?;
    i32::try_from(seen.parent).ok().and_then(Pid::from_raw)
}

/// Returns the threads of a process.
pub(super) fn threads(id: u32) -> Vec<(u32, Seen)> {
    in_folder(&format!("/proc/{id}/task")).collect()
}

/// Returns the id under which the kernel shows what a process uses, and its bytes in memory. If its first thread has ended, only
/// the others show that.
pub(super) fn shown_by(id: u32, seen: &Seen) -> (u32, u64) {
    let others = (seen.state == 'Z' && !seen.has_ended()).then(|| threads(id));
    let largest = others
        .into_iter()
        .flatten()
        .max_by_key(|(_, thread)| thread.resident);
    largest.map_or((id, seen.resident), |(id, thread)| (id, thread.resident))
}

fn in_folder(path: &str) -> impl Iterator<Item = (u32, Seen)> + use<> {
    let names = fs::read_dir(path).into_iter().flatten().flatten();
    let ids = names.filter_map(|name| name.file_name().to_str()?.parse().ok());
    ids.filter_map(|id| Some((id, Seen::read(id)?)))
}

/// A process or a thread as the kernel describes it in `/proc/ID/stat`.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) state: char,
    pub(super) parent: u32,
    pub(super) group: u32,
    /// Its priority. A higher number is a lower priority.
    pub(super) nice: i32,
    /// The number of its threads. At least 1, because an ended process has an id until its parent asks for its end.
    pub(super) tasks: u64,
    /// The time for which it has used a processor, and that of its children that have ended, in ticks.
    pub(super) cpu: u64,
    pub(super) cpu_of_children: u64,
    /// Bytes in memory, with everything that it shares with others.
    pub(super) resident: u64,
    /// When it was started, in ticks since the start of the machine. Tells it from a later process with the same id.
    pub(super) started: u64,
}

impl Seen {
    pub(super) fn read(id: u32) -> Option<Self> {
        Self::parse(&read_text(format!("/proc/{id}/stat"))?)
    }

    pub(super) fn parse(stat: &str) -> Option<Self> {
        // The name of the program comes first, in parentheses. It may contain anything.
        let (_, rest) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let id = |index: usize| u32::try_from(number(index)?).ok();
        Some(Self {
            state: fields.first()?.chars().next()?,
            parent: id(1)?,
            group: id(2)?,
            cpu: number(11)? + number(12)?,
            cpu_of_children: number(13)? + number(14)?,
            nice: fields.get(16)?.parse().ok()?,
            tasks: number(17)?.max(1),
            started: number(19)?,
            resident: number(21)? * rustix::param::page_size() as u64,
        })
    }

    /// Returns whether it can start others.
    fn runs(&self) -> bool {
        !matches!(self.state, 'T' | 't') && !self.has_ended()
    }

    /// Returns whether it has not ended yet. Its parent may still have to ask for its end.
    fn lives(&self, id: u32) -> bool {
        let now = Self::read(id).filter(|now| now.started == self.started);
        now.is_some_and(|now| !now.has_ended())
    }

    pub(super) const fn has_ended(&self) -> bool {
        // The state is that of the first thread. Others may live on.
        matches!(self.state, 'Z' | 'X') && self.tasks == 1
    }

    pub(super) fn is_still(&self, id: u32) -> bool {
        Self::read(id).is_some_and(|now| now.started == self.started)
    }

    pub(super) fn signal(&self, id: u32, signal: Signal) {
        let process = i32::try_from(id).ok().and_then(Pid::from_raw);
        let handle = process.and_then(|process| pidfd_open(process, PidfdFlags::empty()).ok());
        // With the handle, the signal cannot reach a later process with the same id.
        if let Some(handle) = handle
            && self.is_still(id)
        {
            let _ = pidfd_send_signal(handle, signal);
        }
    }
}

/// Returns whether a process has started a program that the system hides because nobody may read its file.
pub(super) fn has_hidden_child(id: u32, machine: &Machine) -> bool {
    let mut children = children(id).into_iter();
    children.any(|id| !machine.seen.contains_key(&id) && Seen::read(id).is_none() && exists(id))
}

/// Returns whether the system shows a process in the sandbox, but hides its writes and open files, because nobody may read its
/// program.
pub(super) fn is_unreadable(id: u32, seen: &Seen) -> bool {
    let (shown, _) = shown_by(id, seen);
    // Many kernels also refuse `io` and `fd` while a process ends. They refuse `maps` only for a process that has memory.
    let maps = fs::File::open(format!("/proc/{shown}/maps"));
    // Outside the sandbox, programs may have privileges, and then the kernel hides them too.
    let is_confined = |status: String| status.lines().any(|line| line == "NoNewPrivs:\t1");
    maps.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
        && read_text(format!("/proc/{shown}/status")).is_some_and(is_confined)
        && seen.is_still(id)
}

fn exists(id: u32) -> bool {
    let process = i32::try_from(id).ok().and_then(Pid::from_raw);
    process.is_some_and(|process| test_kill_process(process) != Err(Errno::SRCH))
}

/// Returns the number of open files of a process.
fn open_files(id: u32) -> u64 {
    let path = format!("/proc/{id}/fd");
    let path = Path::new(&path);
    match fs::metadata(path) {
        // Linux reports the number since 6.2.
        Ok(folder) if folder.len() > 0 => folder.len(),
        // On many kernels, only root may list those of a process that has ended. For other refusals, see `is_unreadable`.
        Ok(_) => fs::read_dir(path).map_or(0, |files| files.count() as u64),
        Err(_) => 0,
    }
}

/// Returns how many bytes of memory a process uses. Of what several processes share, each one has a part.
pub(super) fn memory(id: u32) -> Option<u64> {
    let text = read_text(format!("/proc/{id}/smaps_rollup"))?;
    // Files that are mapped do not count: the kernel can drop them.
    Some(size(&text, "Pss_Anon:")? + size(&text, "Pss_Shmem:")?)
}

/// Returns how many bytes the kernel needs to map the memory of a process. Reading one byte in every 2 MiB costs 4 KiB each
/// time, although the process gets no memory.
pub(super) fn page_tables(id: u32) -> u64 {
    let text = read_text(format!("/proc/{id}/status")).unwrap_or_default();
    size(&text, "VmPTE:").unwrap_or_default()
}

/// Returns the bytes in a line such as `VmPTE:   48 kB`.
fn size(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(rest.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// Returns how many bytes a process, and its children that have ended, have written to disks and not deleted at once.
pub(super) fn written(id: u32) -> u64 {
    let text = read_text(format!("/proc/{id}/io")).unwrap_or_default();
    let of = |name: &str| {
        let rest = text.lines().find_map(|line| line.strip_prefix(name));
        rest.and_then(|rest| rest.trim().parse::<u64>().ok())
    };
    let [written, cancelled] =
        ["write_bytes:", "cancelled_write_bytes:"].map(|name| of(name).unwrap_or_default());
    written.saturating_sub(cancelled)
}

/// Reads a file in `/proc`. Code chooses the names of its processes and files, and must not hide with one that is invalid UTF-8.
pub(super) fn read_text(path: impl AsRef<Path>) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read as _,
        process::{Command, Stdio},
    };

    use rustix::{
        process::{WaitId, WaitIdOptions, waitid},
        thread::{
            CapabilitySet, CapabilitySets, gettid, set_capabilities, set_name, set_no_new_privs,
        },
    };

    use super::*;

    #[test]
    fn unreadable_program_is_noticed_until_it_ends() {
        let confined = thread::spawn(|| {
            let none = CapabilitySets {
                effective: CapabilitySet::empty(),
                permitted: CapabilitySet::empty(),
                inheritable: CapabilitySet::empty(),
            };
            set_capabilities(None, none).expect("no privileges");
            set_no_new_privs(true).expect("as in the sandbox");
            for (mode, expected) in [("500", false), ("100", true)] {
                let folder = tempfile::tempdir().expect("a folder");
                let script = "install -m $0 /bin/sh sh && exec ./sh -c 'echo; read line'";
                let mut shell = Command::new("/bin/sh");
                shell.args(["-c", script, mode]).current_dir(&folder);
                shell.stdin(Stdio::piped()).stdout(Stdio::piped());
                let mut child = shell.spawn().expect("started");
                let output = child.stdout.as_mut().expect("a pipe");
                output.read_exact(&mut [0]).expect("it runs");
                let seen = Seen::read(child.id()).expect("it is shown");
                assert_eq!(is_unreadable(child.id(), &seen), expected);

                drop(child.stdin.take());
                let ended = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
                waitid(WaitId::Pid(Pid::from_child(&child)), ended).expect("it ends");
                assert!(!is_unreadable(child.id(), &seen));
                assert_eq!(open_files(child.id()), 0);
                child.wait().expect("it has ended");
            }
        });
        confined.join().expect("the test succeeds");
    }

    #[test]
    fn process_is_seen_when_its_name_is_invalid_utf8() {
        let renamed = thread::spawn(|| {
            set_name(c"\xff").expect("the kernel accepts all bytes");
            let id = gettid().as_raw_nonzero().get().unsigned_abs();
            assert!(Seen::read(id).is_some());
            assert!(page_tables(id) > 0);
        });
        renamed.join().expect("the test succeeds");
    }
}
