//! Folders of SSH servers: `sftp://`.
//!
//! This uses single requests of the protocol, because the library's own loops have no bounds.

mod guard;
mod login;
mod session;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use russh_sftp::{
    client::{RawSftpSession, error::Error},
    extensions::{FSYNC, HardlinkExtension},
    protocol::{FileAttributes, OpenFlags, Packet, SftpHandle, StatusCode},
};
use tidemill_connector::{Endpoint, Fault, Verdict};
use tidemill_types::{Timestamp, limits::FILE_PART_BYTES_MAX};

use self::{login::Ssh, session::Session};
use crate::{
    faults,
    path::{FilePath, join},
    store::{Content, Listing, State, Target},
};

/// Every server must accept reads and writes of this size.
const BLOCK_BYTES: usize = 32 * 1024;
/// Together they fill the window of an SSH channel, so a distant server is not slow.
const BLOCKS_IN_FLIGHT: usize = 64;
const POSIX_RENAME: &str = "posix-rename@openssh.com";

// The bits of a file's mode that tell its type.
const TYPE: u32 = 0o170_000;
const REGULAR: u32 = 0o100_000;

pub struct Sftp {
    session: Session,
    ssh: Ssh,
    base: String,
    can_sync: bool,
    can_replace: bool,
}

impl Sftp {
    pub async fn connect(endpoint: &Endpoint) -> Result<Self, Fault> {
        let path = object_store::path::Path::from_url_path(endpoint.url.path());
        let path =
            path.map_err(|_| Fault::connection("the folder in `baseUrl` is not a valid path"))?;
        let base = match path.as_ref().strip_prefix('~') {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => format!(".{rest}"),
            _ => format!("/{path}"),
        };
        let ssh = Ssh::connect(endpoint).await;
        let ssh = ssh.map_err(|fault| endpoint.login.hide(fault))?;
        let session = Session::new(ssh.open_sftp().await?);
        let version = session.ask(RawSftpSession::init).await;
        let extensions = version.map_err(faults::lost)?.extensions;
        Ok(Self {
            session,
            ssh,
            base,
            can_sync: extensions.contains_key(FSYNC),
            can_replace: extensions.contains_key(POSIX_RENAME),
        })
    }

    pub fn is_open(&self) -> bool {
        self.ssh.is_open()
    }

    pub async fn test(&self) -> Result<String, Fault> {
        found("", self.session.ask(|raw| raw.stat(&self.base)).await)?
            .ok_or_else(|| faults::no_folder(""))?;
        Ok(format!(
            "logged in by SFTP, and the folder {} exists",
            self.base
        ))
    }

    pub async fn list(&self, folder: &str, mut listing: Listing) -> Result<Listing, Fault> {
        let opened = found(
            folder,
            self.session.ask(|raw| raw.opendir(self.full(folder))).await,
        )?;
        let handle = &opened.ok_or_else(|| faults::no_folder(folder))?.handle;
        let reading = async move {
            loop {
                let files = match self.session.ask(|raw| raw.readdir(handle)).await {
                    Err(error) if has_status(&error, StatusCode::Eof) => return Ok(listing),
                    other => other.map_err(|error| fault(folder, &error))?.files,
                };
                listing.count(files.len().max(1))?;
                for file in files {
                    tokio::task::yield_now().await;
                    if is_regular(&file.attrs)
                        && !matches!(&*file.filename, "." | "..")
                        && listing.wants(&file.filename)
                    {
                        listing.add(file.filename, state(&file.attrs)?)?;
                    }
                }
            }
        };
        self.close(folder, handle, reading.await).await
    }

    pub async fn state(&self, path: &FilePath) -> Result<Option<State>, Fault> {
        match found(
            path,
            self.session.ask(|raw| raw.lstat(self.full(path))).await,
        )? {
            Some(found) if is_regular(&found.attrs) => state(&found.attrs).map(Some),
            Some(_) => Err(faults::not_regular(path)),
            None => Ok(None),
        }
    }

    pub async fn read(
        &self,
        path: &FilePath,
        offset: u64,
        length: usize,
    ) -> Result<(Bytes, State), Fault> {
        let before = self
            .state(path)
            .await?
            .ok_or_else(|| faults::not_found(path))?;
        let length = before.available(offset, length);
        let opened = self
            .session
            .ask(|raw| raw.open(self.full(path), OpenFlags::READ, FileAttributes::empty()));
        let handle = &opened.await.map_err(|error| fault(path, &error))?.handle;
        let reading = async {
            let mut blocks = stream::iter((0..length).step_by(BLOCK_BYTES))
                .map(|at| {
                    self.read_block(
                        path,
                        handle,
                        offset + at as u64,
                        BLOCK_BYTES.min(length - at),
                    )
                })
                .buffered(BLOCKS_IN_FLIGHT);
            let mut bytes = Vec::with_capacity(length);
            while let Some(block) = blocks.try_next().await? {
                bytes.extend_from_slice(&block);
            }
            // Servers that generate or decrypt their files may report too small a size.
            if offset + length as u64 >= before.size
                && let Ok(more) = self
                    .session
                    .ask(|raw| raw.read(handle, before.size, 1))
                    .await
                && !more.data.is_empty()
            {
                return Err(faults::longer(path));
            }
            Ok(bytes)
        };
        let bytes = self.close(path, handle, reading.await).await?;
        match self.state(path).await? {
            Some(after) if after != before => Err(faults::changed(path)),
            // Mailboxes remove a file after its download, so these bytes may be all that is left of it.
            _ => Ok((bytes.into(), before)),
        }
    }

