//! Checks the range with which a bucket describes a part of a file.

use http::{HeaderMap, header::CONTENT_RANGE};

/// An answer describes a part that no file can have. The text speaks about the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its answer is not valid: Content-Range has a number that is too large for a file")]
pub struct BadRange;

/// Rejects a `Content-Range` with which `object_store` would panic. The library adds to these numbers without a check.
///
/// # Errors
/// [`BadRange`] if a number does not fit into 63 bits.
pub fn check_range(headers: &HeaderMap) -> Result<(), BadRange> {
    let Some(range) = headers.get(CONTENT_RANGE) else {
        return Ok(());
    };
    let range = String::from_utf8_lossy(range.as_bytes());
    let mut numbers = range.split(|letter: char| !letter.is_ascii_digit());
    if numbers.any(|digits| !digits.is_empty() && digits.parse::<i64>().is_err()) {
        return Err(BadRange);
    }
    Ok(())
}
