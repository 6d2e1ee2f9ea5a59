//! Tests how processes are read, and for which entries they count.

use std::collections::HashMap;

use super::*;

fn process(parent: u32, started: u64) -> Seen {
    let stat =
        format!("9 (a) b) R {parent} 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 5 3 0 {started} 1000 2 0");
    Seen::parse(&stat).expect("complete")
}

fn entry(process: u32, parent: u32) -> Arc<Entry> {
    let entry = Entry::new(parent, Allowance::run(512), None);
    entry.process.set(process).expect("empty");
    Arc::new(entry)
}

fn machine<const N: usize>(seen: [(u32, u32, u64); N], entries: &[Arc<Entry>]) -> Machine {
    let seen = seen.map(|(id, parent, started)| (id, process(parent, started)));
    let mut machine = Machine::new(HashMap::from(seen), entries.to_vec());
    machine
        .members
        .iter_mut()
        .for_each(|ids| ids.sort_unstable());
    machine.leftovers.sort_unstable();
    machine
}

#[test]
fn process_is_read_whatever_its_name_is() {
    let seen = process(5, 55);
    assert_eq!((seen.state, seen.parent, seen.group), ('R', 5, 7));
    assert_eq!((seen.nice, seen.tasks, seen.started), (5, 3, 55));
    assert_eq!(seen.resident, 2 * rustix::param::page_size() as u64);
    assert!(Seen::parse("9 (a) R 1").is_none());
}

#[test]
fn processes_count_for_the_nearest_entry_with_the_right_parent() {
    // 10 has started the run 20, which has started 30 and 31. 12 is not a child of 10, although 10 says so.
    let seen = [
        (10, 1, 5),
        (11, 10, 5),
        (20, 10, 5),
        (30, 20, 5),
        (31, 30, 5),
        (12, 1, 5),
        (13, 12, 5),
    ];
    let entries = [entry(10, 1), entry(20, 10), entry(12, 10)];
    let machine = machine(seen, &entries);
    assert_eq!(machine.members, [vec![10, 11], vec![20, 30, 31], vec![]]);
    assert_eq!(machine.children.get(&10), Some(&1));
    assert!(machine.leftovers.is_empty());
}

#[test]
fn children_that_nobody_has_requested_are_leftovers() {
    // 10 has loaded a file at 100. The file had started 11, and 11 starts others.
    let seen = [
        (10, 1, 90),
        (11, 10, 99),
        (12, 11, 150),
        // A run, and what it has started
        (20, 10, 120),
        (21, 20, 121),
        // The orphans of a run that has ended, and what they have started
        (30, 10, 130),
        (31, 30, 160),
        // Perhaps a run whose id is still unknown
        (40, 10, 140),
    ];
    let idle = entry(10, 1);
    idle.idle_since.store(100, Relaxed);
    let mut requested = Entry::new(10, Allowance::run(512), None);
    requested.requested = 140;
    let entries = [idle, entry(20, 10), Arc::new(requested)];
    let seen = machine(seen, &entries);
    assert_eq!(seen.leftovers, [30, 31]);
    assert_eq!(
        seen.members,
        [vec![10, 11, 12, 40], vec![20, 21], Vec::new()]
    );
}
