//! The file of a journal export, and its verification without a server.
//!
//! The file has one JSON object per line; `docs/journal.md` describes it. The first line is a header with the heads of
//! all chains, so that verification notices a truncated file.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Error, ErrorKind, Read},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use data_encoding::HEXLOWER;
use flate2::read::MultiGzDecoder;
use serde_json::{Map, Value, json};
use tidemill_sdk::api::{Head, JournalEntry, JournalRecord};
use tidemill_types::{id::from_hex, limits::PARTITIONS_MAX};

use super::{
    chain::{Break, Chain, Place},
    record::fields,
};

/// The version of the file format.
pub const FORMAT: u64 = 2;
/// Maximum length of a line. Records hold no payloads, so a longer line is not a record.
const LINE_BYTES_MAX: u64 = 1024 * 1024;
/// No journal is this long, so a larger number comes from a damaged header.
const SEQ_MAX: u64 = u64::MAX / 2;
/// The first bytes of a compressed file.
const GZIP: [u8; 2] = [0x1f, 0x8b];
/// Maximum number of problems reported for a file.
const PROBLEMS_MAX: usize = 100;

/// Returns the first line of the file.
pub fn header(cluster: &str, node_id: u64, exported_at: &str, heads: &[Head]) -> Value {
    let place = |partition: u32, seq: u64, hash: &[u8]| json!({"partition": partition, "seq": seq, "hash": HEXLOWER.encode(hash)});
    let last = |head: &Head| place(head.partition, head.seq, &head.hash);
    let mut header = json!({
        "tidemill_journal": FORMAT,
        "cluster": cluster,
        "node_id": node_id,
        "exported_at": exported_at,
        "heads": heads.iter().map(last).collect::<Vec<_>>(),
    });
    let starts = heads.iter().filter_map(|head| {
        let cut = head.cut.as_ref().filter(|cut| cut.removed_seq > 0)?;
        Some(place(head.partition, cut.removed_seq, &cut.removed_hash))
    });
    let starts: Vec<Value> = starts.collect();
    if !starts.is_empty() {
        header["starts"] = starts.into();
    }
    header
}

/// Returns the line of one record.
pub fn line(record: &JournalRecord, entry: &JournalEntry) -> Value {
    let mut line = Map::new();
    line.insert("partition".to_owned(), json!(record.partition));
    line.insert("seq".to_owned(), json!(record.seq));
    line.insert("record".to_owned(), json!(BASE64.encode(&entry.record)));
    line.insert("hash".to_owned(), json!(HEXLOWER.encode(&entry.hash)));
    if let Value::Object(fields) = fields(record) {
        line.extend(fields);
    }
    Value::Object(line)
}

/// Returns the line of a record that belongs to another tenant. Only its hash is known.
pub fn hidden_line(partition: u32, seq: u64, entry: &JournalEntry) -> Value {
    json!({
        "partition": partition,
        "seq": seq,
        "record_hash": HEXLOWER.encode(&entry.record_hash),
        "hash": HEXLOWER.encode(&entry.hash),
    })
}

/// The result of verifying a file.
#[derive(Debug, Default)]
pub struct Verdict {
    pub cluster: String,
    pub exported_at: String,
    pub is_compressed: bool,
    /// The chains up to their last valid record.
    pub chains: BTreeMap<u32, Chain>,
    /// Number of records read, valid or not.
    pub records: u64,
    /// Number of records of which the file has only the hash.
    pub hidden: u64,
    pub problems: Vec<Problem>,
}

/// A problem in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub line: u64,
    pub message: String,
}

impl Verdict {
    fn problem(&mut self, line: u64, message: impl Into<String>) {
        if self.problems.len() < PROBLEMS_MAX {
            let message = message.into();
            self.problems.push(Problem { line, message });
        }
    }
}

/// Verifies a file that may be compressed with gzip. All members of the gzip file count, as for `zcat`.
/// `visit` gets the partition and the place of each record that continues its chain.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn unpack_and_verify(file: impl Read, visit: impl FnMut(u32, Place)) -> io::Result<Verdict> {
    let mut file = BufReader::new(file);
    if !file.fill_buf()?.starts_with(&GZIP) {
        return verify_lines(file, visit);
    }
    let mut verdict = verify_lines(BufReader::new(MultiGzDecoder::new(file)), visit)?;
    verdict.is_compressed = true;
    Ok(verdict)
}

/// Verifies the hash chains, the readable fields against the record's bytes, and the ends of the chains against the
/// header.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn verify(file: impl BufRead) -> io::Result<Verdict> {
    verify_lines(file, |_, _| ())
}

