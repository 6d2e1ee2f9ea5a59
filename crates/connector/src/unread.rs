//! Keeps a called flow from removing a file that its caller still reads.
//!
//! Within one flow, the plan holds such a removal back. It cannot know what another flow does. So each page but the last one names
//! its file, calls pass these names on, and a `delete` or `move` compares them with its own file.

use sha2::{Digest as _, Sha256};
use tidemill_types::file_id::only_movable;

use crate::{Call, Fault, Verdict};

/// Identifies a file by its name and its size. Its address would not do: links and connections give one file several, and agents give
/// several files the same. The path of an attachment is empty, because its name is not that of its file.
#[must_use]
pub fn file_id(path: &str, size: u64) -> u64 {
    let name = path.rsplit('/').next().unwrap_or_default().to_lowercase();
    let digest = Sha256::new()
        .chain_update(size.to_be_bytes())
        .chain_update(name)
        .finalize();
    u64::from_be_bytes(*digest.first_chunk().expect("SHA-256 has 32 bytes")).max(1)
}

impl Call {
    /// Checks that the step may remove this file.
    ///
    /// # Errors
    /// `FILE_BEING_READ` if it is one of [`Self::unread_files`].
    pub fn check_removal(&self, path: &str, size: u64) -> Result<(), Fault> {
        let ids = [path, ""].map(|path| file_id(path, size));
        let is_deleted = self.function == "delete";
        let is_unread =
            |id: &u64| ids.contains(id) || (is_deleted && ids.map(only_movable).contains(id));
        if !self.unread_files.iter().any(is_unread) {
            return Ok(());
        }
        let message = "the file stays, because a calling flow has not read all of its pages: remove it in the flow that reads it";
        Err(Fault::new(Verdict::Failed, "FILE_BEING_READ", message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_recognised_by_its_name_and_size_and_an_attachment_by_its_size() {
        let call = Call {
            unread_files: vec![file_id("in/a.csv", 10), file_id("", 20)],
            ..Call::default()
        };
        for (path, size, stays) in [
            ("link/A.csv", 10, true),
            ("in/a.csv", 11, false),
            ("in/b.csv", 10, false),
            ("in/b.csv", 20, true),
        ] {
            assert_eq!(
                call.check_removal(path, size).is_err(),
                stays,
                "{path} {size}"
            );
        }
    }

    #[test]
    fn file_that_cannot_be_read_may_be_moved_but_not_deleted() {
        for (function, stays) in [("move", false), ("delete", true)] {
            let call = Call {
                function: function.into(),
                unread_files: vec![only_movable(file_id("a.csv", 10))],
                ..Call::default()
            };
            assert_eq!(call.check_removal("a.csv", 10).is_err(), stays);
        }
    }
}
