//! The methods of a gRPC port, looked up by path.
//!
//! A general router (tonic's `Routes` over axum) clones itself, searches a list of patterns and allocates about six
//! boxed futures for each request, and twice that if routers are nested. The paths of gRPC are constant, so a map is
//! enough.

mod anonymous;
mod forwarded;
mod incoming;
mod ongoing;

use std::{
    collections::HashMap,
    convert::Infallible,
    future::ready,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use axum::http::{Request, Response};
use futures::{Stream, StreamExt as _};
use tidemill_access::{self as access, Access, Refusal, SignedIn, until_revoked};
use tidemill_api::{METHODS, Method as _};
use tidemill_leader::{
    peer::forwarded_scope,
    processor,
    route::Origin,
    turns::{Party, party, places},
};
use tidemill_node::request::Observer;
use tidemill_proto::{
    stream::{self, Inbound},
    unary,
    v1::GetStatusRequest,
};
use tidemill_shares::Shares;
use tidemill_types::{agent::MACHINE_PERMISSION, limits::OPEN_STREAMS_MAX};
use tonic::{Status, body::Body, codegen::Service};

use self::{anonymous::Anonymous, incoming::Incoming, ongoing::Ongoing};
use crate::{
    Caller, Handle, answer,
    call::{hold, overloaded},
    data_permission::data_or,
    late::starting,
};

/// The permission of methods that need no token.
const FOR_EVERYBODY: &str = "none";
/// Maximum size of a request to such a method. Strangers must not fill the memory.
pub const OPEN_REQUEST_BYTES_MAX: usize = 16 * 1024;

/// The response future of a method.
type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;
type Handler = Box<dyn Fn(Request<Body>) -> Answer + Send + Sync>;
/// Answers a known caller. With a type parameter instead, signing in would be compiled again for each method.
type Serve<G> = Arc<dyn Fn(Caller<G>, Request<Body>) -> Answer + Send + Sync>;

/// Marks the response of a method that sends a stream. Its reader may pause for as long as it likes.
#[derive(Clone, Copy)]
pub(crate) struct Streams;

/// The handlers of methods by their paths, such as `/tidemill.v1.FlowService/GetFlow`.
pub struct Calls {
    origin: Origin,
    access: Arc<Access>,
    incoming: Incoming,
    ongoing: Ongoing,
    anonymous: Anonymous,
    streams: Shares<Party>,
    /// The memory of answers to other nodes.
    forwarded: Shares<Party>,
    handlers: HashMap<&'static str, Handler>,
}

impl Calls {
    /// Creates an empty map for a port. `origin` is the sender of all calls on this port.
    pub fn new(origin: Origin, access: &Arc<Access>) -> Self {
        Self {
            origin,
            access: Arc::clone(access),
            incoming: Incoming::default(),
            ongoing: Ongoing::default(),
            anonymous: Anonymous::default(),
            streams: places(OPEN_STREAMS_MAX),
            forwarded: places(forwarded::BYTES_MAX),
            handlers: HashMap::new(),
        }
    }

    /// Adds a method with one request and one answer.
    pub fn unary<M: Handle>(self, gateway: &M::Gateway) -> Self {
        let (incoming, forwarded) = (self.incoming.clone(), self.forwarded.clone());
        // Strangers have places of their own, and other nodes count a call before they forward it.
        let is_counted = self.origin == Origin::Client && M::PERMISSION != FOR_EVERYBODY;
        let ongoing = is_counted.then(|| self.ongoing.clone());
        let serve: Serve<M::Gateway> = Arc::new(move |caller, request| {
            let ongoing = ongoing.clone();
            let admitted = ongoing
                .as_ref()
                .map(|ongoing| ongoing.admit(&caller.scope, request.headers()));
            let place = match admitted.transpose() {
                Ok(place) => place,
                Err(status) => return rejected(status),
            };
            let request = match M::PERMISSION {
                // These have places of their own, so that they take none from accounts.
                FOR_EVERYBODY => request,
                _ => incoming.limit(&caller, request, false),
            };
            let memory = (caller.origin == Origin::Peer).then(|| forwarded.clone());
            Box::pin(async move {
                let _place = place;
                let (caller, memory, ongoing) = (&caller, &memory, &ongoing);
                processor::enter(&caller.scope).await;
                let handler = |request: tonic::Request<M>| async move {
                    let (headers, _, mut request) = request.into_parts();
                    request.receive(&headers, caller.origin)?;
                    // They include the trailers, which have no places.
                    drop(headers);
                    let _places = match ongoing {
                        Some(ongoing) => ongoing.hold(&caller.scope, caller.memory.bytes())?,
                        None => None,
                    };
                    let mut response = tonic::Response::new(answer(caller, request).await?);
                    if let Some(memory) = memory
                        && let Some(share) = hold::<M>(memory, &caller.scope, response.get_ref())?
                    {
                        response.extensions_mut().insert(Arc::new(share));
                    }
                    Ok(response)
                };
                let bytes_max = match M::PERMISSION {
                    FOR_EVERYBODY => OPEN_REQUEST_BYTES_MAX,
                    _ => M::BYTES_MAX,
                };
                Ok(forwarded::keep_share(
                    unary::serve(request, bytes_max, handler).await,
                ))
            })
        });
        self.add(M::PATH, M::PERMISSION, gateway, serve)
    }

    /// Adds a method with a stream. `open` gets the messages of the client, of up to `bytes_max` bytes each, and returns
    /// those for it. The stream ends when the caller loses the permission for it.
    ///
    /// # Panics
    /// The API does not declare the method.
    pub fn stream<G, R, A, S, F>(
        self,
        path: &'static str,
        bytes_max: usize,
        gateway: &G,
        open: fn(Caller<G>, Inbound<R>) -> F,
    ) -> Self
    where
        G: Clone + Send + Sync + 'static,
        R: prost::Name + Default + 'static,
        A: prost::Message,
        S: Stream<Item = Result<A, Status>> + Send + Unpin + 'static,
        F: Future<Output = Result<S, Status>> + Send + 'static,
    {
        let declared = METHODS.iter().find(|method| method.path == path);
        let permission = declared.expect("the API declares the method").permission;
        let (access, incoming) = (Arc::clone(&self.access), self.incoming.clone());
        let streams = self.streams.clone();
        let serve: Serve<G> = Arc::new(move |caller, request| {
            let caller = match caller.admitted(path, [Some(permission), None]) {
                Ok(limited) => limited.unwrap_or(caller),
                Err(status) => return rejected(status),
            };
            let Some(place) = streams.try_take(party(&caller.scope)) else {
                return rejected(overloaded());
            };
            let kept = match permission {
                "executions.read" => data_or(&caller.scope, permission),
                other => other,
            };
            let revoked = access.revoked(caller.credential, path, kept);
            let request = incoming.limit(&caller, request, true);
            let scope = caller.scope.clone();
            let opened = open(caller, Inbound::new(request.into_body(), bytes_max));
            let call = async move {
                processor::enter(&scope).await;
                let keep_place = move |_: &_| {
                    let _place = &place;
                };
                Ok(match opened.await {
                    Ok(answers) => stream::respond(answers.inspect(keep_place)),
                    Err(status) => status.into_http(),
                })
            };
            let call = until_revoked(call, revoked);
            Box::pin(async move {
                let mut response = call.await?;
                response.extensions_mut().insert(Streams);
                Ok(response)
            })
        });
        self.add(path, permission, gateway, serve)
    }

    /// Adds a method that does not belong to the API, such as a health check. Everyone may call it, so the service must
    /// reject messages over [`OPEN_REQUEST_BYTES_MAX`].
    pub fn open<S>(mut self, path: &'static str, service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        let (access, anonymous) = (Arc::clone(&self.access), self.anonymous.clone());
        let handler = move |request| {
            let place = anonymous.admit(&access, &request);
            anonymous::call_with(place, || Box::pin(service.clone().call(request)))
        };
        self.handlers.insert(path, Box::new(handler));
        self
    }

    fn add<G: Clone + Send + Sync + 'static>(
        mut self,
        path: &'static str,
        permission: &'static str,
        gateway: &G,
        serve: Serve<G>,
    ) -> Self {
        // Operators need the status most while this node cannot check tokens, because the catalog has no leader.
        let is_monitoring = path == GetStatusRequest::PATH;
        let (origin, access) = (self.origin, Arc::clone(&self.access));
        let gateway = gateway.clone();
        let anonymous = self.anonymous.clone();
        let handler = move |mut request: Request<Body>| -> Answer {
            let gateway = gateway.clone();
            if permission == MACHINE_PERMISSION {
                let (access, serve) = (Arc::clone(&access), Arc::clone(&serve));
                return Box::pin(async move {
                    match access.sign_in_machine(request.headers_mut()).await {
                        Ok(machine) => serve(Caller::new(gateway, origin, machine), request).await,
                        Err(refusal) => Ok(Status::from(refusal).into_http()),
                    }
                });
            }
            let signed_in = match origin {
                Origin::Client if permission == FOR_EVERYBODY => {
                    let scope = access::stranger(anonymous::address_of(&access, &request));
                    let caller = Caller::new(gateway, origin, SignedIn::without_token(scope));
                    let place = anonymous.admit(&access, &request);
                    return anonymous::call_with(place, || serve(caller, request));
                }
                Origin::Client => access.sign_in(request.headers_mut()),
                Origin::Peer => match forwarded_scope(request.headers()) {
                    Ok(scope) => Ok(SignedIn::without_token(scope)),
                    Err(status) => return rejected(status),
                },
            };
            match signed_in {
                Ok(signed_in) => serve(Caller::new(gateway, origin, signed_in), request),
                Err(refusal)
                    if refusal == Refusal::Unknown
                        || (is_monitoring && refusal == Refusal::Behind) =>
                {
                    let Some(place) = anonymous.admit(&access, &request) else {
                        return rejected(overloaded());
                    };
                    let (access, serve) = (Arc::clone(&access), Arc::clone(&serve));
                    Box::pin(async move {
                        let headers = request.headers_mut();
                        let signed_in = if is_monitoring {
                            access.sign_in_to_monitor(headers).await
                        } else {
                            access.sign_in_new(headers).await
                        };
                        drop(place);
                        match signed_in {
                            Ok(signed_in) => {
                                serve(Caller::new(gateway, origin, signed_in), request).await
                            }
                            Err(refusal) => Ok(Status::from(refusal).into_http()),
                        }
                    })
                }
                Err(refusal) => rejected(refusal.into()),
            }
        };
        self.handlers.insert(path, Box::new(handler));
        self
    }

    /// Passes a request to the handler of its method.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        serve(self.handlers.get(request.uri().path()), request).await
    }
}

