//! `make torture`: runs fault campaigns, one seed after the other, until the time is up.

use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use clap::Parser;
use tidemill_tests::campaign::{Campaign, plan, security};

/// Run real servers with every fault that this machine can produce. A checker then compares the records of clients and
/// workers with the exported journals, and reports every broken promise.
///
/// With TIDEMILL_CAMPAIGN_PLAIN=1, the nodes have neither certificates nor access control.
#[derive(Debug, Parser)]
struct Arguments {
    /// Total duration in minutes. The last campaign is completed even if the time is up.
    #[arg(long, default_value_t = 5)]
    minutes: u64,
    /// Duration of the faults in one campaign, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Run only this seed, once. By default, run all seeds from `--from` on.
    #[arg(long)]
    seed: Option<u64>,
    /// First seed, if `--seed` is not set.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of nodes: 3 or 5. With 5, each partition has three replicas, which move.
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Binary of an older release. The nodes begin with it, and change between the two releases.
    #[arg(long, value_name = "FILE")]
    old: Option<PathBuf>,
    /// Make every fsync do nothing and report success. The campaign must then find a broken promise.
    #[arg(long)]
    lying_disks: bool,
    /// Only print the planned faults of the seed.
    #[arg(long)]
    plan: bool,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    let find = |file: &PathBuf| {
        let found = file.canonicalize();
        found.with_context(|| format!("--old {}", file.display()))
    };
    let old = arguments.old.as_ref().map(find).transpose()?;
    let campaign = |seed| Campaign {
        seed,
        nodes: arguments.nodes,
        length: Duration::from_secs(arguments.seconds),
        lying_disks: arguments.lying_disks,
        is_plain: security::is_plain(),
        old: old.clone(),
    };
    if arguments.plan {
        let seed = arguments.seed.unwrap_or(arguments.from);
        for planned in plan(seed, arguments.nodes, arguments.seconds * 1_000) {
            println!("{planned}");
        }
        return Ok(ExitCode::SUCCESS);
    }
    let begun = Instant::now();
    let mut failed = Vec::new();
    let mut run = 0;
    for seed in arguments.seed.unwrap_or(arguments.from).. {
        let report = campaign(seed).run()?;
        println!("{report}");
        run += 1;
        if !report.is_clean() {
            failed.push(seed);
        }
        let is_over = begun.elapsed() >= Duration::from_secs(arguments.minutes * 60);
        if is_over || arguments.seed.is_some() {
            break;
        }
    }
    if failed.is_empty() {
        println!("{run} seeds, every promise was kept");
        return Ok(ExitCode::SUCCESS);
    }
    println!(
        "{} of {run} seeds broke a promise: {failed:?}",
        failed.len()
    );
    Ok(ExitCode::FAILURE)
}