    pub async fn put(&self, target: &Target<'_>, content: &Content<'_>) -> Result<bool, Fault> {
        let temporary = target.path.temporary(target.key);
        self.create_folder(target.path.folder()).await?;
        let result = match self.upload(&temporary, target.path, content).await {
            Ok(()) => self.publish(&temporary, target).await,
            Err(fault) => Err(fault),
        };
        if result != Ok(true) {
            // If the connection is lost, a later attempt deletes the file.
            let _ = self.delete(&temporary).await;
            return result;
        }
        self.sync_folder(target.path.folder()).await.map(|()| true)
    }

    pub async fn rename(&self, from: &FilePath, target: &Target<'_>) -> Result<bool, Fault> {
        self.create_folder(target.path.folder()).await?;
        match self.try_rename(from, target).await {
            Ok(()) => self.sync_folder(target.path.folder()).await.map(|()| true),
            Err(Error::Status(_)) => Ok(false),
            Err(error) => Err(fault(from, &error)),
        }
    }

    pub async fn delete(&self, path: &FilePath) -> Result<(), Fault> {
        found(
            path,
            self.session.ask(|raw| raw.remove(self.full(path))).await,
        )
        .map(drop)
    }

    fn full(&self, path: &str) -> String {
        join(&self.base, path)
    }

    /// Closes a handle whatever the result is, because the session lives on.
    async fn close<T>(
        &self,
        path: &str,
        handle: &SftpHandle,
        result: Result<T, Fault>,
    ) -> Result<T, Fault> {
        let closed = self.session.ask(|raw| raw.close(handle)).await;
        result.and_then(|value| closed.map(|_| value).map_err(|error| fault(path, &error)))
    }

    async fn read_block(
        &self,
        path: &str,
        handle: &SftpHandle,
        offset: u64,
        length: usize,
    ) -> Result<Vec<u8>, Fault> {
        let mut block = Vec::new();
        // A server may send fewer bytes than it was asked for.
        while block.len() < length {
            let rest = length - block.len();
            match self
                .session
                .ask(|raw| raw.read(handle, offset + block.len() as u64, rest as u32))
                .await
            {
                Ok(read) if (1..=rest).contains(&read.data.len()) => {
                    block.extend_from_slice(&read.data)
                }
                Err(error) if !has_status(&error, StatusCode::Eof) => {
                    return Err(fault(path, &error));
                }
                _ => return Err(faults::changed(path)),
            }
        }
        Ok(block)
    }

    /// Creates a folder below the base, and those above it.
    async fn create_folder(&self, folder: &str) -> Result<(), Fault> {
        if folder.is_empty()
            || self
                .session
                .ask(|raw| raw.stat(self.full(folder)))
                .await
                .is_ok()
        {
            return Ok(());
        }
        for end in folder
            .match_indices('/')
            .map(|(at, _)| at)
            .chain([folder.len()])
        {
            // An existing folder has no status of its own. If a folder is still missing, the next request fails.
            let _ = self
                .session
                .ask(|raw| raw.mkdir(self.full(&folder[..end]), FileAttributes::empty()))
                .await;
        }
        Ok(())
    }

    async fn upload(
        &self,
        temporary: &FilePath,
        path: &FilePath,
        content: &Content<'_>,
    ) -> Result<(), Fault> {
        let failed = |error| fault(path, &error);
        let flags = OpenFlags::WRITE | OpenFlags::CREATE | OpenFlags::EXCLUDE;
        let opened = self
            .session
            .ask(|raw| raw.open(self.full(temporary), flags, FileAttributes::empty()));
        let Some(opened) = found(path, opened.await)? else {
            let message = format!(
                "the folder of {:?} does not exist, and cannot be created",
                &**path
            );
            return Err(faults::failed(faults::FOLDER_NOT_FOUND, message));
        };
        let handle = &opened.handle;
        let writing = async {
            for offset in content.offsets(FILE_PART_BYTES_MAX) {
                let part = content.part(offset, FILE_PART_BYTES_MAX).await?;
                let mut blocks = stream::iter((0..part.len()).step_by(BLOCK_BYTES))
                    .map(|at| {
                        let block = part[at..part.len().min(at + BLOCK_BYTES)].to_vec();
                        self.session
                            .ask(move |raw| raw.write(handle, offset + at as u64, block))
                    })
                    .buffered(BLOCKS_IN_FLIGHT);
                while blocks.try_next().await.map_err(failed)?.is_some() {}
            }
            if self.can_sync {
                self.session
                    .ask(|raw| raw.fsync(handle))
                    .await
                    .map_err(failed)?;
            }
            Ok(())
        };
        self.close(path, handle, writing.await).await
    }

