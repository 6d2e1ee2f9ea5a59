//! JSONata expressions with limits. Edges use them as conditions, and the `transform` component maps messages with
//! them. The fields of the `http` component contain them between `{%` and `%}`.
//!
//! This crate parses and evaluates expressions. It has no clock, no randomness, no I/O and no threads. Every unit of
//! work costs fuel, and an evaluation has a limited amount of it. So an expensive expression always stops at the same
//! point, and the leader of a partition can evaluate conditions without blocking for long.
//!
//! ```
//! use serde_json::json;
//! use tidemill_expression::{Expression, Limits};
//!
//! let condition = Expression::parse("$sum(lines.(price * quantity)) > 100 and $flow = 'orders'")?;
//! let order = json!({"lines": [{"price": 30, "quantity": 4}]});
//! let holds = condition.evaluate_condition(&order, &[("flow", &json!("orders"))], &Limits::default())?;
//! assert!(holds);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod ast;
mod budget;
mod error;
mod evaluator;
mod functions;
pub mod limits;
mod number;
mod parser;
mod pattern;
mod shape;
mod signature;
mod template;
mod tokenizer;
mod value;
mod work;

use std::fmt;
use std::panic::catch_unwind;
use std::sync::Arc;

use serde_json::Value;

pub use budget::{Budget, with_budget};
pub use error::{EvaluateError, ParseError};
use evaluator::PANICKED;
pub use functions::names as function_names;
pub use limits::Limits;
pub use number::{lost_integer, lost_number, string_length, text_of_number};
pub use template::{Part, Template};
pub use value::EXACT_INTEGER_MAX;

/// A parsed expression. It is cheap to clone and can be shared between threads.
#[derive(Clone)]
pub struct Expression {
    parsed: Arc<Parsed>,
}

struct Parsed {
    source: Box<str>,
    tree: ast::Tree,
}

impl Expression {
    /// Parses the text of an expression.
    ///
    /// # Errors
    /// [`ParseError`] if the text is not valid JSONata, or exceeds one of the [`limits`]. Some features of JSONata are
    /// also rejected: `$random`, `$shuffle`, `$eval`, and regular expressions that need backtracking. The same applies
    /// to time zones, and to formats of numbers and dates, that can never work.
    pub fn parse(source: &str) -> Result<Self, ParseError> {
        // As in the evaluator, a mistake in this crate must not stop anything else.
        let tree = catch_unwind(|| parser::parse(source)).unwrap_or_else(|_| {
            let message =
                format!("{PANICKED}: the text has met a mistake in Tidemill; please report it");
            Err(ParseError::new(0, message))
        })?;
        Ok(Self {
            parsed: Arc::new(Parsed {
                source: source.into(),
                tree,
            }),
        })
    }

    /// Returns the text that was parsed.
    #[must_use]
    pub fn source(&self) -> &str {
        &self.parsed.source
    }

    /// Returns whether the source mentions a variable, named without its `$`. A binding has no effect on an expression
    /// that does not mention it.
    #[must_use]
    pub fn mentions(&self, variable: &str) -> bool {
        let variables = &self.parsed.tree.variables;
        variables
            .binary_search_by(|known| known.name.as_str().cmp(variable))
            .is_ok()
    }

    /// Returns false if the source shows that no input leads to this result. Only constants, object constructors, conditions and
    /// the beginning of a concatenation are examined: any other part counts as able to return everything.
    #[must_use]
    pub fn can_return(&self, value: &Value) -> bool {
        shape::can_return(&self.parsed.tree.root, value)
    }

    /// Returns the variables that the source mentions but never defines, each with its position in characters. They
    /// have no value unless there is a binding for them. Functions that do not exist are among them.
    pub fn free_variables(&self) -> impl Iterator<Item = (&str, usize)> {
        let variables = self.parsed.tree.variables.iter();
        variables
            .filter(|variable| !variable.is_defined)
            .map(|variable| (variable.name.as_str(), variable.position))
    }

    /// Evaluates the expression. `input` is the context, and each of `bindings` is a variable, named without its `$`.
    /// `None` means that there is no result (JSONata's "nothing").
    ///
    /// # Errors
    /// [`EvaluateError`] if the expression fails or exceeds one of `limits`.
    pub fn evaluate(
        &self,
        input: &Value,
        bindings: &[(&str, &Value)],
        limits: &Limits,
    ) -> Result<Option<Value>, EvaluateError> {
        self.evaluate_counted(input, bindings, limits, &mut 0)
    }

    /// Evaluates like [`evaluate`](Self::evaluate), and adds the fuel used to `spent`, even after an error. Use it to
    /// limit the total work of several expressions: lower [`Limits::steps`] to the remaining fuel, or stop when `spent`
    /// is too large.
    ///
    /// # Errors
    /// The same as [`evaluate`](Self::evaluate).
    pub fn evaluate_counted(
        &self,
        input: &Value,
        bindings: &[(&str, &Value)],
        limits: &Limits,
        spent: &mut u64,
    ) -> Result<Option<Value>, EvaluateError> {
        evaluator::run(&self.parsed.tree, input, bindings, limits, spent)
    }

    /// Evaluates like [`evaluate_counted`](Self::evaluate_counted), and distinguishes two reasons for having no result.
    ///
    /// # Errors
    /// The same as [`evaluate`](Self::evaluate).
    pub fn select(
        &self,
        input: &Value,
        bindings: &[(&str, &Value)],
        limits: &Limits,
        spent: &mut u64,
    ) -> Result<Selection, EvaluateError> {
        evaluator::run_selection(&self.parsed.tree, input, bindings, limits, spent)
    }

    /// Evaluates a condition, whose result must be true or false.
    ///
    /// # Errors
    /// The same as [`evaluate`](Self::evaluate), and [`EvaluateError::NotBoolean`] for any other result. A missing
    /// result is an error too, so that a condition with a misspelt field name does not silently count as false.
    pub fn evaluate_condition(
        &self,
        input: &Value,
        bindings: &[(&str, &Value)],
        limits: &Limits,
    ) -> Result<bool, EvaluateError> {
        self.evaluate_condition_counted(input, bindings, limits, &mut 0)
    }

    /// Evaluates like [`evaluate_condition`](Self::evaluate_condition), and adds the fuel used to `spent`, even after
    /// an error.
    ///
    /// # Errors
    /// The same as [`evaluate_condition`](Self::evaluate_condition).
    pub fn evaluate_condition_counted(
        &self,
        input: &Value,
        bindings: &[(&str, &Value)],
        limits: &Limits,
        spent: &mut u64,
    ) -> Result<bool, EvaluateError> {
        evaluator::run_condition(&self.parsed.tree, input, bindings, limits, spent)
    }
}

/// The result of an expression that may select items of a list.
#[derive(Clone, Debug, PartialEq)]
pub enum Selection {
    /// The result.
    Value(Value),
    /// There is no result, because a list is empty or because none of its items matches a filter.
    NoItem,
    /// There is no result for another reason, such as a misspelt name.
    Nothing,
}

impl fmt::Debug for Expression {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("Expression")
            .field(&self.source())
            .finish()
    }
}
