//! Starts real `tidemill` processes on 127.0.0.1, and kills, restarts and queries them. The black-box tests in
//! `tests/tests` and the load test use this library.
//!
//! A dropped [`Cluster`] leaves no process running. The library accesses a node only as a user can: through its ports,
//! its files and signals. It waits for conditions, each with a time limit, and sleeps only between two checks of a
//! condition.

pub mod campaign;
pub mod cli;
pub mod clock;
pub mod cluster;
pub mod damage;
pub mod guide;
pub mod http;
pub mod identity_provider;
pub mod journal;
pub mod ledger;
pub mod load;
pub mod machines;
pub mod node;
pub mod npm;
pub mod overload;
pub mod python;
pub mod random;
pub mod tmpfs;
pub mod token_provider;
pub mod wait;
pub mod workspace;

mod binary;

pub use binary::tidemill_binary;
pub use cli::{Cli, CliOutput};
pub use cluster::{Cluster, ClusterBuilder};
pub use journal::Chain;
pub use load::Load;
pub use machines::Machines;
pub use node::Node;
pub use tidemill_test_servers::api::{self, Api, Reaction, Received};
pub use tmpfs::Tmpfs;
pub use wait::{until, within};
