//! Runs seeds with three, five and nine nodes. Every invariant must hold, all kinds of faults must happen, and the same
//! seed must give the same run.

use std::{
    collections::BTreeMap,
    process::Command,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use tidemill_simulation::{Options, World};

const SEEDS: u64 = 250;
const SEEDS_OF_FIVE: u64 = 40;
/// For five and for nine nodes each.
const SEEDS_WITH_MOVES: u64 = 14;

/// Events that must happen at least once in all seeds with three nodes together. Without one of them, the runs would
/// not test enough.
const MUST_HAPPEN: [&str; 51] = [
    "batches",
    "batches rejected by the fence",
    "calls for a lost data directory",
    "calls of nodes that are no members",
    "changes of members rejected",
    "clocks wrong",
    "completions answered",
    "completions late",
    "completions repeated",
    "connections broken",
    "disks full",
    "disks slow",
    "epochs",
    "executions started",
    "flushes",
    "flows active at the end",
    "flushes failed",
    "grants",
    "requests to arm or disarm a flow",
    "leaderships transferred",
    "links cut",
    "links lossy",
    "links slow",
    "logs purged",
    "logs truncated",
    "members added",
    "members removed",
    "nodes cut off",
    "nodes that came back empty",
    "nodes that cannot send",
    "nodes that cannot receive",
    "packets cut off",
    "packets sent again",
    "pauses",
    "pauses of nodes that cannot receive afterwards",
    "power cuts",
    "power cuts of all nodes",
    "single proposals lost",
    "processes killed",
    "processes that ended by themselves",
    "reads",
    "reads of the log from disk",
    "requests acknowledged",
    "requests repeated",
    "snapshots installed",
    "syncs that fail",
    "unknown outcomes",
    "votes rejected after a restart",
    "writes of the log lost",
    "writes of the state failed",
    "writes of the state lost",
];

/// The same for the seeds in which replicas move.
const MUST_HAPPEN_WITH_MOVES: [&str; 18] = [
    "leaders that stepped aside for a move",
    "members added",
    "members removed",
    "messages for a deleted replica",
    "moves cancelled",
    "moves completed",
    "moves found half made",
    "moves redirected",
    "moves that replaced all replicas",
    "outdated plans",
    "outdated targets",
    "replicas erased",
    "replicas half erased",
    "replicas that are newer than their node's plan",
    "replicas that moved to a node again",
    "snapshots installed",
    "steps of moves interrupted",
    "targets of moves lost",
];

/// Runs seeds on all cores. Each run uses one thread.
fn run_all(seeds: u64, options: &Options) -> BTreeMap<&'static str, u64> {
    let next = AtomicU64::new(0);
    let counts = Mutex::new(BTreeMap::new());
    let threads = thread::available_parallelism().map_or(2, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= seeds {
                        return;
                    }
                    let outcome = World::run(seed, options);
                    if let Some(violation) = outcome.violation {
                        panic!("seed {seed}: {violation}\n  {}", options.replay(seed));
                    }
                    let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
                    for (what, count) in outcome.counts {
                        *counts.entry(what).or_default() += count;
                    }
                }
            });
        }
    });
    counts.into_inner().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn invariants_hold_with_three_nodes() {
    let counts = run_all(SEEDS, &Options::default());
    for (what, count) in &counts {
        println!("{count:>9} {what}");
    }
    let missing: Vec<_> = MUST_HAPPEN
        .iter()
        .filter(|what| !counts.contains_key(**what))
        .collect();
    assert!(missing.is_empty(), "never happened: {missing:?}");
}

#[test]
fn invariants_hold_with_five_nodes() {
    let options = Options {
        nodes: 5,
        ..Options::default()
    };
    run_all(SEEDS_OF_FIVE, &options);
}

#[test]
fn invariants_hold_while_replicas_move() {
    let counts = [5, 9].map(|nodes| run_all(SEEDS_WITH_MOVES, &Options::with_moves(nodes)));
    let mut missing = MUST_HAPPEN_WITH_MOVES.to_vec();
    missing.retain(|what| !counts.iter().any(|counts| counts.contains_key(what)));
    assert!(missing.is_empty(), "never happened: {missing:?}");
}

#[test]
fn same_seed_gives_the_same_trace_while_replicas_move() {
    let run = || World::run(3, &Options::with_moves(9)).trace_hash;
    assert_eq!(run(), run());
}

#[test]
fn same_seed_gives_the_same_trace() {
    for seed in [3, 7, 11] {
        let (first, again) = (
            World::run(seed, &Options::default()),
            World::run(seed, &Options::default()),
        );
        assert_eq!(first.trace_hash, again.trace_hash, "seed {seed}");
        assert_eq!(first.counts, again.counts, "seed {seed}");
    }
    let one = World::run(1, &Options::default()).trace_hash;
    assert_ne!(one, World::run(2, &Options::default()).trace_hash);
}

/// The random numbers of the operating system and the state left by earlier runs must not affect a run.
#[test]
fn same_seed_gives_the_same_trace_in_another_process() {
    let own = World::run(5, &Options::default()).trace_hash;
    let run = || {
        let output = Command::new(env!("CARGO_BIN_EXE_simulate-nodes"))
            .args(["--seed", "5"])
            .output()
            .expect("the simulator runs");
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    let printed = run();
    assert!(printed.contains(&format!("trace {own:016x}")), "{printed}");
    assert_eq!(printed, run());
}
