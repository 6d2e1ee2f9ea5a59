//! Decodes requests, unless they have too many items. An empty item has two bytes on the wire and hundreds in memory, so
//! the size of a request does not limit its memory.

use std::any::Any;

use bytes::{Buf as _, Bytes};
use prost::{
    Message, Name,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use prost_reflect::{Kind, MessageDescriptor};
use tidemill_types::limits::GRPC_REQUEST_ITEMS_MAX;
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::json::descriptor;

/// prost rejects deeper messages.
const DEPTH_MAX: usize = 100;
/// A message may keep this many bytes in memory, besides twice its own size.
const PADDING_BYTES_MAX: usize = 4 * 1024;

/// A message of any type. With it, the code of tonic is compiled once, instead of once for each method.
pub(crate) struct AnyMessage(Box<dyn Any + Send + Sync>);

impl AnyMessage {
    pub(crate) fn new<M: Message + 'static>(message: M) -> Self {
        Self(Box::new(message))
    }

    pub(crate) fn into_inner<M: 'static>(self) -> M {
        *self
            .0
            .downcast()
            .expect("a call and its codec have the same method")
    }
}

/// Encodes and decodes the messages of one method.
#[derive(Clone, Copy)]
pub(crate) struct MethodCodec {
    encode: fn(AnyMessage, &mut EncodeBuf<'_>),
    decode: fn(Bytes) -> Result<AnyMessage, Status>,
}

impl MethodCodec {
    /// Decodes requests within the limits, and encodes answers.
    pub(crate) fn of_server<R: Name + Default + 'static, A: Message + 'static>() -> Self {
        Self {
            encode: write::<A>,
            decode: |bytes| decode::<R>(bytes).map(AnyMessage::new),
        }
    }

    /// Encodes requests, and decodes answers.
    pub(crate) fn of_client<R: Message + 'static, A: Message + Default + 'static>() -> Self {
        Self {
            encode: write::<R>,
            decode: |bytes| read::<A>(bytes).map(AnyMessage::new),
        }
    }
}

impl Codec for MethodCodec {
    type Encode = AnyMessage;
    type Decode = AnyMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for MethodCodec {
    type Item = AnyMessage;
    type Error = Status;

    fn encode(&mut self, message: AnyMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (self.encode)(message, buffer);
        Ok(())
    }
}

impl Decoder for MethodCodec {
    type Item = AnyMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<AnyMessage>, Status> {
        (self.decode)(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}

fn write<M: Message + 'static>(message: AnyMessage, buffer: &mut EncodeBuf<'_>) {
    message
        .into_inner::<M>()
        .encode(buffer)
        .expect("the buffer grows");
}

fn read<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    // The specification of gRPC demands this code.
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Decodes a message, unless it has too many items.
pub(crate) fn decode<R: Name + Default>(bytes: Bytes) -> Result<R, Status> {
    check::<R>(&bytes)?;
    let padded = bytes.len().saturating_sub(PADDING_BYTES_MAX);
    let message: R = read(bytes)?;
    // Its fields are slices of `bytes`, so they keep unknown and overwritten fields in memory. Queues do not count those.
    if padded > 0 && padded > 2 * message.encoded_len() {
        return read(message.encode_to_vec().into());
    }
    Ok(message)
}

fn check<R: Name>(bytes: &[u8]) -> Result<(), Status> {
    if bytes.len() <= 2 * GRPC_REQUEST_ITEMS_MAX {
        return Ok(());
    }
    let mut items = 0;
    // If the request is malformed, prost stops at the same place and says why.
    let _ = count(&descriptor::<R>(), bytes, DEPTH_MAX, &mut items);
    if items <= GRPC_REQUEST_ITEMS_MAX {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the lists and maps of a request may have {GRPC_REQUEST_ITEMS_MAX} items in all: send several smaller requests"
    )))
}

/// Adds the texts, bytes and messages in all lists and maps to `items`. Returns `None` if it has stopped early.
fn count(
    message: &MessageDescriptor,
    mut bytes: &[u8],
    depth: usize,
    items: &mut usize,
) -> Option<()> {
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let field = message.get_field(number);
        let Some(field) = field.filter(|_| wire_type == WireType::LengthDelimited) else {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default()).ok()?;
            continue;
        };
        let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
        let value;
        (value, bytes) = bytes.split_at_checked(length)?;
        *items += usize::from(field.is_list() || field.is_map());
        if *items > GRPC_REQUEST_ITEMS_MAX {
            return None;
        }
        if let Kind::Message(inner) = field.kind() {
            count(&inner, value, depth.checked_sub(1)?, items)?;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{
        ApplyResourceRequest, Message as FlowMessage, Resource, Role, StartExecutionRequest,
    };

    #[test]
    fn message_does_not_keep_its_padding_in_memory() {
        let message = FlowMessage {
            data: "1".into(),
            ..FlowMessage::default()
        };
        // An unknown field, and one that a later one replaces.
        for number in [999, 1] {
            let mut padded = Vec::new();
            prost::encoding::bytes::encode(number, &vec![b'x'; 100_000], &mut padded);
            padded.extend(message.encode_to_vec());
            let padded = Bytes::from(padded);
            let decoded = decode::<FlowMessage>(padded.clone()).expect("valid");
            assert!(padded.is_unique());
            assert_eq!(decoded, message);
        }
    }

    #[test]
    fn request_with_too_many_items_is_rejected_before_it_is_decoded() {
        let of_role = |items| {
            let role = Role {
                permissions: vec![String::new(); items],
                ..Role::default()
            };
            let resource = Resource {
                spec: Some(role.into()),
                ..Resource::default()
            };
            let request = ApplyResourceRequest {
                resource: Some(resource),
                ..ApplyResourceRequest::default()
            };
            check::<ApplyResourceRequest>(&request.encode_to_vec())
        };
        assert!(of_role(GRPC_REQUEST_ITEMS_MAX).is_ok());
        let error = of_role(GRPC_REQUEST_ITEMS_MAX + 1).expect_err("too many");
        assert_eq!(error.code(), tonic::Code::InvalidArgument);
        // Data that only looks like items does not count.
        let data = [0x0a, 0].repeat(2 * GRPC_REQUEST_ITEMS_MAX).into();
        let message = Some(FlowMessage {
            data,
            ..FlowMessage::default()
        });
        let request = StartExecutionRequest {
            message,
            ..StartExecutionRequest::default()
        };
        assert!(check::<StartExecutionRequest>(&request.encode_to_vec()).is_ok());
    }
}