fn verify_lines(mut file: impl BufRead, mut visit: impl FnMut(u32, Place)) -> io::Result<Verdict> {
    let mut verdict = Verdict::default();
    let mut heads = BTreeMap::new();
    // Stop checking a chain at its break: otherwise every later record would be reported too.
    let mut broken = BTreeMap::new();
    let mut number = 0;
    loop {
        let mut text = Vec::new();
        let read = Read::take(&mut file, LINE_BYTES_MAX).read_until(b'\n', &mut text);
        let read = match read {
            Ok(read) => read,
            Err(error) if is_damage(&error) => {
                // One wrong byte garbles many later lines before the checksum reveals it.
                verdict.problems.truncate(1);
                let message = format!("the compressed file is damaged or cut off here: {error}");
                verdict.problem(number + 1, message);
                return Ok(verdict);
            }
            Err(error) => return Err(error),
        };
        if read == 0 {
            break;
        }
        number += 1;
        if text.pop_if(|last| *last == b'\n').is_none() && read as u64 == LINE_BYTES_MAX {
            verdict.problem(
                number,
                format!("the line is longer than {LINE_BYTES_MAX} bytes"),
            );
            return Ok(verdict);
        }
        let Ok(line) = serde_json::from_slice::<Value>(&text) else {
            verdict.problem(number, "the line is not JSON (is the file truncated?)");
            if number == 1 {
                return Ok(verdict);
            }
            continue;
        };
        if number == 1 {
            match read_header(&line, &mut verdict) {
                Ok(found) => heads = found,
                Err(message) => {
                    verdict.problem(number, message);
                    return Ok(verdict);
                }
            }
            if let Err(message) = super::header::check(&text) {
                verdict.problem(number, message);
            }
            continue;
        }
        verdict.records += 1;
        match check(&line, &text, &mut verdict.chains, &broken, &mut visit) {
            Ok(()) => verdict.hidden += u64::from(line["record"].is_null()),
            Err(LineError::Invalid(message)) => verdict.problem(number, message),
            Err(LineError::BrokenChain(found)) => {
                verdict.problem(number, found.to_string());
                broken.insert(found.partition, number);
            }
        }
    }
    if number == 0 {
        verdict.problem(0, "the file is empty");
    }
    let is_unlisted = |id: &u32| !heads.contains_key(id) && !broken.contains_key(id);
    let unlisted = verdict.chains.keys().copied().find(is_unlisted);
    if let Some(partition) = unlisted {
        verdict.problem(1, format!("`heads` lacks partition {partition}"));
    }
    for (partition, (seq, hash)) in heads {
        if broken.contains_key(&partition) {
            continue;
        }
        let chain = verdict
            .chains
            .entry(partition)
            .or_insert_with(|| Chain::new(partition));
        if chain.seq() != seq {
            let message = format!(
                "partition {partition} ends at record {}, but had {seq} when it was exported",
                chain.seq()
            );
            verdict.problem(number, message);
        } else if *chain.hash() != hash {
            let message = format!(
                "partition {partition} ends with a different hash than when it was exported"
            );
            verdict.problem(number, message);
        }
    }
    Ok(verdict)
}

/// Returns whether the content of a compressed file causes the error, and not the disk.
fn is_damage(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::InvalidInput
    )
}

enum LineError {
    /// The line is malformed or contradicts its record.
    Invalid(String),
    BrokenChain(Break),
}

fn read_header(line: &Value, verdict: &mut Verdict) -> Result<BTreeMap<u32, Place>, String> {
    match line["tidemill_journal"].as_u64() {
        Some(FORMAT) => {}
        Some(other) => {
            return Err(format!(
                "this version reads format {FORMAT}, not format {other}"
            ));
        }
        None => {
            return Err(
                "the first line is not the header of a journal export ({\"tidemill_journal\": 2, …})"
                    .to_owned(),
            );
        }
    }
    line["cluster"]
        .as_str()
        .unwrap_or_default()
        .clone_into(&mut verdict.cluster);
    line["exported_at"]
        .as_str()
        .unwrap_or_default()
        .clone_into(&mut verdict.exported_at);
    if !line["starts"].is_null() {
        for (partition, start) in places(line, "starts")? {
            let chain = Chain::after(partition, start);
            verdict.chains.insert(partition, chain);
        }
    }
    places(line, "heads")
}

