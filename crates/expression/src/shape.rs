//! Decides from the syntax alone whether a value can be the result of an expression.

use serde_json::Value;

use crate::ast::{Kind, Node, Operator};

/// Returns false only if no input makes `node` return `value`.
pub(crate) fn can_return(node: &Node, value: &Value) -> bool {
    if !is_plain(node) {
        return true;
    }
    match &node.kind {
        Kind::String(text) => value.as_str() == Some(text.as_str()),
        Kind::Number(_) | Kind::Long(_) => value.is_number(),
        Kind::Bool(flag) => value.as_bool() == Some(*flag),
        Kind::Null => value.is_null(),
        Kind::Binary {
            operator: Operator::Concatenate,
            ..
        } => value
            .as_str()
            .is_some_and(|text| text.starts_with(prefix(node))),
        Kind::Object(object) => value.as_object().is_some_and(|members| {
            members.iter().all(|(name, member)| {
                let name = Value::from(name.as_str());
                let mut pairs = object.pairs.iter();
                pairs.any(|pair| can_return(&pair.0, &name) && can_return(&pair.1, member))
            })
        }),
        Kind::Condition {
            then, otherwise, ..
        } => {
            can_return(then, value)
                || otherwise
                    .as_ref()
                    .is_some_and(|other| can_return(other, value))
        }
        Kind::Elvis { left, right } | Kind::Coalesce { left, right } => {
            can_return(left, value) || can_return(right, value)
        }
        Kind::Block(nodes) => nodes.last().is_some_and(|last| can_return(last, value)),
        _ => true,
    }
}

/// Returns whether the result of a node is that of its kind, without a filter or a grouping.
fn is_plain(node: &Node) -> bool {
    node.predicates.is_empty() && node.stages.is_empty() && node.group.is_none() && !node.keep_array
}

/// Returns the constant text with which a concatenation begins.
fn prefix(node: &Node) -> &str {
    match &node.kind {
        Kind::String(text) if is_plain(node) => text,
        Kind::Binary {
            operator: Operator::Concatenate,
            left,
            ..
        } if is_plain(node) => prefix(left),
        _ => "",
    }
}
