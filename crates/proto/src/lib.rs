//! The API's messages and services, generated from `/proto`, and their conversions to and from stored rows.
//!
//! All generated code is in this crate.

/// The public API (`proto/tidemill/v1`). It has no servers: [`unary`] and [`stream`] serve its methods.
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod v1 {
    pub use tidemill_api::v1::*;
    tonic::include_proto!("tidemill.v1");
}

/// The API between the nodes of a cluster (`proto/tidemill/peer`). Not public.
pub mod peer {
    /// The only version so far.
    #[allow(clippy::all, clippy::pedantic, missing_docs)]
    pub mod v1 {
        tonic::include_proto!("tidemill.peer.v1");
    }
}

/// Leaves out the password, so that it cannot get into a log.
impl std::fmt::Debug for peer::v1::LogInRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogInRequest")
            .field("user", &self.user)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// Leaves out the code, with which somebody could get the tokens of a connection.
impl std::fmt::Debug for peer::v1::FinishAuthorizationRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FinishAuthorizationRequest")
            .field("tenant", &self.tenant)
            .field("connection", &self.connection)
            .finish_non_exhaustive()
    }
}

mod codec;
pub mod convert;
pub mod json;
pub mod stream;
pub mod unary;

/// Header of a response that another node produced: that node's address for clients, as `HOST:PORT`.
pub const LEADER_HEADER: &str = "tidemill-leader";

/// Returns the standard name of a gRPC code, such as `NOT_FOUND`.
#[must_use]
pub const fn code_name(code: tonic::Code) -> &'static str {
    use tonic::Code;
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// Converts the status of a rejected start to a message of the stream.
#[must_use]
pub fn start_error(status: &tonic::Status) -> v1::StartError {
    v1::StartError {
        code: status.code().into(),
        message: status.message().to_owned(),
        details: bytes::Bytes::copy_from_slice(status.details()),
    }
}

/// Converts the error of a start on a stream to the status that a call of its own would have.
#[must_use]
pub fn start_status(error: v1::StartError) -> tonic::Status {
    tonic::Status::with_details(error.code.into(), error.message, error.details)
}

/// Descriptors of all services, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
