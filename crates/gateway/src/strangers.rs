//! Limits the requests of callers without a valid token, such as those that log in.
//!
//! Strangers can send as slowly as they like. So a request gets a place only after its body has arrived, and addresses
//! share the places.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::{
    body::{Body, Bytes},
    extract::{ConnectInfo, Request},
};
use futures::{StreamExt as _, stream};
use http_body::Body as _;
use tidemill_leader::turns::{Party, party};
use tidemill_shares::{Addresses, Share};
use tidemill_types::{
    Scope, TenantId,
    address::network,
    limits::{LOGIN_BYTES_MAX, REST_STRANGERS_MAX, REST_STRANGERS_RECEIVED_MAX},
};
use tokio::time::timeout;

use super::{pages::FORM_TIMEOUT, rest::HttpError};

/// The places of a node for requests of strangers.
pub(super) struct Strangers {
    receiving: Addresses,
    serving: Addresses,
}

impl Default for Strangers {
    fn default() -> Self {
        Self {
            receiving: Addresses::new(REST_STRANGERS_RECEIVED_MAX),
            serving: Addresses::new(REST_STRANGERS_MAX),
        }
    }
}

impl Strangers {
    /// Receives the body of a request and then takes a place for it. Of a body that is larger than a login, it receives
    /// only the beginning: no method reads such a body before it has checked the token.
    pub async fn admit(&self, request: Request) -> Result<(Request, Share<IpAddr>), HttpError> {
        let address = caller_of(&request);
        let (parts, mut body) = request.into_parts();
        if !body.is_end_stream() {
            let place = self.receiving.try_take(address);
            let _place = place.ok_or_else(HttpError::overloaded)?;
            body = timeout(FORM_TIMEOUT, beginning_of(body))
                .await
                .map_err(|_| HttpError::too_slow())?;
        }
        let place = self.serving.try_take(address);
        let place = place.ok_or_else(HttpError::overloaded)?;
        Ok((Request::from_parts(parts, body), place))
    }
}

/// Returns the network from which a request comes.
pub fn caller_of(request: &Request) -> IpAddr {
    let address = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let unknown = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    address.map_or(unknown, |ConnectInfo(address)| network(address.ip()))
}

/// Returns who shares places with a request: the account of its caller or, without one, the network. All callers without
/// accounts together are like one tenant.
pub fn party_of(account: Option<&Scope>, request: &Request) -> Party {
    match account {
        Some(account) => party(account),
        None => (TenantId::ALL, caller_of(request).to_string().into()),
    }
}

/// Waits until the body, or more of it than a login has, is in memory.
async fn beginning_of(body: Body) -> Body {
    let mut rest = body.into_data_stream();
    let mut received = Vec::new();
    while received.len() <= LOGIN_BYTES_MAX {
        match rest.next().await {
            Some(Ok(part)) => received.extend_from_slice(&part),
            Some(Err(error)) => {
                let parts = [Ok(Bytes::from(received)), Err(error)];
                return Body::from_stream(stream::iter(parts));
            }
            None => return Body::from(received),
        }
    }
    let received = stream::iter([Ok(Bytes::from(received))]);
    Body::from_stream(received.chain(rest))
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use axum::body::to_bytes;
    use futures::poll;

    use super::*;

    fn request(address: u32, body: Body) -> Request {
        let mut request = Request::new(body);
        let address = SocketAddr::from((Ipv4Addr::from_bits(address), 1));
        request.extensions_mut().insert(ConnectInfo(address));
        request
    }

    /// Returns a body that never ends.
    fn unfinished() -> Body {
        let first = stream::iter([Ok::<_, axum::Error>(Bytes::from_static(b"user=ada"))]);
        Body::from_stream(first.chain(stream::pending()))
    }

    #[tokio::test]
    async fn unfinished_requests_of_one_address_leave_places_for_all() {
        let strangers = Strangers::default();
        let mut unfinished_requests = Vec::new();
        let rejected = loop {
            let mut next = Box::pin(strangers.admit(request(1, unfinished())));
            match poll!(&mut next) {
                Poll::Pending => unfinished_requests.push(next),
                Poll::Ready(answer) => break answer.is_err(),
            }
        };
        assert!(rejected && unfinished_requests.len() > REST_STRANGERS_MAX);
        // The login page has no body, so it also opens at the same address.
        assert!(strangers.admit(request(1, Body::empty())).await.is_ok());
        assert!(strangers.admit(request(2, Body::from("a=b"))).await.is_ok());
    }

    #[tokio::test]
    async fn number_of_bodies_that_arrive_is_limited() {
        let strangers = Strangers::default();
        let mut arriving = Vec::new();
        for site in 0..REST_STRANGERS_RECEIVED_MAX as u32 {
            let mut next = Box::pin(strangers.admit(request(site << 8, unfinished())));
            assert!(poll!(&mut next).is_pending());
            arriving.push(next);
        }
        let next = request(u32::MAX, Body::from("a=b"));
        assert!(strangers.admit(next).await.is_err());
    }

    #[tokio::test]
    async fn body_is_complete_whatever_its_size() {
        for bytes in [1, LOGIN_BYTES_MAX, LOGIN_BYTES_MAX * 5] {
            let parts = std::iter::repeat_n(Bytes::from_static(b"a"), bytes);
            let parts = stream::iter(parts.map(Ok::<_, axum::Error>));
            let body = beginning_of(Body::from_stream(parts)).await;
            let received = to_bytes(body, usize::MAX).await.expect("no error");
            assert_eq!(received.len(), bytes);
        }
    }
}
