//! Tests the same rules for a folder and for a bucket in memory.

use std::path::Path;

use bytes::Bytes;
use tidemill_types::Timestamp;

use crate::{
    Backup, BackupError, Backups, FileCopy, PartitionCopy, backups::Listing, storage::Storage,
};

const SECOND: i64 = 1_000_000;
const DAY: i64 = 24 * 60 * 60 * SECOND;
/// Long after the files of these tests are written.
const LATER: Timestamp = Timestamp(i64::MAX / 2);

fn storages(folder: &Path) -> [Backups; 2] {
    let folder = folder.to_str().expect("a path in UTF-8");
    let in_folder = Backups::open(folder).expect("a folder");
    [in_folder, Backups::of(Storage::in_memory())]
}

fn file(name: &str, content: &str) -> FileCopy {
    FileCopy {
        name: name.to_owned(),
        len: content.len() as u64,
        crc32c: crc32c::crc32c(content.as_bytes()),
    }
}

fn start(at: i64) -> Backup {
    Backup {
        cluster: "orders".into(),
        taken_at: Timestamp(at),
        directory: "00000000000000ff".into(),
        ..Backup::default()
    }
}

/// Stores a backup whose two partitions have these files. Returns it with the number of uploaded files.
async fn store(backups: &Backups, at: i64, files: &[(&str, &str)]) -> (Backup, usize) {
    let mut new = backups.begin(start(at)).await.expect("begun");
    let mut uploads = 0;
    let mut partitions = Vec::new();
    for partition in [1, 0] {
        for (name, content) in files {
            let file = file(name, content);
            if !new.needs(partition, &file) {
                continue;
            }
            uploads += 1;
            let mut upload = new.upload(partition, &file).await.expect("accepted");
            let (first, second) = content.split_at(content.len() / 2);
            for part in [first, second] {
                let part = Bytes::copy_from_slice(part.as_bytes());
                upload.write(part).await.expect("written");
            }
            assert_eq!(upload.missing(), 0);
            upload.finish().await.expect("as announced");
        }
        partitions.push(PartitionCopy {
            partition,
            files: files.iter().map(|(name, text)| file(name, text)).collect(),
            ..PartitionCopy::default()
        });
    }
    let backup = new.finish(partitions).await.expect("complete");
    (backup, uploads)
}

#[tokio::test]
async fn backups_share_table_files_and_are_listed_newest_first() {
    let folder = tempfile::tempdir().expect("a folder");
    for backups in storages(folder.path()) {
        assert_eq!(backups.list().await, Ok(Vec::new()));
        let none = backups.find(None).await;
        assert!(matches!(none, Err(BackupError::NotFound(_))), "{none:?}");
        let old = [("000001.sst", "old"), ("CURRENT", "a")];
        let (first, uploads) = store(&backups, SECOND, &old).await;
        assert_eq!((uploads, first.uploaded_bytes, first.bytes()), (4, 8, 8));
        let new = [
            ("000001.sst", "old"),
            ("000002.sst", "new"),
            ("CURRENT", "b"),
        ];
        let (second, uploads) = store(&backups, 2 * SECOND, &new).await;
        assert_eq!((uploads, second.uploaded_bytes, second.bytes()), (4, 8, 14));
        assert_eq!(second.partition_count(), 1);

        let listed = backups.list().await.expect("a list").into_iter();
        let listed: Vec<_> = listed.map(|found| found.backup).collect();
        assert_eq!(listed, [Ok(second.clone()), Ok(first.clone())]);
        assert_eq!(backups.find(None).await, Ok(second.clone()));
        assert_eq!(backups.find(Some(&first.name)).await, Ok(first.clone()));
        assert!(backups.find(Some("../x")).await.is_err());

        for (backup, expected) in [(&first, "a"), (&second, "b")] {
            assert_eq!(backups.verify(backup).await, Ok(()));
            let to = folder.path().join("restored");
            let copy = &backup.partitions[0];
            let fetched = backups.fetch(backup, copy, &to).await;
            assert_eq!(fetched, Ok(()));
            let current = std::fs::read_to_string(to.join("CURRENT"));
            assert_eq!(current.expect("a file"), expected);
        }
    }
}

