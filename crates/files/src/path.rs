//! Checks paths and patterns, so that no store sees one that leaves the folder of the connection.

use std::ops::Deref;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use tidemill_connector::Fault;
use tidemill_types::limits::FILE_PATH_BYTES_MAX;

/// Begins the names of our own unfinished uploads.
pub const TEMPORARY: &str = ".tidemill-";
/// Maximum number of moves that rely on one target at the same time.
const MARKERS_MAX: usize = 4;

/// The path of a file below the base URL, with `/` between its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePath(String);

impl FilePath {
    pub fn parse(field: &str, text: &str) -> Result<Self, Fault> {
        let path = Self(text.to_owned());
        let reason = if text.len() > FILE_PATH_BYTES_MAX {
            format!("must have at most {FILE_PATH_BYTES_MAX} bytes")
        } else if text.contains(|one: char| one.is_control() || one == '\\') {
            format!(
                "{text:?} must contain no control character and no backslash; separate folders with `/`"
            )
        } else if text.split('/').any(|part| matches!(part, "" | "." | "..")) {
            format!(
                "{text:?} must be relative to `baseUrl`, such as `in/a.csv`, with no part that is empty, `.` or `..`"
            )
        } else if path.name().starts_with(TEMPORARY) {
            format!("names that begin with `{TEMPORARY}` are reserved for unfinished uploads")
        } else {
            return Ok(path);
        };
        Err(Fault::field(field, reason))
    }

    /// Reads the `path` of `list`, whose name is a pattern. A path that ends with `/` means all files of that folder.
    pub fn pattern(text: &str) -> Result<Self, Fault> {
        let is_folder = text.is_empty() || text.ends_with('/');
        let path = Self::parse(
            "path",
            &format!("{text}{}", if is_folder { "*" } else { "" }),
        )?;
        if path.folder().contains(['*', '?']) {
            return Err(Fault::field(
                "path",
                "only its last part may contain `*` and `?`",
            ));
        }
        Ok(path)
    }

    /// Returns all parts but the last one, or an empty text.
    pub fn folder(&self) -> &str {
        self.0.rsplit_once('/').map_or("", |(folder, _)| folder)
    }

    pub fn name(&self) -> &str {
        self.0.rsplit_once('/').map_or(&self.0, |(_, name)| name)
    }

    /// Returns the path of another file in the same folder.
    pub fn sibling(&self, name: &str) -> Self {
        Self(join(self.folder(), name))
    }

    /// Returns a new temporary path in the same folder. Each attempt needs its own: an attempt that has lost its lease
    /// may still run, and must not rename the half-written file of the next one.
    pub fn temporary(&self, key: &str) -> Self {
        self.sibling(&format!(
            "{}{:016x}.part",
            temporary_prefix(key),
            rand::random::<u64>()
        ))
    }

    /// Returns the paths of the markers that tell other moves to keep this file. They are known without a listing.
    pub fn markers(&self) -> [Self; MARKERS_MAX] {
        let prefix = temporary_prefix(self.name());
        std::array::from_fn(|number| self.sibling(&format!("{prefix}{number}.part")))
    }
}

impl Deref for FilePath {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// Returns the beginning of the temporary names of all attempts of a step.
pub fn temporary_prefix(key: &str) -> String {
    format!("{TEMPORARY}{}-", HEXLOWER.encode(&Sha256::digest(key)[..8]))
}

/// Joins two paths, of which each may be empty.
pub fn join(folder: &str, rest: &str) -> String {
    let is_joined = folder.is_empty() || rest.is_empty() || folder.ends_with('/');
    format!("{folder}{}{rest}", if is_joined { "" } else { "/" })
}

/// Returns true if the name matches. `*` stands for any text, and `?` for one character.
pub fn matches(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name) = (pattern.chars(), name.chars());
    // Only the last star ever needs to take more characters, so the work never grows exponentially.
    let mut star = None;
    loop {
        match pattern.next() {
            Some('*') => star = Some((pattern.clone(), name.clone())),
            wanted => match (wanted, name.next()) {
                (None, None) => return true,
                (Some(wanted), Some(found)) if wanted == '?' || wanted == found => {}
                (_, None) => return false,
                (_, Some(_)) => {
                    let Some((after, rest)) = &mut star else {
                        return false;
                    };
                    rest.next();
                    (pattern, name) = (after.clone(), rest.clone());
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_could_leave_the_folder_are_rejected() {
        for text in [
            "",
            "/etc/passwd",
            "..",
            "a/../../b",
            "a//b",
            "./a",
            "a/",
            "..\\a",
            "a\0",
            "a\n",
            ".tidemill-1",
        ] {
            assert_eq!(
                FilePath::parse("path", text).unwrap_err().code,
                "FIELD_INVALID",
                "{text:?}"
            );
        }
        assert!(FilePath::parse("path", "a b/..ü%2e*.csv").is_ok());
        assert!(FilePath::pattern("*/a").is_err());
        assert!(FilePath::pattern("/").is_err());
        assert_eq!(&*FilePath::pattern("in/").unwrap(), "in/*");
    }

    #[test]
    fn long_path_is_rejected() {
        assert!(FilePath::parse("path", &"a".repeat(FILE_PATH_BYTES_MAX)).is_ok());
        assert!(FilePath::parse("path", &"a".repeat(FILE_PATH_BYTES_MAX + 1)).is_err());
    }

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, name) in [
            ("*", "a"),
            ("*.csv", "a.csv.csv"),
            ("?.c*", "ü.c"),
            ("a*b*c", "abxbcc"),
            ("[a]", "[a]"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("*.csv", "a.csv.tmp"),
            ("?", "ab"),
            ("a?", "a"),
            ("a", "A"),
            ("a", "ba"),
        ] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
        assert!(!matches(
            &format!("{}b", "*a".repeat(100)),
            &"a".repeat(250)
        ));
    }
}
