//! `ExecutionService`, with one file for each call. The leader of the execution's partition answers.

mod activity;
mod answer;
mod cancel;
mod checkpoints;
mod delete;
mod get;
mod list;
mod nodes;
mod read;
mod redrive;
mod rejections;
mod signal;
mod start;
mod starts;
mod steps;
mod task_fields;
mod trial;
mod wait;
mod watch;

pub(super) use self::{
    nodes::NodeNames,
    rejections::RejectionCache,
    starts::start_many,
    trial::start_at_home,
    wait::LARGE_RESULTS_MAX,
    watch::{WATCH_PATH, watch},
};
