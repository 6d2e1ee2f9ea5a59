//! Limits the memory, the sockets, the threads, the open files and the watches of epoll of all code together.
//!
//! Each file chooses its own limit. Without this one, the kernel would end processes when the machine runs out of memory: a
//! single large one instead of the many small ones of a run, and in a container of Kubernetes all of them, also the node.
//!
//! Each socket can occupy one of the ports that the kernel hands out. The node needs them too, for connections and to look up names.
//!
//! The kernel refuses a thread to the next process that asks, not to the one with the most, and it refuses none to root. So code
//! is ended here before it reaches the kernel's limit.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap, HashSet},
    fs,
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::{Resource, getrlimit};
use tidemill_types::limits::PYTHON_FILES_MAX;

use super::{
    Excess, MIB, PAUSE_PER_LOOK, WATCHES_PER_FILE,
    descriptors::{Ends, watches},
    machine::{Machine, Seen, memory, page_tables, shown_by},
};

/// Code gets this many quarters of the memory. The rest is for the node and the system.
const QUARTERS: u64 = 3;
/// Code gets one in this number of ports. A node has up to two workers, and about 4,000 more sockets can be on their way through
/// Unix sockets (`limit_resources` in `sandbox/start.rs`).
const PORTS_PER_SOCKET: u64 = 3;
/// The default of Linux. Our systemd unit hides the setting.
const USUAL_PORTS: u64 = 28_232;
/// The default of Linux on small machines. Our systemd unit hides this setting too.
const USUAL_PROCESS_IDS: u64 = 32_768;
/// Code keeps this many quarters of [`threads_max`]. The rest is for runs that begin between two looks, and for the threads of the
/// node, which the kernel counts too.
const THREAD_QUARTERS: u64 = 3;
/// A program that this process starts needs up to two threads here, and a keeper. They count for the program.
const THREADS_PER_PROGRAM: u64 = 3;
/// Code gets one in this number of the open files and of the watches that the kernel allows. A node has up to two workers.
const ALLOWED_PER_USED: u64 = 3;
/// By default, Linux allows a user at least one watch for this number of bytes of memory. Our systemd unit hides the setting.
const USUAL_BYTES_PER_WATCH: u64 = 6_000;
/// The default of Linux for the buffer of a socket. Our systemd unit hides the setting.
const USUAL_BUFFER_BYTES: u64 = 212_992;
/// Code cannot enlarge a buffer (`sandbox/calls.rs`), but the kernel adds a whole message to one that is nearly full. We measured
/// 2.5 buffers in one socket.
const BUFFERS_PER_SOCKET: u64 = 3;
/// The size of a pipe, which code cannot change either.
const PAGES_PER_PIPE: u64 = 16;
/// Each run and loaded file needs up to this number of Unix sockets, and of ends of pipes, to talk to the host. They are nearly
/// empty, so they do not count. Otherwise, idle files would seem to fill a small machine.
const OWN_ENDS: u64 = 4;
/// Maximum pause between two exact sums. Code can make a sum slow, and must not gain much time by that.
const EXACT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The name of a controller of control groups, and the files with its limit in versions 1 and 2.
struct Controller {
    name: &'static str,
    files: [&'static str; 2],
}

const MEMORY: Controller = Controller {
    name: "memory",
    files: ["memory.limit_in_bytes", "memory.max"],
};
const PIDS: Controller = Controller {
    name: "pids",
    files: ["pids.max", "pids.max"],
};

pub(super) struct Total {
    bytes: Limit,
    sockets: Limit,
    threads: Limit,
    files: Limit,
    watches: Limit,
    /// The most memory that can wait in one Unix socket.
    socket_bytes: u64,
}

impl Total {
    pub(super) fn new() -> Self {
        let system = rustix::system::sysinfo();
        let of_machine = system.totalram.saturating_mul(system.mem_unit.into());
        let of_container = limit_of_container(&MEMORY);
        // Our systemd unit hides this setting, but systemd also removes the limit.
        let files = number_in("/proc/sys/fs/file-max").unwrap_or(u64::MAX);
        let watches = number_in("/proc/sys/fs/epoll/max_user_watches")
            .unwrap_or(of_machine / USUAL_BYTES_PER_WATCH);
        let buffer = number_in("/proc/sys/net/core/wmem_default").unwrap_or(USUAL_BUFFER_BYTES);
        Self {
            socket_bytes: buffer * BUFFERS_PER_SOCKET,
            bytes: Limit::new(of_machine.min(of_container.unwrap_or(u64::MAX)) / 4 * QUARTERS),
            sockets: Limit::new(ports().unwrap_or(USUAL_PORTS) / PORTS_PER_SOCKET),
            threads: Limit::new(threads_max() / 4 * THREAD_QUARTERS),
            files: Limit::new(files / ALLOWED_PER_USED),
            watches: Limit::new(watches / ALLOWED_PER_USED),
        }
    }

