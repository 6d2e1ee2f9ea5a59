//! Forms: flat lists of named values with the type names of JSON Schema. A form describes the input of a flow, or the
//! answer for which a step waits.

mod outline;

use std::fmt;

use bytes::Bytes;
use serde_json::{Map, Value};
use tidemill_expression::EXACT_INTEGER_MAX;
use tidemill_types::limits::{FLOW_DESCRIPTION_CHARS_MAX, FORM_FIELDS_MAX, FORM_NAME_CHARS_MAX};

use crate::problem::code;
use crate::read::fields::{Object, Reader, quoted};

const FIELD_KEYS: &[&str] = &["type", "default", "optional", "description"];
const TYPES: &[(&str, FieldType)] = &[
    ("string", FieldType::String),
    ("number", FieldType::Number),
    ("integer", FieldType::Integer),
    ("boolean", FieldType::Boolean),
    ("object", FieldType::Object),
    ("array", FieldType::Array),
];

/// The members that a JSON object must or may have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Form {
    /// The fields, in the author's order.
    pub fields: Vec<FormField>,
}

/// One member of a [`Form`].
#[derive(Clone, Debug, PartialEq)]
pub struct FormField {
    /// Name of the member.
    pub name: String,
    /// Type of its value.
    pub kind: FieldType,
    /// The value that the member gets if it is missing.
    pub default: Option<Value>,
    /// Whether the member may be missing or null.
    pub is_optional: bool,
    /// Explanation for people. May be empty.
    pub description: String,
}

/// The type of a [`FormField`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldType {
    /// Any text.
    String,
    /// Any number.
    Number,
    /// A number without a fraction.
    Integer,
    /// True or false.
    Boolean,
    /// An object with any members.
    Object,
    /// A list with any items.
    Array,
}

/// Whether data may have members that its form does not name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherMembers {
    /// They stay in the data.
    Keep,
    /// They are an error.
    Reject,
}

/// Why data does not fit a form. Contains no value of the data, so it may be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormError {
    /// Name of the field. Empty if the data as a whole is wrong.
    pub field: String,
    /// The problem, and what is allowed.
    pub reason: String,
}

impl FormError {
    /// Returns the place of the problem below `data`, the name of the whole data in its request.
    pub fn below(&self, data: &str) -> String {
        match self.field.as_str() {
            "" => data.to_owned(),
            field => format!("{data}.{field}"),
        }
    }
}

impl Form {
    /// Reads a form, and reports its problems.
    pub(crate) fn read(reader: &mut Reader, object: &Object<'_>) -> Self {
        let count = object.map.len();
        if count > FORM_FIELDS_MAX {
            let message = format!("{count} fields; at most {FORM_FIELDS_MAX} are allowed");
            reader.error(object.pointer.clone(), code::LIMIT, message);
            return Self::default();
        }
        let names = object.map.keys();
        let fields = names.filter_map(|name| FormField::read(reader, object, name));
        Self {
            fields: fields.collect(),
        }
    }

    /// Reads the `input` of a flow.
    pub(crate) fn of_input(reader: &mut Reader, map: &Map<String, Value>) -> Self {
        let pointer = "/input".to_owned();
        Self::read(reader, &Object { map, pointer })
    }