#[tokio::test]
async fn interrupted_backup_does_not_exist() {
    let folder = tempfile::tempdir().expect("a folder");
    for backups in storages(folder.path()) {
        let mut new = backups.begin(start(SECOND)).await.expect("begun");
        let announced = file("000001.sst", "whole");
        let mut upload = new.upload(0, &announced).await.expect("accepted");
        upload
            .write(Bytes::from_static(b"who"))
            .await
            .expect("written");
        assert_eq!(upload.missing(), 2);
        let torn = upload.finish().await;
        assert!(matches!(torn, Err(BackupError::Damaged(_))), "{torn:?}");
        assert!(new.needs(0, &announced));
        let copy = PartitionCopy {
            files: vec![announced],
            ..PartitionCopy::default()
        };
        let missing = new.finish(vec![copy]).await;
        assert!(
            matches!(missing, Err(BackupError::Storage { .. })),
            "{missing:?}"
        );
        assert_eq!(backups.list().await, Ok(Vec::new()));
    }
}

#[tokio::test]
async fn upload_that_is_dropped_leaves_no_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    let mut new = backups.begin(start(SECOND)).await.expect("begun");
    let announced = file("000001.sst", "whole");
    let mut upload = new.upload(0, &announced).await.expect("accepted");
    let part = Bytes::from_static(b"who");
    upload.write(part).await.expect("written");
    let list = async || backups.storage_for_tests().list("").await.expect("a list");
    assert_eq!(list().await.len(), 1);
    drop(upload);
    assert!(list().await.is_empty());
}

#[tokio::test]
async fn changed_byte_is_found_in_every_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    let files = [("000001.sst", "table"), ("CURRENT", "current")];
    let (backup, _) = store(&backups, SECOND, &files).await;
    let listed = backups.storage_for_tests().list("").await.expect("a list");
    // A manifest, and two files of each partition.
    assert_eq!(listed.len(), 5, "{listed:?}");
    for stored in listed {
        let path = folder.path().join(&stored.name);
        let whole = std::fs::read(&path).expect("a file");
        let mut changed = whole.clone();
        changed[whole.len() / 2] ^= 1;
        for damaged in [&changed[..], &whole[1..], &[]] {
            std::fs::write(&path, damaged).expect("written");
            let found = backups.find(Some(&backup.name)).await;
            let verified = match &found {
                Ok(backup) => backups.verify(backup).await,
                Err(error) => Err(error.clone()),
            };
            // People need the name, because they may have to delete the file.
            let is_found = matches!(&verified, Err(BackupError::Damaged(why)) if why.starts_with(&stored.name));
            assert!(is_found, "{}: {verified:?}", stored.name);
        }
        std::fs::remove_file(&path).expect("deleted");
        if is_manifest(&stored.name) {
            assert_eq!(backups.list().await, Ok(Vec::new()));
        } else {
            let verified = backups.verify(&backup).await;
            assert!(matches!(verified, Err(BackupError::Damaged(_))));
            let listed = backups.list_checked().await.expect("a list");
            let is_shown = matches!(&listed[0].backup, Err(BackupError::Damaged(why)) if why.starts_with(&stored.name));
            assert!(is_shown, "{}: {listed:?}", stored.name);
        }
        std::fs::write(&path, whole).expect("written");
        assert_eq!(backups.list_checked().await, backups.list().await);
    }
    assert_eq!(backups.verify(&backup).await, Ok(()));
}

#[tokio::test]
async fn file_is_not_read_beyond_its_length_in_the_manifest() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    let (backup, _) = store(&backups, SECOND, &[("CURRENT", "a")]).await;
    let (copy, to) = (&backup.partitions[0], folder.path().join("restored"));
    let place = backup.place(copy.partition, &copy.files[0]);
    std::fs::write(folder.path().join(&place), "a".repeat(1000)).expect("written");

    let why = format!("{place} has more than the expected 1 bytes");
    let damaged = Err(BackupError::Damaged(why));
    assert_eq!(backups.verify(&backup).await, damaged);
    assert_eq!(backups.fetch(&backup, copy, &to).await, damaged);
    assert!(std::fs::read(to.join("CURRENT")).expect("a file").len() <= 1);
}

