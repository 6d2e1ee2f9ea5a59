//! Finds out whether the line to a worker works, so that no tasks are sent into a broken one.
//!
//! The pings of HTTP/2 end at the first proxy, and a missing answer closes the connection. These pings reach the worker
//! itself. A missing answer only stops its tasks, because the answer may wait behind a large result on a slow line.

use std::{convert::Infallible, pin::pin, time::Duration};

use tokio::time::{sleep, timeout};

use super::{hub::Hub, session::Session};

/// Time between an answer and the next ping.
const PING_EVERY: Duration = Duration::from_secs(5);
/// Time without an answer after which a worker gets no more tasks. Together with [`PING_EVERY`], this is less than two
/// thirds of the default lease. So no step is leased to a silent worker again, and its late result can still count.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// Pings a worker that has promised to answer, until this future is dropped. `ping` sends one ping.
pub(super) async fn keep_asking<F: Future<Output = ()>>(
    hub: &Hub,
    session: &Session,
    ping: impl Fn() -> F,
) -> Infallible {
    if !(session.hello.answers_pings || session.hello.confirms_deliveries) {
        std::future::pending::<()>().await;
    }
    loop {
        tokio::select! {
            () = sleep(PING_EVERY) => {}
            () = session.unconfirmed.notified() => {}
        }
        let mut answer = pin!(async {
            ping().await;
            session.pong.notified().await;
        });
        if timeout(SILENT_AFTER, &mut answer).await.is_err() {
            let worker = &session.hello.worker;
            tracing::info!(
                worker,
                "the worker does not answer; it gets no tasks until it does"
            );
            hub.send_limits(session, session.fall_silent());
            loop {
                hub.return_tasks(session, session.take_unsent()).await;
                tokio::select! {
                    () = &mut answer => break,
                    () = session.unconfirmed.notified() => {}
                }
            }
        }
        hub.send_limits(session, session.answered());
    }
}
