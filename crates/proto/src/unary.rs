//! Calls with one request and one answer. All methods share this code, because a request knows its method.

use futures::TryFutureExt as _;
use tidemill_api::Method;
use tonic::{
    Request, Response, Status,
    body::Body,
    client::{self, GrpcService},
    codegen::{self, StdError, http},
    server::{self, UnaryService},
};

use crate::codec::{AnyMessage, MethodCodec};

/// The request of a public [`Method`], or of a method between nodes whose service has no streams.
pub trait Unary: prost::Name + Default + Clone + 'static {
    /// The message that answers the request.
    type Answer: prost::Message + Default + 'static;
    /// The path of its requests, such as `/tidemill.v1.FlowService/GetFlow`.
    const PATH: &'static str;
}

impl<M: Method> Unary for M {
    type Answer = <M as Method>::Answer;
    const PATH: &'static str = <M as Method>::PATH;
}

include!(concat!(env!("OUT_DIR"), "/peer_methods.rs"));

/// Sends a request and returns the answer.
///
/// # Errors
/// The server's error, or one of the connection. `OUT_OF_RANGE` if the answer has more than `answer_bytes_max` bytes.
pub async fn send<M, T>(
    channel: T,
    request: Request<M>,
    answer_bytes_max: usize,
) -> Result<Response<M::Answer>, Status>
where
    M: Unary,
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as codegen::Body>::Error: Into<StdError>,
{
    let mut client = client::Grpc::new(channel).max_decoding_message_size(answer_bytes_max);
    let ready = client.ready().await;
    ready.map_err(|error| Status::from_error(error.into()))?;
    let path = http::uri::PathAndQuery::from_static(M::PATH);
    let codec = MethodCodec::of_client::<M, M::Answer>();
    let answer = client
        .unary(request.map(AnyMessage::new), path, codec)
        .await?;
    Ok(answer.map(AnyMessage::into_inner))
}

/// Decodes a request, passes it to `answer` and encodes the result. Rejects requests of more than `request_bytes_max`
/// bytes.
pub async fn serve<M, A, F>(
    request: http::Request<Body>,
    request_bytes_max: usize,
    mut answer: A,
) -> http::Response<Body>
where
    M: Unary,
    A: FnMut(Request<M>) -> F,
    F: Future<Output = Result<Response<M::Answer>, Status>>,
{
    let answer = move |request: Request<AnyMessage>| {
        answer(request.map(AnyMessage::into_inner)).map_ok(|answer| answer.map(AnyMessage::new))
    };
    let codec = MethodCodec::of_server::<M, M::Answer>();
    let mut server = server::Grpc::new(codec).max_decoding_message_size(request_bytes_max);
    server.unary(Answering(answer), request).await
}

/// A function as a service of tonic.
struct Answering<A>(A);

impl<A, F, Q, R> UnaryService<Q> for Answering<A>
where
    A: FnMut(Request<Q>) -> F,
    F: Future<Output = Result<Response<R>, Status>>,
{
    type Response = R;
    type Future = F;

    fn call(&mut self, request: Request<Q>) -> F {
        (self.0)(request)
    }
}
