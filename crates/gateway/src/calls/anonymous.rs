//! Limits the gRPC calls of callers without a valid token. Each connection may have a thousand open calls, and a caller need
//! never finish one.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Bytes, HttpBody},
    http::Request,
};
use http_body::Frame;
use tidemill_access::Access;
use tidemill_shares::{Addresses, Share};
use tokio::time::timeout;
use tonic::{Status, body::Body};

use super::{Answer, overloaded, rejected};

/// Maximum number of open calls. Each needs up to 100 KiB, with its headers.
const CALLS_MAX: usize = 2_048;
/// Maximum time until the answer begins.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The places of a node for calls without a valid token. Addresses share them.
#[derive(Clone)]
pub(super) struct Anonymous(Addresses);

impl Default for Anonymous {
    fn default() -> Self {
        Self(Addresses::new(CALLS_MAX))
    }
}

impl Anonymous {
    /// Takes a place for a request, if its address has room.
    pub fn admit(&self, access: &Access, request: &Request<Body>) -> Option<Share<IpAddr>> {
        let unknown = IpAddr::from(Ipv4Addr::UNSPECIFIED);
        self.0
            .try_take(address_of(access, request).unwrap_or(unknown))
    }
}

/// Returns the address of a caller. A load balancer may forward gRPC too.
pub(super) fn address_of(access: &Access, request: &Request<Body>) -> Option<IpAddr> {
    let peer = request.extensions().get::<SocketAddr>()?;
    Some(access.proxies.caller(peer.ip(), request.headers()))
}

/// Makes a call if it has a place, and keeps the place until its answer has ended.
pub(super) fn call_with(place: Option<Share<IpAddr>>, call: impl FnOnce() -> Answer) -> Answer {
    let Some(place) = place else {
        return rejected(overloaded());
    };
    let call = call();
    Box::pin(async move {
        let Ok(Ok(response)) = timeout(TIME_MAX, call).await else {
            let late = "a call without a token must end within a minute";
            return Ok(Status::deadline_exceeded(late).into_http());
        };
        Ok(response.map(|body| {
            Body::new(Placed {
                body,
                _place: place,
            })
        }))
    })
}

/// The body of an answer, which may be a stream that never ends.
struct Placed {
    body: Body,
    _place: Share<IpAddr>,
}

impl HttpBody for Placed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unfinished_calls_of_one_address_leave_places_for_others() {
        let places = Anonymous::default().0;
        let place = |address| places.try_take(Ipv4Addr::from_bits(address).into());
        let call = |address| call_with(place(address), || Box::pin(std::future::pending()));
        let code = async |call: Answer| {
            let Ok(response) = call.await;
            Status::from_header_map(response.headers()).map(|status| status.code())
        };
        let mut calls: Vec<_> = (0..CALLS_MAX).map(|_| call(1)).collect();
        assert!(place(2).is_some());
        assert_eq!(code(call(1)).await, Some(Code::ResourceExhausted));
        assert_eq!(code(calls.remove(0)).await, Some(Code::DeadlineExceeded));
        assert!(place(1).is_some());
    }
}
