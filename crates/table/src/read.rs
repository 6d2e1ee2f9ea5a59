//! `read`: fetches the bytes that one page needs, and passes them to the parser.
//!
//! A page is found by its byte offset. Excel, gzip and zip files cannot seek, so they are unpacked first.

mod amounts;
mod columns;
mod dates;
mod fields;
mod growth;
mod kept;
mod misread;
mod numbers;
mod page;
mod sheet;
mod text;
mod unpack;

use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tidemill_connector::{Call, Endpoint, Fault, Pieces, Reply, file_id};
use tidemill_shares::{Share, Shares};
use tidemill_types::{
    FlowId,
    limits::{TABLE_UNPACKED_BYTES_MAX, TABLE_UNPACKING_MAX},
    sharing::Tier,
};

use self::{
    fields::Fields,
    growth::Growth,
    kept::Kept,
    page::{Page, Position},
    unpack::{Digest, MAGIC_BYTES, Unpacked},
};
use crate::{
    faults,
    format::Format,
    threads::{Threads, on_thread},
};

/// Size of the first piece of a page: enough for 1,000 usual rows. Each further piece is twice as large.
const PIECE_BYTES_MIN: usize = 128 * 1024;
/// A page fetches at most this much beyond its last row.
const PIECE_BYTES_MAX: usize = 512 * 1024;
/// Size of the pieces of a file that is needed as a whole.
const WHOLE_PIECE_BYTES: usize = 8 * 1024 * 1024;

/// `Reply::next`.
#[derive(Deserialize, Serialize)]
struct Next {
    /// Size and version of the file.
    version: Option<(u64, String)>,
    /// Set if the position is in the unpacked bytes.
    unpacked: Option<Digest>,
    position: Position,
    /// Set for a plain file, unless an older release has read the page.
    overlap: Option<Overlap>,
}

/// The bytes that a page has fetched beyond its last row. The next page fetches them anyway, and so can notice a new file
/// with the old size and time. An inode differs between some mounts, and a ctime changes with each `chown`.
#[derive(Deserialize, PartialEq, Serialize)]
struct Overlap {
    length: usize,
    digest: String,
}

impl Overlap {
    fn new(window: &[u8], length_max: usize) -> Self {
        let length = window.len().min(length_max);
        let digest = HEXLOWER.encode(&Sha256::digest(&window[..length])[..8]);
        Self { length, digest }
    }
}

pub struct Files<P> {
    pieces: Arc<P>,
    /// Held from the download of a large file until it is unpacked. Flows have shares, because a slow server keeps a place
    /// until the timeout.
    fetching: Shares<(Tier, FlowId)>,
    /// Taken only after the download, so that nobody holds a place while a server is slow.
    unpacking: Shares<Tier>,
    /// Held while a page of a large unpacked table is read. The memory of its step has no room for the table.
    reading: Shares<Tier>,
    kept: Kept,
}

impl<P: Pieces> Files<P> {
    pub fn new(pieces: Arc<P>) -> Self {
        Self {
            pieces,
            fetching: Shares::of_flows(TABLE_UNPACKING_MAX),
            unpacking: Shares::of_tiers(TABLE_UNPACKING_MAX),
            reading: Shares::of_tiers(TABLE_UNPACKING_MAX),
            kept: Kept::default(),
        }
    }

