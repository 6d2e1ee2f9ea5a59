//! Receives the body of an HTTP request.

use axum::body::{Body, Bytes};
use futures::StreamExt as _;

/// Returns the whole body, or `None` if it is incomplete or has more than `bytes_max` bytes.
///
/// It copies each part at once. `axum::body::to_bytes` keeps the parts, and a part of one byte keeps a whole read buffer.
pub(crate) async fn whole(body: Body, bytes_max: usize) -> Option<Bytes> {
    let (mut parts, mut received) = (body.into_data_stream(), Vec::new());
    while let Some(part) = parts.next().await {
        let part = part.ok()?;
        if received.len() + part.len() > bytes_max {
            return None;
        }
        received.extend_from_slice(&part);
    }
    Some(received.into())
}

#[cfg(test)]
mod tests {
    use futures::{poll, stream};

    use super::*;

    #[tokio::test]
    async fn small_parts_do_not_keep_their_buffers() {
        let buffer = Bytes::from(vec![b'a'; 4_096]);
        let parts = [buffer.slice(..1), buffer.slice(1..2)].map(Ok::<_, axum::Error>);
        let body = Body::from_stream(stream::iter(parts).chain(stream::pending()));
        let mut receiving = Box::pin(whole(body, 100));
        assert!(poll!(&mut receiving).is_pending());
        assert!(buffer.is_unique());
    }

    #[tokio::test]
    async fn body_over_the_limit_is_rejected() {
        assert_eq!(whole(Body::from("abc"), 3).await, Some("abc".into()));
        assert_eq!(whole(Body::from("abc"), 2).await, None);
    }
}
