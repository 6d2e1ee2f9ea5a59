//! Starts real servers for tests. Each one listens on a free port of 127.0.0.1, and ends when it is dropped.

pub mod api;
mod cutter;
mod database;
pub mod files;
mod ports;
mod smtp;

pub use self::{
    cutter::{Cut, Cutter},
    database::{MariaDb, Postgres, ServerCertificate},
    ports::free_address,
    smtp::{Smtp, SmtpPort},
};
