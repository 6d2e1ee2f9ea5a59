//! Tests the HTTP port of one node: webhooks and REST.

mod limits;
mod replies;
mod rest;
mod senders;
mod server;
mod signatures;