    pub async fn read(&self, call: &Call, threads: &Threads) -> Result<Reply, Fault> {
        let fields: Arc<Fields> = Arc::new(call.fields()?);
        let next = call.page.as_ref().map(Next::deserialize).transpose();
        let next = next.map_err(|_| {
            faults::invalid("the position of the page is damaged: start the flow again")
        })?;
        let (name, origin) = origin(call, &fields)?;
        let mut source = Source {
            pieces: &*self.pieces,
            call,
            origin,
            wanted: fields.if_unchanged.as_deref().filter(|_| next.is_none()),
            version: next.as_ref().and_then(|next| next.version.clone()),
        };
        let mut window = Vec::new();
        let (mut unpacked, mut _place) = (None, None);
        let mut page = if let Some(next) = next {
            if let Some(digest) = next.unpacked {
                // A changed file must fail on every machine, whether it has kept the table or not.
                source.fetch(0, 1, &mut Vec::new()).await?;
                let bytes;
                (bytes, _place) = match self.kept(call.tier, &digest).await {
                    Some(kept) => kept,
                    None => {
                        let (again, place) =
                            self.unpack(&mut source, Vec::new(), name, &fields).await?;
                        if again.digest != digest {
                            return Err(faults::changed(false));
                        }
                        (again.bytes, place)
                    }
                };
                unpacked = Some((digest, bytes));
            }
            if let Some(overlap) = &next.overlap {
                window = source
                    .fetch_at_least(next.position.offset, overlap.length)
                    .await?;
                if Overlap::new(&window, overlap.length) != *overlap {
                    return Err(faults::changed(false));
                }
            }
            Page::resume(Arc::clone(&fields), next.position, call.bytes_max)
        } else {
            window = source.fetch_at_least(0, MAGIC_BYTES).await?;
            let format = if unpack::is_packed(&window) {
                let whole;
                (whole, _place) = self
                    .unpack(&mut source, std::mem::take(&mut window), name, &fields)
                    .await?;
                unpacked = Some((whole.digest, whole.bytes));
                whole.format
            } else {
                unpack::text_format(fields.format.or(Format::of_name(name)), &window)?
            };
            Page::first(Arc::clone(&fields), format, call.bytes_max)
        };
        let growth = Growth::of_file(source.size());
        let file = file_id(fields.path.as_deref().unwrap_or_default(), source.size());
        if let Some((_, bytes)) = &unpacked {
            source.origin = Origin::Memory(bytes.clone());
        }

        let (mut piece_bytes, mut is_last) = (PIECE_BYTES_MIN, false);
        loop {
            if !window.is_empty() || is_last {
                (page, window) = threads
                    .run(call.tier, move |stop| {
                        let used = page.feed(&window, is_last, stop)?;
                        window.drain(..used);
                        Ok((page, window))
                    })
                    .await?;
                if page.is_full() || is_last {
                    break;
                }
                piece_bytes = PIECE_BYTES_MAX.min(2 * piece_bytes);
            }
            let offset = page.offset() + window.len() as u64;
            is_last = source.fetch(offset, piece_bytes, &mut window).await?;
        }

        growth.check(&page)?;
        let (rows, position) = page.finish();
        if let (None, Origin::Memory(table), Some(position)) =
            (&call.page, &source.origin, &position)
            && growth.can_check_rest()
        {
            let (table, position, bytes_max) = (table.clone(), position.clone(), call.bytes_max);
            let fields = Arc::clone(&fields);
            threads
                .run(call.tier, move |stop| {
                    growth.check_rest(&table, &fields, position, bytes_max, stop)
                })
                .await?;
        }
        match (&unpacked, &position) {
            (Some((digest, bytes)), Some(_)) => {
                self.kept.put(call.tier.tenant, *digest, bytes.clone())
            }
            (Some((digest, _)), None) => self.kept.remove(call.tier.tenant, digest),
            (None, _) => {}
        }
        let next = position.map(|position| Next {
            overlap: matches!(source.origin, Origin::File(..))
                .then(|| Overlap::new(&window, PIECE_BYTES_MIN)),
            version: source.version,
            unpacked: unpacked.map(|(digest, _)| digest),
            position,
        });
        Ok(Reply {
            next: next.map(|next| json!(next)),
            file: Some(file),
            text: Some(rows),
            ..Reply::default()
        })
    }

    /// Returns a place for reading an unpacked table of this size, if it needs one.
    async fn place(&self, tier: Tier, bytes: usize) -> Place {
        match bytes > WHOLE_PIECE_BYTES {
            true => Some(self.reading.take(tier).await),
            false => None,
        }
    }

    async fn kept(&self, tier: Tier, digest: &Digest) -> Option<(Bytes, Place)> {
        // A step that waits must not hold the table, or removing it would free no memory.
        let bytes = self.kept.get(tier.tenant, digest)?.len();
        let place = self.place(tier, bytes).await;
        Some((self.kept.get(tier.tenant, digest)?, place))
    }

