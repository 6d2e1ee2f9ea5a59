//! Simulates whole nodes. `--seed 17` runs one seed and prints its results; `--seeds 0..1000` runs many.

use std::{
    collections::BTreeMap,
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use clap::Parser;
use tidemill_simulation::{Options, Planted, World};

/// Simulates whole nodes in one process, with a simulated network, disks and time.
#[derive(Parser)]
struct Args {
    /// Runs only this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Range of seeds, such as 0..1000. A range without an end (0..) runs until the first violation.
    #[arg(long, default_value = "0..1000")]
    seeds: String,
    /// Number of nodes: 3 to 9 [default: 3, or 9 with --moves].
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=9))]
    nodes: Option<u64>,
    /// Gives each partition three replicas, and moves them. Needs at least 5 nodes.
    #[arg(long)]
    moves: bool,
    /// Number of partitions besides the catalog.
    #[arg(long, default_value_t = Options::default().groups, value_parser = clap::value_parser!(u16).range(1..=32))]
    partitions: u16,
    /// Duration of the phase with faults, in simulated milliseconds [default: 8000, or 15000 with --moves].
    #[arg(long)]
    faults_ms: Option<u64>,
    /// Name of a bug to plant.
    #[arg(long, value_parser = planted)]
    planted: Option<Planted>,
    /// Prints every event. Only with `--seed`.
    #[arg(long)]
    trace: bool,
}

fn planted(name: &str) -> Result<Planted, String> {
    let names = || Planted::ALL.map(|bug| format!("{bug:?}")).join(", ");
    Planted::from_name(name).ok_or_else(|| format!("one of {}", names()))
}

fn range(text: &str) -> Option<(u64, u64)> {
    let (from, to) = text.split_once("..")?;
    let to = if to.is_empty() {
        u64::MAX
    } else {
        to.parse().ok()?
    };
    Some((from.parse().ok()?, to))
}

fn main() -> ExitCode {
    let args = Args::parse();
    let usual = if args.moves {
        Options::with_moves(9)
    } else {
        Options::default()
    };
    let options = Options {
        nodes: args.nodes.unwrap_or(usual.nodes),
        groups: args.partitions,
        faults_ms: args.faults_ms.unwrap_or(usual.faults_ms),
        planted: args.planted,
        verbose: args.trace,
        ..usual
    };
    if options.moves && options.nodes < 5 {
        eprintln!("--moves needs at least 5 nodes");
        return ExitCode::FAILURE;
    }
    if let Some(seed) = args.seed {
        let outcome = World::run(seed, &options);
        for line in &outcome.trace {
            println!("{line}");
        }
        for (what, count) in &outcome.counts {
            println!("{count:>8} {what}");
        }
        println!("trace {:016x}", outcome.trace_hash);
        return match outcome.violation {
            None => ExitCode::SUCCESS,
            Some(violation) => {
                println!("VIOLATION in seed {seed}: {violation}");
                ExitCode::FAILURE
            }
        };
    }
    let Some((from, to)) = range(&args.seeds) else {
        eprintln!("--seeds must be a range, such as 0..1000");
        return ExitCode::FAILURE;
    };
    let next = AtomicU64::new(from);
    let found = AtomicU64::new(0);
    let all = Mutex::new(BTreeMap::<&str, u64>::new());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= to || (to == u64::MAX && found.load(Relaxed) > 0) {
                        return;
                    }
                    let outcome = World::run(seed, &options);
                    if let Some(violation) = outcome.violation {
                        found.fetch_add(1, Relaxed);
                        println!("VIOLATION: {violation}\n  {}", options.replay(seed));
                    }
                    let mut all = all.lock().unwrap_or_else(PoisonError::into_inner);
                    for (what, count) in outcome.counts {
                        *all.entry(what).or_default() += count;
                    }
                }
            });
        }
    });
    for (what, count) in &*all.lock().unwrap_or_else(PoisonError::into_inner) {
        println!("{count:>10} {what}");
    }
    let found = found.load(Relaxed);
    println!("seeds {}: {found} with a violation", args.seeds);
    if found == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
