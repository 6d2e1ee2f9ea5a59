//! `/logs`: the newest records of the journal, in the form of OIH's audit log. Other programs can add events.

use axum::{
    body::Body,
    http::{HeaderMap, StatusCode},
    response::IntoResponse as _,
};
use data_encoding::HEXLOWER;
use futures::StreamExt as _;
use prost::Message as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tidemill_leader::checks::Checks;
use tidemill_proto::{
    convert,
    v1::{GetHeadsRequest, JournalRecord, ReadJournalRequest, RecordEventRequest},
};
use tidemill_rows::journal::{REQUEST_HASH, hashed_request_id, kind::EVENT_RECORDED};
use tidemill_types::{FlowId, PartitionId, Timestamp, limits::REST_LOGS_SEARCHED_MAX};
use tonic::Status;

use crate::{
    Caller, answer, journal,
    json::{Json, JsonList},
    rest::{Answer, HttpError, Query, body, check, flow_id, keep, request_id, tenant, time},
};

/// Partition of the journal with all changes of flows and accounts.
const CATALOG: u32 = PartitionId::CATALOG.0 as u32;
/// Length of the id of an event.
const ID_CHARS: usize = 24;

/// The kinds of records that OIH knows, each with OIH's name of the event, and the key that names what has changed.
const EVENTS: &[(&str, &str, &str)] = &[
    ("flow.created", "flowrepo.flow.created", "flowId"),
    ("flow.modified", "flowrepo.flow.modified", "flowId"),
    ("flow.deleted", "flowrepo.flow.deleted", "flowId"),
    ("user.created", "iam.user.created", "username"),
    ("user.changed", "iam.user.modified", "username"),
    ("user.deleted", "iam.user.deleted", "username"),
    ("user.login_failed", "iam.user.loginFailed", "username"),
    ("tenant.created", "iam.tenant.created", "id"),
    ("tenant.changed", "iam.tenant.modified", "id"),
    ("tenant.deleted", "iam.tenant.deleted", "id"),
    ("role.created", "iam.role.created", "role"),
    ("role.changed", "iam.role.modified", "role"),
    ("role.deleted", "iam.role.deleted", "role"),
    ("token.created", "iam.token.created", "id"),
    ("token.changed", "iam.token.modified", "id"),
    ("token.deleted", "iam.token.deleted", "id"),
];

/// `GET /logs`: returns records of the catalog's journal, newest first.
pub(super) async fn list(caller: Caller, query: Query) -> Answer {
    let request = GetHeadsRequest {
        partition: Some(CATALOG),
        ..GetHeadsRequest::default()
    };
    let heads = answer(&caller, request).await?.heads;
    let page = query.page()?;
    let head = heads.iter().find(|head| head.partition == CATALOG);
    let last = head.map_or(0, |head| head.seq);
    let cut = head.and_then(|head| head.cut.as_ref());
    let removed = cut.map_or(0, |cut| cut.removed_seq);
    let first = last.saturating_sub(REST_LOGS_SEARCHED_MAX).max(removed) + 1;
    let tenant = tenant(&caller);
    // First remember only the numbers of the records, because all events together may be large.
    let mut found = Vec::new();
    let find = |record: JournalRecord| {
        let shown = show(&record, &tenant);
        if shown.is_some_and(|shown| matches(&shown, &query)) {
            found.push(record.seq);
        }
        Ok(())
    };
    read(&caller, first, last, find).await?;
    let meta = page.meta(found.len());
    let newest = found.into_iter().rev();
    let on_page: Vec<u64> = newest.skip(page.offset()).take(page.size).collect();
    // As a JSON value, an event can need 100 times the memory of its record. So only one is a value at a time.
    let mut records = Vec::new();
    if let (Some(last), Some(first)) = (on_page.first(), on_page.last()) {
        let add = |record: JournalRecord| {
            if on_page.contains(&record.seq) {
                keep(record.encoded_len())?;
                records.push(record);
            }
            Ok::<_, HttpError>(())
        };
        read(&caller, *first, *last, add).await?;
    }
    let mut data = JsonList::new();
    for record in records.iter().rev() {
        if let Some(shown) = show(record, &tenant) {
            data.push(&shown);
        }
    }
    Ok(data.finish(&meta))
}