fn rejected(status: Status) -> Answer {
    Box::pin(ready(Ok(status.into_http())))
}

async fn serve(handler: Option<&Handler>, request: Request<Body>) -> Response<Body> {
    let Some(handler) = handler else {
        let path = request.uri().path();
        return Status::unimplemented(format!("there is no method {path:?}")).into_http();
    };
    match handler(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// The public gRPC port. Some methods are available at once, others follow later.
#[derive(Clone)]
pub struct Port {
    pub observer: Arc<Observer>,
    /// Methods that are available before the node is a member of its cluster.
    pub early: Arc<Calls>,
    /// Methods that need the node to be a member of its cluster. Until they are set, their calls get `UNAVAILABLE`.
    pub late: Arc<OnceLock<Calls>>,
}

impl Service<Request<Body>> for Port {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let port = self.clone();
        Box::pin(async move {
            let observer = Arc::clone(&port.observer);
            Ok(observer.observe(request, |r| port.dispatch(r)).await)
        })
    }
}

impl Port {
    async fn dispatch(self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path();
        let late = self.late.get();
        let handler = late.and_then(|late| late.handlers.get(path));
        let handler = handler.or_else(|| self.early.handlers.get(path));
        if handler.is_none() && late.is_none() {
            return starting().into_http();
        }
        serve(handler, request).await
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::{WorkRequest, WorkResponse};
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn stream_needs_a_place_until_it_is_closed() {
        const PATH: &str = "/tidemill.v1.WorkerService/Work";
        let mut calls = Calls::new(Origin::Client, &Arc::default());
        calls.streams = places(1);
        let calls = calls.stream(PATH, 100, &(), |_, _: Inbound<WorkRequest>| {
            ready(Ok(futures::stream::pending::<Result<WorkResponse, _>>()))
        });
        let open = async || {
            let request = Request::post(PATH).body(Body::empty());
            let answer = calls.answer(request.expect("a request")).await;
            let error = Status::from_header_map(answer.headers());
            error.map_or(Ok(answer), |error| Err(error.code()))
        };
        let first = open().await.expect("a place");
        assert_eq!(open().await.err(), Some(Code::ResourceExhausted));
        drop(first);
        assert!(open().await.is_ok());
    }
}
