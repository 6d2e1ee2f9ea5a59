//! The JSON form of messages, as protobuf defines it. It comes from the descriptors, so every message has one.

use std::{fmt::Write as _, sync::LazyLock};

use prost::Name;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, SerializeOptions,
};
use serde_json::Value;
use serde_path_to_error::{Deserializer, Path, Segment, Track};

/// The beginning of the error about a field that does not exist.
const UNKNOWN_FIELD: &str = "unrecognized field name";
/// Lists that limit access. An empty one allows everything, so removing the last item would widen the access.
const LIMITS: [&str; 2] = [
    "tidemill.v1.Grant.environments",
    "tidemill.v1.Token.permissions",
];

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(crate::DESCRIPTORS).expect("the build writes valid descriptors")
});

/// Why JSON is not a valid message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonError {
    /// JSON pointer to the invalid value. Empty if it is the message itself.
    pub pointer: String,
    /// The mistake.
    pub reason: String,
}

pub(crate) fn descriptor<M: Name>() -> MessageDescriptor {
    let descriptor = DESCRIPTORS.get_message_by_name(&M::full_name());
    descriptor.expect("the descriptors contain every message")
}

/// Converts a message to JSON. Omits fields with their default values.
///
/// # Panics
/// If the message has a time outside of the years 1 to 9999, which JSON cannot express.
#[must_use]
pub fn to_json<M: Name>(message: &M) -> Value {
    let mut dynamic = DynamicMessage::new(descriptor::<M>());
    let read = dynamic.transcode_from(message);
    read.expect("the message has the fields of its descriptor");
    let options = SerializeOptions::new().stringify_64_bit_integers(false);
    dynamic
        .serialize_with_options(serde_json::value::Serializer, &options)
        .expect("JSON can express every time that the server accepts")
}

/// Converts JSON to a message. Field names may have the form `displayName` or `display_name`.
///
/// # Errors
/// If a field does not exist or has the wrong type, or if a list that limits access is present but empty.
pub fn from_json<M: Name + Default>(value: &Value) -> Result<M, JsonError> {
    let mut track = Track::new();
    let read = DynamicMessage::deserialize(descriptor::<M>(), Deserializer::new(value, &mut track));
    let dynamic = read.map_err(|error| {
        let path = track.path();
        let mut reason = error.to_string();
        if reason.starts_with(UNKNOWN_FIELD)
            && let Some(known) = fields(descriptor::<M>(), &path)
        {
            let _ = write!(reason, "; known here: {known}");
        }
        let pointer = pointer(&path);
        JsonError { pointer, reason }
    })?;
    if let Some(pointer) = empty_limit(&descriptor::<M>(), value) {
        let reason = "is empty, which would allow all: name at least one, or leave out this key to allow all".to_owned();
        return Err(JsonError { pointer, reason });
    }
    let message = dynamic.transcode_to();
    Ok(message.expect("the message has the fields of its descriptor"))
}

/// Returns the pointer to the first of the [`LIMITS`] that is null or empty. The value is a valid message, or a list of them.
fn empty_limit(message: &MessageDescriptor, value: &Value) -> Option<String> {
    if let Some(items) = value.as_array() {
        let mut items = items.iter().enumerate();
        return items.find_map(|(at, item)| Some(format!("/{at}{}", empty_limit(message, item)?)));
    }
    value.as_object()?.iter().find_map(|(key, member)| {
        let field = field_named(message, key)?;
        if LIMITS.contains(&field.full_name()) && member.as_array().is_none_or(Vec::is_empty) {
            return Some(format!("/{key}"));
        }
        let below = empty_limit(field.kind().as_message()?, member)?;
        Some(format!("/{key}{below}"))
    })
}

fn field_named(message: &MessageDescriptor, key: &str) -> Option<FieldDescriptor> {
    let by_name = || message.get_field_by_name(key);
    message.get_field_by_json_name(key).or_else(by_name)
}

/// Returns the names of the fields that the message at this place has.
fn fields(mut message: MessageDescriptor, path: &Path) -> Option<String> {
    for segment in path {
        // The items of a list have the type of their field.
        let Segment::Map { key } = segment else {
            continue;
        };
        let field = if message.is_map_entry() {
            message.map_entry_value_field()
        } else {
            field_named(&message, key)?
        };
        message = field.kind().as_message()?.clone();
    }
    let names: Vec<String> = message
        .fields()
        .map(|field| field.json_name().to_owned())
        .collect();
    Some(names.join(", "))
}

fn pointer(path: &Path) -> String {
    let mut pointer = String::new();
    for segment in path {
        match segment {
            Segment::Seq { index } => {
                let _ = write!(pointer, "/{index}");
            }
            Segment::Map { key } => {
                let key = key.replace('~', "~0").replace('/', "~1");
                let _ = write!(pointer, "/{key}");
            }
            Segment::Enum { .. } | Segment::Unknown => {}
        }
    }
    pointer
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::v1::{Grant, Resource, User, resource::Spec};

    #[test]
    fn message_is_unchanged_after_conversion_to_json_and_back() {
        let message = Resource {
            name: "ada".to_owned(),
            labels: [("a/b".to_owned(), "c".to_owned())].into(),
            revision: u64::MAX,
            created_at: Some(prost_types::Timestamp {
                seconds: 1_795_229_999,
                nanos: 0,
            }),
            spec: Some(Spec::User(User {
                display_name: "Ada".to_owned(),
                grants: vec![Grant {
                    role: "viewer".to_owned(),
                    environments: Vec::new(),
                }],
                ..User::default()
            })),
            ..Resource::default()
        };
        let value = to_json(&message);
        let expected = json!({
            "name": "ada",
            "labels": { "a/b": "c" },
            "revision": u64::MAX,
            "createdAt": "2026-11-21T02:59:59Z",
            "user": { "displayName": "Ada", "grants": [{ "role": "viewer" }] },
        });
        assert_eq!(value, expected);
        assert_eq!(from_json(&value), Ok(message));
    }

    #[test]
    fn limit_without_items_is_a_mistake() {
        let pointer = |value| {
            from_json::<Resource>(&value)
                .err()
                .map(|error| error.pointer)
        };
        for empty in [json!([]), Value::Null] {
            let grants = json!([{ "role": "a" }, { "role": "b", "environments": empty }]);
            assert_eq!(
                pointer(json!({ "serviceAccount": { "grants": grants } })).as_deref(),
                Some("/serviceAccount/grants/1/environments")
            );
            assert_eq!(
                pointer(json!({ "token": { "permissions": empty } })).as_deref(),
                Some("/token/permissions")
            );
            assert_eq!(pointer(json!({ "role": { "permissions": empty } })), None);
        }
    }

    #[test]
    fn mistake_is_reported_with_its_place() {
        let error = |value| from_json::<Resource>(&value).expect_err("a mistake");
        let unknown = error(json!({ "user": { "grants": [{ "roll": "viewer" }] } }));
        assert_eq!(unknown.pointer, "/user/grants/0");
        assert!(unknown.reason.contains("'roll'"), "{unknown:?}");
        assert!(
            unknown.reason.ends_with("; known here: role, environments"),
            "{unknown:?}"
        );
        let wrong = error(json!({ "user": { "disabled": "no" } }));
        assert_eq!(wrong.pointer, "/user/disabled");
        assert_eq!(error(json!({ "usr": {} })).pointer, "");
        assert_eq!(
            error(json!({ "labels": { "a/b": 1 } })).pointer,
            "/labels/a~1b"
        );
        assert_eq!(error(json!([])).pointer, "");
    }
}
