//! Keeps a called flow from removing a file that its caller still reads.
//!
//! Within one flow, the plan holds such a removal back. It cannot know what another flow does. So each page but the last one names
//! its file, calls pass these names on, and a `delete` or `move` compares them with its own file.

use serde_json::Value;
use tidemill_rows::Hash;

/// The member of a place that names the file whose next page it is: by its [`file_id`], or an attachment by its size.
pub const UNREAD_FILE: &str = "file";

/// Identifies a file, also if two connections reach it from different folders. Never 0.
#[must_use]
pub fn file_id(base_url: &str, path: &str) -> u64 {
    let address = [base_url.trim_end_matches('/'), "/", path].concat();
    let hash = Hash::of(address.as_bytes());
    let first = hash.0.first_chunk().expect("SHA-256 has 32 bytes");
    u64::from_be_bytes(*first).max(1)
}

/// Returns the file in the place of a table's next page, or 0 if an older release has read the page.
#[must_use]
pub fn unread_file(place: &[u8]) -> u64 {
    let place: Value = serde_json::from_slice(place).unwrap_or_default();
    place[UNREAD_FILE].as_u64().unwrap_or_default()
}
