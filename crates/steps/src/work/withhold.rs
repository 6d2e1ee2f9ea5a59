//! Leaves new tasks to other workers while this node cannot serve a worker that is connected to it.

use std::{convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::{hub::Hub, session::Session};
use crate::Node;

/// How often an unfit node checks whether it has recovered, and returns the tasks that have still arrived.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Withholds tasks while this node may have missed that a secret was revoked. Also withholds them from the workers that
/// the node has started while its disk hangs, because each of their runs needs a folder there. Runs until it is dropped.
///
/// Streams with a token end when the node is behind. The node's own workers have no other node, and keep their stream for
/// their running steps.
pub(super) async fn while_unfit(node: &Node, hub: &Hub, session: &Session) -> Infallible {
    let is_own = session.hello.instance.starts_with(&hub.own_prefix);
    let lacks_disk = || is_own && node.replica.disk_hangs();
    loop {
        tokio::select! {
            () = node.access.left_behind() => {}
            () = node.replica.until_disk_hangs(), if is_own => {
                let worker = &session.hello.worker;
                tracing::warn!(worker, "the worker gets no tasks until the disk works again");
            }
        }
        hub.send_limits(session, session.fall_behind());
        while !node.access.is_current() || lacks_disk() {
            hub.return_tasks(session, session.take_unsent()).await;
            sleep(CHECK_EVERY).await;
        }
        hub.send_limits(session, session.caught_up());
    }
}