fn is_manifest(name: &str) -> bool {
    name.starts_with("backups/")
}

#[tokio::test]
async fn old_backups_are_deleted_with_the_files_that_only_they_need() {
    let folder = tempfile::tempdir().expect("a folder");
    for backups in storages(folder.path()) {
        let of =
            |number: &'static str| [("000001.sst", "shared"), (number, "own"), ("CURRENT", "c")];
        for (at, number) in [(1, "000002.sst"), (2, "000003.sst"), (3, "000004.sst")] {
            store(&backups, at * SECOND, &of(number)).await;
        }
        let listed = backups.list().await.expect("a list");
        let none = backups.keep(|_| false, 0, LATER).await.expect("pruned");
        assert_eq!(none.deleted, [""; 0], "another cluster");
        let none = backups
            .keep(|_| true, 2, Timestamp(2 * SECOND))
            .await
            .expect("pruned");
        assert_eq!(none.deleted, [""; 0], "one is from the future");
        // All files are less than a day old.
        let pruned = backups.keep(|_| true, 2, Timestamp(3 * SECOND)).await;
        assert_eq!(pruned.expect("pruned").deleted, [listed[2].name.clone()]);
        let left = backups.list().await.expect("a list");
        assert_eq!(left, listed[..2]);
        for found in left {
            let backup = found.backup.expect("a manifest");
            assert_eq!(backups.verify(&backup).await, Ok(()));
        }
        let tables = backups.storage_for_tests().list("tables").await;
        // In each partition: the shared one, and one for each backup that is left.
        assert_eq!(tables.expect("a list").len(), 6);
    }
}

#[tokio::test]
async fn backup_that_ends_while_old_ones_are_deleted_keeps_its_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    store(&backups, SECOND, &[("000001.sst", "first")]).await;
    let (late, _) = store(&backups, 2 * SECOND, &[("000002.sst", "late")]).await;
    let manifest = folder.path().join(format!("backups/{}.json", late.name));
    let content = std::fs::read(&manifest).expect("a manifest");
    std::fs::remove_file(&manifest).expect("removed");
    // This runs after the backups were listed.
    let finish = |_: &Backup| std::fs::write(&manifest, &content).is_ok();
    backups.keep(finish, 1, LATER).await.expect("pruned");
    assert_eq!(backups.verify(&late).await, Ok(()));
}

#[tokio::test]
async fn backups_of_an_empty_namesake_replace_only_each_other() {
    let backups = Backups::of(Storage::in_memory());
    for (at, seq) in (1..).zip([800, 900, 900, 3, 4, 5]) {
        let new = backups.begin(start(at * SECOND)).await.expect("begun");
        let catalog = PartitionCopy {
            seq,
            ..PartitionCopy::default()
        };
        new.finish(vec![catalog]).await.expect("complete");
        backups.keep(|_| true, 2, LATER).await.expect("deleted");
    }
    let left = backups.list().await.expect("a list").into_iter();
    let left = left.map(|found| found.backup.expect("a manifest").records());
    assert_eq!(Vec::from_iter(left), [5, 4, 900, 900]);
}

#[tokio::test]
async fn backup_without_an_origin_is_replaced_only_by_its_own_node() {
    let backups = Backups::of(Storage::in_memory());
    let made = [
        (None, "a1"),
        (Some("b"), "b1"),
        (Some("b"), "b2"),
        (Some("a"), "a1"),
    ];
    let mut left = Vec::new();
    for (at, (origin, directory)) in (1..).zip(made) {
        let backup = Backup {
            origin: origin.map(str::to_owned),
            directory: directory.to_owned(),
            ..start(at)
        };
        let new = backups.begin(backup).await.expect("begun");
        new.finish(vec![PartitionCopy::default()])
            .await
            .expect("complete");
        let kept = backups.keep(|_| true, 1, LATER).await.expect("pruned").kept;
        left.push(Vec::from_iter(kept.iter().map(|backup| backup.taken_at.0)));
    }
    assert_eq!(left[1..], [[2, 1], [3, 1], [4, 3]]);
}

