//! Rejects a header that holds more than the format defines. No hash covers the header, but `grep` and `jq` show it.

use std::collections::BTreeSet;

use serde::Deserialize;
use tidemill_types::limits::CLUSTER_NAME_CHARS_MAX;

/// The fields of a header. Serde rejects other fields, repeated ones, and values of another type.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Header {
    #[serde(rename = "tidemill_journal")]
    _format: u64,
    #[serde(rename = "node_id")]
    _node_id: u64,
    cluster: String,
    exported_at: String,
    starts: Vec<Place>,
    heads: Vec<Place>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Place {
    partition: u32,
    #[serde(rename = "seq")]
    _seq: u64,
    #[serde(rename = "hash")]
    _hash: String,
}

/// Checks the first line of a file.
pub(super) fn check(text: &[u8]) -> Result<(), String> {
    let header: Header = serde_json::from_slice(text)
        .map_err(|error| format!("the header has a field that does not belong there: {error}"))?;
    let is_in_time = |c: char| c.is_ascii_digit() || "-:.TZ".contains(c);
    if !header.exported_at.chars().all(is_in_time) {
        return Err("`exported_at` in the header is not a time".to_owned());
    }
    let name = header.cluster.as_bytes();
    if name.len() > CLUSTER_NAME_CHARS_MAX || !name.iter().all(u8::is_ascii_graphic) {
        return Err("`cluster` in the header is not the name of a cluster".to_owned());
    }
    for places in [&header.starts, &header.heads] {
        let mut seen = BTreeSet::new();
        if !places.iter().all(|place| seen.insert(place.partition)) {
            return Err("a list in the header has a partition twice".to_owned());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::journal::file::{sample_lines, verify};

    #[test]
    fn header_has_no_room_for_an_invented_record() {
        let twice = format!(
            r#""heads":[{{"partition":1,"seq":9,"hash":"{}"}},"#,
            "0".repeat(64)
        );
        for (sound, forged) in [
            ("{", r#"{"actor":"user:eve","#),
            ("{", r#"{"cluster":"eve","#),
            (r#""seq":2"#, r#""seq":2,"actor":"user:eve""#),
            (r#""node_id":1"#, r#""node_id":"user:eve""#),
            (r#""cluster":"c"#, r#""cluster":"by user:eve"#),
            (r#""exported_at":""#, r#""exported_at":"user:eve "#),
            (r#""heads":["#, twice.as_str()),
        ] {
            let text = sample_lines().join("\n").replacen(sound, forged, 1);
            let problems = verify(text.as_bytes()).expect("readable").problems;
            assert_eq!(
                problems.first().map(|found| found.line),
                Some(1),
                "{forged}"
            );
        }
    }
}
