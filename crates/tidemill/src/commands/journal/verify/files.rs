//! Verifies files of the journal, and whether they join.

use std::{collections::BTreeSet, fs::File, io, path::Path, sync::Arc};

use data_encoding::HEXLOWER;
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use tidemill_backup::Archive;
use tokio::task::spawn_blocking;

use super::extent::{self, Extent};
use crate::{
    context::Context,
    failure::{Failure, Problem},
    journal::{
        chain::Place,
        file::{self, Verdict},
        joined::{History, Joined, Piece},
        name::{check_found, check_named, is_numbered},
    },
    table::{Style, Table},
};

/// The endings of files in an archive, and of exported ones.
const ENDINGS: [&str; 2] = [".jsonl.gz", ".jsonl"];
/// The folder of an archive that has the folders of the partitions.
const FOLDER: &str = "journal";
/// Maximum size of a compressed file in a bucket. The nodes write much smaller ones.
const FILE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum number of files that are verified at the same time.
const AT_ONCE_MAX: usize = 16;

/// A file of the journal.
#[derive(Clone)]
enum Source {
    /// A file that the user has named.
    Path(String),
    /// A file in a folder: its path, and its name in the archive.
    InFolder(String, String),
    InBucket(Arc<Archive>, String),
}

impl Source {
    fn name(&self) -> &str {
        match self {
            Self::Path(name) | Self::InFolder(name, _) | Self::InBucket(_, name) => name,
        }
    }

    /// Returns a problem if a file whose lines are correct has hidden records, or a name that belongs to other content.
    fn mismatch(&self, verdict: &Verdict) -> Option<Problem> {
        let (is_named, checked) = match self {
            Self::Path(path) => (true, check_named(path, verdict)),
            Self::InFolder(_, name) | Self::InBucket(_, name) => {
                (false, check_found(name, verdict))
            }
        };
        let misnamed = checked.err().map(|why| problem(self.name(), why));
        erased(self.name(), verdict, is_named).or(misnamed)
    }

    async fn verify(self) -> io::Result<Verdict> {
        Ok(self.verify_and_find(0, BTreeSet::new()).await?.0)
    }

    /// Verifies the file. Also returns the records among `sought` that it has in this partition.
    async fn verify_and_find(
        self,
        partition: u32,
        sought: BTreeSet<Place>,
    ) -> io::Result<(Verdict, Vec<Place>)> {
        let content = match &self {
            Self::Path(_) | Self::InFolder(..) => None,
            Self::InBucket(archive, name) => {
                let read = archive.read(name, FILE_BYTES_MAX).await;
                let content = read.map_err(io::Error::other)?;
                Some(content.ok_or(io::ErrorKind::NotFound)?)
            }
        };
        let verify = move || -> io::Result<(Verdict, Vec<Place>)> {
            // Opening a pipe waits for a writer. That is right only if the user has named the pipe.
            if let Self::InFolder(path, _) = &self
                && !std::fs::metadata(path)?.is_file()
            {
                return Err(io::Error::other("it is not a regular file"));
            }
            let mut found = Vec::new();
            let visit = |of: u32, place: Place| {
                if of == partition && sought.contains(&place) {
                    found.push(place);
                }
            };
            let verdict = match content {
                Some(content) => file::unpack_and_verify(&*content, visit)?,
                None => file::unpack_and_verify(File::open(self.name())?, visit)?,
            };
            Ok((verdict, found))
        };
        spawn_blocking(verify).await?
    }
}

