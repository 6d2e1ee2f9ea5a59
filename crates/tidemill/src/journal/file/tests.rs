//! Tests of the verification of an exported file.

use super::*;

fn verdict(lines: &[String]) -> Verdict {
    verify(lines.join("\n").as_bytes()).expect("readable")
}

/// Returns the only problem of a file.
fn problem(lines: &[String]) -> Problem {
    let verdict = verdict(lines);
    assert_eq!(verdict.problems.len(), 1, "{:?}", verdict.problems);
    verdict.problems[0].clone()
}

fn edit(line: &str, key: &str, value: Value) -> String {
    let mut line: Value = serde_json::from_str(line).expect("JSON");
    line[key] = value;
    line.to_string()
}

#[test]
fn valid_file_passes_verification() {
    let verdict = verdict(&sample_lines());
    assert_eq!(verdict.problems, []);
    assert_eq!((verdict.records, verdict.cluster.as_str()), (6, "c"));
    assert_eq!(verdict.chains[&1].seq(), 4);
}

#[test]
fn file_is_verified_although_a_record_is_hidden() {
    use sha2::{Digest as _, Sha256};

    let mut lines = sample_lines();
    let (record, hash) = &super::super::chain::sample(1, 4)[1];
    let entry = JournalEntry {
        hash: hash.to_vec().into(),
        record_hash: Sha256::digest(record).to_vec().into(),
        ..JournalEntry::default()
    };
    lines[4] = hidden_line(1, 2, &entry).to_string();
    let found = verdict(&lines);
    assert_eq!((found.problems, found.hidden), (vec![], 1));
    let mut forged = lines.clone();
    forged[4] = edit(&lines[4], "actor", json!("user:boss"));
    assert!(problem(&forged).message.contains("no `record`"));
    lines[4] = edit(&lines[4], "record_hash", json!("00".repeat(32)));
    assert_eq!(problem(&lines).line, 5);
}

#[test]
fn changed_record_is_reported() {
    let mut lines = sample_lines();
    let other = sample_lines()[4].clone();
    let other: Value = serde_json::from_str(&other).unwrap();
    let mut record = BASE64.decode(other["record"].as_str().unwrap()).unwrap();
    let last = record.len() - 1;
    record[last] ^= 1;
    lines[4] = edit(&lines[4], "record", json!(BASE64.encode(record)));
    assert_eq!(problem(&lines).line, 5);
}

#[test]
fn changed_readable_field_is_reported() {
    let mut lines = sample_lines();
    lines[3] = edit(&lines[3], "actor", json!("worker:somebody-else"));
    let problem = problem(&lines);
    assert_eq!(problem.line, 4);
    assert!(
        problem
            .message
            .contains("`actor` is \"worker:somebody-else\""),
        "{problem:?}"
    );
}

#[test]
fn repeated_and_unknown_fields_are_reported() {
    for field in [r#"{"actor":"user:boss","#, r#"{"approved_by":"user:boss","#] {
        let mut lines = sample_lines();
        lines[3] = lines[3].replacen('{', field, 1);
        assert_eq!(problem(&lines).line, 4, "{field}");
    }
}

#[test]
fn line_with_the_same_meaning_but_other_bytes_is_reported() {
    for (sound, other) in [("worker:w", r"worker:\u0077"), (r#"r":""#, r#"r": ""#)] {
        let mut lines = sample_lines();
        lines[3] = lines[3].replacen(sound, other, 1);
        assert_eq!(problem(&lines).line, 4, "{other}");
    }
}

fn pack(text: &str) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut reader = flate2::read::GzEncoder::new(text.as_bytes(), Default::default());
    reader.read_to_end(&mut packed).expect("packed");
    packed
}

#[test]
fn flipped_byte_of_a_compressed_file_causes_at_most_two_problems() {
    let sound = pack(&sample_lines().join("\n"));
    for index in 0..sound.len() {
        let mut file = sound.clone();
        file[index] ^= 1;
        let found = unpack_and_verify(file.as_slice(), |_, _| ()).expect("readable");
        assert!(found.problems.len() <= 2, "byte {index}: {found:?}");
    }
}

#[test]
fn bytes_after_the_compressed_records_are_reported() {
    let sound = pack(&(sample_lines().join("\n") + "\n"));
    for tail in [vec![], pack("user:eve"), b"user:eve".to_vec(), vec![0]] {
        let file = [sound.as_slice(), tail.as_slice()].concat();
        let found = unpack_and_verify(file.as_slice(), |_, _| ()).expect("readable");
        assert_eq!(found.problems.is_empty(), tail.is_empty(), "{tail:?}");
    }
}

#[test]
fn missing_swapped_moved_and_truncated_records_are_reported() {
    let mut gap = sample_lines();
    gap.remove(4);
    assert!(problem(&gap).message.contains("missing"));

    let mut swapped = sample_lines();
    swapped.swap(4, 5);
    assert!(problem(&swapped).message.contains("missing"));

    let mut moved = sample_lines();
    moved[3] = edit(&moved[3], "partition", json!(0));
    assert!(
        verdict(&moved).problems[0]
            .message
            .contains("belongs to partition 1")
    );

    let mut cut = sample_lines();
    cut.pop();
    let found = problem(&cut);
    assert!(
        found.message.contains("ends at record 3, but had 4"),
        "{found:?}"
    );

    let mut half = sample_lines();
    let last = half.last_mut().unwrap();
    last.truncate(last.len() / 2);
    let found = verdict(&half).problems;
    assert_eq!(
        found.len(),
        2,
        "the truncated line and the missing end: {found:?}"
    );
}

#[test]
fn files_that_are_not_exports_are_rejected() {
    assert!(problem(&[]).message.contains("empty"));
    assert!(
        problem(&["{}".to_owned()])
            .message
            .contains("not the header")
    );
    let newer = edit(&sample_lines()[0], "tidemill_journal", json!(3));
    assert!(problem(&[newer]).message.contains("format 3"));
    let headless = sample_lines()[1..].to_vec();
    assert!(problem(&headless).message.contains("not the header"));
}

#[test]
fn partitions_may_be_interleaved() {
    let mut lines = sample_lines();
    let moved = lines.remove(1);
    lines.insert(3, moved);
    // Record 2 of partition 0 now comes before its record 1.
    assert!(!verdict(&lines).problems.is_empty());
    let mut lines = sample_lines();
    let moved = lines.remove(3);
    lines.insert(1, moved);
    assert_eq!(verdict(&lines).problems, []);
}

#[test]
fn partition_that_no_cluster_has_gets_no_chain() {
    let mut lines = sample_lines();
    let beyond = u32::from(PARTITIONS_MAX) + 1;
    lines.push(edit(&lines[1], "partition", json!(beyond)));
    assert!(problem(&lines).message.contains("number of a partition"));
    assert!(!verdict(&lines).chains.contains_key(&beyond));
}

#[test]
fn overlong_line_is_rejected() {
    let lines = [
        sample_lines()[0].clone(),
        "x".repeat(LINE_BYTES_MAX as usize + 10),
    ];
    assert!(problem(&lines).message.contains("longer than"));
}
