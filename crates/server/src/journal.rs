//! Archives the journals of the partitions that this node leads, and removes their oldest records from all nodes.
//!
//! Only the leader of a partition does this. Whatever it has archived or removed is in the partition's rows, so a new
//! leader continues there. If a former leader is still writing a file, it writes the same file as the new one
//! ([`mod@file`]). `docs/adr/0019-journal-archive.md` gives the reasons.

mod file;

use std::{
    collections::BTreeMap,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Arc, LazyLock},
    time::Duration,
};

use tidemill_backup::Archive;
use tidemill_core::{Rows, journal::ChangeJournal};
use tidemill_gateway::{
    archived_file, find_elsewhere, journal_cut, journal_head, rows_of_all_tenants,
};
use tidemill_leader::{
    Faults,
    actor::{AskError, PartitionHandle, Supervised},
    rows::get,
};
use tidemill_node::{
    config::JournalArchive,
    engine::{Turns, spawn_until},
};
use tidemill_rows::{
    journal::{JournalHead, journal_key},
    table::JournalCutRow,
};
use tidemill_steps::Node;
use tidemill_types::{PartitionId, level::Feature, limits::JOURNAL_FILE_RECORDS_MAX};
use tokio::{
    task::{JoinHandle, block_in_place},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Time between two looks at the journals.
const LOOKED_EVERY: Duration = Duration::from_secs(10);
/// Tests set this variable, so that few records fill a file. The node then also looks more often.
const TEST_FILE_RECORDS: &str = "TIDEMILL_TEST_JOURNAL_FILE_RECORDS";
/// Time between two looks in such tests.
const TEST_LOOKED_EVERY: Duration = Duration::from_millis(200);
/// Maximum number of files that a partition archives in one look. Then it removes records, so that the disk gets space
/// even if there is much to archive.
const FILES_AT_ONCE: usize = 10;
/// Maximum time for storing or reading a file of the archive.
const FILE_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// Number of records whose size is measured, to estimate the size of a journal.
const SAMPLES: u64 = 32;
/// The journal may use this part of the disk at most, even if `journal.keep` is larger.
const DISK_SHARE: u64 = 4;
/// Without an archive, records are removed only while less than this part of the disk is free, in percent.
const REMOVED_BELOW_PERCENT: u32 = 15;
/// Without an archive, the node warns while less than this part of the disk is free, in percent.
const WARNED_BELOW_PERCENT: u32 = 30;
/// Records are removed when they are at least this part of those that stay. Otherwise, each look would remove a few.
const REMOVED_TOGETHER: u64 = 10;
/// Without an archive, one look removes this part of the journal.
const LOST_TOGETHER: u64 = 100;
/// The file that explains the archive to people who find it. Writing it also shows early whether the archive works.
const README: &str = "README.txt";

/// Starts the task that archives and removes records, until `stop` is cancelled.
pub(crate) fn keep(
    node: &Arc<Node>,
    faults: &Arc<Faults>,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let (node, faults) = (Arc::clone(node), Arc::clone(faults));
    let keep = async move {
        let test = std::env::var(TEST_FILE_RECORDS).ok();
        let test = test.and_then(|text| text.parse().ok());
        let mut keeper = Keeper {
            node: &node,
            faults: &faults,
            file_records_max: test.unwrap_or(JOURNAL_FILE_RECORDS_MAX),
            has_readme: false,
            seen: BTreeMap::new(),
        };
        // Otherwise, a restart would hide the loss until the first look.
        keeper.report_loss();
        loop {
            sleep(test.map_or(LOOKED_EVERY, |_| TEST_LOOKED_EVERY)).await;
            keeper.look().await;
        }
    };
    spawn_until(stop, keep)
}

struct Keeper<'a> {
    node: &'a Arc<Node>,
    faults: &'a Faults,
    /// Maximum number of records in a file.
    file_records_max: u64,
    /// Whether this node has seen the file that explains the archive.
    has_readme: bool,
    /// The last file of each partition that this node has seen as a follower.
    seen: BTreeMap<PartitionId, String>,
}

