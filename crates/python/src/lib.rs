//! Runs the code of flows: Python, and JavaScript with the same limits and the same sandbox.
//!
//! [`Script`] reads a file with its needs, [`Environments`] installs what it needs, and [`Host`] runs it: in a process
//! for each run, within a sandbox. This crate knows nothing of servers, so `tidemill run` and the workers use it alike.

mod environment;
mod frames;
mod host;
mod language;
mod log;
mod own_file;
mod process;
mod remove;
pub mod sandbox;
mod script;
mod signals;
mod watch;

pub use environment::{
    Checks, Environment, EnvironmentOptions, Environments, NPM_OPTIONS, finish_npm_installation,
    hide_addresses,
};
pub use host::{
    Answer, Call, Code, Durable, Failure, Host, HostOptions, Kind, Loaded, Payload, Report, Save,
    Sleep,
};
pub use process::allow_files;
pub use sandbox::Sandbox;
pub use script::{Script, provider};
pub use tidemill_types::language::Language;
