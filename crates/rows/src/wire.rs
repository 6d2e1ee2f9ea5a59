//! Encodes and decodes rows as protobuf, directly from and to our own types.
//!
//! `stored!` declares a struct with its field numbers and uses prost's encoding functions. It writes fields in order of
//! their numbers and omits default values, so equal rows have equal bytes. The journal's hash chain relies on that.
//! Readers skip unknown fields, so an older version can read the rows of a newer one. `docs/adr/0002-rows.md` explains
//! why this is not generated code.
//!
//! An execution of one step writes about thirty rows and records. To keep this fast, encoding a row allocates only the
//! row's own bytes.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::{Buf, Bytes};
use prost::encoding::{self, DecodeContext, WireType};
use thiserror::Error;
use tidemill_types::{ExecutionId, FlowId, TenantId, Timestamp};

/// Why bytes are not a valid row. The cause is always damage, never a mistake of the caller.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("stored {what} cannot be read: {reason}")]
pub struct RowError {
    /// Name of the expected type.
    pub what: &'static str,
    /// The decoding error.
    pub reason: String,
}

/// Types that can be a whole row.
pub trait Stored: Sized {
    /// Encodes the row.
    fn to_bytes(&self) -> Bytes;

    /// Decodes a row. Its byte fields share memory with `bytes`.
    ///
    /// # Errors
    /// [`RowError`] if the bytes are damaged.
    fn from_bytes(bytes: Bytes) -> Result<Self, RowError>;
}

/// Types that can be a field of a row.
pub trait Field: Default {
    /// Writes the field unless it has its default value.
    fn put(&self, tag: u32, out: &mut Vec<u8>);

    /// Reads one occurrence of the field.
    ///
    /// # Errors
    /// prost's error if the bytes do not match the type.
    fn merge(&mut self, wire: WireType, bytes: &mut Bytes) -> Result<(), prost::DecodeError>;
}

/// Fields that can also be written with their default value, so that they can be optional or repeated.
pub trait Element: Field {
    /// Writes the field even when it has its default value.
    fn put_always(&self, tag: u32, out: &mut Vec<u8>);
}

/// Implements a field with one of prost's codecs.
macro_rules! scalar {
    ($type:ty, $codec:ident, |$value:ident, $tag:ident, $out:ident| $put:expr) => {
        impl Field for $type {
            #[inline]
            fn put(&self, tag: u32, out: &mut Vec<u8>) {
                if *self != <$type>::default() {
                    self.put_always(tag, out);
                }
            }

            fn merge(
                &mut self,
                wire: WireType,
                bytes: &mut Bytes,
            ) -> Result<(), prost::DecodeError> {
                encoding::$codec::merge(wire, self, bytes, DecodeContext::default())
            }
        }

        impl Element for $type {
            #[inline]
            fn put_always(&self, $tag: u32, $out: &mut Vec<u8>) {
                let $value = self;
                $put;
            }
        }
    };
}

scalar!(bool, bool, |value, tag, out| encoding::bool::encode(
    tag, value, out
));
scalar!(u32, uint32, |value, tag, out| put_number(
    tag,
    u64::from(*value),
    out
));
scalar!(u64, uint64, |value, tag, out| put_number(tag, *value, out));
scalar!(i64, int64, |value, tag, out| put_number(
    tag,
    *value as u64,
    out
));
scalar!(String, string, |value, tag, out| put_slice(
    tag,
    value.as_bytes(),
    out
));
scalar!(Bytes, bytes, |value, tag, out| put_slice(tag, value, out));

/// Implements a field that is stored as the number in it.
macro_rules! number {
    ($type:ident) => {
        impl Field for $type {
            #[inline]
            fn put(&self, tag: u32, out: &mut Vec<u8>) {
                self.0.put(tag, out);
            }

            fn merge(
                &mut self,
                wire: WireType,
                bytes: &mut Bytes,
            ) -> Result<(), prost::DecodeError> {
                self.0.merge(wire, bytes)
            }
        }

        impl Element for $type {
            #[inline]
            fn put_always(&self, tag: u32, out: &mut Vec<u8>) {
                self.0.put_always(tag, out);
            }
        }
    };
}

number!(Timestamp);
number!(TenantId);

