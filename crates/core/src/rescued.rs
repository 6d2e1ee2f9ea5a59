//! Reads rows for the restore of a rescued backup, whose catalog and partitions may end at different moments.

use bytes::Bytes;
use tidemill_api::v1::CodeSettings;
use tidemill_flow::python::Written;

/// Returns the state of a node with code, if it refers to changes of its settings that `code` has lost. Such a cursor would fall
/// back to its first value, and later hide the change that gets the same number.
#[must_use]
pub fn renumbered(state: &[u8], code: CodeSettings) -> Option<Bytes> {
    let mut written = Written::read(state);
    // The state of a worker could have a similar form.
    if serde_json::to_vec(&written).ok()? != state {
        return None;
    }
    let settings = code.settings.into_iter();
    let changes = settings.map(|(name, setting)| (name, setting.change));
    if !written.forget_changes_after(code.changes, &changes.collect()) {
        return None;
    }
    serde_json::to_vec(&written).ok().map(Bytes::from)
}

/// Returns whether a stored flow document has a schedule that fires in an environment. False if it cannot be read.
#[must_use]
pub fn has_schedule(document: &[u8], environment: &str) -> bool {
    let value = serde_json::from_slice(document).unwrap_or_default();
    let document = tidemill_flow::parse_value(&value);
    document.is_ok_and(|document| document.schedule_in(environment).is_some())
}