#[tokio::test]
async fn discarded_backup_leaves_only_the_files_of_complete_ones() {
    let folder = tempfile::tempdir().expect("a folder");
    for backups in storages(folder.path()) {
        let (complete, _) = store(&backups, SECOND, &[("1.sst", "")]).await;
        let mut new = backups.begin(start(2 * SECOND)).await.expect("begun");
        let files = ["1.sst", "2.sst", "unsent.sst"]
            .map(|name| file(name, ""))
            .to_vec();
        let upload = new.upload(0, &files[1]).await.expect("accepted");
        upload.finish().await.expect("as announced");
        let copy = PartitionCopy {
            files,
            ..PartitionCopy::default()
        };
        assert_eq!(backups.discard(new, vec![copy]).await, Ok(()));
        assert_eq!(backups.verify(&complete).await, Ok(()));
        let tables = backups.storage_for_tests().list("tables").await;
        assert_eq!(tables.expect("a list").len(), complete.files().count());
    }
}

#[tokio::test]
async fn failed_backup_leaves_no_empty_folders() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    let left = || std::fs::read_dir(folder.path()).expect("the root").count();
    let mut new = backups.begin(start(SECOND)).await.expect("begun");
    let files = vec![file("CURRENT", "")];
    drop(new.upload(0, &files[0]).await.expect("accepted"));
    assert_eq!(left(), 0);
    let upload = new.upload(0, &files[0]).await.expect("accepted");
    upload.finish().await.expect("as announced");
    let copy = PartitionCopy {
        files,
        ..PartitionCopy::default()
    };
    assert_eq!(backups.discard(new, vec![copy]).await, Ok(()));
    assert_eq!(left(), 0);
}

#[tokio::test]
async fn new_files_without_a_backup_are_kept_for_a_day() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    let mut new = backups.begin(start(SECOND)).await.expect("begun");
    let mut upload = new
        .upload(0, &file("000001.sst", "a"))
        .await
        .expect("accepted");
    upload
        .write(Bytes::from_static(b"a"))
        .await
        .expect("written");
    upload.finish().await.expect("as announced");
    let stored = || async {
        backups
            .storage_for_tests()
            .list("tables")
            .await
            .expect("a list")
    };
    let written = Timestamp(stored().await[0].modified * SECOND);
    for (at, left) in [(written, 1), (Timestamp(written.0 + DAY + 2 * SECOND), 0)] {
        backups
            .keep(|_| true, 1, at)
            .await
            .expect("nothing deleted");
        assert_eq!(stored().await.len(), left);
    }
}

#[test]
fn only_folders_and_buckets_are_accepted() {
    assert!(Backups::open("./s3:/a").is_ok() && Backups::open("at-12:00/a").is_ok());
    let urls = ["", "s3://", "s3:///folder", "http://a/b", "gs://bucket"];
    for wrong in urls.into_iter().chain(["s3:/a/b", "S3:a", "host:/a"]) {
        let opened = Backups::open(wrong).map(|_| ());
        let error = opened.expect_err(wrong).to_string();
        assert!(error.contains("cannot be used for backups"), "{error}");
    }
}

#[test]
fn manifest_that_names_other_files_is_rejected() {
    let copy = |partition, name: &str| PartitionCopy {
        partition,
        files: vec![file(name, "a")],
        ..PartitionCopy::default()
    };
    let backup = |partitions| Backup {
        name: "a".into(),
        partitions,
        ..Backup::new(start(1))
    };
    let good = backup(vec![copy(1, "CURRENT"), copy(0, "000001.sst")]);
    assert_eq!(Backup::decode("a", &good.encode()), Ok(good.clone()));
    let mut outside = good.clone();
    outside.directory = "..".into();
    for (name, wrong) in [
        ("b", good),
        ("a", outside),
        ("a", backup(vec![copy(0, "../../etc/passwd")])),
        ("a", backup(vec![copy(1, "CURRENT")])),
        ("a", backup(vec![copy(0, "CURRENT"), copy(0, "CURRENT")])),
    ] {
        let read = Backup::decode(name, &wrong.encode());
        assert!(matches!(read, Err(BackupError::Damaged(_))), "{wrong:?}");
    }
}

