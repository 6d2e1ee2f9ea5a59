//! `$sum`, `$count`, `$max`, `$min`, `$average`.

use std::cmp::Ordering;

use crate::error::Result;
use crate::evaluator::{Arguments, Evaluator, compare_numbers};
use crate::value::Value;

/// Returns the items of the first argument as numbers. The signature has checked their types.
fn numbers(evaluator: &mut Evaluator<'_>, arguments: &Arguments<'_>) -> Result<Option<Vec<f64>>> {
    let list = arguments.get(0);
    if list.is_undefined() {
        return Ok(None);
    }
    evaluator.charge_elements(list.len())?;
    Ok(Some(
        list.items().filter_map(|item| item.as_number()).collect(),
    ))
}

pub(super) fn sum<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let numbers = numbers(evaluator, &arguments)?;
    Ok(numbers.map_or(Value::Undefined, |numbers| {
        Value::Number(numbers.iter().fold(0.0, |sum, number| sum + number))
    }))
}

pub(super) fn count<'a>(
    _evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    let list = arguments.get(0);
    Ok(Value::Number(if list.is_undefined() {
        0.0
    } else {
        list.len() as f64
    }))
}

/// Returns the largest number for `Greater`, and the smallest for `Less`. It keeps all its digits.
fn extreme<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: &Arguments<'a>,
    order: Ordering,
) -> Result<Value<'a>> {
    let list = arguments.get(0);
    if list.is_undefined() {
        return Ok(list);
    }
    evaluator.charge_elements(list.len())?;
    let numbers = list.items().filter(|item| item.as_number().is_some());
    let best = numbers.reduce(|best, next| {
        if compare_numbers(&next, &best) == Some(order) {
            next
        } else {
            best
        }
    });
    Ok(best.unwrap_or(Value::Undefined))
}

pub(super) fn max<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    extreme(evaluator, &arguments, Ordering::Greater)
}

pub(super) fn min<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    extreme(evaluator, &arguments, Ordering::Less)
}

pub(super) fn average<'a>(
    evaluator: &mut Evaluator<'a>,
    arguments: Arguments<'a>,
) -> Result<Value<'a>> {
    Ok(match numbers(evaluator, &arguments)? {
        Some(numbers) if !numbers.is_empty() => Value::Number(
            numbers.iter().fold(0.0, |sum, number| sum + number) / numbers.len() as f64,
        ),
        _ => Value::Undefined,
    })
}
