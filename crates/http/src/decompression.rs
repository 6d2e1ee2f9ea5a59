//! Decompresses the bodies of answers.
//!
//! The HTTP library could do this too, but it would drop a body that is not compressed as its headers say. The request
//! has taken effect by then, so its answer must not be lost.

use std::io::{self, Read as _};

use bytes::Bytes;
use flate2::bufread::{DeflateDecoder, GzDecoder, ZlibDecoder};
use http::{
    HeaderMap,
    header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE},
};
use tidemill_types::limits::WEBHOOK_GZIP_PARTS_MAX;

/// Bodies up to this size are decompressed at once. Larger ones use another thread, so that nobody else waits.
const SMALL_BYTES: usize = 4 * 1024;
/// The first bytes of each part of gzip (RFC 1952).
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];

/// The result of decompressing a body.
pub(crate) enum Decompressed {
    /// The body without its compression.
    Whole(Bytes),
    /// The body is not compressed, or not in the way that its headers say.
    Unchanged(Bytes),
    /// The body begins as a compressed one, but it is cut or damaged.
    Broken,
    /// The decompressed body exceeds the limit.
    TooLarge,
}

/// Decompresses a body if its headers ask for it, and removes these headers then.
pub(crate) async fn decompressed(
    headers: &mut HeaderMap,
    body: Bytes,
    bytes_max: usize,
) -> Decompressed {
    let coding = headers.get(CONTENT_ENCODING);
    let coding = coding.and_then(|coding| Coding::named(coding.as_bytes(), &body));
    let Some(coding) = coding.filter(|_| !body.is_empty()) else {
        return Decompressed::Unchanged(body);
    };
    let compressed = body.clone();
    let decompress = move || coding.decompress(&compressed, bytes_max);
    let result = if body.len() <= SMALL_BYTES {
        decompress()
    } else {
        let result = tokio::task::spawn_blocking(decompress).await;
        result.unwrap_or_else(|error| Err(io::Error::other(error)))
    };
    match result {
        Ok(bytes) if bytes.len() > bytes_max => Decompressed::TooLarge,
        Ok(bytes) => {
            headers.remove(CONTENT_ENCODING);
            headers.remove(CONTENT_LENGTH);
            Decompressed::Whole(bytes.into())
        }
        // A range of a compressed file is incomplete on purpose.
        Err(error) if coding.has_begun(&body, &error) && !headers.contains_key(CONTENT_RANGE) => {
            Decompressed::Broken
        }
        Err(_) => Decompressed::Unchanged(body),
    }
}

#[derive(Clone, Copy)]
enum Coding {
    Gzip,
    Zlib,
    /// `deflate` without the header that the HTTP standard requires.
    Deflate,
}

impl Coding {
    fn named(name: &[u8], body: &[u8]) -> Option<Self> {
        let name = name.trim_ascii();
        let is_named = |known: &[u8]| name.eq_ignore_ascii_case(known);
        let is_zlib = body.len() > 1
            && body[0] & 0x0f == 8
            && u16::from_be_bytes([body[0], body[1]]).is_multiple_of(31);
        if is_named(b"gzip") || is_named(b"x-gzip") {
            Some(Self::Gzip)
        } else if is_named(b"deflate") {
            Some(if is_zlib { Self::Zlib } else { Self::Deflate })
        } else {
            None
        }
    }

    /// Returns whether a body that cannot be decompressed was meant to be compressed.
    fn has_begun(self, body: &[u8], error: &io::Error) -> bool {
        // The header of zlib has only two bytes, and a text can begin with them.
        let is_binary = || str::from_utf8(body).is_err();
        match self {
            Self::Gzip => body.starts_with(GZIP_MAGIC),
            Self::Zlib => is_binary(),
            Self::Deflate => error.kind() == io::ErrorKind::UnexpectedEof && is_binary(),
        }
    }

    /// Returns the decompressed bytes. Stops after the limit: a few bytes may expand to gigabytes.
    fn decompress(self, body: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
        // One byte more shows that the body is too large.
        let most = u64::try_from(bytes_max).unwrap_or(u64::MAX);
        let most = most.saturating_add(1);
        let mut bytes = Vec::new();
        match self {
            Self::Zlib => ZlibDecoder::new(body).take(most).read_to_end(&mut bytes)?,
            Self::Deflate => {
                let mut decoder = DeflateDecoder::new(body);
                decoder.by_ref().take(most).read_to_end(&mut bytes)?;
                // The beginning of a text can look like a short compressed one.
                if bytes.len() <= bytes_max && !decoder.get_ref().is_empty() {
                    return Err(io::Error::other("it ends before the body does"));
                }
                bytes.len()
            }
            Self::Gzip => {
                let mut rest = body;
                for _ in 0..WEBHOOK_GZIP_PARTS_MAX {
                    let mut part = GzDecoder::new(rest);
                    let room = most - bytes.len() as u64;
                    part.by_ref().take(room).read_to_end(&mut bytes)?;
                    rest = part.into_inner();
                    if rest.trim_ascii().is_empty() || bytes.len() > bytes_max {
                        return Ok(bytes);
                    }
                }
                return Err(io::Error::other("it has too many parts"));
            }
        };
        Ok(bytes)
    }
}
