//! Values with `{% … %}` expressions, for the parts of a flow that the leader evaluates.

use std::sync::Arc;

use serde_json::Value;
use tidemill_rows::table::Message;
use tidemill_types::Timestamp;

use super::{field::Field, scope::Scope};
use crate::read::fields::Reader;

/// Number of bytes that count as one unit of fuel. It is low, because a few bytes of JSON can be a value of their own.
const BYTES_PER_FUEL: usize = 4;

/// A value whose texts can contain expressions, written as in the fields of `http`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Mapping {
    field: Arc<Field>,
    /// Its size as JSON. Each evaluation copies its constants.
    bytes: usize,
}

/// The variable `$response` of a [`Mapping`].
#[derive(Clone, Debug)]
pub struct Response {
    /// Its value: an object with the member `body`.
    pub value: Value,
    /// Whether an integer in it has lost digits.
    pub is_rounded: bool,
}

impl Mapping {
    /// Reads a value. Its expressions can use the variables of the message, and those in `variables`.
    pub(crate) fn read(
        reader: &mut Reader,
        value: &Value,
        pointer: &str,
        variables: &[&str],
    ) -> Self {
        Self {
            field: Arc::new(Field::read(reader, value, pointer, variables)),
            bytes: value.to_string().len(),
        }
    }

    /// Returns the fuel of an evaluation, with that for copying constants and variables.
    const fn fuel(&self, scope: &Scope<'_>) -> u64 {
        scope.fuel_spent() + ((self.bytes + scope.variable_bytes) / BYTES_PER_FUEL) as u64
    }

    /// Returns the value for a message, or `None` if it is a single expression that returns nothing. `at` is the time that
    /// the expressions see. Adds their work to `fuel`.
    ///
    /// # Errors
    /// The reason, if an expression fails. It begins with `pointer`, the place of the value in its node or flow.
    pub fn value(
        &self,
        pointer: &str,
        (message, response): (&Message, Option<Response>),
        at: Timestamp,
        fuel: &mut u64,
    ) -> Result<Option<Value>, String> {
        let mut scope = Scope::at(message, at);
        if let Some(Response { value, is_rounded }) = response {
            scope.set_response(value, is_rounded);
        }
        let value = self.field.value(&mut scope);
        *fuel += self.fuel(&scope);
        value.map_err(|invalid| format!("{pointer}{}: {}", invalid.pointer, invalid.message))
    }

    /// Returns the items of a list. JSONata returns a single match as it is, and nothing if a filter has no match.
    ///
    /// # Errors
    /// Like [`value`](Self::value). Also if the expression returns nothing for another reason, which may be a typo.
    pub fn items(
        &self,
        pointer: &str,
        message: &Message,
        at: Timestamp,
        fuel: &mut u64,
    ) -> Result<Vec<Value>, String> {
        let mut scope = Scope::at(message, at);
        let items = self.field.items(&mut scope);
        *fuel += self.fuel(&scope);
        items.map_err(|invalid| format!("{pointer}{}: {}", invalid.pointer, invalid.message))
    }
}
