//! Turns Excel, gzip and zip files into bytes in which a page can seek. It trusts no size that a file declares.

use std::{
    cell::Cell,
    io::{self, Cursor, Read, Seek, SeekFrom},
    rc::Rc,
};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use sha2::{Digest as _, Sha256};
use tidemill_connector::Fault;
use tidemill_types::limits::{
    TABLE_UNPACKED_BYTES_MAX, TABLE_ZIP_DIRECTORY_BYTES_MAX, TABLE_ZIP_ENTRIES_MAX,
};
use zip::ZipArchive;

use super::{fields::Fields, sheet};
use crate::{
    faults::{self, damaged},
    format::Format,
    threads::Stop,
};

/// This many bytes show whether a file is packed.
pub const MAGIC_BYTES: usize = 4;
const GZIP: &[u8] = b"\x1f\x8b";
const ZIP: &[u8] = b"PK\x03\x04";
const ZIP_ENTRY: &[u8] = b"PK\x01\x02";
const ZIP64_END: &[u8] = b"PK\x06\x06";
const ZIP64_LOCATOR: &[u8] = b"PK\x06\x07";
/// The container of `.xls`, and of workbooks with a password.
const OLD_OFFICE: &[u8] = b"\xd0\xcf\x11\xe0";

/// The hash of a packed file and of the fields that decide its unpacked bytes.
pub type Digest = [u8; 32];
pub type Zip<'a> = ZipArchive<Stoppable<'a>>;

pub struct Unpacked {
    pub digest: Digest,
    /// `None` if the text must show its format.
    pub format: Option<Format>,
    pub bytes: Bytes,
}

pub fn is_packed(beginning: &[u8]) -> bool {
    beginning.starts_with(GZIP) || beginning.starts_with(ZIP)
}

/// Checks that a file which is not packed can have the format that its name or the field `format` says.
pub fn text_format(format: Option<Format>, beginning: &[u8]) -> Result<Option<Format>, Fault> {
    let message = if beginning.starts_with(OLD_OFFICE) {
        "the file is an old .xls or has a password: save it as .xlsx without a password"
    } else if is_packed(beginning) {
        "the file is packed twice"
    } else if format == Some(Format::Xlsx) {
        "the file is no Excel workbook: if it is a text, set `format` to csv or jsonl"
    } else {
        return Ok(format);
    };
    Err(faults::unknown_format(message))
}

pub fn unpack(
    mut bytes: Vec<u8>,
    mut name: String,
    fields: &Fields,
    stop: &Stop,
) -> Result<Unpacked, Fault> {
    let choice = serde_json::json!([fields.format, fields.sheet]).to_string();
    let mut digest: Digest = Sha256::new_with_prefix(choice)
        .chain_update(&bytes)
        .finalize()
        .into();
    if bytes.starts_with(GZIP) {
        bytes = read_all(MultiGzDecoder::new(Stoppable::new(&bytes, stop)))?;
    } else if let Some(only) = only_file(&mut open_zip(&bytes, stop)?)? {
        (name, bytes) = only;
    }
    let mut format = fields.format.or(Format::of_name(&name));
    let zip = bytes
        .starts_with(ZIP)
        .then(|| open_zip(&bytes, stop))
        .transpose()?;
    if let Some(zip) = zip.filter(is_workbook) {
        if format.is_some_and(|format| format != Format::Xlsx) {
            return Err(faults::unknown_format(
                "the file is an Excel workbook: set `format: xlsx`",
            ));
        }
        format = Some(Format::Xlsx);
        let (rows, has_amounts) = sheet::rows(zip, fields.sheet.as_deref(), stop)?;
        bytes = rows;
        // An older release has dates for some or all of these amounts, so its offsets differ. Neither may continue a
        // page of the other.
        if has_amounts {
            digest = Sha256::new_with_prefix(digest)
                .chain_update(&bytes)
                .finalize()
                .into();
        }
    } else {
        text_format(format, &bytes)?;
    }
    bytes.shrink_to_fit();
    Ok(Unpacked {
        digest,
        format,
        bytes: bytes.into(),
    })
}

/// `subject` begins the sentence, such as "the file has".
pub fn too_large(subject: &str) -> Fault {
    let megabytes = TABLE_UNPACKED_BYTES_MAX / 1_000_000;
    faults::too_large(format!(
        "{subject} more than {megabytes} MB: use a plain CSV file, which may have any size"
    ))
}

