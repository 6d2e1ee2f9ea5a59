//! The links between nodes, and the messages that are in transit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use tidemill_core::memory::MemoryRows;
use tidemill_types::{DirectoryId, NodeId, PartitionId};
use tokio::sync::{mpsc, oneshot};

use crate::{
    raft::Peer,
    replica_id::{generation_of, node_of, replica_id},
    run,
};

/// The request of a call.
#[derive(Clone)]
pub(crate) enum Request {
    Heartbeat(Bytes),
    Vote(Bytes),
    Transfer(Bytes),
    Snapshot(Bytes, MemoryRows),
    Change(Bytes),
    Status,
}

impl Request {
    fn name(&self) -> &'static str {
        match self {
            Self::Heartbeat(_) => "heartbeat",
            Self::Vote(_) => "vote",
            Self::Transfer(_) => "transfer",
            Self::Snapshot(..) => "snapshot",
            Self::Change(_) => "change",
            Self::Status => "status",
        }
    }
}

/// A node or one of its replicas, as other nodes know it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity {
    pub id: u64,
    pub directory: DirectoryId,
    pub generation: u32,
}

impl Identity {
    pub fn of(replica: u64, peer: &Peer) -> Self {
        Self {
            id: node_of(replica).0,
            directory: peer.directory,
            generation: generation_of(replica),
        }
    }

    pub fn replica(self) -> u64 {
        replica_id(NodeId(self.id), self.generation)
    }
}

/// Why a call or a stream has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Broken {
    Refused,
    Lost,
}

/// The answer to a call.
pub(super) type Reply = Result<Bytes, Broken>;

/// The content of a message.
pub(crate) enum Body {
    Call {
        call: u64,
        from: Identity,
        to: Identity,
        group: PartitionId,
        request: Request,
    },
    Reply {
        call: u64,
        reply: Reply,
    },
    /// A leader opens a stream for entries.
    Open {
        stream: u64,
        from: Identity,
        to: Identity,
        group: PartitionId,
    },
    Append {
        stream: u64,
        bytes: Bytes,
    },
    /// The leader has closed its side of the stream.
    End {
        stream: u64,
    },
    Appended {
        stream: u64,
        bytes: Bytes,
    },
    /// The follower has closed its side of the stream.
    Ended {
        stream: u64,
    },
}

impl Body {
    fn name(&self) -> &'static str {
        match self {
            Self::Call { request, .. } => request.name(),
            Self::Reply { .. } => "reply",
            Self::Open { .. } => "open",
            Self::Append { .. } => "append",
            Self::End { .. } => "end",
            Self::Appended { .. } => "appended",
            Self::Ended { .. } => "ended",
        }
    }

    fn stream(&self) -> Option<u64> {
        match self {
            Self::Call { .. } | Self::Reply { .. } => None,
            Self::Open { stream, .. }
            | Self::Append { stream, .. }
            | Self::End { stream }
            | Self::Appended { stream, .. }
            | Self::Ended { stream } => Some(*stream),
        }
    }
}

struct Packet {
    from: u64,
    to: u64,
    body: Body,
    /// Whether the link itself created this message. Such a message arrives even if the link is cut.
    is_notice: bool,
}

struct Stream {
    client: u64,
    server: u64,
    /// The latest arrival time of a message so far, in each direction. It keeps the messages in order.
    last: [u64; 2],
    answers: Option<mpsc::UnboundedSender<Reply>>,
    is_broken: bool,
}

#[derive(Default)]
struct State {
    up: BTreeSet<u64>,
    cut: BTreeSet<(u64, u64)>,
    /// Nodes that receive nothing. `heal` does not change this.
    deaf: BTreeSet<u64>,
    slow: BTreeSet<(u64, u64)>,
    lossy: BTreeSet<(u64, u64)>,
    packets: BTreeMap<(u64, u64), Packet>,
    /// Open calls: the caller, the called node, and the channel for the answer.
    calls: BTreeMap<u64, (u64, u64, oneshot::Sender<Reply>)>,
    streams: BTreeMap<u64, Stream>,
    /// The term and the node of the newest leader of each partition.
    leaders: BTreeMap<PartitionId, (u64, u64)>,
    next: u64,
}

/// All links of the cluster.
#[derive(Default)]
pub(crate) struct Links(Mutex<State>);

/// Time until keep-alive closes a silent connection, in milliseconds.
const GIVEN_UP_MS: u64 = 2_000;
/// Time until TCP sends a lost packet again, in milliseconds.
const AGAIN_MS: (u64, u64) = (150, 500);
const DELAY_MS: (u64, u64) = (0, 4);
const SLOW_DELAY_MS: (u64, u64) = (5, 250);
/// Probability that a lossy link loses a packet, in thousandths. TCP then sends it again.
const LOST_PER_MILLE: u64 = 60;
/// Probability that a connection over a lossy link breaks, in thousandths for each message.
const BROKEN_PER_MILLE: u64 = 10;