impl Field for Arc<str> {
    #[inline]
    fn put(&self, tag: u32, out: &mut Vec<u8>) {
        if !self.is_empty() {
            self.put_always(tag, out);
        }
    }

    fn merge(&mut self, wire: WireType, bytes: &mut Bytes) -> Result<(), prost::DecodeError> {
        let mut text = String::new();
        text.merge(wire, bytes)?;
        *self = Self::from(text);
        Ok(())
    }
}

impl Element for Arc<str> {
    fn put_always(&self, tag: u32, out: &mut Vec<u8>) {
        put_slice(tag, self.as_bytes(), out);
    }
}

/// Creates a prost error by decoding invalid bytes, because prost has no public constructor for its errors.
pub(crate) fn invalid() -> prost::DecodeError {
    // prost rejects a varint with eleven bytes.
    encoding::decode_varint(&mut [0xff_u8; 11].as_slice())
        .err()
        .unwrap_or_else(|| unreachable!("eleven continuation bytes are no varint"))
}

/// Implements a field with a fixed number of bytes. All zeros is the default value.
macro_rules! fixed {
    ($type:ident) => {
        impl Field for $type {
            #[inline]
            fn put(&self, tag: u32, out: &mut Vec<u8>) {
                if *self != Self::default() {
                    self.put_always(tag, out);
                }
            }

            fn merge(
                &mut self,
                wire: WireType,
                bytes: &mut Bytes,
            ) -> Result<(), prost::DecodeError> {
                encoding::check_wire_type(WireType::LengthDelimited, wire)?;
                let len = encoding::decode_varint(bytes)?;
                if len != self.0.len() as u64 || bytes.remaining() < self.0.len() {
                    return Err(invalid());
                }
                bytes.copy_to_slice(&mut self.0);
                Ok(())
            }
        }

        impl Element for $type {
            #[inline]
            fn put_always(&self, tag: u32, out: &mut Vec<u8>) {
                put_slice(tag, &self.0, out);
            }
        }
    };
}

fixed!(FlowId);
fixed!(ExecutionId);

/// A SHA-256 hash. All zeros is the default value.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hash(pub [u8; 32]);

impl Hash {
    /// Returns the SHA-256 of the bytes. On processors without instructions for SHA-256, this takes 40 % less time than
    /// the crate `sha2`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let mut hash = Self::default();
        hash.0.copy_from_slice(digest(&SHA256, bytes).as_ref());
        hash
    }
}

impl std::fmt::Debug for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

impl std::fmt::Display for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

fixed!(Hash);

/// Random bytes. All zeros is the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Salt(pub [u8; 16]);

fixed!(Salt);

impl<T: Element> Field for Option<T> {
    #[inline]
    fn put(&self, tag: u32, out: &mut Vec<u8>) {
        if let Some(value) = self {
            value.put_always(tag, out);
        }
    }

    fn merge(&mut self, wire: WireType, bytes: &mut Bytes) -> Result<(), prost::DecodeError> {
        self.get_or_insert_default().merge(wire, bytes)
    }
}

/// For large parts that few rows have.
impl<T: Field> Field for Box<T> {
    fn put(&self, tag: u32, out: &mut Vec<u8>) {
        T::put(self, tag, out);
    }

    fn merge(&mut self, wire: WireType, bytes: &mut Bytes) -> Result<(), prost::DecodeError> {
        T::merge(self, wire, bytes)
    }
}

impl<T: Element> Element for Box<T> {
    fn put_always(&self, tag: u32, out: &mut Vec<u8>) {
        T::put_always(self, tag, out);
    }
}

impl<T: Element> Field for Vec<T> {
    fn put(&self, tag: u32, out: &mut Vec<u8>) {
        for value in self {
            value.put_always(tag, out);
        }
    }

    fn merge(&mut self, wire: WireType, bytes: &mut Bytes) -> Result<(), prost::DecodeError> {
        let mut value = T::default();
        value.merge(wire, bytes)?;
        self.push(value);
        Ok(())
    }
}

impl<T: Element> Field for BTreeMap<String, T> {
    fn put(&self, tag: u32, out: &mut Vec<u8>) {
        for (key, value) in self {
            put_nested(tag, out, |out| {
                key.put(1, out);
                value.put(2, out);
            });
        }
    }