/// Opens a zip with bounded memory. calamine opens the same bytes with the same crate, so the bounds hold there too.
fn open_zip<'a>(bytes: &'a [u8], stop: &'a Stop) -> Result<Zip<'a>, Fault> {
    // Opening the file allocates for each entry, so the entries are counted before.
    if memchr::memmem::find_iter(bytes, ZIP_ENTRY).count() > TABLE_ZIP_ENTRIES_MAX
        || announces_too_many_entries(bytes)
    {
        return Err(faults::too_large(format!(
            "the file has more than {TABLE_ZIP_ENTRIES_MAX} entries"
        )));
    }
    // The crate keeps about 12 bytes for each byte of extra fields, and may try several directories. A limit on its
    // reads covers all of them, without a second parser that could find another directory.
    let file = Stoppable::new(bytes, stop);
    let bytes_left = file.bytes_left.clone();
    bytes_left.set(Some(TABLE_ZIP_DIRECTORY_BYTES_MAX as u64));
    let zip = ZipArchive::new(file);
    // The crate ignores some failed reads, so its result does not show whether it has reached the limit.
    if bytes_left.replace(Some(u64::MAX)).is_none() {
        let megabytes = TABLE_ZIP_DIRECTORY_BYTES_MAX / 1_000_000;
        return Err(faults::too_large(format!(
            "the directory of the zip has more than {megabytes} MB"
        )));
    }
    zip.map_err(damaged)
}

/// Checks all end records of zip64, because the crate reserves memory for their entries before it reads any.
///
/// An ordinary end record can announce only 65,535 entries.
fn announces_too_many_entries(bytes: &[u8]) -> bool {
    let entries = |start: usize| {
        let record = &bytes[start..];
        let number = |offset: usize| {
            let field = record.get(offset..)?.first_chunk::<8>()?;
            Some(u64::from_le_bytes(*field))
        };
        // Packed data can contain the signature by chance. The crate accepts a record only if a locator follows it.
        let size = usize::try_from(number(4)?).ok()?;
        let rest = record.get(size.checked_add(12)?..)?;
        number(32).filter(|_| rest.starts_with(ZIP64_LOCATOR))
    };
    // The crate also keeps a sorted list of the signatures, so their number is limited too.
    memchr::memmem::find_iter(bytes, ZIP64_END)
        .enumerate()
        .any(|(index, start)| {
            index >= TABLE_ZIP_ENTRIES_MAX
                || entries(start).is_some_and(|count| count > TABLE_ZIP_ENTRIES_MAX as u64)
        })
}

fn is_workbook(zip: &Zip) -> bool {
    zip.file_names_raw()
        .any(|name| name.eq_ignore_ascii_case(b"[Content_Types].xml"))
}

/// Returns the name and the content of the only file in a zip, or `None` for a workbook.
fn only_file(zip: &mut Zip) -> Result<Option<(String, Vec<u8>)>, Fault> {
    if is_workbook(zip) {
        return Ok(None);
    }
    let names = zip
        .file_names_raw()
        .map(|name| String::from_utf8_lossy(name).into_owned());
    // macOS adds entries of its own to each zip.
    let is_file = |name: &str| {
        !name.ends_with('/') && !name.ends_with(".DS_Store") && !name.starts_with("__MACOSX/")
    };
    let files: Vec<_> = names
        .enumerate()
        .filter(|(_, name)| is_file(name))
        .collect();
    match files.as_slice() {
        _ if zip.has_duplicate_names() => Err(damaged("two entries have the same name")),
        [(index, name)] => Ok(Some((
            name.clone(),
            read_all(zip.by_index(*index).map_err(damaged)?)?,
        ))),
        _ => {
            let names = faults::listed(files.iter().map(|(_, name)| name));
            Err(faults::unknown_format(format!(
                "a zip must contain one file, but this has {}: {names}",
                files.len()
            )))
        }
    }
}

fn read_all(reader: impl Read) -> Result<Vec<u8>, Fault> {
    let mut bytes = Vec::new();
    reader
        .take(TABLE_UNPACKED_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(damaged)?;
    if bytes.len() > TABLE_UNPACKED_BYTES_MAX {
        return Err(too_large("the unpacked file has"));
    }
    Ok(bytes)
}

/// Bytes that fail to be read once the caller has gone. This ends the loops inside of libraries.
pub struct Stoppable<'a> {
    bytes: Cursor<&'a [u8]>,
    stop: &'a Stop,
    /// The bytes that reads may still request. `None` after a read has requested more: all further reads fail.
    bytes_left: Rc<Cell<Option<u64>>>,
    /// The offset at which the last read has ended.
    pub read_until: Rc<Cell<u64>>,
}

impl<'a> Stoppable<'a> {
    fn new(bytes: &'a [u8], stop: &'a Stop) -> Self {
        Self {
            bytes: Cursor::new(bytes),
            stop,
            bytes_left: Rc::new(Cell::new(Some(u64::MAX))),
            read_until: Rc::default(),
        }
    }
}

impl Read for Stoppable<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stop.check().map_err(|_| io::ErrorKind::TimedOut)?;
        let left = self
            .bytes_left
            .get()
            .and_then(|left| left.checked_sub(buffer.len() as u64));
        self.bytes_left.set(left);
        if left.is_none() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let count = self.bytes.read(buffer)?;
        self.read_until.set(self.bytes.position());
        Ok(count)
    }
}

impl Seek for Stoppable<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.bytes.seek(to)
    }
}
