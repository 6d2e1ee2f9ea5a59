//! Writes documents in a canonical form, so that equal documents have equal bytes and the same hash.

use std::fmt::Write;

use serde_json::{Map, Number, Value};
use sha2::{Digest, Sha256};
use tidemill_types::flow::FlowDocument;

use super::Builtin;

/// Approximate memory of a parsed value, besides its text.
const VALUE_BYTES: usize = 100;
/// Approximate memory of the table of an object that has members.
const OBJECT_BYTES: usize = 300;

/// Returns the document as JSON with sorted keys and without unnecessary white space. Omits default values and the keys
/// that a server manages. The format is that of RFC 8785, except that whole numbers above 2^53 stay exact, and that the
/// bodies in `ORDERED` and forms keep the order of their keys.
pub fn canonical_json(doc: &FlowDocument) -> String {
    let value = serde_json::to_value(doc).expect("a document has only string keys, so it is JSON");
    let mut out = String::new();
    write_value(&mut out, &value, Order::Document);
    out
}

/// Returns the SHA-256 hash of [`canonical_json`].
pub fn content_hash(doc: &FlowDocument) -> [u8; 32] {
    Sha256::digest(canonical_json(doc)).into()
}

/// Estimates the memory of canonical JSON after it is parsed. It can be 80 times as large as its text.
pub fn parsed_json_bytes(json: &[u8]) -> usize {
    // To count commas in texts too does no harm.
    let values = json.iter().filter(|byte| b",[{".contains(byte)).count();
    let objects = json.windows(2).filter(|pair| matches!(pair, [b'{', b'"']));
    json.len() + values * VALUE_BYTES + objects.count() * OBJECT_BYTES
}

/// Estimates the memory of a parsed value, as [`parsed_json_bytes`] does for its text.
pub fn size_of_value(value: &Value) -> usize {
    let (mut size, mut rest) = (0, vec![value]);
    while let Some(value) = rest.pop() {
        size += VALUE_BYTES;
        match value {
            Value::String(text) => size += text.len(),
            Value::Array(items) => {
                size += (items.capacity() - items.len()) * size_of::<Value>();
                rest.extend(items);
            }
            Value::Object(members) if !members.is_empty() => {
                size += OBJECT_BYTES + members.keys().map(String::len).sum::<usize>();
                rest.extend(members.values());
            }
            _ => {}
        }
    }
    size
}

/// Returns any JSON value in canonical form.
pub(super) fn canonical_value(value: &Value) -> String {
    let mut out = String::new();
    write_value(&mut out, value, Order::Sorted);
    out
}

/// Returns the fields of a node as they are in the canonical form of its document.
pub(super) fn canonical_fields(component: &str, fields: &Value) -> String {
    let mut out = String::new();
    write_value(&mut out, fields, Order::of_fields(component));
    out
}

/// The fields of `http` nodes that are sent in the order in which they are written. It matters to many APIs: XML schemas
/// demand an order, and some servers need the fields of a form before its file.
const ORDERED: [&str; 3] = ["form", "multipart", "xml"];

/// The order of an object's keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Sorted,
    /// The object is a whole document. It is sorted, and its `input` is as written.
    Document,
    /// The object is the graph of a document, or one of its nodes. It is sorted.
    Graph,
    /// The object is `waitFor` of a node. It is sorted, and its `form` is as written.
    WaitFor,
    /// The object contains the fields of an `http` node. It is sorted, and those in [`ORDERED`] are as written.
    HttpFields,
    AsWritten,
}

impl Order {
    fn of_fields(component: &str) -> Self {
        match Builtin::from_component(component) {
            Some(Builtin::Http) => Self::HttpFields,
            _ => Self::Sorted,
        }
    }

