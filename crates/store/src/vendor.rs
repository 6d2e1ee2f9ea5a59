//! Converts errors of RocksDB. This is a separate file so that `error.rs` does not depend on RocksDB.

use crate::{StoreError, pinned::with_names};

impl StoreError {
    pub(crate) fn rocksdb(what: impl Into<String>, error: &rocksdb::Error) -> Self {
        let what = what.into();
        let message = with_names(error.as_ref());
        // RocksDB's C API returns only a text. A full disk (ENOSPC) is recognisable only there.
        if message.contains("No space left on device") {
            return Self::NoSpace {
                what: format!("{what} ({message})"),
            };
        }
        if error.kind() == rocksdb::ErrorKind::Corruption || is_unreadable(&message) {
            return Self::Corrupt {
                what: format!("{what}: {message}"),
            };
        }
        Self::Io {
            what,
            error: message,
        }
    }
}

/// Returns whether the disk can no longer return stored data. This counts as damage, like changed data. If the process
/// or the system only lacks a resource, such as free file handles, the error is temporary and not damage.
fn is_unreadable(message: &str) -> bool {
    let any = |texts: &[&str]| texts.iter().any(|text| message.contains(text));
    any(&["While pread", "While open a file for random read"])
        && any(&["Input/output error", "No such file or directory"])
}
