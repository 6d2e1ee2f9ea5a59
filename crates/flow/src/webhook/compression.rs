//! Decompresses bodies. A few compressed bytes may expand to gigabytes, so decompression stops at the size limit.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::bufread::{DeflateDecoder, GzDecoder, ZlibDecoder};
use tidemill_types::limits::WEBHOOK_GZIP_PARTS_MAX;

use super::{Headers, WebhookError};

/// Returns the body without its compression, and the headers that describe it then. Returns `None` if the body is not
/// compressed, or in a way that is not supported.
pub(super) fn decompressed(
    headers: &Headers,
    body: &Bytes,
    bytes_max: usize,
) -> Result<Option<(Headers, Bytes)>, WebhookError> {
    let coding = headers.get("content-encoding").unwrap_or_default();
    let coding = coding.trim().to_ascii_lowercase();
    // `Gzip` reads to the end by itself.
    let mut rest = if coding == "deflate" { &body[..] } else { &[] };
    let reader: Box<dyn Read + '_> = match coding.as_str() {
        "gzip" | "x-gzip" => Box::new(Gzip::new(body)),
        "deflate" if is_zlib(body) => Box::new(ZlibDecoder::new(&mut rest)),
        "deflate" => Box::new(DeflateDecoder::new(&mut rest)),
        _ => return Ok(None),
    };
    let mut bytes = Vec::new();
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX);
    // One byte more than allowed shows that the body is too large.
    let mut reader = reader.take(limit.saturating_add(1));
    if !body.is_empty() {
        let read = reader.read_to_end(&mut bytes);
        read.map_err(|error| WebhookError::Bad(format!("the body is not {coding}: {error}")))?;
    }
    if bytes.len() > bytes_max {
        return Err(WebhookError::TooLargeDecompressed { bytes_max });
    }
    drop(reader);
    if !rest.is_empty() {
        return Err(WebhookError::Bad(
            "the body is not deflate: it goes on after the end of its stream".into(),
        ));
    }
    bytes.shrink_to_fit();
    let headers = headers.without(&["content-encoding", "content-length"]);
    Ok(Some((headers, Bytes::from(bytes))))
}

/// Reads a gzip body. It may have several parts, each with a header of its own.
///
/// Each part costs time even if it is empty, and a small body has room for 200,000 of them. `MultiGzDecoder` would read
/// them all.
struct Gzip<'b> {
    part: GzDecoder<&'b [u8]>,
    /// Number of parts so far.
    parts: usize,
}

impl<'b> Gzip<'b> {
    fn new(body: &'b [u8]) -> Self {
        let part = GzDecoder::new(body);
        Self { part, parts: 1 }
    }
}

impl Read for Gzip<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.part.read(into)?;
            let rest = *self.part.get_ref();
            if count > 0 || into.is_empty() || rest.is_empty() {
                return Ok(count);
            }
            if self.parts == WEBHOOK_GZIP_PARTS_MAX {
                let reason = format!("it has more than {WEBHOOK_GZIP_PARTS_MAX} parts");
                return Err(io::Error::other(reason));
            }
            self.parts += 1;
            self.part = GzDecoder::new(rest);
        }
    }
}

/// Returns whether a `deflate` body has the header that the HTTP standard requires. Some senders omit it.
fn is_zlib(body: &[u8]) -> bool {
    let [first, second, ..] = body else {
        return false;
    };
    first & 0x0f == 8 && u16::from_be_bytes([*first, *second]).is_multiple_of(31)
}