impl Keeper<'_> {
    /// Looks at all partitions, and reports the first that needs attention.
    async fn look(&mut self) {
        let node = Arc::clone(self.node);
        let mut is_reported = self.report_loss();
        let kept = self.partition(&node.catalog).await;
        is_reported = is_reported || self.report_failure(PartitionId::CATALOG, kept);
        for partition in &node.partitions {
            let kept = self.partition(partition).await;
            is_reported = is_reported || self.report_failure(partition.partition(), kept);
        }
        if !is_reported {
            node.metrics.journal_fault.set(0.0);
            self.faults.journal.send_replace(String::new());
        }
    }

    /// Reports that records were removed for good, and returns whether it has done so. Followers report it too: the alert
    /// watches each node separately, so a change of the leader would restart its waiting time.
    fn report_loss(&self) -> bool {
        let node = self.node;
        (0..=node.partition_count())
            .map(PartitionId)
            .any(|partition| {
                self.cut(partition).is_ok_and(|cut| {
                    let free_percent = node.replica.free_percent(partition);
                    let checked = check_loss(&node.config.journal.archive, &cut, free_percent);
                    self.report_failure(partition, checked)
                })
            })
    }

    /// Reports a failure at once, because an archive that hangs takes [`FILE_TIME_MAX`] for each further partition. Returns
    /// whether it has reported one.
    fn report_failure(&self, partition: PartitionId, kept: Result<(), String>) -> bool {
        let Err(fault) = kept else {
            return false;
        };
        // If the replica has left or stopped, its rows could not be read. The archive is fine, and the next leader continues.
        let group = self.node.replica.group(partition);
        if group.is_none_or(|group| group.fault().is_some()) {
            return false;
        }
        self.node.metrics.journal_fault.set(1.0);
        if self.faults.journal.send_replace(fault.clone()) != fault {
            tracing::warn!("the journal needs attention: {fault}");
        }
        true
    }

    async fn partition<D: Supervised>(
        &mut self,
        leader: &PartitionHandle<D>,
    ) -> Result<(), String> {
        let partition = leader.partition();
        let is_ready = self.node.replica.has(Feature::JournalArchive);
        if !leader.leadership().borrow().is_self || !is_ready {
            let size = &self.node.metrics.journal_bytes;
            size.with(&[&partition.to_string()]).set(0.0);
            return self.check_as_follower(partition).await;
        }
        let cannot =
            |why| format!("the journal of partition {partition} cannot be archived: {why}");
        let archive = match &self.node.config.journal.archive {
            JournalArchive::At(place) => Some(Archive::open(place).map_err(text).map_err(cannot)?),
            JournalArchive::NotChosen | JournalArchive::None => None,
        };
        if let Some(archive) = &archive {
            self.archive(leader, archive).await.map_err(cannot)?;
        }
        self.remove(leader, archive.as_ref()).await
    }

    /// Checks that this node sees the last file of another leader, so that operators hear of a lost mount before this node
    /// leads.
    async fn check_as_follower(&mut self, partition: PartitionId) -> Result<(), String> {
        let JournalArchive::At(place) = &self.node.config.journal.archive else {
            return Ok(());
        };
        let file = self.cut(partition)?.file;
        if !file.is_empty() && self.seen.get(&partition) != Some(&file) && !self.may_be_lost(&file)
        {
            check_place(&Archive::open(place).map_err(text)?, &file).await?;
            self.seen.insert(partition, file);
        }
        Ok(())
    }

    /// Returns an error unless the archive has the last files of all partitions.
    async fn check_all_partitions(&self, archive: &Archive) -> Result<(), String> {
        for id in 0..=self.node.partition_count() {
            let file = archived_file(self.node, PartitionId(id)).await;
            let file = file.map_err(|error| error.message().to_owned())?;
            if !self.may_be_lost(&file) {
                check_place(archive, &file).await?;
            }
        }
        Ok(())
    }

    /// Stores a file, and makes sure that it is not only on this node's own disk.
    async fn write(
        &self,
        partition: PartitionId,
        archive: &Archive,
        file: &file::File,
    ) -> Result<(), String> {
        within_time(archive.write(&file.name, file.content.clone().into())).await?;
        self.check_shared(partition, &file.name).await
    }

    /// Returns an error unless another node sees a file that this node sees.
    async fn check_shared(&self, partition: PartitionId, file: &str) -> Result<(), String> {
        let found = find_elsewhere(self.node, partition, file).await;
        found.map_err(|reasons| {
            format!(
                "no other node sees the file {file} of the journal's archive ({reasons}). All nodes must use the same archive, \
                 and it must answer them within seconds. A folder must be mounted on all of them. The nodes keep these records \
                 until then"
            )
        })
    }

    /// Archives the records that fill a file.
    async fn archive<D: Supervised>(
        &mut self,
        leader: &PartitionHandle<D>,
        archive: &Archive,
    ) -> Result<(), String> {
        let partition = leader.partition();
        let cut = self.cut(partition)?;
        if self.may_be_lost(&cut.file) && !within_time(archive.has(&cut.file)).await? {
            tracing::warn!(%partition, file = cut.file, "the journal's archive is lost, and a new one begins");
            change(leader, ChangeJournal::ArchiveLost { file: cut.file }).await;
        }
        if !self.has_readme {
            if !within_time(archive.has(README)).await? {
                // After a restart, only the files of the partitions tell a new archive from a lost mount.
                self.check_all_partitions(archive).await?;
                let readme = include_str!("journal/readme.txt").into();
                within_time(archive.write(README, readme)).await?;
            }
            self.has_readme = true;
        }
        let mut cut = self.cut(partition)?;
        for _ in 0..FILES_AT_ONCE {
            // A file makes space only when its records are removed, so the archive stays one file ahead of that.
            if cut.archived > cut.removed && self.archive_takes_reserve().await {
                break;
            }
            let next = block_in_place(|| self.next_file(partition, end_of_archive(&cut)));
            let Some(file) = next.map_err(text)? else {
                break;
            };
            check_place(archive, &cut.file).await?;
            // Before the first file, only this one tells the archive from the empty folder under a lost mount.
            if cut.file.is_empty() && !within_time(archive.has(README)).await? {
                return Err(format!(
                    "the journal's archive lacks the file {README}. It must be mounted, and all nodes must use the same archive. If \
                     only this file is lost, create an empty one with its name in the folder `journal`"
                ));
            }
            self.write(partition, archive, &file).await?;
            tracing::info!(%partition, file = file.name, "journal records archived");
            let archived = ChangeJournal::Archived {
                last: file.last,
                file: file.name,
            };
            change(leader, archived).await;
            let after = self.cut(partition)?;
            if end_of_archive(&after) == end_of_archive(&cut) {
                // The leader has changed, or is busy.
                break;
            }
            cut = after;
        }
        Ok(())
    }

    /// Returns whether the archive is on the disk of this node's data, and that disk is nearly full.
    async fn archive_takes_reserve(&self) -> bool {
        let config = &self.node.config;
        let JournalArchive::At(place) = &config.journal.archive else {
            return false;
        };
        self.node.replica.space().is_some_and(|space| space.low)
            && is_same_disk(Path::new(place), &config.data_dir).await
    }

    /// Returns true if the operator has accepted the loss of the last file in the archive.
    fn may_be_lost(&self, last_file: &str) -> bool {
        let lost_until = self.node.config.journal.lost_until.as_str();
        file::day_of(last_file).is_some_and(|day| day <= lost_until)
    }

    /// Removes the oldest records if the journal is too large.
    async fn remove<D: Supervised>(
        &self,
        leader: &PartitionHandle<D>,
        archive: Option<&Archive>,
    ) -> Result<(), String> {
        let node = self.node;
        let partition = leader.partition();
        let Some(space) = node.replica.space() else {
            return Ok(());
        };
        let keep = node.config.journal.keep_bytes.min(space.size / DISK_SHARE);
        let keep = keep / (u64::from(node.partition_count()) + 1);
        let head = journal_head(node, partition).map_err(text)?.seq;
        let mut cut = self.cut(partition)?;
        let record_bytes = self.record_bytes(partition, cut.removed, head)?;
        let size = record_bytes * (head - cut.removed);
        let label = partition.to_string();
        node.metrics.journal_bytes.with(&[&label]).set(size as f64);
        let kept = keep / record_bytes.max(1);
        let mut to = head.saturating_sub(kept);
        if to <= cut.removed + kept / REMOVED_TOGETHER {
            return Ok(());
        }
        // A wrong file on one node must not destroy records that the others would archive.
        let differences = node.replica.others().differences;
        let is_disputed = |text: &String| text.starts_with("journal.archive ");
        if archive.is_none() && differences.iter().any(is_disputed) {
            return Err(format!(
                "the journal of partition {partition} keeps its old records, until all nodes have the same `journal.archive`"
            ));
        }
        let mut unarchived = true;
        if let Some(archive) = archive {
            check_place(archive, &cut.file).await?;
            if cut.archived > cut.removed {
                self.check_shared(partition, &cut.file).await?;
            }
            unarchived = false;
        } else if node.config.journal.archive == JournalArchive::NotChosen {
            let free_percent = node.replica.free_percent(partition);
            if free_percent >= WARNED_BELOW_PERCENT {
                return Ok(());
            }
            // Lose no more than necessary: the next look removes more if the disk is still too full.
            to = match free_percent {
                REMOVED_BELOW_PERCENT.. => 0,
                _ => to.min(
                    cut.removed + (head - cut.removed) / LOST_TOGETHER + JOURNAL_FILE_RECORDS_MAX,
                ),
            };
        }
        while to > cut.removed {
            let to = match archive {
                Some(_) if cut.archived <= cut.removed => break,
                Some(archive) => self.confirm_oldest_file(partition, archive, &cut).await?,
                None => to,
            };
            change(leader, ChangeJournal::Remove { to, unarchived }).await;
            let after = self.cut(partition)?;
            if after.removed == cut.removed {
                break;
            }
            cut = after;
            tracing::info!(%partition, up_to = cut.removed, "journal records removed from the nodes");
        }
        if node.config.journal.archive == JournalArchive::NotChosen {
            return Err(format!(
                "the journal has no archive, and the disk fills. While less than {REMOVED_BELOW_PERCENT} % are free, the \
                 nodes remove its oldest records for good. Set `archive` in the section [journal] of node.toml; \"none\" \
                 accepts the loss"
            ));
        }
        Ok(())
    }

    /// Makes sure that the archive has the file with the oldest records of the nodes, and returns the number of its last
    /// record. It may have been written months ago, and the nodes have the only other copy.
    async fn confirm_oldest_file(
        &self,
        partition: PartitionId,
        archive: &Archive,
        cut: &JournalCutRow,
    ) -> Result<u64, String> {
        let file = block_in_place(|| self.next_file(partition, cut.before())).map_err(text)?;
        if let Some(file) = &file {
            let read = async {
                match archive.read(&file.name, file.content.len()).await {
                    Err(tidemill_backup::BackupError::DamagedArchive(_)) => Ok(None),
                    read => read,
                }
            };
            if within_time(read).await?.as_ref() == Some(&file.content) {
                return Ok(file.last.seq);
            }
        }
        // Older releases have removed a part of a file. Such a file cannot be made again.
        let names = within_time(archive.names()).await?;
        let rows = rows_of_all_tenants(self.node, partition).ok_or("the partition is not open")?;
        let begun = file::end_of_begun(&names, partition, cut.removed, &*rows).map_err(text)?;
        drop(rows);
        if let Some(last) = begun {
            return Ok(last);
        }
        let file = file.ok_or_else(|| lacks(&format!("with record {}", cut.removed + 1)))?;
        self.write(partition, archive, &file).await?;
        tracing::warn!(%partition, file = file.name, "a file of the journal's archive was damaged or missing, and is written again");
        Ok(file.last.seq)
    }

    fn next_file(
        &self,
        partition: PartitionId,
        before: JournalHead,
    ) -> Result<Option<file::File>, AskError> {
        let node = self.node;
        let Some(rows) = rows_of_all_tenants(node, partition) else {
            return Ok(None);
        };
        let head = journal_head(node, partition)?.seq;
        let cluster = &node.config.cluster_name;
        file::next(
            cluster,
            partition,
            before,
            head,
            self.file_records_max,
            &*rows,
        )
    }

    fn cut(&self, partition: PartitionId) -> Result<JournalCutRow, String> {
        let rows = rows_of_all_tenants(self.node, partition).ok_or("the partition is not open")?;
        journal_cut(&*rows, partition).map_err(text)
    }

    /// Returns the average size of a record and its hash, from some records between these two.
    fn record_bytes(&self, partition: PartitionId, removed: u64, head: u64) -> Result<u64, String> {
        let rows = rows_of_all_tenants(self.node, partition).ok_or("the partition is not open")?;
        record_bytes(partition, removed, head, &*rows).map_err(text)
    }
}

