//! `FlowService`, with one file for each call. The catalog's leader answers, so that clients always see their own
//! writes. Only `ValidateFlow` and `EvaluateExpression` need no leader.

mod apply;
mod delete;
mod deploy;
mod evaluate;
mod find;
mod get;
mod list;
mod names;
mod node_state;
mod owners;
mod patch;
mod publish;
mod start;
mod stop;
mod validate;
mod versions;

pub(super) use self::{
    find::{HomeFlow, api_flow, check_filter, find_home, resolve},
    names::FlowNames,
    owners::settled as home_knows_owners,
    start::{SWITCH_WAIT, check_start, not_started, settled, until_settled},
};