    /// Checks JSON data, and returns it with the defaults of its missing fields. No data and null count as an empty
    /// object.
    ///
    /// # Errors
    /// The first field that is missing, has another type, or is not allowed.
    pub fn fill(&self, data: &Bytes, others: OtherMembers) -> Result<Bytes, FormError> {
        let error = |field: &str, reason: String| FormError {
            field: field.to_owned(),
            reason,
        };
        let data = match data.trim_ascii() {
            b"" | b"null" => Bytes::from_static(b"{}"),
            _ => data.clone(),
        };
        let members = match outline::read(&data, self) {
            Ok(Value::Object(members)) => members,
            Ok(other) => {
                let reason = format!("must be an object, but is {}", type_of(&other));
                return Err(error("", reason));
            }
            Err(reason) => return Err(error("", format!("is not JSON: {reason}"))),
        };
        let is_unknown = |name: &&String| self.fields.iter().all(|field| field.name != **name);
        if others == OtherMembers::Reject
            && let Some(name) = members.keys().find(is_unknown)
        {
            let reason = format!("has no field {}; the form is {self}", quoted(name));
            return Err(error("", reason));
        }
        let mut defaults = Map::new();
        for field in &self.fields {
            let wanted = field.kind.in_words();
            match (members.get(&field.name), &field.default) {
                (None, Some(default)) => {
                    defaults.insert(field.name.clone(), default.clone());
                }
                (None | Some(Value::Null), _) if field.is_optional => {}
                (None, None) => {
                    return Err(error(&field.name, format!("is missing: send {wanted}")));
                }
                (Some(value), _) if field.kind.admits(value) => {}
                (Some(value), _) if field.kind.may_be_rounded(value) => {
                    let reason = "may be rounded: from 2^53 on, send a whole number of at most 64 bits, \
                                  without a fraction or an exponent";
                    return Err(error(&field.name, reason.to_owned()));
                }
                (Some(value), _) => {
                    let reason = format!("must be {wanted}, but is {}", type_of(value));
                    return Err(error(&field.name, reason));
                }
            }
        }
        if defaults.is_empty() {
            return Ok(data);
        }
        // Writing the parsed data again would round integers of more than 64 bits. So only its end changes.
        let defaults = Value::Object(defaults).to_string();
        let whole = data.trim_ascii_end();
        let comma: &[u8] = if members.is_empty() { b"" } else { b"," };
        let parts = [&whole[..whole.len() - 1], comma, &defaults.as_bytes()[1..]];
        Ok(parts.concat().into())
    }
}

impl fmt::Display for Form {
    /// Writes the form in one line, such as `{approved: boolean, reason?: string}`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = |field: &FormField| {
            let mark = if field.is_required() { "" } else { "?" };
            format!("{}{mark}: {}", field.name, field.kind.name())
        };
        let fields: Vec<String> = self.fields.iter().map(field).collect();
        write!(f, "{{{}}}", fields.join(", "))
    }
}

impl FormField {
    /// Returns whether data without this field is rejected.
    pub const fn is_required(&self) -> bool {
        !self.is_optional && self.default.is_none()
    }

    fn read(reader: &mut Reader, form: &Object<'_>, name: &str) -> Option<Self> {
        let has_length = (1..=FORM_NAME_CHARS_MAX).contains(&name.chars().count());
        if !has_length || name.chars().any(char::is_control) {
            let message =
                format!("the name of a field has 1 to {FORM_NAME_CHARS_MAX} printable characters");
            reader.error(form.at(name), code::LIMIT, message);
        }
        let short = |kind| Self {
            name: name.to_owned(),
            kind,
            default: None,
            is_optional: false,
            description: String::new(),
        };
        let object = match form.get(name) {
            Some(Value::String(_)) => return reader.choice(form, name, TYPES).map(short),
            Some(Value::Object(_)) => reader.child_object(form, name)?,
            _ => {
                let message = "must be a type such as `string`, or an object with `type`";
                reader.error(form.at(name), code::WRONG_TYPE, message);
                return None;
            }
        };
        reader.reject_unknown_keys(&object, FIELD_KEYS, &[]);
        let is_optional = reader.boolean(&object, "optional").unwrap_or_default();
        let description = reader.string(&object, "description").unwrap_or_default();
        if description.chars().count() > FLOW_DESCRIPTION_CHARS_MAX {
            let message = format!("at most {FLOW_DESCRIPTION_CHARS_MAX} characters are allowed");
            reader.error(object.at("description"), code::LIMIT, message);
        }
        reader.required(&object, "type")?;
        let kind = reader.choice(&object, "type", TYPES)?;
        let default = object.get("default");
        // Partitions compile published versions again, so a default that was valid must stay valid.
        let is_wrong = |default: &&Value| !kind.admits(default) && !kind.may_be_rounded(default);
        if let Some(default) = default.filter(is_wrong) {
            let message = format!("must be {}, but is {}", kind.in_words(), type_of(default));
            reader.error(object.at("default"), code::WRONG_TYPE, message);
        }
        Some(Self {
            default: default.cloned(),
            is_optional,
            description,
            ..short(kind)
        })
    }
}