fn record_bytes(
    partition: PartitionId,
    removed: u64,
    head: u64,
    rows: &dyn Rows,
) -> Result<u64, AskError> {
    let (mut count, mut bytes) = (0, 0);
    for sample in 1..=SAMPLES {
        let seq = removed + (head - removed) * sample / SAMPLES;
        if let Some(row) = get(rows, &journal_key(partition, seq))? {
            count += 1;
            bytes += (row.len() + journal_key(partition, seq).len()) as u64;
        }
    }
    Ok(bytes / count.max(1))
}

/// Returns whether both folders exist on the same disk. A network drive that hangs counts as another disk.
async fn is_same_disk(one: &Path, other: &Path) -> bool {
    static TURNS: LazyLock<Turns> = LazyLock::new(Turns::default);
    let paths = [one, other].map(Path::to_owned);
    let both = TURNS.run(move || paths.map(std::fs::metadata));
    matches!(timeout(LOOKED_EVERY, both).await, Ok(Ok([Ok(one), Ok(other)])) if one.dev() == other.dev())
}

/// Returns the record after which the next file begins. Records that were removed without an archive are missing there.
fn end_of_archive(cut: &JournalCutRow) -> JournalHead {
    if cut.archived < cut.removed {
        return cut.before();
    }
    JournalHead {
        seq: cut.archived,
        hash: cut.archived_hash,
    }
}

