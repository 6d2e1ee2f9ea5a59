//! Counts the answers to forwarded calls until they have left this node. A leader can read rows much faster than it can send them.

use std::sync::Arc;

use axum::http::Response;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use tidemill_leader::turns::Party;
use tidemill_shares::Share;
use tonic::body::Body;

/// Maximum total size of these answers.
pub(super) const BYTES_MAX: usize = 256 * 1024 * 1024;

struct Counted {
    bytes: Bytes,
    _share: Arc<Share<Party>>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Ties the share in the extensions of a response to its bytes. They wait in the connection even after the body has ended.
pub(super) fn keep_share(mut response: Response<Body>) -> Response<Body> {
    let Some(share) = response.extensions_mut().remove::<Arc<Share<Party>>>() else {
        return response;
    };
    let count = move |bytes| {
        Bytes::from_owner(Counted {
            bytes,
            _share: Arc::clone(&share),
        })
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&count))))
}

#[cfg(test)]
mod tests {
    use tidemill_leader::turns::{party, places};
    use tidemill_types::Scope;

    use super::*;

    #[tokio::test]
    async fn forwarded_answer_counts_until_its_bytes_are_sent() {
        let memory = places(1);
        let take = || memory.try_take(party(&Scope::open()));
        let mut response = Response::new(Body::new("answer".to_owned()));
        response
            .extensions_mut()
            .insert(Arc::new(take().expect("free")));
        let frame = keep_share(response).into_body().frame().await;
        assert!(take().is_none());
        drop(frame);
        assert!(take().is_some());
    }
}
