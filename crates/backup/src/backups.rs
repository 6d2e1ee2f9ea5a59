//! All backups in one place: lists, checks and reads them, and adds new ones.

use std::{
    collections::{HashMap, HashSet},
    path::Path,
};

use futures::TryStreamExt as _;
use tidemill_types::Timestamp;
use tokio::{fs::File, io::AsyncWriteExt as _};

use crate::{
    Backup, BackupError, FileCopy, PartitionCopy, Upload,
    manifest::{is_place, is_plain},
    storage::{Storage, StoredFile},
    upload::compare,
};

const MANIFESTS: &str = "backups";
const ENDING: &str = ".json";
/// Folders with the files of backups.
const FILES: [&str; 2] = ["files", "tables"];
/// A manifest lists about 100 bytes for each file.
const MANIFEST_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Files that no backup has needed are deleted only after this time, because a backup may be under way.
const UNUSED_KEPT_SECONDS: i64 = 24 * 60 * 60;

/// The backups in a folder or a bucket.
pub struct Backups {
    storage: Storage,
    location: String,
}

/// A manifest that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Name of the backup.
    pub name: String,
    /// The backup, or why it cannot be used.
    pub backup: Result<Backup, BackupError>,
}

/// The result of [`Backups::keep`].
#[derive(Debug)]
pub struct Pruned {
    /// Names of the deleted backups.
    pub deleted: Vec<String>,
    /// The remaining backups of all clusters, newest first.
    pub kept: Vec<Backup>,
}

/// A backup that is being written. It does not exist before [`Self::finish`].
pub struct NewBackup<'a> {
    backups: &'a Backups,
    backup: Backup,
    /// The table files of earlier backups.
    stored: Listing,
}

impl Backups {
    /// Uses the backups at this place: a folder, or `s3://BUCKET/FOLDER`. Reads nothing yet.
    ///
    /// # Errors
    /// [`BackupError::Location`] if the text names neither.
    pub fn open(location: &str) -> Result<Self, BackupError> {
        Ok(Self {
            storage: Storage::open(location)?,
            location: location.to_owned(),
        })
    }

    #[cfg(test)]
    pub(crate) fn of(storage: Storage) -> Self {
        Self {
            storage,
            location: "here".to_owned(),
        }
    }

    #[cfg(test)]
    pub(crate) fn storage_for_tests(&self) -> &Storage {
        &self.storage
    }

    /// Returns all backups, newest first. A backup without a manifest was interrupted, and is not in the list.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the place or the newest manifest cannot be read.
    pub async fn list(&self) -> Result<Vec<Found>, BackupError> {
        let mut found = Vec::new();
        for name in self.names().await? {
            let backup = match self.read(&name).await {
                // Somebody has deleted it in the meantime.
                Err(BackupError::NotFound(_)) => continue,
                // The error may pass, and a new backup needs the newest manifest to find its history.
                Err(error @ (BackupError::Storage { .. } | BackupError::NoSpace(_)))
                    if found.is_empty() =>
                {
                    return Err(error);
                }
                read => read,
            };
            found.push(Found { name, backup });
        }
        Ok(found)
    }

    /// Returns the same as [`Self::list`], but a backup counts as damaged if one of its files is absent or has another length.
    /// Does not read these files.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the place or the newest manifest cannot be read.
    pub async fn list_checked(&self) -> Result<Vec<Found>, BackupError> {
        // The manifests come first. Otherwise, a backup that ends in between would seem to lack its files.
        let mut all = self.list().await?;
        let stored = Listing::of(&self.storage, &FILES).await?;
        for found in &mut all {
            let backup = found.backup.as_ref().ok();
            if let Some(place) = backup.and_then(|backup| stored.missing(backup)) {
                let why = format!("{place} is missing or has another length");
                found.backup = Err(BackupError::Damaged(why));
            }
        }
        Ok(all)
    }

