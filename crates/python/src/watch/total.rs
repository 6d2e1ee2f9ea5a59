//! Limits the memory of all code together.
//!
//! Each file chooses its own limit. Without this one, the kernel would end processes when the machine runs out of memory: a
//! single large one instead of the many small ones of a run, and in a container of Kubernetes all of them, also the node.

use std::{collections::BTreeMap, fs, path::Path, time::Instant};

use super::{
    Excess, MIB, PAUSE_PER_LOOK,
    machine::{Machine, memory, page_tables, shown_by},
};

/// Code gets this many quarters of the memory. The rest is for the node and the system.
const QUARTERS: u64 = 3;

pub(super) struct Total {
    bytes_max: u64,
    /// The exact sum is expensive, so it is not computed again before this time.
    next: Instant,
}

impl Total {
    pub(super) fn new() -> Self {
        let system = rustix::system::sysinfo();
        let of_machine = system.totalram.saturating_mul(system.mem_unit.into());
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let of_container = limit_of_groups(Path::new("/sys/fs/cgroup"), &groups);
        Self {
            bytes_max: of_machine.min(of_container.unwrap_or(u64::MAX)) / 4 * QUARTERS,
            next: Instant::now(),
        }
    }

    /// Returns the indexes of the entries that must end.
    pub(super) fn too_much(&mut self, machine: &Machine) -> Vec<usize> {
        let begun = Instant::now();
        let sums = |of: &dyn Fn(u32, u64) -> u64| -> Vec<u64> {
            let of_process = |id: &u32| {
                let (id, resident) = shown_by(*id, &machine.seen[id]);
                of(id, resident)
            };
            let members = machine.members.iter();
            members
                .map(|ids| ids.iter().map(of_process).sum())
                .collect()
        };
        // Forks share most of their memory, so the cheap sum is too large.
        if begun < self.next || sums(&|_, resident| resident).iter().sum::<u64>() <= self.bytes_max
        {
            return Vec::new();
        }
        let exact = sums(&|id, resident| memory(id).unwrap_or(resident) + page_tables(id));
        self.next = begun + begun.elapsed() * PAUSE_PER_LOOK;
        let groups = machine.entries.iter().map(|entry| entry.allowance.group);
        largest(groups.zip(exact), self.bytes_max)
    }

    pub(super) fn excess(&self) -> Excess {
        let mib = self.bytes_max / MIB;
        Excess {
            is_memory: true,
            message: format!(
                "had the most memory of the account with the most, when all code on this machine needed more than {mib} MiB"
            ),
        }
    }
}

/// Returns the indexes of the sizes without which the others fit. Each is the largest one of the group that has the most then,
/// so that many small runs of one account cannot end the large run of another.
fn largest(sizes: impl Iterator<Item = (u64, u64)>, bytes_max: u64) -> Vec<usize> {
    let mut groups: BTreeMap<u64, Vec<(u64, usize)>> = BTreeMap::new();
    for (index, (group, bytes)) in sizes.enumerate() {
        groups.entry(group).or_default().push((bytes, index));
    }
    // Each size, after what its group has without the larger ones.
    let mut order = Vec::new();
    for mut sizes in groups.into_values() {
        sizes.sort_unstable();
        let mut held = 0;
        for (bytes, index) in sizes {
            held += bytes;
            order.push((held, bytes, index));
        }
    }
    order.sort_unstable();
    let mut sum = 0;
    order.retain(|(_, bytes, _)| {
        sum += bytes;
        sum > bytes_max
    });
    order.into_iter().map(|(_, _, index)| index).collect()
}

/// Returns the smallest limit of memory of these control groups and of those above them, in version 1 or 2.
fn limit_of_groups(root: &Path, groups: &str) -> Option<u64> {
    let files = groups.lines().flat_map(|line| {
        let place = match line.split_once(":/") {
            Some(("0:", group)) => Some((root.to_owned(), group, "memory.max")),
            Some((kind, group)) if kind.ends_with(":memory") => {
                Some((root.join("memory"), group, "memory.limit_in_bytes"))
            }
            _ => None,
        };
        place.into_iter().flat_map(|(root, group, file)| {
            let groups = Path::new(group).ancestors();
            groups.map(move |group| root.join(group).join(file))
        })
    });
    let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        ] {
            let file = root.join(file);
            fs::create_dir_all(file.parent().expect("a folder")).expect("created");
            fs::write(file, limit).expect("written");
        }
        assert_eq!(limit_of_groups(root, "0::/a/b\n"), Some(300));
        assert_eq!(limit_of_groups(root, "4:memory:/c\n0::/\n"), Some(200));
        assert_eq!(limit_of_groups(root, "8:pids:/a\n0::/\n"), None);
    }
}
