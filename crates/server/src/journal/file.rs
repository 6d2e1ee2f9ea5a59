//! Makes the files of the archive: JSON lines, compressed with gzip. `docs/journal.md` describes them.
//!
//! The records alone decide where a file ends, and its name contains the hash of its last record. So when two leaders
//! archive the same records, they write the same file, and no file ever replaces another one with other records.

use std::{io::Write as _, ops::RangeInclusive};

use data_encoding::{BASE64, HEXLOWER};
use flate2::{Compression, write::GzEncoder};
use serde::Serialize;
use serde_json::json;
use tidemill_backup::Archive;
use tidemill_core::Rows;
use tidemill_leader::{
    actor::AskError,
    rows::{damaged, scan, stored},
};
use tidemill_rows::{
    Hash, Stored as _,
    journal::{JournalEntry, JournalHead, JournalRecord, chain, journal_key},
};
use tidemill_types::{PartitionId, Timestamp, limits::JOURNAL_FILE_BYTES};

/// Number of records that are read at once.
const READ_AT_ONCE: usize = 1_000;
/// Number of records whose day is read to find out whether a file is complete.
const DAY_SAMPLES: u64 = 64;
const DAY_MICROS: i64 = 24 * 60 * 60 * 1_000_000;

/// A file for the archive.
#[derive(Debug)]
pub(super) struct File {
    pub name: String,
    pub content: Vec<u8>,
    /// The last record in the file.
    pub last: JournalHead,
}

/// A line for one record.
#[derive(Serialize)]
struct Line<'a> {
    partition: u32,
    seq: u64,
    record: String,
    hash: String,
    at: String,
    kind: &'a str,
    actor: &'a str,
    request_id: &'a str,
    flow_id: Option<String>,
    execution_id: Option<String>,
    step: Option<u32>,
    attempt: u32,
    node: &'a str,
    version: u32,
    payload_hash: String,
    detail: &'a str,
    number: u64,
    tenant: u32,
}

/// Makes the next file with the records after `before`. It has the records of one day in UTC, and at most `records_max`.
/// Returns `None` while more records may still belong to it. `head` is the number of the last record.
pub(super) fn next(
    cluster: &str,
    partition: PartitionId,
    before: JournalHead,
    head: u64,
    records_max: u64,
    rows: &dyn Rows,
) -> Result<Option<File>, AskError> {
    let end = (before.seq + records_max).min(head);
    let Some(first) = record(partition, before.seq + 1, rows)? else {
        return Ok(None);
    };
    let first_day = day(first.at);
    let count = end.saturating_sub(before.seq);
    if count < records_max && !has_other_day(partition, before.seq, count, first_day, rows)? {
        return Ok(None);
    }
    let mut lines = GzEncoder::new(Vec::new(), Compression::default());
    let (mut last, mut bytes) = (before, 0);
    'file: while last.seq < end && bytes < JOURNAL_FILE_BYTES {
        let (from, to) = (
            journal_key(partition, last.seq + 1),
            journal_key(partition, end + 1),
        );
        let part = scan(rows, &from, &to, READ_AT_ONCE, false)?;
        if part.is_empty() {
            return Err(damaged(format!("record {} is missing", last.seq + 1)));
        }
        for (_, row) in part {
            let entry = JournalEntry::from_bytes(row).map_err(damaged)?;
            let record = JournalRecord::from_bytes(entry.record.clone()).map_err(damaged)?;
            if record.seq != last.seq + 1 {
                return Err(damaged(format!("record {} is missing", last.seq + 1)));
            }
            // This file may replace a good one, and then all replicas remove their records.
            if entry.hash != chain(last.hash, &entry.record) {
                let why = format!("record {} does not match its hash", record.seq);
                return Err(damaged(why));
            }
            if day(record.at) != first_day || bytes >= JOURNAL_FILE_BYTES {
                break 'file;
            }
            bytes += entry.record.len();
            last = JournalHead {
                seq: record.seq,
                hash: entry.hash,
            };
            serde_json::to_writer(&mut lines, &line(&record, &entry)).map_err(damaged)?;
            lines.write_all(b"\n").map_err(damaged)?;
        }
    }
    // The first line names the last record, so it is compressed on its own. Gzip allows that.
    let mut content = GzEncoder::new(Vec::new(), Compression::default());
    let place = |at: JournalHead| json!([{ "partition": partition.0, "seq": at.seq, "hash": hex(at.hash) }]);
    let header = json!({
        "tidemill_journal": 2,
        "cluster": cluster,
        "starts": place(before),
        "heads": place(last),
    });
    writeln!(content, "{header}").map_err(damaged)?;
    let mut content = content.finish().map_err(damaged)?;
    content.extend(lines.finish().map_err(damaged)?);
    let (records, date) = ((before.seq + 1, last.seq), first.at.to_string());
    Ok(Some(File {
        name: Archive::name(partition.0.into(), records, &date[..10], &last.hash.0),
        content,
        last,
    }))
}