/// Verifies the file, or all of them if there are several. A folder or a bucket stands for all files in it.
pub async fn files(context: &Context, places: &[String], extent: &Extent) -> Result<(), Failure> {
    if let [place] = places
        && !is_folder_or_bucket(place)
    {
        return single(context, place).await;
    }
    let (joined, mut problems) = verified(places, false).await?;
    let histories = joined.partitions().filter_map(|partition| {
        let history = joined.history(partition, None)?;
        Some((partition, history))
    });
    let histories: Vec<_> = histories.collect();
    for (partition, history) in &histories {
        problems.extend(broken(*partition, history));
        let gaps = history.gaps.iter();
        problems.extend(gaps.map(|(from, to)| {
            let message = format!(
                "partition {partition}: the records {from} to {to} are missing: no file has them"
            );
            problem("", message)
        }));
        problems.extend(history.others.iter().map(|file| {
            problem(
                file,
                format!(
                    "partition {partition}: other files have the same record numbers. After a restore from a backup, both can \
                     be right: `tidemill journal verify` asks the cluster. Verify an exported file on its own"
                ),
            )
        }));
    }
    let (lacking, notes) = extent.check(&histories);
    let hint = if lacking.is_empty() { "" } else { extent::HINT };
    problems.extend(lacking.into_iter().map(|message| problem("", message)));
    context.output.either(
        || {
            let partitions = histories.iter().map(|(partition, history)| {
                json!({
                    "partition": partition,
                    "first": history.first,
                    "last": history.end.0,
                    "hash": HEXLOWER.encode(&history.end.1),
                })
            });
            json!({
                "verified": problems.is_empty(),
                "hidden": joined.hidden,
                "notes": notes,
                "partitions": partitions.collect::<Vec<_>>(),
            })
        },
        || {
            let header = ["PARTITION", "FIRST RECORD", "LAST RECORD", "HEAD HASH"];
            let mut table = Table::new(&header, "No records.");
            for (partition, history) in &histories {
                table.row(vec![
                    partition.to_string().into(),
                    history.first.to_string().into(),
                    history.end.0.to_string().into(),
                    HEXLOWER.encode(&history.end.1).into(),
                ]);
            }
            table
        },
    )?;
    if !problems.is_empty() {
        let message = "the files failed verification";
        return Err(Failure::invalid("NOT_VERIFIED", message, problems).hint(hint));
    }
    let sound = "verified: the files join, and no record between them is missing or changed";
    let sound = Style::Green.paint(sound, context.output.color);
    context.output.note(sound);
    for note in notes {
        context.output.note(note);
    }
    note_hidden(context, joined.hidden);
    Ok(())
}