impl State {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn put(&mut self, due_ms: u64, packet: Packet) {
        let number = self.number();
        self.packets.insert((due_ms, number), packet);
    }

    fn send(&mut self, from: u64, to: u64, body: Body) {
        let (least, most) = if self.slow.contains(&(from, to)) {
            SLOW_DELAY_MS
        } else {
            DELAY_MS
        };
        let mut due = run::now_ms() + 1 + run::between(least, most);
        if self.lossy.contains(&(from, to)) {
            if run::chance(LOST_PER_MILLE) {
                run::count("packets sent again");
                due += run::between(AGAIN_MS.0, AGAIN_MS.1);
            }
            if run::chance(BROKEN_PER_MILLE) {
                run::count("connections broken");
                return self.lose(body, from, to);
            }
        }
        if let Some(stream) = body
            .stream()
            .and_then(|number| self.streams.get_mut(&number))
        {
            let last = &mut stream.last[usize::from(from == stream.server)];
            due = due.max(*last);
            *last = due;
        }
        run::note(body.name(), &[from, to, due]);
        self.put(
            due,
            Packet {
                from,
                to,
                body,
                is_notice: false,
            },
        );
    }

    /// Loses a message. Its connection breaks some time later.
    fn lose(&mut self, body: Body, from: u64, to: u64) {
        match body {
            Body::Call { call, .. } => self.fail_call(call, from, GIVEN_UP_MS, Broken::Lost),
            // The caller is waiting at the other end of the link.
            Body::Reply { call, .. } => self.fail_call(call, to, GIVEN_UP_MS, Broken::Lost),
            body => {
                if let Some(stream) = body.stream() {
                    self.break_stream(stream, GIVEN_UP_MS);
                }
            }
        }
    }

    fn fail_call(&mut self, call: u64, caller: u64, after_ms: u64, why: Broken) {
        let due = run::now_ms() + after_ms;
        let body = Body::Reply {
            call,
            reply: Err(why),
        };
        self.put(
            due,
            Packet {
                from: caller,
                to: caller,
                body,
                is_notice: true,
            },
        );
    }

    fn break_stream(&mut self, number: u64, after_ms: u64) {
        let Some(stream) = self.streams.get_mut(&number) else {
            return;
        };
        if std::mem::replace(&mut stream.is_broken, true) {
            return;
        }
        let (client, server) = (stream.client, stream.server);
        let due = run::now_ms() + after_ms;
        for (to, body) in [
            (client, Body::Ended { stream: number }),
            (server, Body::End { stream: number }),
        ] {
            self.put(
                due,
                Packet {
                    from: to,
                    to,
                    body,
                    is_notice: true,
                },
            );
        }
    }
}

