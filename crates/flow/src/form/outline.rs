//! Reads as much of JSON as a form checks. A leader does this, and a tree of many small objects would hold up its partition.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::Form;

/// Returns JSON data with empty texts, arrays and inner objects. Of the members that the form lacks, only the first stays.
pub(super) fn read(data: &[u8], form: &Form) -> Result<Value, serde_json::Error> {
    // The parser does not look at the texts that it skips.
    let text = str::from_utf8(data).map_err(Error::custom)?;
    let mut parser = serde_json::Deserializer::from_str(text);
    let value = Outline(Some(form)).deserialize(&mut parser)?;
    parser.end()?;
    Ok(value)
}

/// Without a form, an object keeps no members.
struct Outline<'a>(Option<&'a Form>);

impl<'de> DeserializeSeed<'de> for Outline<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Outline<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, _: &str) -> Result<Value, E> {
        Ok(String::new().into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Value, A::Error> {
        IgnoredAny.visit_seq(items)?;
        Ok(Value::Array(Vec::new()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let (mut kept, mut has_other) = (Map::new(), false);
        let Some(form) = self.0 else {
            IgnoredAny.visit_map(members)?;
            return Ok(kept.into());
        };
        while let Some(name) = members.next_key::<String>()? {
            let value = members.next_value_seed(Outline(None))?;
            let is_field = form.fields.iter().any(|field| field.name == name);
            // The data is passed on as it is, and parsers differ in which of the two values they take.
            if is_field && kept.contains_key(&name) {
                return Err(Error::custom(format!("the field {name:?} appears twice")));
            }
            if is_field || !std::mem::replace(&mut has_other, true) {
                kept.insert(name, value);
            }
        }
        Ok(kept.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        super::{FieldType, FormField},
        *,
    };

    #[test]
    fn outline_does_not_grow_with_the_data() {
        let field = |name: &str| FormField {
            name: name.into(),
            kind: FieldType::Array,
            default: None,
            is_optional: false,
            description: String::new(),
        };
        let form = Form {
            fields: ["a", "n", "o"].map(field).into(),
        };
        let data = br#"{"x": "text", "a": [{"": {}}], "y": 1, "n": 2.5, "o": {"a": [1]}}"#;
        let outline = json!({ "x": "", "a": [], "n": 2.5, "o": {} });
        assert_eq!(read(data, &form).expect("JSON"), outline);
        for broken in [&b"{} x"[..], b"{\"a\": [1,]}", b"{\"a\": [\"\xff\"]}"] {
            assert!(read(broken, &form).is_err(), "{broken:?}");
        }
    }
}
