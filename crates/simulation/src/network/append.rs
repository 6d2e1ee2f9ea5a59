//! Sends a leader's entries to one follower of a partition, like `crates/replica/src/network/append.rs`.

use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use openraft::{
    base::BoxStream,
    errors::RPCError,
    raft::{AppendEntriesRequest, AppendResult},
};
use prost::Message as _;
use tidemill_proto::peer::v1 as peer;
use tidemill_types::PartitionId;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    client::{failure, malformed},
    links::{Body, Identity, Links, Reply},
    session::{InFlight, while_open, while_readable, with_entries},
    wire,
};
use crate::{limits::APPEND_TIMEOUT, raft::Types, run, shared::Shared};

type Answers = BoxStream<'static, Result<AppendResult<Types>, RPCError<Types>>>;

/// Opens the stream. It ends at the end of `input`, or at the first answer that reports a conflict.
pub(super) async fn open<S>(
    links: &Arc<Links>,
    node: Identity,
    target: Identity,
    group: PartitionId,
    shared: &Arc<Shared>,
    mut input: S,
) -> Answers
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    let Some(first) = input.next().await else {
        return Box::pin(stream::empty());
    };
    let in_flight = Arc::new(InFlight::new(shared));
    let (number, answers) = links.open(node, target, group);
    // As in HTTP/2, the connection polls the requests independently of the answers.
    let session = CancellationToken::new();
    let input = stream::once(std::future::ready(first)).chain(input);
    let input = while_readable(input, Arc::clone(&in_flight));
    let input = with_entries(Box::pin(input), Arc::clone(&in_flight));
    let requests = while_open(Box::pin(input), Arc::clone(&in_flight), &session);
    let pump = {
        let links = Arc::clone(links);
        async move {
            let mut requests = std::pin::pin!(requests);
            while let Some((request, report)) = requests.next().await {
                let bytes = wire::append_to_wire(request, report).encode_to_vec().into();
                let stream = number;
                links.send(node.id, Body::Append { stream, bytes });
            }
            links.send(node.id, Body::End { stream: number });
        }
    };
    tokio::spawn(pump);
    let session = session.drop_guard();
    Box::pin(stream::unfold(
        Some((answers, in_flight, session)),
        |state| async move {
            let (mut answers, in_flight, session) = state?;
            in_flight.asked();
            let Some(next) = next(&mut answers, &in_flight).await else {
                let is_overtaken = in_flight.is_overtaken();
                return is_overtaken.then(|| {
                    run::count("sessions overtaken by a purge");
                    (Err(failure("the log is purged beyond")), None)
                });
            };
            match next {
                Ok(answer) => match wire::appended_from_wire(answer) {
                    Ok(answer) => Some((Ok(answer), Some((answers, in_flight, session)))),
                    Err(error) => Some((Err(malformed(error)), None)),
                },
                Err(error) => Some((Err(error), None)),
            }
        },
    ))
}

/// Returns the next answer, or `None` at the end of the stream.
async fn next(
    answers: &mut mpsc::UnboundedReceiver<Reply>,
    in_flight: &InFlight,
) -> Option<Result<peer::AppendResponse, RPCError<Types>>> {
    loop {
        match timeout(APPEND_TIMEOUT / 4, answers.recv()).await {
            Ok(Some(Ok(bytes))) => {
                in_flight.given();
                return Some(peer::AppendResponse::decode(bytes).map_err(malformed));
            }
            Ok(Some(Err(broken))) => return Some(Err(failure(&format!("{broken:?}")))),
            Ok(None) => return None,
            Err(_) => {
                if in_flight.oldest().is_some_and(|age| age > APPEND_TIMEOUT) {
                    return Some(Err(failure("no answer in time")));
                }
            }
        }
    }
}