#[tokio::test]
async fn files_of_others_are_never_deleted() {
    let backups = Backups::of(Storage::in_memory());
    let storage = backups.storage_for_tests();
    let others = [
        "files/a.txt",
        "files/photos/2025/a.jpg",
        "files/staging/tables/00000000000000ff/0/1.sst",
        "tables/2025/1/customers.sst",
    ];
    for name in others {
        let file = storage.create(name).await.expect("created");
        file.finish().await.expect("written");
    }
    store(&backups, SECOND, &[("1.sst", "a"), ("CURRENT", "b")]).await;
    backups.keep(|_| true, 0, LATER).await.expect("pruned");
    let left = storage.list("").await.expect("a list");
    assert_eq!(Vec::from_iter(left.iter().map(|file| &file.name)), others);
}

#[tokio::test]
async fn backup_without_all_files_replaces_none() {
    let backups = Backups::of(Storage::in_memory());
    store(&backups, SECOND, &[("CURRENT", "a")]).await;
    let (newest, _) = store(&backups, 2 * SECOND, &[("CURRENT", "b")]).await;
    let lost = newest.paths().next().expect("a file");
    assert_eq!(backups.storage_for_tests().delete(&lost).await, Ok(()));
    let pruned = backups.keep(|_| true, 1, LATER).await.expect("pruned");
    assert_eq!(pruned.deleted, [""; 0]);
}

#[tokio::test]
async fn damaged_newest_backup_keeps_those_of_an_older_origin() {
    let backups = Backups::of(Storage::in_memory());
    for at in [1, 2] {
        let old = Backup {
            origin: Some("old".to_owned()),
            directory: "00000000000000aa".to_owned(),
            ..start(at)
        };
        let new = backups.begin(old).await.expect("begun");
        let finished = new.finish(vec![PartitionCopy::default()]).await;
        finished.expect("complete");
    }
    let (newest, _) = store(&backups, SECOND, &[("CURRENT", "a")]).await;
    let place = newest.paths().next().expect("a file");
    let created = backups.storage_for_tests().create(&place).await;
    let mut damaged = created.expect("created");
    damaged
        .write(Bytes::from_static(b"b"))
        .await
        .expect("written");
    damaged.finish().await.expect("written");
    let pruned = backups.keep(|_| true, 1, LATER).await;
    assert!(matches!(pruned, Err(BackupError::Damaged(_))), "{pruned:?}");
    assert_eq!(backups.list().await.expect("a list").len(), 3);
}

#[tokio::test]
async fn overlapping_backups_can_store_the_same_table() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    let mut slow = backups.begin(start(SECOND)).await.expect("begun");
    let upload = slow.upload(0, &file("1.sst", "")).await.expect("accepted");
    store(&backups, 2 * SECOND, &[("1.sst", "")]).await;
    assert_eq!(upload.finish().await, Ok(()));
}

#[tokio::test]
async fn fork_stays_apart_when_it_overtakes_the_first_history() {
    let mut earlier = Vec::new();
    // The journal cannot be read, except for the last backup, which is of the first history again.
    for (at, seq, expected) in [
        (1, 5, None),
        (2, 9, None),
        (3, 7, Some(3)),
        (4, 12, Some(3)),
        (5, 20, None),
    ] {
        let mut new = start(at);
        new.partitions.push(PartitionCopy {
            seq,
            ..PartitionCopy::default()
        });
        new.fork = new.find_fork(&earlier, async |copy| copy.seq == 12).await;
        assert_eq!(new.fork, expected.map(Timestamp), "{at}");
        earlier.insert(0, new);
    }
}