impl Links {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a call. The returned channel always receives an answer or an error.
    pub fn call(
        &self,
        from: Identity,
        to: Identity,
        group: PartitionId,
        request: Request,
    ) -> oneshot::Receiver<Reply> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        let call = state.number();
        state.calls.insert(call, (from.id, to.id, sender));
        let body = Body::Call {
            call,
            from,
            to,
            group,
            request,
        };
        state.send(from.id, to.id, body);
        receiver
    }

    pub fn reply(&self, from: u64, to: u64, call: u64, reply: Bytes) {
        let reply = Ok(reply);
        self.state().send(from, to, Body::Reply { call, reply });
    }

    /// Rejects a call immediately.
    pub fn refuse(&self, from: u64, to: u64, call: u64) {
        let reply = Err(Broken::Refused);
        self.state().send(from, to, Body::Reply { call, reply });
    }

    /// Opens a stream for entries. Returns its number, and the channel for the answers.
    pub fn open(
        &self,
        from: Identity,
        to: Identity,
        group: PartitionId,
    ) -> (u64, mpsc::UnboundedReceiver<Reply>) {
        // The number of requests in flight is limited, so this queue stays short.
        #[allow(clippy::disallowed_methods)]
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut state = self.state();
        let stream = state.number();
        state.streams.insert(
            stream,
            Stream {
                client: from.id,
                server: to.id,
                last: [0; 2],
                answers: Some(sender),
                is_broken: false,
            },
        );
        let body = Body::Open {
            stream,
            from,
            to,
            group,
        };
        state.send(from.id, to.id, body);
        (stream, receiver)
    }

    /// Sends a message on a stream.
    pub fn send(&self, from: u64, body: Body) {
        let mut state = self.state();
        let Some(stream) = body.stream().and_then(|number| state.streams.get(&number)) else {
            return;
        };
        if stream.is_broken {
            return;
        }
        let to = if stream.client == from {
            stream.server
        } else {
            stream.client
        };
        state.send(from, to, body);
    }

    /// Passes an answer to the caller.
    pub fn answered(&self, call: u64, reply: Reply) {
        if let Some((.., sender)) = self.state().calls.remove(&call) {
            // The caller may have stopped waiting.
            let _ = sender.send(reply);
        }
    }

    /// Passes the answer to an append to the leader.
    pub fn appended(&self, stream: u64, bytes: Bytes) {
        if let Some(answers) = self
            .state()
            .streams
            .get(&stream)
            .and_then(|stream| stream.answers.as_ref())
        {
            let _ = answers.send(Ok(bytes));
        }
    }

    /// Ends the answers of a stream at the leader.
    pub fn ended(&self, stream: u64) {
        if let Some(stream) = self.state().streams.get_mut(&stream)
            && let Some(answers) = stream.answers.take()
            && stream.is_broken
        {
            let _ = answers.send(Err(Broken::Lost));
        }
    }

    /// Returns the messages that arrive now, each with its sender and its receiver. Loses those that cannot arrive.
    pub fn arriving(&self) -> Vec<(u64, u64, Body)> {
        let now = run::now_ms();
        let mut state = self.state();
        let mut arriving = Vec::new();
        while let Some(first) = state.packets.first_entry()
            && first.key().0 <= now
        {
            let Packet {
                from,
                to,
                body,
                is_notice,
            } = first.remove();
            if !is_notice && (state.cut.contains(&(from, to)) || state.deaf.contains(&to)) {
                run::count("packets cut off");
                state.lose(body, from, to);
            } else if !state.up.contains(&to) {
                match body {
                    // The connection is refused, because no process listens on the port.
                    Body::Call { call, .. } => state.fail_call(call, from, 1, Broken::Refused),
                    body => {
                        if let Some(stream) = body.stream() {
                            state.break_stream(stream, 1);
                        }
                    }
                }
            } else {
                arriving.push((from, to, body));
            }
        }
        arriving
    }

    /// Makes a leader known to all nodes. Unlike in production, this needs no messages.
    pub fn announce(&self, group: PartitionId, term: u64, node: u64) {
        let mut state = self.state();
        let newest = state.leaders.entry(group).or_default();
        *newest = (*newest).max((term, node));
    }

    pub fn announced(&self, group: PartitionId) -> Option<u64> {
        self.state().leaders.get(&group).map(|(_, node)| *node)
    }

    pub fn is_up(&self, node: u64) -> bool {
        self.state().up.contains(&node)
    }

    pub fn set_up(&self, node: u64) {
        self.state().up.insert(node);
    }

    /// Ends the calls and connections of a node that has stopped. `is_silent` means that the others notice this only by
    /// keep-alive, as after a power cut.
    pub fn set_down(&self, node: u64, is_silent: bool) {
        let mut state = self.state();
        state.up.remove(&node);
        state.calls.retain(|_, (caller, ..)| *caller != node);
        let after_ms = if is_silent { GIVEN_UP_MS } else { 2 };
        let broken: Vec<u64> = state
            .streams
            .iter()
            .filter(|(_, stream)| stream.client == node || stream.server == node)
            .map(|(number, _)| *number)
            .collect();
        for stream in broken {
            state.break_stream(stream, after_ms);
        }
        // Calls that this node has not answered fail together with the connection, unless they have failed before.
        let waiting: Vec<(u64, u64)> = state
            .calls
            .iter()
            .filter(|(_, (_, asked, _))| *asked == node)
            .map(|(call, (caller, ..))| (*call, *caller))
            .collect();
        for (call, caller) in waiting {
            state.fail_call(call, caller, after_ms, Broken::Lost);
        }
    }

    pub fn set_cut(&self, from: u64, to: u64) {
        self.state().cut.insert((from, to));
    }

    pub fn set_slow(&self, from: u64, to: u64) {
        self.state().slow.insert((from, to));
    }

    pub fn set_lossy(&self, from: u64, to: u64) {
        self.state().lossy.insert((from, to));
    }

    /// Sets whether a node receives nothing.
    pub fn set_deaf(&self, node: u64, is_deaf: bool) {
        if is_deaf {
            self.state().deaf.insert(node);
        } else {
            self.state().deaf.remove(&node);
        }
    }

    /// Repairs all links. Nodes that receive nothing stay that way; see [`set_deaf`](Self::set_deaf).
    pub fn heal(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.slow.clear();
        state.lossy.clear();
    }
}
