//! `RecordEvent`: adds an event of another program to the journal of the catalog.

use serde_json::Value;
use tidemill_core::{Catalog, command::CatalogCommand, resource::visible};
use tidemill_leader::{
    actor::OWN_SERVICE,
    checks::{CheckResult, Checks, invalid},
};
use tidemill_proto::v1::{RecordEventRequest, RecordEventResponse};
use tidemill_types::limits::{EVENT_BYTES_MAX, EVENT_NAME_CHARS_MAX};

use crate::{Call, Caller, Found, Leader};

/// The services of events that only Tidemill itself records, so that nobody can forge them. The names of their events begin
/// with the service and a dot.
pub const RESERVED: [&str; 2] = ["flowrepo", "iam"];

impl Call for RecordEventRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        check(self)?;
        // With access control, only the calls of nodes have no credential.
        if caller.credential.is_some() && self.service.eq_ignore_ascii_case(OWN_SERVICE) {
            let reason = "must not be `tidemill`: only the server records such events";
            return Err(invalid("service", reason).into());
        }
        Ok((&caller.gateway.node.catalog, ()))
    }

    async fn serve(&self, _: &(), leader: Leader<'_, Catalog>) -> CheckResult<RecordEventResponse> {
        let command = CatalogCommand::RecordEvent {
            scope: leader.scope.clone(),
            request: self.clone(),
        };
        leader.ask(command).await?;
        Ok(RecordEventResponse {})
    }
}

/// Checks a request, and removes the white space from its payload.
fn check(request: &mut RecordEventRequest) -> CheckResult<()> {
    let RecordEventRequest {
        name,
        service,
        payload,
        ..
    } = request;
    if name.is_empty() {
        return Err(invalid("name", "is missing: an event needs a name"));
    }
    Checks::text("name", name, EVENT_NAME_CHARS_MAX)?;
    Checks::text("service", service, EVENT_NAME_CHARS_MAX)?;
    for (field, text) in [("name", &*name), ("service", &*service)] {
        if visible(text) != *text {
            let reason = "must have no invisible characters, and no spaces at its ends";
            return Err(invalid(field, reason));
        }
        let first = text.split('.').next().unwrap_or_default();
        if RESERVED.contains(&&*first.trim().to_lowercase()) {
            let reason =
                "must not begin with `flowrepo` or `iam`: only the server records such events";
            return Err(invalid(field, reason));
        }
    }
    // Other alphabets have letters that look like those of the reserved services.
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || " -_.:/@".contains(c);
    if !service.chars().all(is_allowed) {
        let reason = "may contain only ASCII letters, digits, spaces and `-_.:/@`";
        return Err(invalid("service", reason));
    }
    check_size(payload)?;
    let text = match payload.as_str() {
        "" => "{}",
        text => text,
    };
    match serde_json::from_str(text) {
        Ok(object @ Value::Object(_)) => *payload = object.to_string(),
        _ => return Err(invalid("payload", "must be a JSON object")),
    }
    // Some numbers are longer now.
    check_size(payload)
}

fn check_size(payload: &str) -> CheckResult<()> {
    if payload.len() > EVENT_BYTES_MAX {
        let reason = format!("is too large: at most {EVENT_BYTES_MAX} bytes are allowed");
        return Err(invalid("payload", reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &str, payload: &str) -> RecordEventRequest {
        RecordEventRequest {
            name: name.into(),
            service: "crm".into(),
            payload: payload.into(),
            request_id: String::new(),
        }
    }

    #[test]
    fn service_has_only_allowed_characters() {
        for (service, is_allowed) in [
            ("", true),
            ("@acme/crm-sync_2.0 eu:1", true),
            ("tidemi\u{217c}l", false),
            ("t\u{456}demill", false),
            ("tidemi||", false),
        ] {
            let mut event = request("backup.restored", "{}");
            event.service = service.into();
            assert_eq!(check(&mut event).is_ok(), is_allowed, "{service}");
        }
    }

    #[test]
    fn event_is_rejected_when_it_is_reserved_too_large_or_no_object() {
        let of_bytes = |bytes: usize| format!(r#"{{"a":"{}"}}"#, "x".repeat(bytes - 8));
        let long = "x".repeat(EVENT_NAME_CHARS_MAX + 1);
        for (name, payload, field) in [
            ("", "{}", "name"),
            ("iam.user.deleted", "{}", "name"),
            (&*long, "{}", "name"),
            ("a", "[]", "payload"),
            ("a", "{", "payload"),
            ("a", &*of_bytes(EVENT_BYTES_MAX + 1), "payload"),
        ] {
            let error = check(&mut request(name, payload)).expect_err("rejected");
            assert!(error.to_string().starts_with(field), "{error}");
        }
        for name in [
            "IAM.user.deleted",
            " iam.user.deleted",
            "iam .a",
            "iam",
            "a\u{202e}",
        ] {
            let error = check(&mut request(name, "{}")).expect_err(name);
            assert!(error.to_string().starts_with("name"), "{error}");
            let mut of_service = request("a", "{}");
            of_service.service = name.into();
            let error = check(&mut of_service).expect_err(name);
            assert!(error.to_string().starts_with("service"), "{error}");
        }
        assert_eq!(check(&mut request("iamb.changed", "{}")), Ok(()));
        assert_eq!(check(&mut request("a", &of_bytes(EVENT_BYTES_MAX))), Ok(()));
        let mut spaced = request("a", "{ \"b\":\n1 }");
        assert_eq!(check(&mut spaced), Ok(()));
        assert_eq!(spaced.payload, r#"{"b":1}"#);
    }
}
