//! Limits the size of an answer that another HTTP client has received.

use std::error::Error;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Body;

/// Returns a body that fails with the error of `too_large` after `bytes_max` bytes. Other errors pass unchanged.
pub fn limit_body<B, E>(
    body: B,
    bytes_max: usize,
    too_large: fn() -> E,
) -> impl Body<Data = B::Data, Error = E>
where
    B: Body<Error = E>,
    E: Error + Send + Sync + 'static,
{
    Limited::new(body, bytes_max).map_err(move |error| match error.downcast::<E>() {
        Ok(error) => *error,
        Err(_) => too_large(),
    })
}