impl FieldType {
    /// Returns the type with this name in JSON Schema.
    pub fn named(name: &str) -> Option<Self> {
        let found = TYPES.iter().find(|(known, _)| *known == name);
        found.map(|(_, kind)| *kind)
    }

    /// Returns the name of the type in JSON Schema.
    pub fn name(self) -> &'static str {
        let found = TYPES.iter().find(|(_, kind)| *kind == self);
        found.map_or("", |(name, _)| name)
    }

    /// Returns whether a value has this type. As in JSON Schema, `2.0` is an integer. A float of 2^53 or more is not.
    pub fn admits(self, value: &Value) -> bool {
        match self {
            Self::String => value.is_string(),
            Self::Number => value.is_number(),
            Self::Integer if self.may_be_rounded(value) => false,
            Self::Integer => value.as_f64().is_some_and(|number| number.fract() == 0.0),
            Self::Boolean => value.is_boolean(),
            Self::Object => value.is_object(),
            Self::Array => value.is_array(),
        }
    }

    /// Returns whether this type needs an integer, and the value is a float that is too large to keep a fraction.
    fn may_be_rounded(self, value: &Value) -> bool {
        // From 2^53 on, parsing rounds a float to another whole number: 2^53 + 1 becomes 2^53.
        let is_large = |number: f64| number.abs() >= EXACT_INTEGER_MAX as f64;
        self == Self::Integer && value.is_f64() && value.as_f64().is_some_and(is_large)
    }

    const fn in_words(self) -> &'static str {
        match self {
            Self::String => "a string",
            Self::Number => "a number",
            Self::Integer => "a whole number",
            Self::Boolean => "true or false",
            Self::Object => "an object",
            Self::Array => "an array",
        }
    }
}

const fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const GRAPH: &str = "graph: {nodes: [{id: a, componentId: w, function: f}]}";

    fn problems(head: &str) -> Vec<(String, &'static str)> {
        let documents = crate::parse(&format!("{head}\n{GRAPH}")).expect("readable");
        let problems = crate::validate(&documents[0]).into_iter();
        problems.map(|one| (one.pointer, one.code)).collect()
    }

    /// Returns a form as a partition gets it: from the canonical document.
    fn form(input: &str) -> Form {
        let documents = crate::parse(&format!("input: {input}\n{GRAPH}")).expect("readable");
        let documents = crate::parse(&crate::canonical_json(&documents[0])).expect("readable");
        let plan = crate::compile(&documents[0]).expect("valid");
        plan.input.expect("a form")
    }

    fn fill(form: &Form, data: &'static str) -> Result<String, String> {
        match form.fill(&Bytes::from(data), OtherMembers::Keep) {
            Ok(data) => Ok(String::from_utf8(data.into()).expect("UTF-8")),
            Err(error) => Err(format!("{}: {}", error.below("data"), error.reason)),
        }
    }

    #[test]
    fn form_keeps_the_order_of_its_author() {
        let form = form("{z: string, a: {type: integer, optional: true}}");
        assert_eq!(form.to_string(), "{z: string, a?: integer}");
    }

    #[test]
    fn defaults_are_added_and_the_rest_stays_as_it_is() {
        let form = form("{full: {type: boolean, default: false}}");
        for (data, filled) in [
            ("", r#"{"full":false}"#),
            ("null", r#"{"full":false}"#),
            ("{ } \n", r#"{ "full":false}"#),
            (r#"{"full": true}"#, r#"{"full": true}"#),
            (
                r#"{"id": 123456789012345678901234567890}"#,
                r#"{"id": 123456789012345678901234567890,"full":false}"#,
            ),
        ] {
            assert_eq!(fill(&form, data).as_deref(), Ok(filled));
        }
    }

    #[test]
    fn errors_name_the_field_but_not_its_value() {
        let form = form("{id: integer, note: {type: string, optional: true}}");
        assert!(fill(&form, r#"{"id": 2.0, "note": null}"#).is_ok());
        for (data, error) in [
            ("{}", "data.id: is missing: send a whole number"),
            ("[]", "data: must be an object, but is an array"),
            (
                r#"{"id": 1.5}"#,
                "data.id: must be a whole number, but is a number",
            ),
            (
                r#"{"id": null}"#,
                "data.id: must be a whole number, but is null",
            ),
            (
                r#"{"id": 1, "note": 4711}"#,
                "data.note: must be a string, but is a number",
            ),
        ] {
            assert_eq!(fill(&form, data), Err(error.to_owned()));
        }
        let other = Bytes::from(r#"{"id": 1, "nite": ""}"#);
        let error = form.fill(&other, OtherMembers::Reject);
        let reason = error.expect_err("an unknown field").reason;
        assert!(reason.starts_with("has no field \"nite\""), "{reason}");
    }

    #[test]
    fn integer_that_may_be_rounded_is_rejected() {
        let form = form("{id: {type: integer, default: 1.0e+30}, n: {type: number, default: 0}}");
        for data in [
            "{}",
            r#"{"id": 9007199254740991.0}"#,
            r#"{"id": 18446744073709551615}"#,
            r#"{"id": -9007199254740993, "n": 1e30}"#,
        ] {
            assert!(fill(&form, data).is_ok(), "{data}");
        }
        for data in [
            r#"{"id": 9007199254740993.5}"#,
            r#"{"id": 9007199254740992.5}"#,
            r#"{"id": -1e30}"#,
            r#"{"id": 18446744073709551616}"#,
        ] {
            let error = fill(&form, data).expect_err(data);
            assert!(error.starts_with("data.id: may be rounded"), "{error}");
        }
    }

    #[test]
    fn field_that_appears_twice_is_rejected() {
        let form = form("{ok: boolean}");
        for data in [r#"{"ok":"x","ok":true}"#, r#"{"\u006fk":false,"ok":true}"#] {
            let error = fill(&form, data).expect_err("two values");
            assert!(error.contains("\"ok\" appears twice"), "{error}");
        }
        assert!(fill(&form, r#"{"x":1,"x":{"ok":1},"ok":true}"#).is_ok());
    }

    #[test]
    fn problems_of_a_form_have_their_place() {
        for (field, place, code) in [
            ("text", "", code::INVALID_VALUE),
            ("[string]", "", code::WRONG_TYPE),
            ("{optional: true}", "/type", code::MISSING),
            ("{type: string, default: 1}", "/default", code::WRONG_TYPE),
            ("{type: array, items: 1}", "/items", code::UNKNOWN_KEY),
        ] {
            let found = problems(&format!("input: {{a: {field}}}"));
            assert_eq!(found, [(format!("/input/a{place}"), code)]);
        }
    }

    #[test]
    fn schedule_needs_a_value_for_each_field() {
        let input = "{a: string, b: {type: string, default: x}}";
        let found = problems(&format!("cron: '* * * * *'\ninput: {input}"));
        assert_eq!(found, [("/input/a".to_owned(), code::CONFLICT)]);
    }

    #[test]
    fn fields_and_their_names_are_limited() {
        let with = |names: Vec<String>| {
            let fields = names.into_iter().map(|name| (name, json!("string")));
            problems(&format!("input: {}", Value::Object(fields.collect())))
        };
        let numbered = |count: usize| with((0..count).map(|at| format!("f{at}")).collect());
        assert_eq!(numbered(FORM_FIELDS_MAX), []);
        assert_eq!(numbered(FORM_FIELDS_MAX + 1)[0].1, code::LIMIT);
        let named = |chars: usize| with(vec!["ü".repeat(chars)]);
        assert_eq!(named(FORM_NAME_CHARS_MAX), []);
        assert_eq!(named(FORM_NAME_CHARS_MAX + 1)[0].1, code::LIMIT);
    }
}
