//! The tests with nodes in this process. They are one program, because linking the server takes long.

mod flows;
mod monitoring;
mod partition;
mod single_node;
mod starts;
mod three_nodes;
mod triggers;
mod webhooks;
