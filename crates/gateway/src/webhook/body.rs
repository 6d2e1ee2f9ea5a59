//! Reads the body of a request, with limits on size, time and memory.

use std::time::Duration;

use axum::body::Body as HttpBody;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use tokio::time::{Instant, timeout_at};

use super::{
    answer::ErrorAnswer,
    permits::{BodyMemory, Permits, Sender},
};

/// Maximum time between two parts of a body.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for the whole body. Without it, a caller could send one byte now and then forever.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// A body, and the memory that it reserves until it is dropped.
pub(super) struct Body {
    pub bytes: Bytes,
    memory: BodyMemory,
}

impl Body {
    /// Reads the body of a request of this sender. If its declared size exceeds the limit, rejects it without reading.
    pub async fn read(
        sender: Sender,
        body: HttpBody,
        bytes_max: usize,
        permits: &Permits,
    ) -> Result<Self, ErrorAnswer> {
        let declared = axum::body::HttpBody::size_hint(&body).lower();
        if declared > u64::try_from(bytes_max).unwrap_or(u64::MAX) {
            return Err(ErrorAnswer::too_large(bytes_max));
        }
        let mut memory = BodyMemory::new(sender);
        let mut bytes = BytesMut::new();
        let mut parts = body.into_data_stream();
        let end = Instant::now() + BODY_TIMEOUT;
        loop {
            let soon = Instant::now() + PART_TIMEOUT;
            let Ok(part) = timeout_at(end.min(soon), parts.next()).await else {
                return Err(ErrorAnswer::too_slow());
            };
            let Some(part) = part else { break };
            let part =
                part.map_err(|error| ErrorAnswer::bad(format!("the body is incomplete: {error}")))?;
            if bytes.len() + part.len() > bytes_max {
                return Err(ErrorAnswer::too_large(bytes_max));
            }
            permits.reserve_memory(&mut memory, bytes.len() + part.len())?;
            bytes.extend_from_slice(&part);
        }
        Ok(Self {
            bytes: bytes.freeze(),
            memory,
        })
    }

    /// Reserves more memory for the message, which is larger than the body if the body was compressed.
    pub fn reserve(&mut self, message_bytes: usize, permits: &Permits) -> Result<(), ErrorAnswer> {
        permits.reserve_memory(&mut self.memory, message_bytes)
    }
}