    /// Returns the names of all backups, newest first.
    async fn names(&self) -> Result<Vec<String>, BackupError> {
        let files = self.storage.list(MANIFESTS).await?.into_iter();
        let names = files.filter_map(|file| {
            let name = file.name.strip_prefix(MANIFESTS)?.strip_prefix('/')?;
            let name = name.strip_suffix(ENDING).filter(|name| is_plain(name))?;
            Some(name.to_owned())
        });
        // A name begins with the time of the backup.
        let mut names: Vec<String> = names.collect();
        names.sort_unstable_by(|a, b| b.cmp(a));
        Ok(names)
    }

    /// Returns the backup with this name, or the newest one.
    ///
    /// # Errors
    /// [`BackupError::NotFound`] if there is none, [`BackupError::Damaged`] if its manifest is damaged.
    pub async fn find(&self, name: Option<&str>) -> Result<Backup, BackupError> {
        if let Some(name) = name {
            return self.read(name).await;
        }
        let newest = self.names().await?.into_iter().next();
        let newest = newest.ok_or_else(|| {
            BackupError::NotFound(format!("complete backup in {}", self.location))
        })?;
        self.read(&newest).await
    }

    async fn read(&self, name: &str) -> Result<Backup, BackupError> {
        let missing = || BackupError::NotFound(format!("backup {name:?} in {}", self.location));
        if !is_plain(name) {
            return Err(missing());
        }
        let parts = self.storage.read(&manifest(name)).await?;
        let mut parts = parts.ok_or_else(missing)?;
        let mut text = Vec::new();
        while let Some(part) = parts.try_next().await? {
            text.extend_from_slice(&part);
            if text.len() > MANIFEST_BYTES_MAX {
                let why = format!("{} is too large", manifest(name));
                return Err(BackupError::Damaged(why));
            }
        }
        Backup::decode(name, &text)
    }