/// Reads a list of records in the header, by partition.
fn places(line: &Value, key: &str) -> Result<BTreeMap<u32, Place>, String> {
    let list = line[key].as_array();
    let list = list.ok_or_else(|| format!("the header has no list `{key}`"))?;
    let place = |place: &Value| {
        let partition = partition_of(place)?;
        let hash = place["hash"].as_str().and_then(from_hex::<32>)?;
        let seq = place["seq"].as_u64().filter(|seq| *seq <= SEQ_MAX)?;
        Some((partition, (seq, hash)))
    };
    let places: Option<_> = list.iter().map(place).collect();
    places.ok_or_else(|| format!("`{key}` in the header lacks partition, seq or hash"))
}

/// Reads the field `partition`. Each partition needs memory, so a forged file must not have more of them than a cluster.
fn partition_of(object: &Value) -> Option<u32> {
    let number = u16::try_from(object["partition"].as_u64()?).ok()?;
    (number <= PARTITIONS_MAX).then_some(number.into())
}

/// The record of a line.
enum Record {
    /// The record's bytes.
    Whole(Vec<u8>),
    /// The SHA-256 of a record that belongs to another tenant.
    Hidden(Vec<u8>),
}

fn read_record(line: &Value) -> Option<Record> {
    if let Some(text) = line["record"].as_str() {
        return BASE64.decode(text).ok().map(Record::Whole);
    }
    line["record_hash"]
        .as_str()
        .and_then(from_hex::<32>)
        .map(|hash| Record::Hidden(hash.to_vec()))
}

/// Checks a line, whose bytes are `text`. They must be those that Tidemill writes for the record, because people search
/// them: `grep` misses a name with an escaped letter, and `jq` shows only one of two fields with the same name.
fn check(
    line: &Value,
    text: &[u8],
    chains: &mut BTreeMap<u32, Chain>,
    broken: &BTreeMap<u32, u64>,
    visit: &mut impl FnMut(u32, Place),
) -> Result<(), LineError> {
    let wrong = |message: &str| LineError::Invalid(message.to_owned());
    let partition = partition_of(line)
        .ok_or_else(|| wrong("`partition` is missing or not the number of a partition"))?;
    let record = read_record(line).ok_or_else(|| wrong("`record` is missing or not base64"))?;
    let hash = line["hash"]
        .as_str()
        .and_then(from_hex::<32>)
        .ok_or_else(|| wrong("`hash` is missing or not 64 hex digits"))?;
    if broken.contains_key(&partition) {
        return Ok(());
    }
    let chain = chains
        .entry(partition)
        .or_insert_with(|| Chain::new(partition));
    let mut entry = JournalEntry {
        hash: hash.to_vec().into(),
        ..JournalEntry::default()
    };
    let expected = match record {
        Record::Whole(record) => {
            let decoded = chain.append(&record, &hash);
            entry.record = record.into();
            self::line(&decoded.map_err(LineError::BrokenChain)?, &entry)
        }
        Record::Hidden(record_hash) => {
            let appended = chain.append_hash(&record_hash, &hash);
            appended.map_err(LineError::BrokenChain)?;
            entry.record_hash = record_hash.into();
            hidden_line(partition, chain.seq(), &entry)
        }
    };
    visit(partition, chain.end());
    if expected.to_string().as_bytes() == text {
        return Ok(());
    }
    for (key, value) in expected.as_object().into_iter().flatten() {
        if line.get(key) != Some(value) {
            return Err(LineError::Invalid(format!(
                "partition {partition}, record {}: `{key}` is {}, but {value} in the record",
                chain.seq(),
                line.get(key).unwrap_or(&Value::Null),
            )));
        }
    }
    Err(wrong(if entry.record.is_empty() && *line != expected {
        "the line has fields for readers, but no `record` that proves them"
    } else {
        "the line is not as Tidemill writes it: it has an unknown or repeated field, or other spaces, escapes or order"
    }))
}

/// Returns a valid export of two partitions.
#[cfg(test)]
pub fn sample_lines() -> Vec<String> {
    use prost::Message as _;

    let mut lines = Vec::new();
    let mut heads = Vec::new();
    for (partition, count) in [(0, 2), (1, 4)] {
        let entries = super::chain::sample(partition, count);
        let (_, hash) = entries.last().expect("entries");
        heads.push(Head {
            partition,
            seq: count,
            hash: hash.to_vec().into(),
            cut: None,
        });
        for (record, hash) in entries {
            let decoded = JournalRecord::decode(record.as_slice()).expect("a record");
            let entry = JournalEntry {
                record: record.into(),
                hash: hash.to_vec().into(),
                ..JournalEntry::default()
            };
            lines.push(line(&decoded, &entry).to_string());
        }
    }
    lines.insert(
        0,
        header("c", 1, "2026-11-21T03:00:00Z", &heads).to_string(),
    );
    lines
}

#[cfg(test)]
mod tests;
