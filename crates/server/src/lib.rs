//! Starts and stops a node. The binary needs only [`run`].

pub mod backup;
pub mod boot;
mod check;
pub mod drain;
mod exit;
mod journal;
mod ports;

pub use boot::Running;
pub use check::{check_files, check_secrets_key};
pub use drain::run;
pub use tidemill_node::{Config, ConfigError, OpenPort, Overrides, set_commit};
pub use tidemill_steps::Node;