    /// Returns the order of a member of an object.
    fn of_member(self, object: &Map<String, Value>, key: &str) -> Self {
        match self {
            Self::AsWritten => Self::AsWritten,
            Self::Document if key == "input" => Self::AsWritten,
            Self::Document if key == "graph" => Self::Graph,
            Self::Graph if key == "nodes" => Self::Graph,
            Self::Graph if key == "waitFor" => Self::WaitFor,
            Self::WaitFor if key == "form" => Self::AsWritten,
            Self::HttpFields if ORDERED.contains(&key) => Self::AsWritten,
            Self::Graph | Self::Sorted if key == "fields" => {
                let component = object.get("componentId").and_then(Value::as_str);
                component.map_or(Self::Sorted, Self::of_fields)
            }
            Self::Document | Self::Graph | Self::WaitFor | Self::HttpFields | Self::Sorted => {
                Self::Sorted
            }
        }
    }
}

fn write_value(out: &mut String, value: &Value, order: Order) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(true) => out.push_str("true"),
        Value::Bool(false) => out.push_str("false"),
        Value::Number(number) => write_number(out, number),
        Value::String(text) => write_string(out, text),
        Value::Array(items) => {
            out.push('[');
            for (position, item) in items.iter().enumerate() {
                if position > 0 {
                    out.push(',');
                }
                write_value(out, item, order);
            }
            out.push(']');
        }
        Value::Object(map) => {
            let mut members: Vec<_> = map.iter().collect();
            if order != Order::AsWritten {
                // RFC 8785 sorts by UTF-16 code units, which is not the order of UTF-8 bytes.
                members.sort_by(|(a, _), (b, _)| a.encode_utf16().cmp(b.encode_utf16()));
            }
            out.push('{');
            for (position, (key, member)) in members.into_iter().enumerate() {
                if position > 0 {
                    out.push(',');
                }
                write_string(out, key);
                out.push(':');
                write_value(out, member, order.of_member(map, key));
            }
            out.push('}');
        }
    }
}

/// Writes a number. `1`, `1.0` and `1e0` are the same number, so they have the same text.
fn write_number(out: &mut String, number: &Number) {
    match number.as_f64() {
        Some(float) if number.is_f64() => write_float(out, float),
        // The number is a whole number of at most 64 bits.
        _ => write!(out, "{number}").expect("writing to a String cannot fail"),
    }
}

/// Writes a float as in ECMAScript, which RFC 8785 requires. serde_json is not used here, because its format of floats
/// has changed between versions. Hashes must not change with it.
fn write_float(out: &mut String, float: f64) {
    // The shortest text that identifies this float, in the form `d.ddde-7`.
    let shortest = format!("{:e}", float.abs());
    let (digits, exponent) = shortest.split_once('e').expect("the form of LowerExp");
    let digits = digits.replace('.', "");
    let count = digits.len() as i32;
    // Position of the decimal point, counted from the first digit.
    let point = exponent.parse::<i32>().expect("the form of LowerExp") + 1;
    if float < 0.0 {
        out.push('-');
    }
    if (count..=21).contains(&point) {
        out.push_str(&digits);
        out.extend(std::iter::repeat_n('0', (point - count) as usize));
    } else if (1..=21).contains(&point) {
        let (whole, fraction) = digits.split_at(point as usize);
        out.push_str(&format!("{whole}.{fraction}"));
    } else if (-5..=0).contains(&point) {
        out.push_str("0.");
        out.extend(std::iter::repeat_n('0', -point as usize));
        out.push_str(&digits);
    } else {
        let (first, fraction) = digits.split_at(1);
        let dot = if fraction.is_empty() { "" } else { "." };
        out.push_str(&format!("{first}{dot}{fraction}e{:+}", point - 1));
    }
}

