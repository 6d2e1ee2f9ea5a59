//! Events that the world schedules, and reports that nodes send to it.

use tidemill_core::command::{CatalogReply, PartitionEffect, PartitionReply, TaskGrant};
use tidemill_leader::actor::AskError;
use tidemill_proto::peer::v1::{
    change_member_request::Change, change_member_response::Result as Changed,
};
use tidemill_types::{FlowId, PartitionId};

use super::catalog::HandOver;

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Event {
    /// A client sends its next request.
    ClientNext(usize),
    /// A request is sent, for the first time or again.
    Send(usize),
    /// A request arrives at a node.
    Arrive {
        request: usize,
        attempt: u32,
        node: u64,
    },
    /// A client stops waiting for the answer to a request.
    TimeOut { request: usize, attempt: u32 },
    /// A worker sends a completion.
    Complete(usize),
    /// A task arrives at its worker.
    Granted(Box<TaskGrant>),
    /// A gateway connects its workers to a new leader.
    Attach {
        node: u64,
        group: PartitionId,
        process: u64,
    },
    /// A random fault happens.
    Fault,
    /// A node starts again.
    Restart(u64),
    /// A node is paused. It receives nothing for a while, even after it resumes.
    Pause(u64),
    /// A paused node resumes.
    Resume(u64),
    /// Clients read on a node that was paused.
    ReadAt(u64),
    /// A node stops receiving messages (true), or receives them again (false).
    Deafen(u64, bool),
    /// All links work normally again.
    Heal,
    /// A disk works normally again.
    Mend(u64),
    /// The activator on a node arms or disarms a flow in its home partition, if the node still leads the catalog.
    HandOver {
        node: u64,
        process: u64,
        flow: FlowId,
    },
    /// The operator starts another change of members.
    Members,
    /// The operator repeats its request with this number, unless it was answered.
    ChangeAgain(u64),
    /// The machine of a removed node stops for good.
    Retire(u64),
    /// The operator changes the plan.
    Move,
    /// A copy of an old request arrives.
    Late(PartitionId, Change),
    /// A node loses its power during a step of a move.
    Interrupt(u64),
    /// A node loses its disk while it gets a replica.
    LoseTarget(u64),
    /// The leader of a moving partition is paused for a long time.
    IsolateLeader(PartitionId),
}

/// The answer of a partition or the catalog to a client.
#[derive(Debug)]
pub(super) enum Reply {
    Partition(PartitionReply),
    Catalog(CatalogReply),
}

/// A message from a node to the world.
pub(super) enum Report {
    Nothing,
    Effects(Vec<PartitionEffect>),
    EpochBegan,
    /// Only from the catalog.
    EpochEnded,
    HandOver(FlowId),
    HandedOver {
        hand_over: HandOver,
        answer: Result<PartitionReply, AskError>,
    },
    Answer {
        request: usize,
        attempt: u32,
        answer: Result<Reply, AskError>,
    },
    Completed {
        completion: usize,
        answer: Result<PartitionReply, AskError>,
    },
    /// The answer to a read: whether the execution of this request exists.
    Found {
        request: usize,
        is_there: bool,
    },
    /// The answer to a change of members.
    Changed {
        asked: u64,
        answer: Result<Changed, String>,
    },
}
