//! Buckets of S3, Azure and Google: `s3://`, `azure://` and `gs://`.

mod login;
mod odd_keys;
mod parsers;
mod transport;

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use object_store::{
    Attributes, GetOptions, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode,
    PutOptions,
    list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore},
    path::Path,
};
use tidemill_connector::{Endpoint, Fault, Verdict};
use tidemill_types::{
    Timestamp,
    limits::{FILE_PART_BYTES_MAX, FILE_PARTS_MAX},
};
use tokio::runtime::Handle;

pub use self::parsers::Parsers;
use self::transport::{Refusal, TOKEN_BYTES_MAX, Transport, check_size};
use crate::{
    faults,
    path::{FilePath, join},
    pool::Permit,
    store::{Content, Listing, State, Store, Target},
};

trait Objects: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Objects for T {}

pub struct Bucket {
    objects: Box<dyn Objects>,
    prefix: String,
    permit: Arc<Permit>,
}

impl Bucket {
    pub fn new(
        endpoint: &Endpoint,
        permit: Arc<Permit>,
        is_idempotent: bool,
    ) -> Result<Self, Fault> {
        let (objects, prefix) = login::open(endpoint, Transport::new(endpoint, is_idempotent))?;
        Ok(Self {
            objects,
            prefix,
            permit,
        })
    }

    pub async fn test(&self) -> Result<String, Fault> {
        self.page(&self.prefix_of(""), None, 1).await?;
        Ok("the bucket exists, and the connection may list it".to_owned())
    }

