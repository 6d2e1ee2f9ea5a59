//! Routes that are set after their port has opened. The peer port opens before the node knows its partitions, because
//! other nodes may be waiting for it.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker},
};

use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    extract::Request,
    response::IntoResponse as _,
};
use http_body::Frame;
use tidemill_leader::actor::AskError;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, codegen::Service as _, service::Routes};

/// Returns the error for clients that call before the routes are set. Its code tells it from the error of a proxy.
pub fn starting() -> Status {
    // A node can stay in this state for any time, for example without its data or the other nodes.
    let why = "the node is starting, or waits for its cluster: `/ready` and its log say what it waits for";
    AskError::Unavailable(why.to_owned()).into()
}

/// Routes that are set once. All clones share them.
#[derive(Clone, Default)]
pub struct LateRoutes(Arc<OnceLock<Router>>);

impl LateRoutes {
    /// Sets the routes for all later requests.
    pub fn set(&self, routes: Routes) {
        // Cannot fail: a node sets its routes only once.
        let _ = self.0.set(routes.prepare().into_axum_router());
    }

    /// Returns a router that answers `UNAVAILABLE` until the routes are set.
    ///
    /// Requests run on `runtime`, not on the runtime of the port. The port runs on Raft's thread, and a call that reads
    /// 10,000 rows there would delay the heartbeats of all partitions. Switching threads twice costs about 10 µs. Only
    /// the sockets and the small messages of long streams stay on Raft's thread.
    pub fn router(&self, runtime: Handle) -> Router {
        let late = self.clone();
        Router::new().fallback(move |request: Request| {
            let (late, runtime) = (late.clone(), runtime.clone());
            async move {
                let Some(router) = late.0.get() else {
                    // An error code would make the forwarding node give up, instead of waiting for the next leader.
                    return Status::unavailable("the node is starting; nothing has happened")
                        .into_http::<Body>()
                        .into_response();
                };
                let mut router = router.clone();
                let serve = async move {
                    // Routers are always ready.
                    match router.call(request).await {
                        Ok(response) => response.map(StartedBody::of),
                        Err(never) => match never {},
                    }
                };
                // Aborts the call if the caller disconnects.
                let served = AbortOnDropHandle::new(runtime.spawn(serve)).await;
                served.unwrap_or_else(|error| {
                    tracing::error!(%error, "a call from another node panicked");
                    Status::internal("the call panicked")
                        .into_http::<Body>()
                        .into_response()
                })
            }
        })
    }
}

/// A response body with its first frame already read. If the response is a single message, this frame is the whole
/// message, already encoded.
struct StartedBody {
    first: Option<Result<Frame<Bytes>, axum::Error>>,
    rest: Body,
}

impl StartedBody {
    fn of(mut body: Body) -> Body {
        let mut context = Context::from_waker(Waker::noop());
        match Pin::new(&mut body).poll_frame(&mut context) {
            Poll::Ready(Some(first)) => Body::new(Self {
                first: Some(first),
                rest: body,
            }),
            Poll::Ready(None) => Body::empty(),
            // No frame is ready yet. The port will poll the body again.
            Poll::Pending => body,
        }
    }
}

impl HttpBody for StartedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use axum::{http::HeaderMap, routing::get};
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn runtime(name: &str) -> Runtime {
        let mut builder = Builder::new_multi_thread();
        let builder = builder.worker_threads(1).thread_name(name);
        builder.enable_all().build().expect("threads")
    }

    fn here() -> String {
        thread::current().name().unwrap_or_default().to_owned()
    }

    /// A body with two frames. Each contains the name of the thread that polled it.
    struct ThreadNames(bool);

    impl HttpBody for ThreadNames {
        type Data = Bytes;
        type Error = axum::Error;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
            let frame = if std::mem::replace(&mut self.0, true) {
                let mut trailers = HeaderMap::new();
                trailers.insert("end", here().parse().expect("ASCII"));
                Frame::trailers(trailers)
            } else {
                Frame::data(here().into())
            };
            Poll::Ready(Some(Ok(frame)))
        }
    }

    #[test]
    fn calls_and_their_first_frames_run_on_the_given_runtime() {
        let [raft, gateways] = ["raft", "gateways"].map(runtime);
        let late = LateRoutes::default();
        let port = late.router(gateways.handle().clone());
        let ask = || {
            let mut port = port.clone();
            let request = Request::new(Body::empty());
            let answer = raft.spawn(async move {
                let mut answer = port.call(request).await.expect("an answer").into_body();
                let mut frames = Vec::new();
                for _ in 0..2 {
                    let frame = std::future::poll_fn(|cx| Pin::new(&mut answer).poll_frame(cx));
                    frames.push(frame.await.and_then(Result::ok));
                }
                frames
            });
            raft.block_on(answer).expect("no panic")
        };
        assert!(ask()[0].is_none(), "an error has headers only");
        let routes = Router::new().route("/", get(|| async { Body::new(ThreadNames(false)) }));
        late.set(Routes::from(routes));
        let [Some(first), Some(second)] = <[_; 2]>::try_from(ask()).expect("two") else {
            panic!("data and trailers");
        };
        assert_eq!(first.into_data().expect("data"), "gateways");
        assert_eq!(second.into_trailers().expect("trailers")["end"], "raft");
    }
}