    /// Returns the indexes of the entries that must end, each with its reason.
    pub(super) fn too_much(&mut self, machine: &Machine) -> BTreeMap<usize, Excess> {
        let mut ended = BTreeMap::new();
        let mut end = |indexes: Vec<usize>, is_memory: bool, subject: &str, amount: String| {
            for index in indexes {
                let message = reason(subject, &amount);
                ended.insert(index, Excess { is_memory, message });
            }
        };

        let entries = machine.entries.iter();
        let watched: HashSet<u32> = entries
            .filter_map(|entry| entry.process.get().copied())
            .collect();
        let threads = |id: u32, seen: &Seen| {
            let is_program = watched.contains(&id) && !watched.contains(&seen.parent);
            seen.tasks + if is_program { THREADS_PER_PROGRAM } else { 0 }
        };
        let indexes = self.threads.too_much(machine, &threads, &threads);
        let amount = format!("had more than {}", self.threads.most);
        end(indexes, false, "processes and threads", amount);

        let files = |id: u32, _: &Seen| machine.open_files(id);
        let indexes = self.files.too_much(machine, &files, &files);
        let amount = format!("had more than {}", self.files.most);
        end(indexes, false, "open files", amount);

        // A process with more watches is ended by the limit of its run.
        let rough = |_: u32, _: &Seen| WATCHES_PER_FILE * PYTHON_FILES_MAX;
        let exact = |id: u32, _: &Seen| watches(id).sum::<u64>();
        let indexes = self.watches.too_much(machine, &rough, &exact);
        let amount = format!("had more than {}", self.watches.most);
        end(indexes, false, "watches of epoll", amount);

        // The limits of sockets and of memory share one pass over the descriptors.
        let counted = RefCell::new(HashMap::<u32, Ends>::new());
        let ends_of = |id: u32| -> Ends {
            let mut counted = counted.borrow_mut();
            *counted.entry(id).or_insert_with(|| Ends::of(id))
        };
        let exact = |id: u32, _: &Seen| ends_of(id).network;
        let indexes = self.sockets.too_much(machine, &files, &exact);
        let amount = format!("had more than {}", self.sockets.most);
        end(indexes, false, "sockets", amount);

        // `/proc` does not show how much waits in a Unix socket or a pipe, so each counts as full.
        let socket_bytes = self.socket_bytes;
        let pipe_bytes = PAGES_PER_PIPE * rustix::param::page_size() as u64;
        let buffers = |id: u32| {
            let own = if watched.contains(&id) { OWN_ENDS } else { 0 };
            // A process keeps one socket for each run or loaded file that it has forked.
            let leashes = machine.children.get(&id).copied().unwrap_or_default();
            let ends = ends_of(id);
            ends.unix.saturating_sub(own + leashes) * socket_bytes
                + ends.pipes.saturating_sub(own) * pipe_bytes
        };
        // Forks share most of their memory, so the resident bytes are too many.
        let rough = |id: u32, seen: &Seen| {
            seen.resident + machine.open_files(id) * socket_bytes.max(pipe_bytes)
        };
        let exact = |id: u32, seen: &Seen| {
            memory(id).unwrap_or(seen.resident) + page_tables(id) + buffers(id)
        };
        let indexes = self.bytes.too_much(machine, &rough, &exact);
        let amount = format!("needed more than {} MiB", self.bytes.most / MIB);
        end(indexes, true, "memory", amount);
        ended
    }
}

/// Returns why a process was ended for the sum of all code. It follows the name of the process in a sentence.
pub(super) fn reason(subject: &str, amount: &str) -> String {
    format!(
        "had the most {subject} of the account with the most, when all code on this machine {amount}"
    )
}

/// The maximum of a sum over all processes of code.
struct Limit {
    most: u64,
    /// The exact sum is expensive, so it is not computed again before this time.
    next: Instant,
}

impl Limit {
    fn new(most: u64) -> Self {
        let next = Instant::now();
        Self { most, next }
    }

