//! Ends an open stream when its caller loses the permission for it.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::{Context, Poll},
};

use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use tokio::{sync::oneshot, task::JoinError};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, body::Body};

/// Waits for the answer to a call, and ends it with the status of `revoked` as soon as there is one.
pub async fn until_revoked(
    call: impl Future<Output = Result<Response<Body>, Infallible>>,
    revoked: impl Future<Output = Status> + Send + 'static,
) -> Result<Response<Body>, Infallible> {
    // In a task of its own, because a stream is polled for each message, and the timers of `revoked` would be too.
    let (give, given) = oneshot::channel::<Weak<Mutex<Option<Body>>>>();
    let mut revoked = AbortOnDropHandle::new(tokio::spawn(async move {
        let (status, mut given) = (revoked.await, given);
        // Nobody polls the body of a client that does not read. So this task drops it, which ends the service.
        given.close();
        if let Some(body) = given.try_recv().ok().and_then(|body| body.upgrade()) {
            *lock(&body) = None;
        }
        status
    }));
    let answer = tokio::select! {
        answer = call => answer?,
        status = &mut revoked => return Ok(reason(status).into_http()),
    };
    Ok(answer.map(|body| {
        let body = Arc::new(Mutex::new(Some(body)));
        if give.send(Arc::downgrade(&body)).is_err() {
            *lock(&body) = None;
        }
        let revoked = Some(revoked);
        Body::new(RevocableBody { body, revoked })
    }))
}

/// `None` after the stream was revoked.
type SharedBody = Arc<Mutex<Option<Body>>>;

fn lock(body: &SharedBody) -> MutexGuard<'_, Option<Body>> {
    body.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns why a stream ends. If nobody watches its permission any more, it must end too.
fn reason(revoked: Result<Status, JoinError>) -> Status {
    revoked.unwrap_or_else(|_| Status::unavailable("the node stops"))
}

/// The body of a stream. When the stream is revoked, its service sees that the client is gone, and the client gets the
/// reason.
struct RevocableBody {
    body: SharedBody,
    /// `None` after the client has got the reason.
    revoked: Option<AbortOnDropHandle<Status>>,
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { body, revoked } = &mut *self;
        let Some(watcher) = revoked else {
            return Poll::Ready(None);
        };
        let Poll::Ready(status) = Pin::new(watcher).poll(context) else {
            return match &mut *lock(body) {
                Some(open) => Pin::new(open).poll_frame(context),
                // The watcher is about to end.
                None => Poll::Pending,
            };
        };
        let status = reason(status);
        (*lock(body), *revoked) = (None, None);
        let mut trailers = HeaderMap::new();
        let added = status.add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.revoked.is_none()
            || lock(&self.body)
                .as_ref()
                .is_some_and(HttpBody::is_end_stream)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, poll_fn, ready},
        time::Duration,
    };

    use tonic::Code;

    use super::*;

    /// A body that never ends. The receiver notices when it is dropped.
    struct Endless {
        _alive: oneshot::Sender<()>,
    }

    impl HttpBody for Endless {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
        }
    }

    #[tokio::test]
    async fn open_stream_ends_with_the_reason() {
        let (revoke, revoked) = oneshot::channel();
        let revoked = async { revoked.await.unwrap_or_else(|_| unreachable!("it is sent")) };
        let (_alive, dropped) = oneshot::channel();
        let call = ready(Ok(Response::new(Body::new(Endless { _alive }))));
        let Ok(answer) = until_revoked(call, revoked).await;
        let mut body = answer.into_body();
        let mut next = async || poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        assert!(next().await.expect("a frame").expect("no error").is_data());
        assert!(revoke.send(Status::permission_denied("no longer")).is_ok());
        // The service must end although the client reads nothing more.
        let dropped = tokio::time::timeout(Duration::from_secs(20), dropped).await;
        assert!(dropped.is_ok());
        let frame = next().await.expect("a frame").expect("no error");
        let trailers = frame.into_trailers().expect("trailers");
        let status = Status::from_header_map(&trailers).expect("a status");
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(next().await.is_none());
    }

    #[tokio::test]
    async fn call_without_an_answer_ends_too() {
        let revoked = ready(Status::unauthenticated("expired"));
        let Ok(answer) = until_revoked(pending(), revoked).await;
        let status = Status::from_header_map(answer.headers()).expect("a status");
        assert_eq!(status.code(), Code::Unauthenticated);
    }
}