    /// Begins a new backup. `backup` describes the copy; its name and its files are ignored.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the place cannot be read.
    pub async fn begin(&self, backup: Backup) -> Result<NewBackup<'_>, BackupError> {
        // The time has microseconds, so no two backups have the same name. Colons are not allowed everywhere.
        let name = backup.taken_at.to_string().replace(':', "");
        let backup = Backup::new(Backup { name, ..backup });
        let tables = format!("tables/{}", backup.directory);
        Ok(NewBackup {
            backups: self,
            stored: Listing::of(&self.storage, &[&tables]).await?,
            backup,
        })
    }

    /// Reads all files of a backup and compares them with the manifest.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] with the first file that is missing or has changed.
    pub async fn verify(&self, backup: &Backup) -> Result<(), BackupError> {
        for (partition, file) in backup.files() {
            self.copy(backup, partition, file, None).await?;
        }
        Ok(())
    }

    /// Copies the files of a partition to the new folder `to`, and compares them with the manifest.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] with the first file that is missing or has changed.
    pub async fn fetch(
        &self,
        backup: &Backup,
        partition: &PartitionCopy,
        to: &Path,
    ) -> Result<(), BackupError> {
        // Another thread could create the folder again after the caller has dropped this future and cleaned up.
        let created = std::fs::create_dir_all(to);
        created.map_err(|error| {
            BackupError::storage(format!("cannot create {}", to.display()), &error)
        })?;
        for file in &partition.files {
            let path = to.join(&file.name);
            let number = partition.partition;
            self.copy(backup, number, file, Some(&path)).await?;
        }
        Ok(())
    }

    async fn copy(
        &self,
        backup: &Backup,
        partition: u32,
        file: &FileCopy,
        to: Option<&Path>,
    ) -> Result<(), BackupError> {
        let place = backup.place(partition, file);
        let parts = self.storage.read(&place).await?;
        let mut parts = parts.ok_or_else(|| BackupError::Damaged(format!("{place} is missing")))?;
        let failed = |error: std::io::Error| {
            let name = to.unwrap_or(Path::new("")).display();
            BackupError::storage(format!("cannot write {name}"), &error)
        };
        let mut target = match to {
            Some(path) => Some(File::create(path).await.map_err(failed)?),
            None => None,
        };
        let (mut len, mut crc32c) = (0, 0);
        while let Some(part) = parts.try_next().await? {
            len += part.len() as u64;
            // A hostile bucket could send for ever, and fill the disk.
            if len > file.len {
                let why = format!("{place} has more than the expected {} bytes", file.len);
                return Err(BackupError::Damaged(why));
            }
            crc32c = crc32c::crc32c_append(crc32c, &part);
            if let Some(target) = &mut target {
                target.write_all(&part).await.map_err(failed)?;
            }
        }
        if let Some(target) = &mut target {
            target.flush().await.map_err(failed)?;
        }
        compare(&place, file, len, crc32c)
    }

    /// Deletes the chosen backups but the newest `count` of each [cluster](Backup::has_cluster_of), and all files that no
    /// backup needs any more. Call it only when no backup is under way.
    ///
    /// A backup replaces only those of its own [history](Backup::fork), and none if it lacks a file. Before a backup is
    /// deleted, two are verified: the newest one that replaces it, and the newest chosen one. Verifying all would read the whole
    /// location after each backup.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] before anything is deleted. The files that were deleted before another error belong to no backup.
    pub async fn keep(
        &self,
        is_chosen: impl Fn(&Backup) -> bool,
        count: usize,
        now: Timestamp,
    ) -> Result<Pruned, BackupError> {
        let all = self.list().await?;
        let stored = Listing::of(&self.storage, &FILES).await?;
        let (mut verified, mut of_deleted) = (HashSet::new(), HashSet::new());
        let (mut kept, mut deleted, mut usable) =
            (Vec::<Backup>::new(), Vec::new(), Vec::<Backup>::new());
        for Found { name, backup } in all {
            // Without its manifest, it is not known which files the backup needs.
            let backup = backup?;
            let replaces = |newer: &&Backup| newer.fork == backup.fork && newer.may_follow(&backup);
            let successors: Vec<_> = usable.iter().filter(replaces).collect();
            if is_chosen(&backup) && successors.len() >= count {
                if let Some(newest) = successors.first()
                    && verified.insert(newest.name.clone())
                {
                    self.verify(newest).await?;
                }
                of_deleted.extend(backup.paths());
                deleted.push(name);
                continue;
            }
            // A backup from the future has a wrong date, and must not push out the real newest ones.
            if stored.missing(&backup).is_none() && backup.taken_at <= now {
                usable.push(backup.clone());
            }
            kept.push(backup);
        }
        // The newest backup may be of another origin than the deleted ones.
        let is_newest = |backup: &&Backup| is_chosen(backup) && backup.taken_at <= now;
        if !deleted.is_empty()
            && let Some(newest) = kept.iter().find(is_newest)
            && !verified.contains(&newest.name)
        {
            self.verify(newest).await?;
        }
        for name in &deleted {
            self.storage.delete(&manifest(name)).await?;
        }
        // Another backup may have ended while the newest one was verified, which can take hours.
        let mut needed = self.needed(self.names().await?, &stored).await?;
        needed.extend(kept.iter().flat_map(Backup::paths));
        let unused_before = now.0.div_euclid(1_000_000) - UNUSED_KEPT_SECONDS;
        for file in stored.0.values().filter(|file| is_place(&file.name)) {
            let is_old = file.modified < unused_before;
            if !needed.contains(&file.name) && (is_old || of_deleted.contains(&file.name)) {
                self.storage.delete(&file.name).await?;
            }
        }
        Ok(Pruned { deleted, kept })
    }

    /// Returns the places of the files that complete backups need. `listed` has the names of the listed manifests.
    ///
    /// A listing may lack a manifest although it looks complete, for example if the store answers from a cache. So this also
    /// asks for the manifest of each backup that has files in `stored`.
    pub(crate) async fn needed(
        &self,
        listed: Vec<String>,
        stored: &Listing,
    ) -> Result<HashSet<String>, BackupError> {
        let places = stored.0.keys().filter(|place| is_place(place));
        let owners = places.filter_map(|place| place.strip_prefix("files/")?.split('/').next());
        let names: HashSet<String> = owners.map(str::to_owned).chain(listed).collect();
        let mut needed = HashSet::new();
        for name in names {
            match self.read(&name).await {
                Err(BackupError::NotFound(_)) => {}
                read => needed.extend(read?.paths()),
            }
        }
        Ok(needed)
    }

    /// Deletes the files of a failed backup with these partitions, unless a complete backup needs them.
    ///
    /// # Errors
    /// [`BackupError`] if a manifest cannot be read, or a file cannot be deleted.
    pub async fn discard(
        &self,
        failed: NewBackup<'_>,
        partitions: Vec<PartitionCopy>,
    ) -> Result<(), BackupError> {
        let stored = Listing::of(&self.storage, &["files"]).await?;
        let needed = self.needed(self.names().await?, &stored).await?;
        let failed = Backup {
            partitions,
            ..failed.backup
        };
        for place in failed
            .paths()
            .filter(|place| is_place(place) && !needed.contains(place))
        {
            self.storage.delete(&place).await?;
        }
        Ok(())
    }
}