    /// Returns the indexes of the entries that must end. Both functions get a process with the id from [`shown_by`]. `exact` is
    /// called only if the sum of `rough` exceeds the limit.
    fn too_much(
        &mut self,
        machine: &Machine,
        rough: &dyn Fn(u32, &Seen) -> u64,
        exact: &dyn Fn(u32, &Seen) -> u64,
    ) -> Vec<usize> {
        let begun = Instant::now();
        let sums = |of: &dyn Fn(u32, &Seen) -> u64| -> Vec<u64> {
            let of_process = |id: &u32| {
                let seen = machine.seen[id].clone();
                let (id, resident) = shown_by(*id, &seen);
                of(id, &Seen { resident, ..seen })
            };
            let members = machine.members.iter();
            members
                .map(|ids| ids.iter().map(of_process).sum())
                .collect()
        };
        if begun < self.next || sums(rough).iter().sum::<u64>() <= self.most {
            return Vec::new();
        }
        let sizes = sums(exact);
        self.next = Instant::now() + pause_after(begun.elapsed());
        let groups = machine.entries.iter().map(|entry| entry.allowance.group);
        largest(groups.zip(sizes), self.most)
    }
}

/// Returns the pause after an exact sum that has taken this time.
fn pause_after(sum: Duration) -> Duration {
    (sum * PAUSE_PER_LOOK).min(EXACT_PAUSE_MAX)
}

/// Returns the maximum number of processes and threads of all code. The node and the system keep the other half of the smallest
/// limit.
pub(crate) fn threads_max() -> u64 {
    let others = [
        getrlimit(Resource::Nproc).current,
        limit_of_container(&PIDS),
        number_in("/proc/sys/kernel/threads-max"),
    ];
    let ids = number_in("/proc/sys/kernel/pid_max").unwrap_or(USUAL_PROCESS_IDS);
    others.into_iter().flatten().fold(ids, u64::min) / 2
}

/// Returns the number of ports that the kernel hands out.
fn ports() -> Option<u64> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut ends = range.split_whitespace().map(|end| end.parse::<u64>().ok());
    let (first, last) = (ends.next()??, ends.next()??);
    (last + 1).checked_sub(first)
}

/// Returns the indexes of the sizes without which the others fit. Each is the largest one of the group that has the most then,
/// so that many small runs of one account cannot end the large run of another.
pub(super) fn largest(sizes: impl Iterator<Item = (u64, u64)>, most: u64) -> Vec<usize> {
    let mut groups: BTreeMap<u64, Vec<(u64, usize)>> = BTreeMap::new();
    for (index, (group, size)) in sizes.enumerate() {
        groups.entry(group).or_default().push((size, index));
    }
    // Each size, after what its group has without the larger ones.
    let mut order = Vec::new();
    for mut sizes in groups.into_values() {
        sizes.sort_unstable();
        let mut held = 0;
        for (size, index) in sizes {
            held += size;
            order.push((held, size, index));
        }
    }
    order.sort_unstable();
    let mut sum = 0;
    order.retain(|(_, size, _)| {
        sum += size;
        sum > most
    });
    order.into_iter().map(|(_, _, index)| index).collect()
}

