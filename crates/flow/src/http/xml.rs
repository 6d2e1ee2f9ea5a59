//! Writes XML in the form in which webhooks read it: attributes are under `_attr`, and the text of an element with
//! other content is under `_`. An array repeats its element.

use serde_json::{Map, Value};
use tidemill_types::limits::WEBHOOK_DEPTH_MAX;

use super::body::check_growth;
use super::scope::{Invalid, text_of};

const ATTRIBUTES: &str = "_attr";
const TEXT: &str = "_";

/// Returns a document. `value` must be an object with one member, the root element.
pub(super) fn write(value: &Value) -> Result<String, Invalid> {
    let mut members = value.as_object().into_iter().flatten();
    let (Some((name, root)), None) = (members.next(), members.next()) else {
        return Err(Invalid::new(
            "must be an object with one member, the root element",
        ));
    };
    if root.is_array() {
        return Err(Invalid::new("a document has only one root element").below(name));
    }
    let mut xml = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n".to_owned();
    write_element(&mut xml, name, root, 1).map_err(|error| error.below(name))?;
    Ok(xml)
}

/// Writes an element, or several if the value is an array.
fn write_element(xml: &mut String, name: &str, value: &Value, depth: usize) -> Result<(), Invalid> {
    if depth > WEBHOOK_DEPTH_MAX {
        return Err(Invalid::new(format!(
            "deeper than {WEBHOOK_DEPTH_MAX} levels"
        )));
    }
    check_growth(xml.len())?;
    match value {
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate() {
                write_element(xml, name, item, depth + 1).map_err(|error| error.below(at))?;
            }
        }
        Value::Object(members) => write_members(xml, name, members, depth)?,
        value => {
            check_name(name)?;
            xml.push_str(&format!("<{name}>"));
            write_text(xml, value)?;
            xml.push_str(&format!("</{name}>"));
        }
    }
    Ok(())
}

fn write_members(
    xml: &mut String,
    name: &str,
    members: &Map<String, Value>,
    depth: usize,
) -> Result<(), Invalid> {
    check_name(name)?;
    xml.push_str(&format!("<{name}"));
    match members.get(ATTRIBUTES) {
        None | Some(Value::Null) => {}
        Some(Value::Object(attributes)) => {
            for (name, value) in attributes {
                let below = |error: Invalid| error.below(name).below(ATTRIBUTES);
                check_name(name).map_err(below)?;
                xml.push_str(&format!(" {name}=\""));
                write_text(xml, value).map_err(below)?;
                xml.push('"');
            }
        }
        Some(_) => return Err(Invalid::new("must be an object").below(ATTRIBUTES)),
    }
    xml.push('>');
    if let Some(text) = members.get(TEXT) {
        write_text(xml, text).map_err(|error| error.below(TEXT))?;
    }
    for (name, member) in members {
        if name != ATTRIBUTES && name != TEXT {
            write_element(xml, name, member, depth + 1).map_err(|error| error.below(name))?;
        }
    }
    xml.push_str(&format!("</{name}>"));
    Ok(())
}

/// Writes a text so that it can be in an element and in an attribute. Null is an empty text.
fn write_text(xml: &mut String, value: &Value) -> Result<(), Invalid> {
    if value.is_null() {
        return Ok(());
    }
    let text = text_of(Some(value)).map_err(|what| {
        Invalid::new(format!(
            "must be text, a number or a boolean, but is {what}"
        ))
    })?;
    for character in text.chars() {
        match character {
            '&' => xml.push_str("&amp;"),
            '<' => xml.push_str("&lt;"),
            '>' => xml.push_str("&gt;"),
            '"' => xml.push_str("&quot;"),
            // Parsers would change these characters in attributes, and `\r` everywhere.
            '\t' | '\n' | '\r' => xml.push_str(&format!("&#{};", u32::from(character))),
            '\u{0}'..'\u{20}' | '\u{fffe}' | '\u{ffff}' => {
                let code = u32::from(character);
                return Err(Invalid::new(format!("XML has no character U+{code:04X}")));
            }
            other => xml.push(other),
        }
    }
    Ok(())
}

/// Checks the name of an element or attribute. XML allows more characters, which are not used in practice.
fn check_name(name: &str) -> Result<(), Invalid> {
    let is_start = |first: char| first.is_alphabetic() || first == '_';
    let is_part = |next: char| next.is_alphanumeric() || matches!(next, '_' | '-' | '.' | ':');
    if name.starts_with(is_start) && name.chars().all(is_part) {
        Ok(())
    } else {
        Err(Invalid::new(
            "is no name in XML: letters, digits, `_`, `-`, `.` and `:` are allowed",
        ))
    }
}