/// Returns whether a sample of the `count` records after `before` has another day. The last record alone is not enough: after
/// the time was set back, it can have the day of the first one again.
fn has_other_day(
    partition: PartitionId,
    before: u64,
    count: u64,
    first_day: i64,
    rows: &dyn Rows,
) -> Result<bool, AskError> {
    for sample in (1..=DAY_SAMPLES).rev() {
        let seq = before + (count * sample).div_ceil(DAY_SAMPLES);
        if record(partition, seq, rows)?.is_some_and(|found| day(found.at) != first_day) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the day of the records in a file, such as `2027-01-31`, from its name.
pub(super) fn day_of(name: &str) -> Option<&str> {
    name.splitn(3, '-').nth(2)?.get(..10)
}

/// Returns the number of the last record in the file that has the record `seq` and the next one, if one of these names is such a
/// file. After a restore, the archive also has files of another history. They do not count.
pub(super) fn end_of_begun(
    names: &[String],
    partition: PartitionId,
    seq: u64,
    rows: &dyn Rows,
) -> Result<Option<u64>, AskError> {
    for name in names {
        let Some(last) = records_of(partition, name)
            .filter(|records| records.contains(&seq) && records.contains(&(seq + 1)))
            .map(|records| *records.end())
        else {
            continue;
        };
        let entry: Option<JournalEntry> = stored(rows, &journal_key(partition, last))?;
        if entry.is_some_and(|entry| name.ends_with(&Archive::ending(&entry.hash.0))) {
            return Ok(Some(last));
        }
    }
    Ok(None)
}

/// Returns the numbers of the records in a file, from its name. Returns `None` if it is no file of this partition.
fn records_of(partition: PartitionId, name: &str) -> Option<RangeInclusive<u64>> {
    let mut parts = name.strip_prefix(&format!("{partition}/"))?.split('-');
    Some(parts.next()?.parse().ok()?..=parts.next()?.parse().ok()?)
}

fn line<'a>(record: &'a JournalRecord, entry: &JournalEntry) -> Line<'a> {
    Line {
        partition: record.partition,
        seq: record.seq,
        record: BASE64.encode(&entry.record),
        hash: hex(entry.hash),
        at: record.at.to_string(),
        kind: &record.kind,
        actor: &record.actor,
        request_id: &record.request_id,
        flow_id: record.flow.map(|id| id.to_string()),
        execution_id: record.execution.map(|id| id.to_string()),
        // The record has the number of the step plus 1, because 0 means no step.
        step: record.step.checked_sub(1),
        attempt: record.attempt,
        node: &record.node,
        version: record.version,
        payload_hash: record.payload_hash.map(hex).unwrap_or_default(),
        detail: &record.detail,
        number: record.number,
        tenant: record.tenant.0,
    }
}

/// Reads a record. Returns `None` if it does not exist.
pub(super) fn record(
    partition: PartitionId,
    seq: u64,
    rows: &dyn Rows,
) -> Result<Option<JournalRecord>, AskError> {
    let entry: Option<JournalEntry> = stored(rows, &journal_key(partition, seq))?;
    let record = entry.map(|entry| JournalRecord::from_bytes(entry.record));
    record.transpose().map_err(damaged)
}

fn day(at: Timestamp) -> i64 {
    at.0.div_euclid(DAY_MICROS)
}