    fn merge(&mut self, wire: WireType, bytes: &mut Bytes) -> Result<(), prost::DecodeError> {
        let mut entry = Bytes::new();
        entry.merge(wire, bytes)?;
        let (mut key, mut value) = (String::new(), T::default());
        while entry.has_remaining() {
            let (tag, wire) = encoding::decode_key(&mut entry)?;
            match tag {
                1 => key.merge(wire, &mut entry)?,
                2 => value.merge(wire, &mut entry)?,
                _ => skip(wire, tag, &mut entry)?,
            }
        }
        self.insert(key, value);
        Ok(())
    }
}

/// Skips a field that this version does not know.
pub(crate) fn skip(wire: WireType, tag: u32, bytes: &mut Bytes) -> Result<(), prost::DecodeError> {
    encoding::skip_field(wire, tag, bytes, DecodeContext::default())
}

#[inline]
pub(crate) fn put_varint(value: u64, out: &mut Vec<u8>) {
    if value < 0x80 {
        out.push(value as u8);
    } else {
        put_long_varint(value, out);
    }
}

/// Collects the bytes first, because each `push` checks the capacity and stores the length. A time has eight bytes.
fn put_long_varint(mut value: u64, out: &mut Vec<u8>) {
    let mut bytes = [0; 10];
    let mut len = out.len();
    for byte in &mut bytes {
        len += 1;
        if value < 0x80 {
            *byte = value as u8;
            break;
        }
        *byte = value as u8 | 0x80;
        value >>= 7;
    }
    // A fixed length needs no call of `memcpy`.
    out.extend_from_slice(&bytes);
    out.truncate(len);
}

#[inline]
fn put_key(tag: u32, wire: WireType, out: &mut Vec<u8>) {
    put_varint(u64::from(tag << 3 | wire as u32), out);
}

/// Writes a field with a number as a varint.
#[inline]
fn put_number(tag: u32, number: u64, out: &mut Vec<u8>) {
    put_key(tag, WireType::Varint, out);
    put_varint(number, out);
}

/// Writes a field with bytes.
#[inline]
pub(crate) fn put_slice(tag: u32, slice: &[u8], out: &mut Vec<u8>) {
    put_key(tag, WireType::LengthDelimited, out);
    put_varint(slice.len() as u64, out);
    out.extend_from_slice(slice);
}

/// Writes a nested message as a field, without an intermediate buffer. Returns the position of the message in `out`.
pub(crate) fn put_nested(
    tag: u32,
    out: &mut Vec<u8>,
    put: impl FnOnce(&mut Vec<u8>),
) -> std::ops::Range<usize> {
    put_key(tag, WireType::LengthDelimited, out);
    let at = out.len();
    // One byte is enough for the length of most messages.
    out.push(0);
    put(out);
    let len = out.len() - at - 1;
    match u8::try_from(len) {
        Ok(short @ ..0x80) => out[at] = short,
        _ if len < 1 << 14 => {
            out[at] = len as u8 | 0x80;
            out.insert(at + 1, (len >> 7) as u8);
        }
        _ => {
            let mut long = Vec::new();
            put_varint(len as u64, &mut long);
            out.splice(at..=at, long);
        }
    }
    out.len() - len..out.len()
}

