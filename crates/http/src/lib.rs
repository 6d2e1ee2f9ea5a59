//! Sends requests to other people's APIs and reports what happened to them.
//!
//! A request that was sent but not answered may have taken effect. Most clients report it like one that was never sent,
//! and their callers then repeat a payment. This client separates the two: see [`judge`].
//!
//! The crate knows flows and tenants only as holders of shares. It logs no header, no query and no body, because they may
//! contain credentials.

mod address;
mod chain;
mod client;
mod credentials;
mod decompression;
mod exchange;
mod failure;
mod flow;
mod frames;
mod jwt;
mod limited;
mod listing;
pub mod location;
mod outcome;
mod paced;
mod problem;
mod progress;
mod range;
mod redirect;
mod request;
mod resolver;
mod retry_after;
mod room;
mod signed;
mod socket;
mod tls;
mod transport;

pub use http::{HeaderMap, Method};
pub use url::Url;

pub use address::{Forbidden, Network, NetworkError};
pub use client::{Client, Clients, Target};
pub use credentials::{AwsKeys, Credentials, hidden};
pub use exchange::Answer;
pub use failure::{Failure, Stage};
pub use flow::{current as current_flow, for_flow};
pub use jwt::signed_jwt;
pub use limited::limit_body;
pub use listing::{BadListing, check_listing};
pub use outcome::{Event, Outcome, Verdict, judge};
pub use problem::{OUTCOME_UNKNOWN, Problem};
pub use range::{BadRange, check_range};
pub use redirect::{check_unfollowed, is_other_page};
pub use request::{Body, Request, Rules};
pub use socket::Unreachable;
pub use tls::{Tls, expiry_advice};