    /// Fetches the rest of the file that begins with `packed`, and unpacks it.
    async fn unpack(
        &self,
        source: &mut Source<'_, P>,
        mut packed: Vec<u8>,
        name: &str,
        fields: &Arc<Fields>,
    ) -> Result<(Unpacked, Place), Fault> {
        if source.size() > TABLE_UNPACKED_BYTES_MAX as u64 {
            return Err(unpack::too_large("the file has"));
        }
        let tier = source.call.tier;
        // The memory of each step has room for one piece.
        let memory = if source.size() > WHOLE_PIECE_BYTES as u64 {
            Some(self.fetching.take((tier, source.call.flow)).await)
        } else {
            None
        };
        packed.reserve_exact((source.size() as usize).saturating_sub(packed.len()));
        while !source
            .fetch(packed.len() as u64, WHOLE_PIECE_BYTES, &mut packed)
            .await?
        {}
        let (name, fields) = (name.to_owned(), Arc::clone(fields));
        let unpacking = self.unpacking.take(tier).await;
        // The first place stays taken until there is a second one, so few tables wait in memory.
        let (unpacked, _unpacking) = on_thread(memory, move |stop| {
            Ok((unpack::unpack(packed, name, &fields, stop)?, unpacking))
        })
        .await?;
        let place = self.place(tier, unpacked.bytes.len()).await;
        Ok((unpacked, place))
    }
}

type Place = Option<Share<Tier>>;

enum Origin<'a> {
    File(&'a Endpoint, &'a str),
    Memory(Bytes),
}

/// Returns the name of the table and where its bytes are.
fn origin<'a>(call: &'a Call, fields: &'a Fields) -> Result<(&'a str, Origin<'a>), Fault> {
    let attachments = &call.attachments;
    let found = match (&fields.path, &fields.attachment) {
        (Some(_), Some(_)) => {
            return Err(Fault::field(
                "path",
                "cannot be used together with `attachment`",
            ));
        }
        (Some(path), None) => return Ok((path, Origin::File(call.endpoint()?, path))),
        (None, _) if fields.if_unchanged.is_some() => {
            return Err(Fault::field("ifUnchanged", "needs `path`"));
        }
        (None, Some(name)) => attachments.get_key_value(name),
        (None, None) if call.endpoint.is_some() => return Err(Fault::field("path", "is missing")),
        (None, None) => attachments
            .first_key_value()
            .filter(|_| attachments.len() == 1),
    };
    match found {
        Some((name, bytes)) => Ok((name, Origin::Memory(bytes.clone()))),
        None if attachments.is_empty() => {
            let reason =
                "the message has no attachments; to read a file, set `connection` and `path`";
            Err(Fault::field("attachment", reason))
        }
        None => {
            let names = faults::listed(attachments.keys());
            Err(Fault::field(
                "attachment",
                format!("must be one of {names}"),
            ))
        }
    }
}

/// Bytes that must not change while they are read.
struct Source<'a, P> {
    pieces: &'a P,
    call: &'a Call,
    origin: Origin<'a>,
    /// `ifUnchanged`, for the first page. The others compare the file with that page.
    wanted: Option<&'a str>,
    version: Option<(u64, String)>,
}

impl<P: Pieces> Source<'_, P> {
    /// Returns the size, which is known after the first piece.
    fn size(&self) -> u64 {
        match &self.origin {
            Origin::File(..) => self.version.as_ref().map_or(u64::MAX, |(size, _)| *size),
            Origin::Memory(bytes) => bytes.len() as u64,
        }
    }

    /// Returns the first pieces of a page. They have fewer than `length` bytes only at the end of the file.
    async fn fetch_at_least(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, Fault> {
        let (mut window, mut is_last) = (Vec::new(), false);
        while !is_last && window.len() < length {
            is_last = self
                .fetch(offset + window.len() as u64, PIECE_BYTES_MIN, &mut window)
                .await?;
        }
        Ok(window)
    }

    /// Appends a piece to `window`. Returns true if the file ends there.
    async fn fetch(
        &mut self,
        offset: u64,
        bytes_max: usize,
        window: &mut Vec<u8>,
    ) -> Result<bool, Fault> {
        if offset >= self.size() {
            return Ok(true);
        }
        let bytes = match &self.origin {
            Origin::Memory(bytes) => {
                bytes.slice(offset as usize..bytes.len().min(offset as usize + bytes_max))
            }
            Origin::File(endpoint, path) => {
                let piece = self
                    .pieces
                    .piece(endpoint, path, offset, bytes_max, self.call.timeout)
                    .await?;
                Fault::unless_version(self.wanted, path, &piece.version)?;
                let version = (piece.size, piece.fingerprint);
                let is_cut = piece.bytes.is_empty() && offset < piece.size;
                if is_cut || *self.version.get_or_insert_with(|| version.clone()) != version {
                    return Err(faults::changed(self.call.page.is_none()));
                }
                piece.bytes
            }
        };
        window.extend_from_slice(&bytes);
        Ok(offset + bytes.len() as u64 >= self.size())
    }
}