    pub async fn list(&self, folder: &str, mut listing: Listing) -> Result<Listing, Fault> {
        let prefix = self.prefix_of(folder);
        let mut token = None;
        loop {
            let PaginatedListResult { result, page_token } =
                self.page(&prefix, token, 1000).await?;
            listing.count((result.objects.len() + result.common_prefixes.len()).max(1))?;
            for object in result.objects {
                tokio::task::yield_now().await;
                let key = odd_keys::decode(object.location.as_ref());
                // Some tools create an empty object for the folder itself. Its name is shorter than the prefix.
                if let Some(name) = key.strip_prefix(&prefix)
                    && !name.is_empty()
                    && listing.wants(name)
                {
                    listing.add(name.to_owned(), state(&object))?;
                }
            }
            token = page_token.filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(listing);
            }
        }
    }

    pub async fn state(&self, path: &FilePath) -> Result<Option<State>, Fault> {
        let options = GetOptions {
            head: true,
            ..GetOptions::default()
        };
        match ask(self.objects.get_opts(&self.key(path)?, options)).await {
            Ok(found) => Ok(Some(State {
                attributes: found.attributes,
                ..state(&found.meta)
            })),
            Err(refusal) if refusal.fault.code == faults::NOT_FOUND => Ok(None),
            Err(refusal) => Err(refusal.about(path)),
        }
    }

    pub async fn read(
        &self,
        path: &FilePath,
        offset: u64,
        length: usize,
    ) -> Result<(Bytes, State), Fault> {
        let (first, state) = self
            .read_part(path, offset, length.min(FILE_PART_BYTES_MAX))
            .await?;
        let length = state.available(offset, length);
        if first.len() == length {
            return Ok((first, state));
        }
        let mut bytes = Vec::from(first);
        while bytes.len() < length {
            let rest = FILE_PART_BYTES_MAX.min(length - bytes.len());
            match self
                .read_part(path, offset + bytes.len() as u64, rest)
                .await?
            {
                (part, found) if found == state => bytes.extend_from_slice(&part),
                _ => return Err(faults::changed(path)),
            }
        }
        Ok((bytes.into(), state))
    }

    pub async fn put(&self, target: &Target<'_>, content: &Content<'_>) -> Result<bool, Fault> {
        if content.size() > FILE_PART_BYTES_MAX as u64 {
            return self.put_parts(target, content).await;
        }
        let key = self.key(target.path)?;
        let bytes = content.part(0, FILE_PART_BYTES_MAX).await?;
        let put = |mode: PutMode| {
            let options = PutOptions {
                mode,
                ..self.attributes(content).into()
            };
            ask(self.objects.put_opts(&key, bytes.clone().into(), options))
        };
        if !target.overwrite {
            match put(PutMode::Create).await {
                Ok(_) => return Ok(true),
                Err(refusal) if refusal.says_exists() => return Ok(false),
                // The store has no conditional requests.
                Err(refusal) if refusal.status() == 501 => {}
                Err(refusal) => return Err(refusal.about(target.path)),
            }
            if self.state(target.path).await?.is_some() {
                return Ok(false);
            }
        }
        put(PutMode::Overwrite)
            .await
            .map_err(|refusal| refusal.about(target.path))?;
        Ok(true)
    }

    pub async fn delete(&self, path: &FilePath) -> Result<(), Fault> {
        match ask(self.objects.delete(&self.key(path)?)).await {
            Err(refusal) if refusal.fault.code != faults::NOT_FOUND => Err(refusal.about(path)),
            _ => Ok(()),
        }
    }

    /// Returns the type, the encoding and the metadata of a file of this connection. Another store may be a partner's, or
    /// reject their names.
    fn attributes(&self, content: &Content<'_>) -> Attributes {
        match content {
            Content::File(Store::Bucket(source), _, state) if std::ptr::eq(source, self) => {
                state.attributes.clone()
            }
            _ => Attributes::new(),
        }
    }

    fn key(&self, path: &FilePath) -> Result<Path, Fault> {
        Path::parse(join(&self.prefix, path)).map_err(|error| Fault::field("path", error))
    }

    /// Returns the beginning of all keys in a folder.
    fn prefix_of(&self, folder: &str) -> String {
        let folder = join(&self.prefix, folder);
        if folder.is_empty() {
            folder
        } else {
            folder + "/"
        }
    }

    async fn page(
        &self,
        prefix: &str,
        page_token: Option<String>,
        keys: usize,
    ) -> Result<PaginatedListResult, Fault> {
        let token_bytes = page_token.as_ref().map_or(0, String::len);
        check_size("continuation token", token_bytes, TOKEN_BYTES_MAX)?;
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            max_keys: Some(keys),
            page_token,
            ..PaginatedListOptions::default()
        };
        let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
        ask(self.objects.list_paginated(prefix, options))
            .await
            .map_err(|refusal| match refusal.status() {
                404 => faults::no_folder(""),
                _ => refusal.fault,
            })
    }

    /// Reads with one request.
    async fn read_part(
        &self,
        path: &FilePath,
        offset: u64,
        length: usize,
    ) -> Result<(Bytes, State), Fault> {
        let (key, range) = (
            self.key(path)?,
            offset..offset.saturating_add(length as u64),
        );
        let read = if range.is_empty() {
            None
        } else {
            let options = GetOptions {
                range: Some(range.into()),
                ..GetOptions::default()
            };
            let reading = async {
                let answer = self.objects.get_opts(&key, options).await?;
                let state = state(&answer.meta);
                Ok((answer.bytes().await?, state))
            };
            match ask(reading).await {
                // The range begins at the end of the file, or after it.
                Err(refusal) if refusal.status() == 416 => None,
                // Azurite answers with an impossible range instead.
                Err(refusal) if offset > 0 && refusal.fault.code == faults::STORE_FAILED => {
                    match self.state(path).await? {
                        Some(state) if state.size <= offset => return Ok((Bytes::new(), state)),
                        _ => return Err(refusal.about(path)),
                    }
                }
                other => Some(other.map_err(|refusal| refusal.about(path))?),
            }
        };
        let (bytes, state) = match read {
            Some(read) => read,
            None => (
                Bytes::new(),
                self.state(path)
                    .await?
                    .ok_or_else(|| faults::not_found(path))?,
            ),
        };
        if bytes.len() != state.available(offset, length) {
            return Err(faults::changed(path));
        }
        Ok((bytes, state))
    }

    async fn put_parts(&self, target: &Target<'_>, content: &Content<'_>) -> Result<bool, Fault> {
        let (size, size_max) = (content.size(), FILE_PARTS_MAX * FILE_PART_BYTES_MAX as u64);
        if size > size_max {
            return Err(faults::too_large(format!(
                "the file has {size} bytes, but a copy to a bucket may have at most {size_max}"
            )));
        }
        let failed = |refusal: Refusal| refusal.about(target.path);
        let (key, attributes) = (self.key(target.path)?, self.attributes(content));
        let begun = ask(self.objects.put_multipart_opts(&key, attributes.into()))
            .await
            .map_err(failed)?;
        let mut unfinished = Unfinished(None, Arc::clone(&self.permit));
        let upload = unfinished.0.insert(begun);
        for offset in content.offsets(FILE_PART_BYTES_MAX) {
            let part = content.part(offset, FILE_PART_BYTES_MAX).await?;
            ask(upload.put_part(part.into())).await.map_err(failed)?;
        }
        // The library cannot make the last request conditional, so this looks as late as possible.
        if !target.overwrite && self.state(target.path).await?.is_some() {
            return Ok(false);
        }
        ask(upload.complete())
            .await
            .map_err(|refusal| match refusal.status() {
                // The library has repeated a request that had succeeded. The next attempt finds the file.
                404 => faults::changed(target.path),
                _ => failed(refusal),
            })?;
        unfinished.0 = None;
        Ok(true)
    }
}

/// Asks the store to drop the parts of an upload that has failed or was cancelled. They are invisible, but cost money.
struct Unfinished(Option<Box<dyn MultipartUpload>>, Arc<Permit>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            let permit = Arc::clone(&self.1);
            runtime.spawn(async move {
                let _ = tokio::time::timeout(Duration::from_secs(5), ask(upload.abort())).await;
                drop(permit);
            });
        }
    }
}

/// Runs a call of the library, which panics on some answers. The transport rejects only the known ones.
async fn ask<T>(call: impl Future<Output = object_store::Result<T>>) -> Result<T, Refusal> {
    match AssertUnwindSafe(call).catch_unwind().await {
        Ok(result) => result.map_err(|error| Refusal::of(&error)),
        Err(_) => {
            Err(faults::store(Verdict::Failed, "the answer of the store is not valid").into())
        }
    }
}

fn state(object: &ObjectMeta) -> State {
    let tag = object.e_tag.as_deref().unwrap_or_default();
    State {
        size: object.size,
        changed_at: Timestamp(object.last_modified.timestamp_micros()),
        tag: faults::short(tag.trim_matches('"')),
        ..State::default()
    }
}