/// Returns an error if records are lost without the operator's consent, and the disk is still filling. The size of the journal
/// does not count, because a removal can take it below `journal.keep` for a while.
fn check_loss(
    archive: &JournalArchive,
    cut: &JournalCutRow,
    free_percent: u32,
) -> Result<(), String> {
    if *archive != JournalArchive::NotChosen
        || cut.lost == 0
        || free_percent >= WARNED_BELOW_PERCENT
    {
        return Ok(());
    }
    Err(format!(
        "the journal has no archive, and the nodes have removed its oldest records for good. They remove more while less than \
         {REMOVED_BELOW_PERCENT} % of the disk is free. Set `archive` in the section [journal] of node.toml; \"none\" accepts \
         the loss. This warning also ends when {WARNED_BELOW_PERCENT} % are free"
    ))
}

/// Returns an error if the archive lacks the last file. Then the nodes use different folders, or one is not mounted.
async fn check_place(archive: &Archive, last_file: &str) -> Result<(), String> {
    if last_file.is_empty() || within_time(archive.has(last_file)).await? {
        return Ok(());
    }
    Err(lacks(last_file))
}

fn lacks(file: &str) -> String {
    format!(
        "the journal's archive lacks the file {file}, which this cluster has written. A folder must be mounted, a bucket must \
         exist, and all nodes must use the same archive. A node without the mount may have the file on its own disk, under the \
         mount point: copy it to the archive. If only this file is lost, create an empty one with its name in the folder \
         `journal`. Only if the whole archive is lost for good, set `journal.lost_until` to the day in the name of that file, or later"
    )
}