/// Verifies each file in these places on its own. Returns their chains, and the problems inside the files. In the
/// archive of a running cluster, files may name other clusters, because a restore can change the name. It may also be empty.
pub async fn verified(
    places: &[String],
    is_archive: bool,
) -> Result<(Joined, Vec<Problem>), Failure> {
    let mut sources = Vec::new();
    for place in places {
        let found = sources_in(place).await?;
        if found.is_empty() && !is_archive {
            let message = format!("{place} has no files of a journal (*{})", ENDINGS[0]);
            return Err(Failure::failed("FILE", message));
        }
        sources.extend(found);
    }
    let (mut joined, mut problems) = (Joined::default(), Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let verdicts = stream::iter(sources).map(|source| async move {
        let verdict = source.clone().verify().await;
        (source, verdict)
    });
    let mut verdicts = verdicts.buffered(threads.min(AT_ONCE_MAX));
    while let Some((source, verdict)) = verdicts.next().await {
        let name = source.name();
        match verdict {
            Ok(verdict) if verdict.problems.is_empty() => {
                problems.extend(source.mismatch(&verdict));
                let added = joined.add(name, &verdict);
                let other = added.err().filter(|_| !is_archive);
                problems.extend(other.map(|why| problem(name, why)));
            }
            Ok(verdict) => problems.extend(in_lines(name, verdict)),
            Err(error) => problems.push(problem(name, error.to_string())),
        }
    }
    Ok((joined, problems))
}

/// Reads a verified file of an archive again, and returns the records among `sought` that it has. Keeping the hashes of
/// all records from the first reading would need too much memory.
///
/// # Errors
/// Fails if the file cannot be read, or no longer leads to the same last record.
pub async fn find_in(
    archive: &str,
    partition: u32,
    file: &Piece,
    sought: BTreeSet<Place>,
) -> io::Result<Vec<Place>> {
    let source = if is_bucket(archive) {
        let archive = Archive::open(archive).map_err(io::Error::other)?;
        Source::InBucket(Arc::new(archive), file.file.clone())
    } else {
        Source::InFolder(file.file.clone(), String::new())
    };
    let (verdict, found) = source.verify_and_find(partition, sought).await?;
    // Somebody could have replaced the file by one with the sought records since the first reading.
    let chain = verdict.chains.get(&partition);
    if verdict.problems.is_empty() && chain.is_some_and(|chain| chain.end() == file.end) {
        return Ok(found);
    }
    Err(io::Error::other(
        "the file has changed during the verification",
    ))
}

/// Returns a problem if a file has hidden records although it may belong to an archive, which may have the only copy.
///
/// Anybody can replace a record by its hash, and change the header. So a file counts as an export only if the user has named
/// it, and its name does not begin with the number of a record.
fn erased(name: &str, verdict: &Verdict, is_named: bool) -> Option<Problem> {
    let is_export = is_named && !is_numbered(name) && !verdict.exported_at.is_empty();
    (verdict.hidden > 0 && !is_export).then(|| {
        let message = format!(
            "{} records are erased: the file has only their hashes. An export must be named as a file, and not like one of an archive",
            verdict.hidden
        );
        problem(name, message)
    })
}

/// Returns the places at which the files of a history do not join.
pub fn broken(partition: u32, history: &History) -> impl Iterator<Item = Problem> {
    let breaks = history.breaks.iter();
    breaks.map(move |why| problem("", format!("partition {partition}: {why}")))
}

pub fn problem(file: &str, message: String) -> Problem {
    Problem {
        file: file.to_owned(),
        pointer: String::new(),
        code: String::new(),
        message,
    }
}

fn in_lines(name: &str, verdict: Verdict) -> impl Iterator<Item = Problem> {
    verdict.problems.into_iter().map(|found| Problem {
        pointer: format!("line {}", found.line),
        ..problem(name, found.message)
    })
}

/// Returns whether a place is a folder or a bucket, and not a single file.
pub fn is_folder_or_bucket(place: &str) -> bool {
    is_bucket(place) || Path::new(place).is_dir()
}

fn is_bucket(place: &str) -> bool {
    place.contains("://")
}

async fn sources_in(place: &str) -> Result<Vec<Source>, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::failed("FILE", error.to_string());
    let is_journal = |name: &str| ENDINGS.iter().any(|ending| name.ends_with(ending));
    if is_bucket(place) {
        let archive = Arc::new(Archive::open(place).map_err(|error| failed(&error))?);
        let names = archive.names().await.map_err(|error| failed(&error))?;
        let names = names.into_iter().filter(|name| is_journal(name));
        return Ok(names
            .map(|name| Source::InBucket(Arc::clone(&archive), name))
            .collect());
    }
    if !Path::new(place).is_dir() {
        return Ok(vec![Source::Path(place.to_owned())]);
    }
    let mut names = Vec::new();
    collect(Path::new(place), &mut names).map_err(|error| failed(&format!("{place}: {error}")))?;
    names.retain(|name| is_journal(name));
    names.sort_unstable();
    let root = Path::new(place).join(FOLDER);
    let root = if root.is_dir() {
        root.as_path()
    } else {
        Path::new(place)
    };
    // The user may name the folder of one partition.
    let own = root.canonicalize().map_err(|error| failed(&error))?;
    let own = own.file_name().unwrap_or_default().to_string_lossy();
    let source = |path: String| {
        let name = match Path::new(&path).strip_prefix(root) {
            Ok(name) if name.components().count() == 1 => format!("{own}/{}", name.display()),
            Ok(name) => name.display().to_string(),
            Err(_) => String::new(),
        };
        Source::InFolder(path, name)
    };
    Ok(names.into_iter().map(source).collect())
}

