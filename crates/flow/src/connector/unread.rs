//! The part of a place that the partition reads: the file that called flows must not remove.

use serde_json::Value;

/// The member of a place with the connector's id of the file whose next page it is.
pub const UNREAD_FILE: &str = "file";

/// Returns the file in the place of a table's next page, or 0 if an older release has read the page.
#[must_use]
pub fn unread_file(place: &[u8]) -> u64 {
    let place: Value = serde_json::from_slice(place).unwrap_or_default();
    place[UNREAD_FILE].as_u64().unwrap_or_default()
}
