//! Runs the tests of flows, without a server: `tidemill flow test`. docs/testing.md describes their files.
//!
//! A test runs the real [`Partition`](tidemill_core::Partition), with rows in memory and virtual time, and the real
//! attempts of `http` steps. It replaces only what lies outside of Tidemill. This crate must never copy a rule of the
//! engine, because a test would then pass where the flow fails.

mod facts;
mod flows;
mod junit;
mod pattern;
mod read;
mod record;
mod report;
mod run;
mod suite;
#[cfg(test)]
mod tests;

pub use self::{
    junit::junit,
    pattern::Difference,
    record::{Recorder, Recording, Stored},
    report::{FileReport, Report},
    suite::{FileProblem, Suite, Test, is_test_file, read_file},
};