#[tokio::test]
async fn files_stay_needed_when_the_listing_lacks_their_manifest() {
    let backups = Backups::of(Storage::in_memory());
    let (backup, _) = store(&backups, SECOND, &[("1.sst", "a"), ("CURRENT", "b")]).await;
    let stored = Listing::of(backups.storage_for_tests(), &["files"]).await;
    let stored = stored.expect("a list");
    let needed = backups.needed(Vec::new(), &stored).await.expect("read");
    assert_eq!(needed.len(), 4);
    assert!(backup.paths().all(|place| needed.contains(&place)));
}

#[tokio::test]
async fn backup_fails_when_its_manifest_cannot_be_read_again() {
    let backups = Backups::of(Storage::in_memory());
    let new = backups.begin(start(SECOND)).await.expect("begun");
    let without_catalog = new.finish(Vec::new()).await;
    assert!(
        matches!(without_catalog, Err(BackupError::Damaged(_))),
        "{without_catalog:?}"
    );
}

#[tokio::test]
async fn node_cannot_write_or_delete_files_outside_its_backup() {
    let folder = tempfile::tempdir().expect("a folder");
    let other = folder.path().join("other");
    std::fs::write(&other, "precious").expect("written");
    let [backups, _] = storages(&folder.path().join("backups"));
    let mut new = backups.begin(start(SECOND)).await.expect("begun");
    let files = vec![file("../../../../other", ""), file("CURRENT", "")];
    // This file creates the folders through which the path leads.
    let upload = new.upload(0, &files[1]).await.expect("accepted");
    upload.finish().await.expect("as announced");
    assert!(new.upload(0, &files[0]).await.is_err());
    let copy = PartitionCopy {
        files,
        ..PartitionCopy::default()
    };
    assert_eq!(backups.discard(new, vec![copy]).await, Ok(()));
    assert!(other.exists());
}

#[tokio::test]
async fn links_below_the_location_are_followed_only_for_reading() {
    for link in ["files", "files/a"] {
        let folder = tempfile::tempdir().expect("a folder");
        let [real, root, other] = ["real", "root", "other"].map(|name| folder.path().join(name));
        for path in [real.join(link).parent().expect("a parent"), other.as_path()] {
            std::fs::create_dir_all(path).expect("created");
        }
        std::fs::write(other.join("old"), "precious").expect("written");
        std::os::unix::fs::symlink(&other, real.join(link)).expect("linked");
        std::os::unix::fs::symlink(&real, &root).expect("linked");
        let storage = Storage::open(root.to_str().expect("UTF-8")).expect("a folder");

        let (old, new) = (format!("{link}/old"), format!("{link}/0/new"));
        for error in [
            storage.create(&new).await.err(),
            storage.delete(&old).await.err(),
        ] {
            let error = error.expect("a link").to_string();
            assert!(error.contains(&format!("{link} is a link")), "{error}");
        }
        assert_eq!(std::fs::read_dir(&other).expect("listed").count(), 1);
        assert!(storage.read(&old).await.expect("read").is_some());
        let file = storage.create("tables/new").await.expect("created");
        assert_eq!(file.finish().await, Ok(()));
        assert!(real.join("tables/new").exists());
    }
}

#[tokio::test]
async fn unreadable_old_manifest_is_listed_and_stops_only_deletions() {
    let folder = tempfile::tempdir().expect("a folder");
    let [backups, _] = storages(folder.path());
    let (old, _) = store(&backups, SECOND, &[("000001.sst", "old")]).await;
    store(&backups, 2 * SECOND, &[("000002.sst", "new")]).await;
    store(&backups, 3 * SECOND, &[("000002.sst", "new")]).await;
    let manifest = folder.path().join(crate::backups::manifest(&old.name));
    std::fs::remove_file(&manifest).expect("removed");
    // Even root cannot read a link to a folder as a file.
    std::os::unix::fs::symlink(folder.path(), &manifest).expect("linked");

    let pruned = backups.keep(|_| true, 1, LATER).await;
    assert!(matches!(pruned, Err(BackupError::Storage { .. })));
    assert_eq!(backups.verify(&old).await, Ok(()));
    let listed = backups.list().await.expect("a list");
    let readable: Vec<_> = listed.iter().map(|found| found.backup.is_ok()).collect();
    assert_eq!(readable, [true, true, false]);
}