/// Calls `each` for the records of the catalog's journal with these numbers.
async fn read(
    caller: &Caller,
    first: u64,
    last: u64,
    mut each: impl FnMut(JournalRecord) -> Result<(), HttpError>,
) -> Result<(), HttpError> {
    let request = ReadJournalRequest {
        partition: CATALOG,
        from_seq: first,
        limit: last + 1 - first,
        ..ReadJournalRequest::default()
    };
    let mut records = journal::read(caller.clone(), request)?;
    while let Some(part) = records.next().await {
        for entry in part?.entries {
            // Records of other tenants are empty, which is no event.
            let record = JournalRecord::decode(entry.record);
            each(record.map_err(|error| Status::data_loss(error.to_string()))?)?;
        }
    }
    Ok(())
}

/// `POST /logs`: adds an event of another program to the journal, and returns it.
pub(super) async fn add(caller: Caller, headers: HeaderMap, content: Body) -> Answer {
    check::<RecordEventRequest>(&caller)?;
    let mut event = body(&headers, content).await?;
    let about = |key: &str| {
        event["headers"][key]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    let (name, service) = (about("name"), about("serviceName"));
    let mut payload = match event.get_mut("payload").map(Value::take) {
        None | Some(Value::Null) => json!({}),
        Some(payload) => payload,
    };
    let request_id = Checks::request_id(request_id(&headers)).map_err(Status::from)?;
    let request = RecordEventRequest {
        name: name.clone(),
        service: service.clone(),
        payload: payload.to_string(),
        request_id: request_id.clone(),
    };
    answer(&caller, request).await?;
    add_caller(&mut payload, &caller.scope.actor, &tenant(&caller));
    let added = json!({
        "_id": event_id(&request_id),
        "headers": { "name": name, "serviceName": service },
        "payload": payload,
    });
    Ok((StatusCode::CREATED, Json(added)).into_response())
}

/// Returns the id of an event that a client has added. The client gets it in the answer, before the record has a number
/// that the gateway knows.
fn event_id(request_id: &str) -> String {
    id_of_recorded(&hashed_request_id(request_id))
}

/// Returns the id of a recorded event: the beginning of the hash of its request id. Older releases have recorded the
/// request id itself.
fn id_of_recorded(request_id: &str) -> String {
    let hashed = match request_id.strip_prefix(REQUEST_HASH) {
        Some(hash) => hash.to_owned(),
        None => HEXLOWER.encode(&Sha256::digest(request_id)),
    };
    hashed.chars().take(ID_CHARS).collect()
}

/// Sets who has caused an event. Clients cannot choose this. `payload` must be an object.
fn add_caller(payload: &mut Value, actor: &str, tenant: &str) {
    // Without its prefix, the user `system` would look like the server.
    let name = actor.strip_prefix("user:").filter(|name| *name != "system");
    payload["user"] = name.unwrap_or(actor).into();
    payload["tenant"] = tenant.into();
}

/// Converts a record. Returns `None` only if OIH has no event of this kind. An unreadable event gets an `error`.
fn show(record: &JournalRecord, tenant: &str) -> Option<Value> {
    let mut is_unreadable = false;
    let (id, name, service, mut payload) = if record.kind == EVENT_RECORDED {
        let event = parse_event(&record.detail);
        is_unreadable = event.is_none();
        let [name, service, payload] = event.unwrap_or_else(|| {
            [
                json!(EVENT_RECORDED),
                json!(""),
                json!({ "detail": record.detail }),
            ]
        });
        (id_of_recorded(&record.request_id), name, service, payload)
    } else {
        let (_, name, key) = EVENTS.iter().find(|(kind, ..)| *kind == record.kind)?;
        let (service, _) = name.split_once('.')?;
        let subject = match record.flow_id.as_ref().try_into() {
            Ok(id) => flow_id(&FlowId(id).to_string()),
            Err(_) => record.detail.clone(),
        };
        let payload = json!({ "id": subject, (*key): subject });
        let id = format!("{:024x}", record.seq);
        (id, (*name).into(), service.into(), payload)
    };
    add_caller(&mut payload, &record.actor, tenant);
    let at = convert::timestamp(Timestamp(record.at_us));
    let mut shown = json!({
        "_id": id,
        "headers": { "name": name, "serviceName": service, "createdAt": time(Some(&at)) },
        "payload": payload,
    });
    if is_unreadable {
        let seq = record.seq;
        shown["error"] = format!("record {seq} of the journal is no valid event").into();
    }
    Some(shown)
}

/// Returns the name, the service and the payload of a recorded event. The payload is always an object.
///
/// Parses the payload by itself, as `RecordEvent` has done. Inside the event, it can exceed the parser's limit for nesting.
fn parse_event(detail: &str) -> Option<[Value; 3]> {
    // The name and the service cannot contain this text, because their quotes are escaped.
    let (head, payload) = detail.strip_suffix('}')?.split_once(r#","payload":"#)?;
    let head: Value = serde_json::from_str(&format!("{head}}}")).ok()?;
    let payload = Value::Object(serde_json::from_str(payload).ok()?);
    Some([head["name"].clone(), head["service"].clone(), payload])
}

fn matches(shown: &Value, query: &Query) -> bool {
    // An unreadable event may be the one that the caller searches for.
    if shown.get("error").is_some() {
        return true;
    }
    query.filters().all(|(key, wanted)| {
        let value = match key {
            "name" => &shown["headers"]["name"],
            "service" => &shown["headers"]["serviceName"],
            key => &shown["payload"][key],
        };
        match value {
            Value::Number(number) => number.to_string() == wanted,
            Value::Bool(flag) => flag.to_string() == wanted,
            value => value == wanted,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::record::RESERVED;

    #[test]
    fn user_named_system_does_not_look_like_the_server() {
        for actor in ["system", "user:system"] {
            let mut payload = json!({});
            add_caller(&mut payload, actor, "default");
            assert_eq!(payload["user"], actor);
        }
    }

    #[test]
    fn record_is_shown_as_an_event_and_found_by_its_payload() {
        let record = JournalRecord {
            seq: 255,
            at_us: 1_800_000_000_000_000,
            kind: "user.changed".into(),
            actor: "user:ada".into(),
            detail: "bob".into(),
            ..JournalRecord::default()
        };
        let shown = show(&record, "acme").expect("an event");
        let expected = json!({
            "_id": "0000000000000000000000ff",
            "headers": {
                "name": "iam.user.modified",
                "serviceName": "iam",
                "createdAt": "2027-01-15T08:00:00.000Z",
            },
            "payload": { "tenant": "acme", "user": "ada", "id": "bob", "username": "bob" },
        });
        assert_eq!(shown, expected);
        for (query, is_match) in [
            ("", true),
            ("filter[service]=iam&filter[username]=bob", true),
            ("filter[name]=iam.user.modified&filter[user]=bob", false),
            ("filter[other]=bob", false),
        ] {
            let query = Query::parse(query).expect("valid");
            assert_eq!(matches(&shown, &query), is_match);
        }
        assert_eq!(show(&JournalRecord::default(), "acme"), None);
    }

    #[test]
    fn event_of_a_client_names_its_real_caller() {
        let event = json!({
            "name": "crm.exported",
            "service": "crm",
            "payload": { "user": "eve", "tenant": "other", "count": 5 },
        });
        let record = JournalRecord {
            kind: EVENT_RECORDED.into(),
            actor: "service:crm".into(),
            detail: event.to_string(),
            request_id: "r".into(),
            ..JournalRecord::default()
        };
        let shown = show(&record, "acme").expect("an event");
        assert_eq!(shown["_id"], event_id("r"));
        let hashed = JournalRecord {
            request_id: hashed_request_id("r"),
            ..record.clone()
        };
        assert_eq!(show(&hashed, "acme"), Some(shown.clone()));
        assert_eq!(shown["headers"]["name"], "crm.exported");
        let payload = json!({ "user": "service:crm", "tenant": "acme", "count": 5 });
        assert_eq!(shown["payload"], payload);
        let query = Query::parse("filter[count]=5&filter[tenant]=acme").expect("valid");
        assert!(matches(&shown, &query));
        let damaged = JournalRecord {
            detail: "{}".into(),
            ..record
        };
        let shown = show(&damaged, "acme").expect("an event");
        assert_eq!(shown["error"], "record 0 of the journal is no valid event");
        assert_eq!(shown["payload"]["detail"], "{}");
        assert!(matches(&shown, &query));
    }

    #[test]
    fn event_with_the_deepest_payload_is_shown() {
        let payload = format!(r#"{{"a":{}{}}}"#, "[".repeat(126), "]".repeat(126));
        let accepted: Value = serde_json::from_str(&payload).expect("JSON");
        let name = json!(r#"a,"payload":"#);
        let record = JournalRecord {
            kind: EVENT_RECORDED.into(),
            detail: format!(r#"{{"name":{name},"service":"crm","payload":{payload}}}"#),
            ..JournalRecord::default()
        };
        let shown = show(&record, "acme").expect("an event");
        assert_eq!(shown["headers"]["name"], name);
        assert_eq!(shown["payload"]["a"], accepted["a"]);
    }

    #[test]
    fn names_of_own_events_are_reserved() {
        for (_, name, _) in EVENTS {
            let is_reserved = RESERVED.iter().any(|reserved| name.starts_with(reserved));
            assert!(is_reserved, "{name}");
        }
    }
}