    /// Makes a new name outlast a power cut, if the server can. A refusal is no fault: Windows opens no folders, nor may an
    /// account that can only upload.
    async fn sync_folder(&self, folder: &str) -> Result<(), Fault> {
        if !self.can_sync {
            return Ok(());
        }
        let syncing = async {
            let (path, none) = (self.full(folder), FileAttributes::empty());
            let opened = self
                .session
                .ask(|raw| raw.open(path, OpenFlags::READ, none));
            let handle = &opened.await?.handle;
            let synced = self.session.ask(|raw| raw.fsync(handle)).await;
            self.session.ask(|raw| raw.close(handle)).await.and(synced)
        };
        match syncing.await {
            Ok(_) | Err(Error::Status(_)) => Ok(()),
            Err(error) => Err(fault(folder, &error)),
        }
    }

    /// Gives a finished upload its name. Returns false if the target exists and must stay.
    async fn publish(&self, temporary: &FilePath, target: &Target<'_>) -> Result<bool, Fault> {
        // Against the standard, the plain rename of some servers replaces a file that has arrived during the upload.
        if !target.overwrite && matches!(self.state(target.path).await, Ok(Some(_))) {
            return Ok(false);
        }
        let renamed = self.try_rename(temporary, target).await;
        if matches!(renamed, Err(Error::Status(_))) && self.state(target.path).await?.is_some() {
            if !target.overwrite {
                return Ok(false);
            }
            // If the upload is gone, a later attempt has taken over, and the target may be its work.
            if !self.can_replace && self.state(temporary).await?.is_some() {
                return self.replace(temporary, target).await.map(|()| true);
            }
        }
        renamed
            .map(|()| true)
            .map_err(|error| fault(target.path, &error))
    }

    /// Replaces a file with plain renames. The old file is deleted last, because the server may refuse a rename.
    async fn replace(&self, temporary: &FilePath, target: &Target<'_>) -> Result<(), Fault> {
        let rename = |from: &str, to: &str| {
            let (from, to) = (self.full(from), self.full(to));
            self.session.ask(move |raw| raw.rename(from, to))
        };
        // With another key, the next attempt does not delete the old file as a leftover.
        let aside = target.path.temporary(&format!("{} old", target.key));
        found(target.path, rename(target.path, &aside).await)?;
        if let Err(error) = rename(temporary, target.path).await {
            let mut fault = fault(target.path, &error);
            if rename(&aside, target.path).await.is_err() {
                fault.message += &format!("; the old file may now be {:?}", &*aside);
            }
            return Err(fault);
        }
        // A failure only wastes space.
        let _ = self.delete(&aside).await;
        Ok(())
    }

    /// Renames a file. The plain request of the protocol never replaces one.
    async fn try_rename(&self, from: &FilePath, target: &Target<'_>) -> Result<(), Error> {
        let (oldpath, newpath) = (self.full(from), self.full(target.path));
        if !(target.overwrite && self.can_replace) {
            return self
                .session
                .ask(|raw| raw.rename(oldpath, newpath))
                .await
                .map(drop);
        }
        // Both extensions have the same fields.
        let paths = HardlinkExtension { oldpath, newpath }.try_into()?;
        match self
            .session
            .ask(|raw| raw.extended(POSIX_RENAME, paths))
            .await?
        {
            Packet::Status(status) if status.status_code == StatusCode::Ok => Ok(()),
            Packet::Status(status) => Err(Error::Status(status)),
            _ => Err(Error::UnexpectedPacket),
        }
    }
}

/// Some servers send no type for regular files.
fn is_regular(attributes: &FileAttributes) -> bool {
    matches!(
        attributes.permissions.unwrap_or_default() & TYPE,
        0 | REGULAR
    )
}

fn state(attributes: &FileAttributes) -> Result<State, Fault> {
    let no_size = || {
        faults::store(
            Verdict::Failed,
            "the server does not tell the sizes of files",
        )
    };
    Ok(State {
        size: attributes.size.ok_or_else(no_size)?,
        changed_at: Timestamp::from_millis(i64::from(attributes.mtime.unwrap_or_default()) * 1000),
        ..State::default()
    })
}

fn has_status(error: &Error, code: StatusCode) -> bool {
    matches!(error, Error::Status(status) if status.status_code == code)
}

fn found<T>(path: &str, result: Result<T, Error>) -> Result<Option<T>, Fault> {
    match result {
        Err(error) if has_status(&error, StatusCode::NoSuchFile) => Ok(None),
        other => other.map(Some).map_err(|error| fault(path, &error)),
    }
}

fn fault(path: &str, error: &Error) -> Fault {
    let Error::Status(status) = error else {
        return faults::lost(error);
    };
    let path = if path.is_empty() { "." } else { path };
    let message = format!("the server cannot use {path:?}: {}", faults::short(error));
    match status.status_code {
        StatusCode::PermissionDenied => faults::failed(faults::DENIED, message),
        StatusCode::BadMessage | StatusCode::OpUnsupported => {
            faults::store(Verdict::Failed, message)
        }
        _ => faults::store(Verdict::Retry, message),
    }
}
