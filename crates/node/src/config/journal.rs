//! The section `[journal]`: where the nodes archive old records, and how many they keep.

use std::{fmt, path::Path};

use super::{
    read::Reader,
    values::{Single, size},
};

/// The value that chooses to have no archive.
const NONE: &str = "none";

/// Where old records of the journal go, and how many stay on the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalOptions {
    /// Where old records go.
    pub archive: JournalArchive,
    /// Number of bytes of the newest records that stay on the nodes.
    pub keep_bytes: u64,
    /// Files of the archive up to this day, such as `2027-01-31`, are lost for good. Empty if none are.
    pub lost_until: String,
}

/// Where old records of the journal go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalArchive {
    /// Nobody has chosen. The records stay until the disk is nearly full.
    NotChosen,
    /// Old records are removed without an archive.
    None,
    /// A folder or a bucket. Records are removed only when they are there.
    At(String),
}

impl JournalOptions {
    pub(super) fn read(r: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            archive: archive().read(r, &["journal.archive"])?,
            keep_bytes: size(0..=u64::MAX).read(r, &["journal.keep"])?,
            lost_until: day().read(r, &["journal.lost_until"])?,
        })
    }

    /// Writes the section in the format of the file.
    pub(super) fn write(f: &mut fmt::Formatter<'_>, journal: &Self) -> fmt::Result {
        archive().write(f, &journal.archive, &["journal.archive"])?;
        size(0..=u64::MAX).write(f, &journal.keep_bytes, &["journal.keep"])?;
        day().write(f, &journal.lost_until, &["journal.lost_until"])
    }

    /// Returns whether the node writes old records to a folder or a bucket.
    #[must_use]
    pub fn has_archive(&self) -> bool {
        matches!(self.archive, JournalArchive::At(_))
    }
}

fn archive() -> Single<JournalArchive> {
    let parse = |text: &str| match text {
        "" => Ok(JournalArchive::NotChosen),
        NONE => Ok(JournalArchive::None),
        place if Path::new(place).is_absolute() || is_bucket(place) => {
            Ok(JournalArchive::At(place.to_owned()))
        }
        _ => {
            Err("not allowed: a folder that begins with /, s3://BUCKET/FOLDER, or \"none\"".into())
        }
    };
    Single::new(parse, |archive| match archive {
        JournalArchive::NotChosen => "\"\"".to_owned(),
        JournalArchive::None => format!("{NONE:?}"),
        JournalArchive::At(place) => format!("{place:?}"),
    })
}

fn day() -> Single<String> {
    let parse = |text: &str| {
        let form = text.replace(|c: char| c.is_ascii_digit(), "0");
        match form.as_str() {
            "" | "0000-00-00" => Ok(text.to_owned()),
            _ => Err("not a day, such as 2027-01-31".into()),
        }
    };
    Single::new(parse, |day| format!("{day:?}"))
}

fn is_bucket(place: &str) -> bool {
    let bucket = place.strip_prefix("s3://");
    bucket.is_some_and(|bucket| !bucket.is_empty() && !bucket.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Overrides};

    fn parse(section: &str) -> Result<Config, String> {
        let text = format!("cluster_name = \"c\"\nnode_id = 1\n[journal]\n{section}");
        let config = Config::parse(&text, "node.toml", &Overrides::default());
        config.map_err(|error| error.to_string())
    }

    #[test]
    fn archive_is_a_folder_a_bucket_or_none() {
        for (line, archive) in [
            ("", JournalArchive::NotChosen),
            ("archive = \"\"", JournalArchive::NotChosen),
            ("archive = \"none\"", JournalArchive::None),
            (
                "archive = \"/mnt/journal\"",
                JournalArchive::At("/mnt/journal".into()),
            ),
            (
                "archive = \"s3://company/journal\"",
                JournalArchive::At("s3://company/journal".into()),
            ),
        ] {
            let config = parse(line).expect(line);
            assert_eq!(config.journal.archive, archive);
            assert_eq!(config.journal.keep_bytes, 10 << 30);
            let again = Config::parse(&config.to_string(), "", &Overrides::default());
            assert_eq!(again.expect("valid").journal, config.journal);
        }
        for (line, problem) in [
            ("archive = \"journal\"", "a folder that begins with /"),
            ("archive = \"s3://\"", "s3://BUCKET/FOLDER"),
            ("keep = \"10\"", "not a size"),
            ("lost_until = \"yes\"", "not a day"),
        ] {
            let error = parse(line).expect_err(line);
            assert!(error.contains(problem), "{error}");
        }
    }
}