thread_local! {
    /// Buffer for rows whose size is not known yet.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A buffer that has grown beyond this size is freed after use.
const SCRATCH_BYTES_MAX: usize = 64 * 1024;

/// Returns the bytes that `put` writes, in an allocation of exactly their size.
pub(crate) fn written(put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    // The buffer is taken out during the call, because `put` may encode other rows.
    let mut out = SCRATCH.take();
    out.clear();
    put(&mut out);
    let bytes = Bytes::copy_from_slice(&out);
    if out.capacity() <= SCRATCH_BYTES_MAX {
        SCRATCH.set(out);
    }
    bytes
}

/// The fields of a stored struct, without its length.
pub(crate) trait Fields {
    fn put_fields(&self, out: &mut Vec<u8>);

    fn merge_fields(&mut self, bytes: &mut Bytes) -> Result<(), prost::DecodeError>;
}

/// Declares a stored struct with lines of `name: Type = field number`. Field numbers never change.
macro_rules! stored {
    ($(#[$doc:meta])* pub struct $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty = $tag:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name { $($(#[$field_doc])* pub $field: $type,)* }

        $crate::wire::stored_fields! { $name { $($field = $tag,)* } }
    };
}

/// Lets a struct be stored that has been declared elsewhere. Field numbers never change.
macro_rules! stored_fields {
    ($name:ident { $($field:ident = $tag:literal,)* }) => {
        impl $crate::wire::Fields for $name {
            fn put_fields(&self, out: &mut Vec<u8>) {
                $($crate::wire::Field::put(&self.$field, $tag, out);)*
            }

            fn merge_fields(&mut self, bytes: &mut bytes::Bytes) -> Result<(), prost::DecodeError> {
                while bytes::Buf::has_remaining(bytes) {
                    let (tag, wire) = prost::encoding::decode_key(bytes)?;
                    match tag {
                        $($tag => $crate::wire::Field::merge(&mut self.$field, wire, bytes)?,)*
                        _ => $crate::wire::skip(wire, tag, bytes)?,
                    }
                }
                Ok(())
            }
        }

        impl $crate::wire::Stored for $name {
            fn to_bytes(&self) -> bytes::Bytes {
                $crate::wire::written(|out| $crate::wire::Fields::put_fields(self, out))
            }

            fn from_bytes(mut bytes: bytes::Bytes) -> Result<Self, $crate::wire::RowError> {
                let mut row = Self::default();
                $crate::wire::Fields::merge_fields(&mut row, &mut bytes).map_err(|e| {
                    $crate::wire::RowError {
                        what: stringify!($name),
                        reason: e.to_string(),
                    }
                })?;
                Ok(row)
            }
        }

        impl $crate::wire::Field for $name {
            fn put(&self, tag: u32, out: &mut Vec<u8>) {
                $crate::wire::Element::put_always(self, tag, out);
            }

            fn merge(
                &mut self,
                wire: prost::encoding::WireType,
                bytes: &mut bytes::Bytes,
            ) -> Result<(), prost::DecodeError> {
                let mut nested = bytes::Bytes::new();
                $crate::wire::Field::merge(&mut nested, wire, bytes)?;
                $crate::wire::Fields::merge_fields(self, &mut nested)
            }
        }

        impl $crate::wire::Element for $name {
            fn put_always(&self, tag: u32, out: &mut Vec<u8>) {
                $crate::wire::put_nested(tag, out, |out| $crate::wire::Fields::put_fields(self, out));
            }
        }
    };
}

/// Declares a stored enum with numbers that never change. The first variant is the default.
macro_rules! stored_enum {
    ($(#[$doc:meta])* pub enum $name:ident { $first:ident = $first_number:literal $text0:literal, $($variant:ident = $number:literal $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u32)]
        pub enum $name {
            #[doc = $text0]
            #[default]
            $first = $first_number,
            $(#[doc = $text] $variant = $number,)*
        }

        impl $name {
            /// The name in the journal, in APIs and in lists.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { Self::$first => $text0, $(Self::$variant => $text,)* }
            }

            /// Returns the value with this number.
            #[must_use]
            pub const fn from_number(number: u32) -> Option<Self> {
                match number {
                    $first_number => Some(Self::$first),
                    $($number => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl $crate::wire::Field for $name {
            fn put(&self, tag: u32, out: &mut Vec<u8>) {
                $crate::wire::Field::put(&(*self as u32), tag, out);
            }

            fn merge(
                &mut self,
                wire: prost::encoding::WireType,
                bytes: &mut bytes::Bytes,
            ) -> Result<(), prost::DecodeError> {
                let mut number = 0_u32;
                $crate::wire::Field::merge(&mut number, wire, bytes)?;
                *self = Self::from_number(number).ok_or_else($crate::wire::invalid)?;
                Ok(())
            }
        }
    };
}

pub(crate) use {stored, stored_enum, stored_fields};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_all_lengths_equal_those_of_prost() {
        let borders = (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits]);
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for value in borders.chain([u64::MAX]) {
            put_varint(value, &mut ours);
            encoding::encode_varint(value, &mut theirs);
            assert_eq!(ours, theirs, "{value}");
        }
    }
}
