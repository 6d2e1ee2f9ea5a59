//! `tidemill backup …`

use std::{
    collections::BTreeSet, fs::Permissions, os::unix::fs::PermissionsExt as _, path::PathBuf,
    time::Duration,
};

use clap::{Args, Subcommand};
use tempfile::TempDir;
use tidemill_backup::{Backup as Stored, BackupError, Backups};
use tidemill_node::clock;
use tidemill_server::{
    Config,
    backup::{Needs, Restoration},
};
use tidemill_types::Timestamp;

use crate::{context::Context, failure::Failure};

mod create;
mod drill;
mod list;
mod prune;
mod rescue;
mod restore;
mod verify;

/// The clocks of two machines may differ by this.
const AHEAD_MS_MAX: u64 = 60 * 60 * 1_000;
/// The code of a failure because the folder of the backups has no space.
const NO_SPACE: &str = "NO_SPACE";

#[derive(Debug, Subcommand)]
pub enum Backup {
    Create(create::Create),
    List(list::List),
    Verify(verify::Verify),
    Restore(restore::Restore),
    Rescue(rescue::Rescue),
    Drill(drill::Drill),
    Prune(prune::Prune),
}

impl Backup {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Create(command) => command.run(context).await,
            Self::List(command) => command.run(context).await,
            Self::Verify(command) => command.run(context).await,
            Self::Restore(command) => command.run(context).await,
            Self::Rescue(command) => command.run(context).await,
            Self::Drill(command) => command.run(context).await,
            Self::Prune(command) => command.run(context).await,
        }
    }
}

/// The place of the backups.
#[derive(Args, Debug)]
struct Location {
    /// Folder with the backups, or s3://BUCKET/FOLDER. For a bucket, the environment has AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL if it is not Amazon's.
    #[arg(value_name = "LOCATION")]
    location: String,
}

impl Location {
    fn open(&self) -> Result<Backups, Failure> {
        Ok(Backups::open(&self.location)?)
    }
}

/// One backup.
#[derive(Args, Debug)]
struct Chosen {
    #[command(flatten)]
    location: Location,
    /// Name of the backup; default: the newest one.
    backup: Option<String>,
    /// Take the newest backup of this cluster. Necessary if the location has backups of several.
    #[arg(long, value_name = "NAME", conflicts_with = "backup")]
    of_cluster: Option<String>,
}

impl Chosen {
    async fn find(&self) -> Result<(Backups, Stored), Failure> {
        let backups = self.location.open()?;
        let mut backup = backups.find(self.backup.as_deref()).await?;
        if self.backup.is_none() {
            let all = backups.list().await?;
            let readable = all.iter().filter_map(|found| found.backup.as_ref().ok());
            let readable = readable.cloned().collect();
            backup = newest(readable, self.of_cluster.as_deref(), clock::now())?;
            // Nobody knows the cluster of a backup that cannot be read.
            let mut newer = all
                .into_iter()
                .take_while(|found| found.name != backup.name);
            if let Some(error) = newer.find_map(|found| found.backup.err()) {
                let hint = "this backup is newer, and may be of the same cluster: name the one that you mean";
                return Err(Failure::from(error).hint(hint));
            }
        }
        Ok((backups, backup))
    }
}

/// Returns the first backup of a cluster, unless people may mean another one.
fn newest(mut all: Vec<Stored>, cluster: Option<&str>, now: Timestamp) -> Result<Stored, Failure> {
    let clusters: BTreeSet<String> = all.iter().map(|backup| backup.cluster.clone()).collect();
    all.retain(|backup| cluster.map_or(clusters.len() == 1, |name| name == backup.cluster));
    // A date in the future is wrong if a backup with a plausible date continues that backup.
    let is_future = |backup: &Stored| backup.taken_at > now.plus_millis(AHEAD_MS_MAX);
    while let Some(first) = all.first()
        && is_future(first)
        && all
            .iter()
            .any(|other| !is_future(other) && continues(other, first))
    {
        all.remove(0);
    }
    let Some(newest) = all.first() else {
        let text = format!("the location has backups of the clusters {clusters:?}");
        return Err(Failure::usage(text).hint("choose one of them with --of-cluster"));
    };
    if is_future(newest) {
        let text = format!(
            "the backup {} is dated in the future, so it may not be the newest",
            newest.name
        );
        let hint = "check the clock, and name a backup; `tidemill backup list LOCATION` shows all";
        return Err(Failure::usage(text).hint(hint));
    }
    if let Some(text) = other_history(newest, &all) {
        let hint = "name the backup that you mean; `tidemill backup list LOCATION` shows all";
        return Err(Failure::usage(text).hint(hint));
    }
    Ok(newest.clone())
}

