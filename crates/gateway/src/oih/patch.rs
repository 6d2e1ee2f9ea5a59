//! Stores the result of a `PATCH`, so that a repeated request changes nothing.

use tidemill_leader::status::is_request_id_reused;
use tidemill_proto::v1::{ApplyResourceRequest, Resource};
use tonic::Status;

use crate::{Caller, answer};

/// Stores a resource that the caller has read and changed. The whole `PATCH` adds at most `revisions_max` revisions to it.
pub(super) async fn replace(
    caller: &Caller,
    resource: Resource,
    request_id: String,
    revisions_max: u64,
) -> Result<Resource, Status> {
    // Revision 0 would replace any revision.
    let oldest = resource.revision.saturating_sub(revisions_max).max(1);
    let mut request = ApplyResourceRequest {
        expected_revision: resource.revision,
        resource: Some(resource),
        request_id,
        create_only: false,
    };
    loop {
        let changed = answer(caller, request.clone()).await;
        if !changed.as_ref().is_err_and(is_request_id_reused) || request.expected_revision <= oldest
        {
            return Ok(changed?.resource.unwrap_or_default());
        }
        // The catalog recognizes a repeat only with the revision that the first request has replaced. That revision is
        // outdated, so the next attempt cannot change anything.
        request.expected_revision -= 1;
    }
}