impl NewBackup<'_> {
    /// Returns whether a file must be uploaded. Otherwise, an earlier backup has it.
    #[must_use]
    pub fn needs(&self, partition: u32, file: &FileCopy) -> bool {
        !self.stored.has(&self.backup.place(partition, file), file)
    }

    /// Begins to store a file.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if the storage does not accept it, or its name is a path.
    pub async fn upload(&mut self, partition: u32, file: &FileCopy) -> Result<Upload, BackupError> {
        // The node chooses the name, and must not reach other files on the machine with the backups.
        if !is_plain(&file.name) {
            return Err(BackupError::storage(
                format!("the node has sent {:?}, which is no file name", file.name),
                &"check that --endpoint names your node, and that nobody else controls it",
            ));
        }
        let place = self.backup.place(partition, file);
        let created = self.backups.storage.create(&place).await?;
        self.backup.uploaded_bytes += file.len;
        Ok(Upload::new(created, file.clone()))
    }

    /// Completes the backup by storing its manifest. All files must be stored before.
    ///
    /// # Errors
    /// [`BackupError::Storage`] if a file is missing: somebody has deleted it in the meantime, or the storage has lost it.
    /// [`BackupError::Damaged`] if the stored manifest cannot be read.
    pub async fn finish(&self, partitions: Vec<PartitionCopy>) -> Result<Backup, BackupError> {
        let backup = Backup {
            partitions,
            ..self.backup.clone()
        };
        let files = format!("files/{}", backup.name);
        let tables = format!("tables/{}", backup.directory);
        let storage = &self.backups.storage;
        let stored = Listing::of(storage, &[&files, &tables]).await?;
        if let Some(place) = stored.missing(&backup) {
            return Err(BackupError::storage(
                format!("{place} was deleted during the backup"),
                &"run the command again when no other backup or `prune` uses this location",
            ));
        }
        let mut file = storage.create(&manifest(&backup.name)).await?;
        file.write(backup.encode().into()).await?;
        file.finish().await?;
        // The listing has shown the other files. Without this one, the backup would not exist.
        match self.backups.read(&backup.name).await {
            Err(BackupError::NotFound(_)) => Err(BackupError::storage(
                format!("{} is missing after it was written", manifest(&backup.name)),
                &"check the folder or the bucket, and run the command again",
            )),
            read => read,
        }
    }
}

/// The files in some folders, by their places.
pub(crate) struct Listing(HashMap<String, StoredFile>);

impl Listing {
    pub(crate) async fn of(storage: &Storage, folders: &[&str]) -> Result<Self, BackupError> {
        let mut stored = HashMap::new();
        for folder in folders {
            let files = storage.list(folder).await?.into_iter();
            stored.extend(files.map(|file| (file.name.clone(), file)));
        }
        Ok(Self(stored))
    }

    fn has(&self, place: &str, file: &FileCopy) -> bool {
        self.0.get(place).is_some_and(|found| found.len == file.len)
    }

    /// Returns the place of the first file of a backup that is absent, or has another length.
    fn missing(&self, backup: &Backup) -> Option<String> {
        backup.files().find_map(|(partition, file)| {
            Some(backup.place(partition, file)).filter(|place| !self.has(place, file))
        })
    }
}

/// Returns the place of a backup's manifest.
pub(crate) fn manifest(name: &str) -> String {
    format!("{MANIFESTS}/{name}{ENDING}")
}