/// Returns whether the journals show that `later` was made after `earlier`, whatever their dates are.
fn continues(later: &Stored, earlier: &Stored) -> bool {
    later.fork == earlier.fork && later.may_follow(earlier) && later.records() > earlier.records()
}

/// Returns a warning if the newest backup cannot be a successor of all others with its cluster's name.
fn other_history(newest: &Stored, all: &[Stored]) -> Option<String> {
    let mut namesakes = all.iter().filter(|other| other.cluster == newest.cluster);
    // The backups of a restored cluster follow those of the old one. Those of two live clusters alternate.
    let is_own = |other: &&Stored| other.origin == newest.origin && other.fork == newest.fork;
    let known = namesakes.clone().filter(|other| other.origin.is_some());
    if known.skip_while(is_own).any(|other| is_own(&other)) {
        return Some(format!(
            "several clusters that are called {:?} store their backups here",
            newest.cluster
        ));
    }
    if newest.fork == Some(newest.taken_at)
        && let Some(before) = namesakes.clone().find(|other| !is_own(other))
    {
        return Some(format!(
            "the newest backup, {}, does not continue {}: its cluster has started from old copies of disks",
            newest.name, before.name
        ));
    }
    let ahead = namesakes.find(|other| other.records() > newest.records())?;
    Some(format!(
        "the newest backup, {}, has {} journal records, but {} has {}: the cluster was created again, was restored \
         from an earlier backup, shares its name with another one, or has made a backup with a wrong clock",
        newest.name,
        newest.records(),
        ahead.name,
        ahead.records()
    ))
}

/// Copies the files of a backup to the data folder of a new node. The caller finishes the restoration.
async fn fetch(
    backups: &Backups,
    backup: &Stored,
    config: &Config,
    adapt: impl FnOnce(Restoration) -> Restoration,
) -> Result<Restoration, Failure> {
    let needs = Needs {
        format: backup.format,
        level: backup.level,
        partitions: backup.partition_count(),
    };
    let restoration = Restoration::begin(config, needs).map_err(failed)?;
    let restoration = adapt(restoration.replace(&backup.cluster));
    for partition in &backup.partitions {
        let folder = restoration.folder(partition.partition);
        backups.fetch(backup, partition, &folder).await?;
    }
    Ok(restoration)
}

/// Creates a temporary folder that only the user of this command can read, by default in that of the system.
fn private_folder(parent: Option<PathBuf>, prefix: &str) -> Result<TempDir, Failure> {
    let parent = parent.unwrap_or_else(std::env::temp_dir);
    tempfile::Builder::new()
        .prefix(prefix)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(&parent)
        .map_err(|error| Failure::failed("FILE", format!("{}: {error}", parent.display())))
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::failed("RESTORE", format!("{error:#}"))
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        let text = error.to_string();
        match error {
            BackupError::Location { .. } => Self::usage(text),
            BackupError::NotFound(_) => Self::failed("NOT_FOUND", text)
                .hint("`tidemill backup list LOCATION` shows all complete backups"),
            BackupError::Damaged(_) => Self::failed("DAMAGED", text).hint(
                "use another backup, and delete the damaged file: the next backup stores it again if it needs it",
            ),
            BackupError::Newer { .. } => Self::failed("NEWER_FORMAT", text)
                .hint("keep the file, and run this command with the release that has made the backup, or a later one"),
            BackupError::DamagedArchive(_) => Self::failed("DAMAGED", text),
            BackupError::Storage { .. } => Self::failed("STORAGE", text),
            BackupError::NoSpace(_) => Self::failed(NO_SPACE, text),
        }
    }
}