fn hex(hash: Hash) -> String {
    HEXLOWER.encode(&hash.0)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::MultiGzDecoder;
    use serde_json::Value;
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{Mutation, journal::NewRecord};

    use super::*;

    const PARTITION: PartitionId = PartitionId(1);

    /// Creates a journal with records on these days.
    fn rows(days: &[i64]) -> (MemoryRows, JournalHead) {
        let mut rows = MemoryRows::default();
        let mut head = JournalHead::default();
        for day in days {
            let at = Timestamp(day * DAY_MICROS + 5);
            let record = NewRecord::of("step.started", "worker:w");
            let (key, value, next) = head.append(&record, at, PARTITION);
            rows.apply(&[Mutation::Put { key, value }]);
            head = next;
        }
        (rows, head)
    }

    /// Archives a whole journal. Returns the first and the last record of each file.
    fn files(days: &[i64], records_max: u64) -> Vec<(u64, u64)> {
        let (rows, head) = rows(days);
        let mut before = JournalHead::default();
        let mut files = Vec::new();
        while let Some(file) =
            next("c", PARTITION, before, head.seq, records_max, &rows).expect("no damage")
        {
            files.push((before.seq + 1, file.last.seq));
            before = file.last;
        }
        files
    }

    #[test]
    fn file_ends_with_the_day_or_at_its_maximum() {
        assert_eq!(files(&[1, 1, 1], 4), []);
        assert_eq!(files(&[1, 1, 1, 1], 4), [(1, 4)]);
        assert_eq!(files(&[1, 1, 2, 2, 3], 4), [(1, 2), (3, 4)]);
        assert_eq!(files(&[1, 1, 1, 1, 1, 4], 4), [(1, 4), (5, 5)]);
        assert_eq!(files(&[], 4), []);
    }

    #[test]
    fn files_are_complete_although_the_time_was_set_back_to_the_first_day() {
        assert_eq!(files(&[1, 1, 4, 4, 1], 100), [(1, 2), (3, 4)]);
    }

    #[test]
    fn file_ends_when_its_records_are_large() {
        let mut rows = MemoryRows::default();
        let mut head = JournalHead::default();
        let detail = "d".repeat(JOURNAL_FILE_BYTES / 4);
        for _ in 0..6 {
            let record = NewRecord {
                detail: &detail,
                ..NewRecord::default()
            };
            let (key, value, next) = head.append(&record, Timestamp(0), PARTITION);
            rows.apply(&[Mutation::Put { key, value }]);
            head = next;
        }
        let file = next("c", PARTITION, JournalHead::default(), 6, 6, &rows);
        assert_eq!(file.expect("no damage").expect("complete").last.seq, 4);
    }

    #[test]
    fn altered_record_gets_into_no_file() {
        let (mut rows, head) = rows(&[1, 1, 2]);
        let key = journal_key(PARTITION, 1);
        let entry: Option<JournalEntry> = stored(&rows, &key).expect("no damage");
        let mut entry = entry.expect("it exists");
        let mut record = JournalRecord::from_bytes(entry.record).expect("no damage");
        record.actor = "worker:x".into();
        entry.record = record.to_bytes();
        let value = entry.to_bytes();
        rows.apply(&[Mutation::Put { key, value }]);
        assert!(next("c", PARTITION, JournalHead::default(), head.seq, 100, &rows).is_err());
    }

    #[test]
    fn file_of_another_history_does_not_count_as_begun() {
        let (rows, head) = rows(&[1, 1, 1, 2]);
        let file = next("c", PARTITION, JournalHead::default(), head.seq, 100, &rows);
        let own = file.expect("no damage").expect("complete").name;
        let other = format!("1/1-3-1970-01-02{}", Archive::ending(&[0; 32]));
        let end = |name: &str, seq| end_of_begun(&[name.into()], PARTITION, seq, &rows).ok();
        assert_eq!(end(&own, 2), Some(Some(3)));
        assert_eq!(end(&own, 3), Some(None));
        assert_eq!(end(&other, 2), Some(None));
        assert_eq!(end(&format!("{own}.partial"), 2), Some(None));
    }

    #[test]
    fn same_records_give_the_same_file_although_the_journal_has_grown() {
        let (rows, head) = rows(&[1, 1, 2, 2]);
        let make = |head| {
            let file = next("c", PARTITION, JournalHead::default(), head, 100, &rows);
            file.expect("no damage").expect("complete")
        };
        let (early, late) = (make(3), make(head.seq));
        assert_eq!((&early.name, &early.content), (&late.name, &late.content));
        let hash = &hex(early.last.hash)[..16];
        let name = format!("1/000000000001-000000000002-1970-01-02-{hash}.jsonl.gz");
        assert_eq!(early.name, name);
        assert_eq!(records_of(PARTITION, &name), Some(1..=2));
        let mut text = String::new();
        MultiGzDecoder::new(&*early.content)
            .read_to_string(&mut text)
            .expect("gzip");
        let lines = text.lines().map(serde_json::from_str::<Value>);
        let lines: Vec<_> = lines.map(|line| line.expect("JSON")).collect();
        assert_eq!(lines.len(), 3);
        assert_eq!(lines[0]["starts"][0]["seq"], 0);
        assert_eq!(lines[0]["heads"][0]["hash"], hex(early.last.hash));
        assert_eq!(lines[2]["kind"], "step.started");
    }
}