/// Adds the paths of all files below a folder.
fn collect(folder: &Path, names: &mut Vec<String>) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type()?;
        if kind.is_dir() {
            collect(&entry.path(), names)?;
        } else if (name == FOLDER || name.parse::<u32>().is_ok()) && kind.is_symlink() {
            // A search follows the link, so skipping it would leave files unverified. Following it could never end.
            let why = format!(
                "{} is a link: name the folder that it leads to",
                entry.path().display()
            );
            return Err(io::Error::other(why));
        } else {
            names.push(entry.path().display().to_string());
        }
    }
    Ok(())
}

fn note_hidden(context: &Context, hidden: u64) {
    if hidden > 0 {
        context.output.note(format!(
            "{hidden} of them are hidden: the file has only their hashes. An export hides the records of other tenants, an archive none"
        ));
    }
}

/// Verifies one file, and shows more about it than about several.
async fn single(context: &Context, name: &str) -> Result<(), Failure> {
    let source = Source::Path(name.to_owned());
    let verdict = source.clone().verify().await;
    let verdict = verdict.map_err(|error| Failure::failed("FILE", format!("{name}: {error}")))?;
    let mismatch = source
        .mismatch(&verdict)
        .filter(|_| verdict.problems.is_empty());
    let is_sound = verdict.problems.is_empty() && mismatch.is_none();
    let rows = verdict.chains.iter();
    context.output.either(
        || {
            let chains: Vec<Value> = rows
                .clone()
                .map(|(partition, chain)| {
                    json!({
                        "partition": partition,
                        "first": chain.start().0 + 1,
                        "records": chain.records(),
                        "hash": HEXLOWER.encode(chain.hash()),
                    })
                })
                .collect();
            json!({
                "file": name,
                "verified": is_sound,
                "cluster": verdict.cluster,
                "exported_at": verdict.exported_at,
                "records": verdict.records,
                "hidden": verdict.hidden,
                "partitions": chains,
            })
        },
        || {
            let mut table = Table::new(&["PARTITION", "VALID RECORDS", "HEAD HASH"], "No records.");
            for (partition, chain) in rows.clone() {
                table.row(vec![
                    partition.to_string().into(),
                    chain.records().to_string().into(),
                    HEXLOWER.encode(chain.hash()).into(),
                ]);
            }
            table
        },
    )?;
    if !is_sound {
        let message = format!("{name} failed verification: it was changed, damaged or truncated");
        let problems = in_lines(name, verdict).chain(mismatch).collect();
        return Err(Failure::invalid("NOT_VERIFIED", message, problems));
    }
    let sound = format!(
        "{name}: verified, {} records, none missing or changed",
        verdict.records
    );
    let output = &context.output;
    output.note(Style::Green.paint(&sound, output.color));
    note_hidden(context, verdict.hidden);
    for (partition, chain) in &verdict.chains {
        if let (before @ 1.., _) = chain.start() {
            output.note(format!(
                "partition {partition} begins with record {}. `tidemill journal verify` also takes the files before, or the \
                 folder of the archive",
                before + 1
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[tokio::test]
    async fn pipe_in_a_folder_is_a_problem() {
        let dir = tempfile::tempdir().expect("a folder");
        let pipe = dir.path().join("pipe.jsonl.gz");
        mkfifoat(CWD, pipe.as_path(), Mode::RUSR).expect("a pipe");
        let places = [dir.path().display().to_string()];
        let (_, problems) = verified(&places, true).await.expect("listed");
        assert_eq!(problems.len(), 1);
        assert_eq!(problems[0].file, pipe.display().to_string());
        assert_eq!(problems[0].message, "it is not a regular file");
    }

    #[test]
    fn unreadable_link_to_a_partition_is_not_skipped() {
        let dir = tempfile::tempdir().expect("a folder");
        std::os::unix::fs::symlink("1", dir.path().join("1")).expect("a link");
        let error = collect(dir.path(), &mut Vec::new()).expect_err("a link");
        assert!(error.to_string().contains("1 is a link"), "{error}");
    }
}