/// Formats a size, such as `1.2 GiB`.
fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["bytes", "KiB", "MiB", "GiB", "TiB"];
    let mut unit = 0;
    let mut size = bytes as f64;
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0);
    format!("{size:.digits$} {}", UNITS[unit])
}

/// Formats a duration, such as `1.2 s`.
fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_backup_is_not_guessed_among_clusters_or_wrong_dates() {
        let backup = |cluster: &str, day: i64| Stored {
            name: format!("{cluster}-{day}"),
            cluster: cluster.to_owned(),
            taken_at: Timestamp(day * 86_400_000_000),
            ..Stored::default()
        };
        let today = backup("", 5).taken_at;
        let chosen =
            |all: &[Stored], cluster| Some(newest(all.to_vec(), cluster, today).ok()?.name);
        let both = [
            backup("staging", 5),
            backup("orders", 4),
            backup("orders", 3),
        ];
        assert_eq!(chosen(&both[1..], None).as_deref(), Some("orders-4"));
        assert_eq!(chosen(&both, Some("orders")).as_deref(), Some("orders-4"));
        assert_eq!(
            [chosen(&both, None), chosen(&both, Some("other"))],
            [None, None]
        );
        assert_eq!(
            chosen(&[backup("orders", 6), backup("orders", 5)], None),
            None
        );
        let mut real = backup("orders", 4);
        real.partitions.resize_with(1, Default::default);
        real.partitions[0].seq = 900;
        assert_eq!(chosen(&[backup("orders", 5), real], None), None);
        let live = [("a", 5), ("b", 4), ("a", 3)].map(|(origin, day)| Stored {
            origin: Some(origin.to_owned()),
            ..backup("orders", day)
        });
        assert_eq!(chosen(&live, None), None);
        assert_eq!(chosen(&live[..2], None).as_deref(), Some("orders-5"));
        let forked = |days: [(i64, Option<i64>); 3]| {
            let all = days.map(|(day, fork)| Stored {
                origin: Some("a".to_owned()),
                fork: fork.map(|day| backup("", day).taken_at),
                ..backup("orders", day)
            });
            chosen(&all, None)
        };
        assert_eq!(forked([(5, Some(5)), (4, None), (3, None)]), None);
        assert_eq!(forked([(5, Some(3)), (4, None), (3, Some(3))]), None);
        assert!(forked([(5, Some(4)), (4, Some(4)), (3, None)]).is_some());
    }

    #[test]
    fn backup_from_the_future_is_passed_over_once_another_one_continues_it() {
        let day = |day: i64| Timestamp(day * 86_400_000_000);
        let backup = |date, seq| Stored {
            name: format!("day-{date}"),
            taken_at: day(date),
            partitions: vec![tidemill_backup::PartitionCopy {
                seq,
                ..Default::default()
            }],
            ..Stored::default()
        };
        let chosen = |real: Stored| {
            let all = vec![backup(901, 21), backup(900, 20), real, backup(3, 10)];
            Some(newest(all, None, day(5)).ok()?.name)
        };
        assert_eq!(chosen(backup(5, 30)).as_deref(), Some("day-5"));
        assert_eq!(chosen(backup(5, 15)), None);
        let forked = Stored {
            fork: Some(day(4)),
            ..backup(5, 30)
        };
        assert_eq!(chosen(forked), None);
    }

    #[test]
    fn sizes_have_the_largest_fitting_unit() {
        for (bytes, text) in [
            (0, "0 bytes"),
            (1023, "1023 bytes"),
            (1536, "1.5 KiB"),
            (5 << 30, "5.0 GiB"),
            (3 << 50, "3072.0 TiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
