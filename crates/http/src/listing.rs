//! Checks the answer of a bucket to a request for a list of its files.

/// Why an answer with a successful status is no page of a complete list. The texts speak about the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadListing {
    /// The answer is another document, such as the maintenance page of a proxy.
    #[error("its answer is no list of files")]
    NoList,
    /// The store has more files, but offers no way to ask for them.
    #[error(
        "its list of files is incomplete, and has no continuation token: the store must support ListObjectsV2"
    )]
    Incomplete,
}

/// Rejects answers that `object_store` would take for a complete list of files, although files may be missing in them.
///
/// # Errors
/// [`BadListing`] if the answer is no list, or if its next page cannot be requested.
pub fn check_listing(body: &str) -> Result<(), BadListing> {
    let marks = ["ListBucketResult", "<IsTruncated>", "<EnumerationResults"];
    if !marks.iter().any(|mark| body.contains(mark)) {
        return Err(BadListing::NoList);
    }
    let token = body.split_once("<NextContinuationToken>");
    if body.contains("<IsTruncated>true<") && token.is_none_or(|(_, token)| token.starts_with('<'))
    {
        return Err(BadListing::Incomplete);
    }
    Ok(())
}