/// Returns the limit of the service or container to which this process belongs.
fn limit_of_container(controller: &Controller) -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    limit_of_groups(Path::new("/sys/fs/cgroup"), &groups, controller)
}

/// Returns the smallest limit of these control groups and of those above them, in version 1 or 2.
fn limit_of_groups(root: &Path, groups: &str, controller: &Controller) -> Option<u64> {
    let (name, [of_version_1, of_version_2]) = (controller.name, controller.files);
    let files = groups.lines().flat_map(|line| {
        let place = match line.split_once(":/") {
            Some(("0:", group)) => Some((root.to_owned(), group, of_version_2)),
            Some((kind, group)) if kind.rsplit(':').next() == Some(name) => {
                Some((root.join(name), group, of_version_1))
            }
            _ => None,
        };
        place.into_iter().flat_map(|(root, group, file)| {
            let groups = Path::new(group).ancestors();
            groups.map(move |group| root.join(group).join(file))
        })
    });
    files.filter_map(number_in).min()
}

fn number_in(file: impl AsRef<Path>) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write as _},
        os::{fd::OwnedFd, unix::net::UnixStream},
        process::Command,
        sync::Arc,
    };

    use super::*;
    use crate::watch::{Allowance, Entry};

    #[test]
    fn account_with_the_most_threads_loses_its_largest_files() {
        let (mut seen, mut entries) = (HashMap::new(), Vec::new());
        // Each account has a runner. Production has the largest process, and staging has the most threads.
        for (id, parent, threads, group) in [
            (10, 1, 1, "default"),
            (11, 10, 50, "default"),
            (20, 1, 1, "staging"),
            (21, 20, 30, "staging"),
            (22, 20, 40, "staging"),
            (23, 20, 35, "staging"),
        ] {
            let stat = format!(
                "{id} (a) S {parent} 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 5 {threads} 0 5 1000 2 0"
            );
            seen.insert(id, Seen::parse(&stat).expect("complete"));
            let entry = Entry::new(parent, Allowance::run(512).of_group(group), None);
            entry.process.set(id).expect("empty");
            entries.push(Arc::new(entry));
        }
        let machine = Machine::new(seen, entries);
        let ended = |most: u64| {
            let mut total = Total {
                bytes: Limit::new(u64::MAX),
                sockets: Limit::new(u64::MAX),
                threads: Limit::new(most),
                files: Limit::new(u64::MAX),
                watches: Limit::new(u64::MAX),
                socket_bytes: 0,
            };
            total.too_much(&machine).into_keys().collect::<Vec<_>>()
        };
        let all = 157 + 2 * THREADS_PER_PROGRAM;
        assert_eq!(ended(all), [0; 0]);
        assert_eq!(ended(all - 1), [4]);
        assert_eq!(ended(all - 41), [4, 5]);
    }

    #[tokio::test]
    async fn open_files_and_watches_of_all_code_are_limited() {
        // This process stands for code. The runtime watches both sockets with epoll.
        let _sockets = tokio::net::UnixStream::pair().expect("sockets");
        let id = std::process::id();
        let seen = Seen::read(id).expect("it is shown");
        let entry = Entry::new(seen.parent, Allowance::run(512), None);
        entry.process.set(id).expect("empty");
        let machine = Machine::new(HashMap::from([(id, seen)]), vec![Arc::new(entry)]);
        let reason = |files: u64, watches: u64| {
            let mut total = Total {
                bytes: Limit::new(u64::MAX),
                sockets: Limit::new(u64::MAX),
                threads: Limit::new(u64::MAX),
                files: Limit::new(files),
                watches: Limit::new(watches),
                socket_bytes: 0,
            };
            let excess = total.too_much(&machine).remove(&0);
            excess.map(|excess| excess.message).unwrap_or_default()
        };
        assert_eq!(reason(10_000, 10_000), "");
        assert!(reason(1, 10_000).contains("the most open files"));
        assert!(reason(10_000, 1).contains("the most watches of epoll"));
    }

    #[test]
    fn unix_sockets_count_as_memory_except_those_that_all_code_needs() {
        let (mut here, there) = UnixStream::pair().expect("sockets");
        let end = || OwnedFd::from(there.try_clone().expect("a copy"));
        // The shell has three sockets at first, and six after it has read a line.
        let script = "echo; read line; exec 3<&0 4<&0 5<&0; echo; read line";
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", script])
            .stdin(end())
            .stdout(end())
            .stderr(end());
        let mut child = shell.spawn().expect("started");
        let id = child.id();
        let is_ended = || {
            let seen = Seen::read(id).expect("it is shown");
            let entry = Entry::new(seen.parent, Allowance::run(512), None);
            entry.process.set(id).expect("empty");
            let machine = Machine::new(HashMap::from([(id, seen)]), vec![Arc::new(entry)]);
            let mut total = Total {
                bytes: Limit::new(100 * MIB),
                socket_bytes: 100 * MIB,
                ..Total::new()
            };
            total
                .too_much(&machine)
                .remove(&0)
                .is_some_and(|excess| excess.is_memory)
        };
        here.read_exact(&mut [0]).expect("it runs");
        assert!(!is_ended());
        here.write_all(b"\n").expect("it reads");
        here.read_exact(&mut [0]).expect("it has more sockets");
        assert!(is_ended());
        drop(here);
        child.wait().expect("it ends");
    }

    #[test]
    fn slow_sum_delays_the_next_one_by_at_most_two_seconds() {
        let pause_ms = |sum_ms: u64| pause_after(Duration::from_millis(sum_ms)).as_millis();
        assert_eq!(pause_ms(10), 200);
        assert_eq!(pause_ms(3_000), 2_000);
    }

    #[test]
    fn code_with_the_most_memory_ends_until_the_rest_fits() {
        let ended = |bytes_max| largest([(0, 5), (0, 1), (0, 4)].into_iter(), bytes_max);
        assert_eq!(ended(10), [0; 0]);
        assert_eq!(ended(9), [0]);
        assert_eq!(ended(4), [2, 0]);
    }

    #[test]
    fn many_small_runs_of_one_account_do_not_end_the_large_run_of_another() {
        let sizes = [(1, 5), (2, 2), (2, 2), (2, 2), (2, 3)];
        assert_eq!(largest(sizes.into_iter(), 13), [4]);
        assert_eq!(largest(sizes.into_iter(), 9), [3, 4]);
        assert_eq!(largest(sizes.into_iter(), 8), [0, 3, 4]);
    }

    #[test]
    fn smallest_limit_of_the_control_groups_counts() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path();
        for (file, limit) in [
            ("a/b/memory.max", "max\n"),
            ("a/memory.max", "300\n"),
            ("memory/memory.limit_in_bytes", "200\n"),
            ("memory/c/memory.limit_in_bytes", "9223372036854771712\n"),
            ("a/b/pids.max", "max\n"),
            ("a/pids.max", "30\n"),
            ("pids/c/pids.max", "20\n"),
        ] {
            let file = root.join(file);
            fs::create_dir_all(file.parent().expect("a folder")).expect("created");
            fs::write(file, limit).expect("written");
        }
        assert_eq!(limit_of_groups(root, "0::/a/b\n", &MEMORY), Some(300));
        assert_eq!(
            limit_of_groups(root, "4:memory:/c\n0::/\n", &MEMORY),
            Some(200)
        );
        assert_eq!(limit_of_groups(root, "8:pids:/a\n0::/\n", &MEMORY), None);
        assert_eq!(limit_of_groups(root, "0::/a/b\n", &PIDS), Some(30));
        assert_eq!(limit_of_groups(root, "8:pids:/c\n0::/\n", &PIDS), Some(20));
    }
}
