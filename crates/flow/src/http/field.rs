//! Values in the fields of a node, whose texts can contain expressions.

use serde_json::{Map, Value};
use tidemill_expression::{Part, Selection, Template};

use super::scope::{CALLBACK_URL, Invalid, Scope};
use crate::message::unknown_variable;
use crate::problem::{child, code};
use crate::read::fields::Reader;

/// A value in the fields of a node.
#[derive(Debug)]
pub(crate) enum Field {
    /// A value without expressions.
    Fixed(Value),
    /// A text with at least one expression.
    Text(Template),
    List(Vec<Field>),
    Object(Vec<(String, Field)>),
}

impl Field {
    /// Reads a value. Its expressions can use the variables of the message, and those in `variables`.
    pub fn read(reader: &mut Reader, value: &Value, pointer: &str, variables: &[&str]) -> Self {
        match value {
            Value::String(text) => match read_text(reader, text, pointer, variables) {
                Some(template) if template.expressions().next().is_some() => Self::Text(template),
                _ => Self::Fixed(value.clone()),
            },
            Value::Array(items) => {
                let items: Vec<Self> = items
                    .iter()
                    .enumerate()
                    .map(|(at, item)| Self::read(reader, item, &child(pointer, at), variables))
                    .collect();
                if items.iter().all(Self::is_fixed) {
                    return Self::Fixed(value.clone());
                }
                Self::List(items)
            }
            Value::Object(members) => {
                let mut read = Vec::with_capacity(members.len());
                for (name, member) in members {
                    let pointer = child(pointer, name);
                    if name.contains("{%") {
                        let message = "a key cannot contain an expression: write one expression \
                            that returns the whole object";
                        reader.error(pointer.clone(), code::EXPRESSION, message);
                    }
                    let member = Self::read(reader, member, &pointer, variables);
                    read.push((name.clone(), member));
                }
                if read.iter().all(|(_, member)| member.is_fixed()) {
                    return Self::Fixed(value.clone());
                }
                Self::Object(read)
            }
            other => Self::Fixed(other.clone()),
        }
    }

    pub fn is_fixed(&self) -> bool {
        matches!(self, Self::Fixed(_))
    }

    /// Returns the value for a step. A field that consists of one expression keeps the type of its value, and is `None`
    /// if the expression returns nothing. As in JSONata, an object then omits the member.
    pub fn value(&self, scope: &mut Scope<'_>) -> Result<Option<Value>, Invalid> {
        Ok(Some(match self {
            Self::Fixed(value) => value.clone(),
            Self::Text(template) => match template.only_expression() {
                Some(expression) => return scope.evaluate(expression),
                None => Value::String(text(template, scope)?),
            },
            Self::List(items) => {
                let mut values = Vec::with_capacity(items.len());
                for (at, item) in items.iter().enumerate() {
                    values.push(item.required(scope).map_err(|error| error.below(at))?);
                }
                Value::Array(values)
            }
            Self::Object(members) => {
                let mut values = Map::new();
                for (name, member) in members {
                    let value = member.value(scope).map_err(|error| error.below(name))?;
                    values.extend(value.map(|value| (name.clone(), value)));
                }
                Value::Object(values)
            }
        }))
    }

    /// Returns the value for a step. Fails if there is none.
    pub fn required(&self, scope: &mut Scope<'_>) -> Result<Value, Invalid> {
        let value = self.value(scope)?;
        value.ok_or_else(|| Invalid::new("the expression returned nothing"))
    }

    /// Returns the items of a list. JSONata returns a single match as it is, and nothing if a filter has no match. Fails if
    /// the expression returns nothing for another reason, which may be a typo.
    pub fn items(&self, scope: &mut Scope<'_>) -> Result<Vec<Value>, Invalid> {
        let selection = match self {
            Self::Text(template) => template.only_expression().map(|only| scope.select(only)),
            Self::Fixed(_) | Self::List(_) | Self::Object(_) => None,
        };
        match selection.unwrap_or_else(|| self.required(scope).map(Selection::Value))? {
            Selection::Value(Value::Array(items)) => Ok(items),
            Selection::Value(Value::Null) | Selection::NoItem => Ok(Vec::new()),
            Selection::Value(item) => Ok(vec![item]),
            Selection::Nothing => Err(Invalid::new(
                "the expression returned nothing: add `?? []` if the list may be missing",
            )),
        }
    }

    /// Like [`all_members`](Self::all_members), without those that are null.
    pub fn members(&self, scope: &mut Scope<'_>) -> Result<Vec<(String, Value)>, Invalid> {
        let mut found = self.all_members(scope)?;
        found.retain(|(_, value)| !value.is_null());
        Ok(found)
    }

    /// Returns the members of an object for a step. Fails if a member has no value, because the reason may be a typo in its
    /// expression.
    pub fn all_members(&self, scope: &mut Scope<'_>) -> Result<Vec<(String, Value)>, Invalid> {
        let mut found = Vec::new();
        if let Self::Object(members) = self {
            for (name, member) in members {
                let value = member.value(scope).map_err(|error| error.below(name))?;
                let value = value.ok_or_else(|| {
                    let message =
                        "the expression returned nothing: add `?? null` if the value is optional";
                    Invalid::new(message).below(name)
                })?;
                found.push((name.clone(), value));
            }
        } else {
            match self.required(scope)? {
                Value::Object(members) => found.extend(members),
                Value::Null => {}
                _ => return Err(Invalid::new("must be an object")),
            }
        }
        Ok(found)
    }
}

/// Reads a text with expressions. Reports invalid expressions and unknown variables.
pub(crate) fn read_text(
    reader: &mut Reader,
    text: &str,
    pointer: &str,
    variables: &[&str],
) -> Option<Template> {
    let mut variables = variables.to_vec();
    variables.extend(reader.has_callback.then_some(CALLBACK_URL));
    match Template::parse(text) {
        Ok(template) => {
            for expression in template.expressions() {
                if let Some(message) = unknown_variable(expression, &variables) {
                    reader.error(pointer.to_owned(), code::UNKNOWN_VARIABLE, message);
                }
            }
            Some(template)
        }
        Err(error) => {
            reader.error(pointer.to_owned(), code::EXPRESSION, error.to_string());
            None
        }
    }
}

/// Returns a text with the values of its expressions.
pub(crate) fn text(template: &Template, scope: &mut Scope<'_>) -> Result<String, Invalid> {
    let mut text = String::new();
    for part in template.parts() {
        match part {
            Part::Text(part) => text.push_str(part),
            Part::Expression(expression) => text.push_str(&scope.text(expression)?),
        }
    }
    Ok(text)
}