/// Writes a string. serde_json escapes characters as RFC 8785 requires: only if necessary, and with the short escape if
/// there is one.
fn write_string(out: &mut String, text: &str) {
    out.push_str(&serde_json::to_string(text).expect("a string is JSON"));
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{canonical_fields, canonical_value, parsed_json_bytes, size_of_value};

    #[test]
    fn estimates_for_a_value_and_for_its_text_differ_by_less_than_the_text() {
        let value = Value::Array(vec![json!({"a": 0}); 1_000]);
        let text = value.to_string();
        let of_text = parsed_json_bytes(text.as_bytes());
        assert!(size_of_value(&value).abs_diff(of_text) < text.len());
    }

    #[test]
    fn only_bodies_whose_order_matters_keep_it() {
        let fields = json!({"xml": {"z": {"y": 1, "b": 2}}, "url": "", "form": {"b": 1, "a": 2}, "body": {"b": 1, "a": 2}});
        let sorted =
            r#"{"body":{"a":2,"b":1},"form":{"a":2,"b":1},"url":"","xml":{"z":{"b":2,"y":1}}}"#;
        let sent =
            r#"{"body":{"a":2,"b":1},"form":{"b":1,"a":2},"url":"","xml":{"z":{"y":1,"b":2}}}"#;
        for (component, expected) in [("http", sent), ("shop", sorted)] {
            assert_eq!(canonical_fields(component, &fields), expected);
            let node = json!({"fields": fields, "componentId": component});
            assert_eq!(
                canonical_value(&json!([node])),
                format!(r#"[{{"componentId":"{component}","fields":{expected}}}]"#)
            );
        }
    }

    #[test]
    fn equal_values_have_the_same_text() {
        for (value, expected) in [
            (
                json!({"b": 1, "a": [true, null, {"d": "x", "c": ""}]}),
                r#"{"a":[true,null,{"c":"","d":"x"}],"b":1}"#,
            ),
            (json!([1.0, -0.0, 1.5, 0.1, 1e300]), "[1,0,1.5,0.1,1e+300]"),
            (
                json!([u64::MAX, i64::MIN]),
                "[18446744073709551615,-9223372036854775808]",
            ),
            (
                json!("\u{8}\t\n\u{c}\r\"\\/\u{1}\u{7f}ü€😀"),
                "\"\\b\\t\\n\\f\\r\\\"\\\\/\\u0001\u{7f}ü€😀\"",
            ),
            // U+FB33 sorts after U+1F600 in UTF-16, but before it in UTF-8.
            (
                json!({"\u{fb33}": 1, "\u{1f600}": 2}),
                "{\"\u{1f600}\":2,\"\u{fb33}\":1}",
            ),
        ] {
            assert_eq!(canonical_value(&value), expected);
        }
        // The examples from RFC 8785, appendix B, except for the one that shows how ties are rounded.
        for (bits, expected) in [
            (0x8000_0000_0000_0000u64, "0"),
            (0x0000_0000_0000_0001, "5e-324"),
            (0x8000_0000_0000_0001, "-5e-324"),
            (0x7fef_ffff_ffff_ffff, "1.7976931348623157e+308"),
            (0x4340_0000_0000_0000, "9007199254740992"),
            (0x4430_0000_0000_0000, "295147905179352830000"),
            (0x44b5_2d02_c7e1_4af5, "9.999999999999997e+22"),
            (0x44b5_2d02_c7e1_4af6, "1e+23"),
            (0x444b_1ae4_d6e2_ef4e, "999999999999999700000"),
            (0x444b_1ae4_d6e2_ef50, "1e+21"),
            (0x3eb0_c6f7_a0b5_ed8c, "9.999999999999997e-7"),
            (0x3eb0_c6f7_a0b5_ed8d, "0.000001"),
            (0x41b3_de43_5555_5553, "333333333.3333332"),
            (0x41b3_de43_5555_5557, "333333333.33333343"),
            (0xbecb_f647_612f_3696, "-0.0000033333333333333333"),
        ] {
            assert_eq!(canonical_value(&json!(f64::from_bits(bits))), expected);
        }
        let spellings = ["1e2", "100", "100.0", "1.00E+2"];
        for text in spellings {
            let value: Value = serde_json::from_str(text).expect("JSON");
            assert_eq!(canonical_value(&value), "100", "{text}");
        }
    }
}