/// Changes the journal through its leader. If that fails, the next look does it again.
async fn change<D: Supervised>(leader: &PartitionHandle<D>, change: ChangeJournal) {
    if let Some(command) = D::change_journal(change)
        && let Err(error) = leader.ask(command).await
    {
        tracing::debug!(%error, "the journal has not changed yet");
    }
}

async fn within_time<T>(
    call: impl Future<Output = Result<T, tidemill_backup::BackupError>>,
) -> Result<T, String> {
    match timeout(FILE_TIME_MAX, call).await {
        Ok(result) => result.map_err(text),
        Err(_) => Err("the archive does not answer".to_owned()),
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_is_reported_until_the_operator_chooses_or_the_disk_has_room() {
        let cut = |lost| JournalCutRow {
            removed: 9,
            lost,
            ..JournalCutRow::default()
        };
        let not_chosen = JournalArchive::NotChosen;
        for free_percent in [0, REMOVED_BELOW_PERCENT, WARNED_BELOW_PERCENT - 1] {
            let text = check_loss(&not_chosen, &cut(9), free_percent).expect_err("a loss");
            assert!(text.contains("have removed"), "{text}");
        }
        assert_eq!(
            check_loss(&not_chosen, &cut(9), WARNED_BELOW_PERCENT),
            Ok(())
        );
        assert_eq!(check_loss(&not_chosen, &cut(0), 0), Ok(()));
        for chosen in [JournalArchive::None, JournalArchive::At("/mnt".into())] {
            assert_eq!(check_loss(&chosen, &cut(9), 0), Ok(()));
        }
    }

    #[tokio::test]
    async fn only_a_folder_can_be_on_the_disk_of_the_node() {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path().join("data");
        std::fs::create_dir(&data).expect("created");
        assert!(is_same_disk(folder.path(), &data).await);
        assert!(!is_same_disk(Path::new("/dev"), &data).await);
        assert!(!is_same_disk(Path::new("s3://journal"), &data).await);
    }
}
