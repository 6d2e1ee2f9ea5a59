//! Converts XML to JSON in the form that users know from OIH. Attributes are under `_attr`, and `ns:tag` becomes
//! `ns-tag`. Repeated elements become an array. Text beside other content is under `_`.
//!
//! Document types, such as those of cXML, are skipped. All entities are rejected, except the five of XML itself and
//! character references. So the parser fetches nothing and expands nothing.

use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event},
};
use serde_json::{Map, Value};
use tidemill_types::limits::{
    WEBHOOK_DEPTH_MAX, WEBHOOK_XML_ATTRIBUTES_MAX, WEBHOOK_XML_OBJECTS_MAX,
};

use super::WebhookError;

const ATTRIBUTES: &str = "_attr";
const TEXT: &str = "_";

/// Parses a document into an object with the root element as its only member.
pub(super) fn parse(text: &str) -> Result<Value, WebhookError> {
    read(text).map_err(|reason| WebhookError::Bad(format!("the body is not XML: {reason}")))
}

/// An element whose end tag has not been read yet.
#[derive(Default)]
struct Element {
    name: String,
    members: Map<String, Value>,
    text: String,
    /// Whether the text is content, and not only white space between tags.
    has_text: bool,
}

fn read(text: &str) -> Result<Value, String> {
    let mut reader = Reader::from_str(text);
    // The first item represents the document. Each element that ends is added to the item before it.
    let mut open = vec![Element::default()];
    let mut objects = 0;
    loop {
        if objects > WEBHOOK_XML_OBJECTS_MAX {
            return Err(format!(
                "its JSON would have more than {WEBHOOK_XML_OBJECTS_MAX} objects"
            ));
        }
        let event = reader.read_event().map_err(reason)?;
        match event {
            Event::Start(start) => {
                if open.len() > WEBHOOK_DEPTH_MAX {
                    return Err(format!("deeper than {WEBHOOK_DEPTH_MAX} levels"));
                }
                open.push(Element::new(&start)?);
            }
            Event::Empty(start) => {
                let element = Element::new(&start)?;
                objects += element.objects();
                innermost(&mut open).add(element);
            }
            Event::End(_) => {
                let element = open.pop().expect("the document is there");
                objects += element.objects();
                // quick-xml has checked that the end tag matches the start tag.
                innermost(&mut open).add(element);
            }
            Event::Text(part) => innermost(&mut open).add_text(&part.xml10_content(), false),
            Event::CData(part) => innermost(&mut open).add_text(&part.xml10_content(), true),
            Event::GeneralRef(reference) => {
                let character = reference.resolve_char_ref().map_err(reason)?;
                let name = reference.xml10_content();
                let character = match (character, name.as_ref()) {
                    (Some(character), _) => character,
                    (None, "lt") => '<',
                    (None, "gt") => '>',
                    (None, "amp") => '&',
                    (None, "apos") => '\'',
                    (None, "quot") => '"',
                    (None, _) => {
                        return Err("it refers to an entity that is not one of XML's own".into());
                    }
                };
                innermost(&mut open).add_text(character.encode_utf8(&mut [0; 4]), true);
            }
            Event::DocType(_) if open.len() > 1 || !open[0].members.is_empty() => {
                return Err("a document type must come before the root element".into());
            }
            Event::DocType(_) => {}
            // The text has been converted from the declared encoding already.
            Event::Decl(_) | Event::PI(_) | Event::Comment(_) => {}
            Event::Eof => break,
        }
    }
    let document = match (open.pop(), open.is_empty()) {
        (Some(document), true) => document,
        _ => return Err("it ends before its elements do".into()),
    };
    if document.has_text {
        return Err("there is text outside of the root element".into());
    }
    match document.members.len() {
        1 if !document.members.values().all(Value::is_array) => Ok(Value::Object(document.members)),
        0 => Err("it has no root element".into()),
        _ => Err("it has more than one root element".into()),
    }
}

fn innermost(open: &mut [Element]) -> &mut Element {
    open.last_mut()
        .expect("the document is closed after the loop only")
}

impl Element {
    fn new(start: &BytesStart<'_>) -> Result<Self, String> {
        let name = start.name().0.replacen(':', "-", 1);
        if name.is_empty() {
            return Err("an element has no name".into());
        }
        let mut attributes = Map::new();
        let mut given = start.attributes();
        // This check for repeated attributes would take quadratic time. The map below finds them too.
        given.with_checks(false);
        for attribute in given {
            let attribute = attribute.map_err(|error| error.to_string())?;
            if attributes.len() >= WEBHOOK_XML_ATTRIBUTES_MAX {
                return Err(format!(
                    "an element has more than {WEBHOOK_XML_ATTRIBUTES_MAX} attributes"
                ));
            }
            let value = attribute
                .normalized_value(XmlVersion::Implicit1_0)
                .map_err(reason)?;
            let name = attribute.key.0.to_owned();
            if attributes
                .insert(name, Value::String(value.into_owned()))
                .is_some()
            {
                return Err("an element has an attribute twice".into());
            }
        }
        let mut members = Map::new();
        if !attributes.is_empty() {
            members.insert(ATTRIBUTES.to_owned(), Value::Object(attributes));
        }
        Ok(Self {
            name,
            members,
            text: String::new(),
            has_text: false,
        })
    }

    /// Returns how many objects the element itself becomes: one for its members, and one for its attributes.
    fn objects(&self) -> usize {
        usize::from(!self.members.is_empty()) + usize::from(self.members.contains_key(ATTRIBUTES))
    }

    fn add_text(&mut self, text: &str, is_meant: bool) {
        self.has_text |= is_meant || !text.trim_ascii().is_empty();
        self.text.push_str(text);
    }

    fn add(&mut self, child: Element) {
        let Element {
            name,
            mut members,
            text,
            has_text,
        } = child;
        let value = if members.is_empty() {
            // An element without attributes and children keeps its text, even if it is only white space.
            Value::String(text)
        } else {
            if has_text {
                put(&mut members, TEXT.to_owned(), Value::String(text));
            }
            Value::Object(members)
        };
        put(&mut self.members, name, value);
    }
}

/// Adds a member. If the name exists already, both values go into an array.
fn put(members: &mut Map<String, Value>, name: String, value: Value) {
    match members.get_mut(&name) {
        None => {
            members.insert(name, value);
        }
        Some(Value::Array(items)) => items.push(value),
        Some(first) => *first = Value::Array(vec![first.take(), value]),
    }
}

/// Returns what is wrong with the text. The error itself names only the kind of mistake.
fn reason(error: quick_xml::Error) -> String {
    std::error::Error::source(&error)
        .unwrap_or(&error)
        .to_string()
}
