//! Paths: steps, filters and wildcards. Paths with variables use tuples, which pass the variables from step to step.

use std::rc::Rc;

use super::{Evaluator, FrameId, check_value_depth, operators, stages};
use crate::ast::{Kind, Node, Stage};
use crate::error::Result;
use crate::limits::ELEMENT_BYTES;
use crate::value::{Tuple, Value};

impl<'a> Evaluator<'a> {
    pub(super) fn path(
        &mut self,
        node: &'a Node,
        steps: &'a [Node],
        keep_singleton: bool,
        input: &Value<'a>,
        frame: FrameId,
    ) -> Result<Value<'a>> {
        if let Some(value) = self.plain_names(node, steps, keep_singleton, input)? {
            return Ok(value);
        }
        self.charge_parts(steps.iter().map(|step| 1 + step.stages.len()).sum())?;
        // A path that starts with a variable does not read the context, so it runs only once even if the context is an
        // array.
        let absolute = matches!(
            steps.first(),
            Some(Node {
                kind: Kind::Variable { .. },
                ..
            })
        );
        let mut sequence = if input.is_array() && !absolute {
            input.clone()
        } else {
            self.wrap(input)?
        };
        let mut tuples: Option<Vec<Tuple<'a>>> = None;
        let mut in_tuples = false;
        for (index, step) in steps.iter().enumerate() {
            in_tuples |= step.tuple;
            let result = if index == 0 && step.constructed {
                self.evaluate(step, &sequence, frame)?
            } else if in_tuples {
                tuples = Some(self.tuple_step(step, &sequence, tuples, frame)?);
                continue;
            } else {
                self.step(step, &sequence, frame, index + 1 == steps.len())?
            };
            let ended = result.is_undefined() || (result.is_array() && result.len() == 0);
            // A step that binds a variable with `@` does not change the context.
            if step.focus.is_none() {
                sequence = result;
            }
            if ended && !in_tuples {
                break;
            }
        }
        let mut result = sequence;
        if in_tuples {
            let tuples = tuples.unwrap_or_default();
            if node.tuple || node.group.is_some() {
                let stream = Rc::new(tuples);
                if let Some(group) = &node.group {
                    return self.group(group, &Value::Tuples(stream), frame);
                }
                return Ok(Value::Tuples(stream));
            }
            result = self.sequence(tuples.into_iter().map(|tuple| tuple.context).collect())?;
        }
        if keep_singleton && let Value::Array(array) = &mut result {
            if array.constructed && !array.sequence {
                result = self.wrap(&result)?;
            }
            if let Value::Array(array) = &mut result {
                self.keep_singleton(array)?;
            }
        }
        if let Some(group) = &node.group {
            return self.group(group, &result, frame);
        }
        Ok(result)
    }

    /// Evaluates a path that has only names and reads only objects. This is the most common kind, and needs no
    /// sequences. Returns `None` for other paths.
    fn plain_names(
        &mut self,
        node: &'a Node,
        steps: &'a [Node],
        keep_singleton: bool,
        input: &Value<'a>,
    ) -> Result<Option<Value<'a>>> {
        if keep_singleton || node.group.is_some() || node.tuple {
            return Ok(None);
        }
        let mut value = input.clone();
        for step in steps {
            let Kind::Name(name) = &step.kind else {
                return Ok(None);
            };
            if !step.stages.is_empty()
                || step.tuple
                || step.keep_array
                || !step.predicates.is_empty()
            {
                return Ok(None);
            }
            if value.is_array() {
                return Ok(None);
            }
            value = self.member(&value, name)?;
        }
        // An array of the input is returned unchanged. Arrays that the expression built need the general evaluation.
        Ok(match value {
            Value::Array(_) | Value::Tuples(_) => None,
            value => Some(value),
        })
    }

    /// Returns a sequence with this value as its only item.
    pub(super) fn wrap(&mut self, value: &Value<'a>) -> Result<Value<'a>> {
        self.sequence(vec![value.clone()])
    }

    fn step(
        &mut self,
        step: &'a Node,
        input: &Value<'a>,
        frame: FrameId,
        last: bool,
    ) -> Result<Value<'a>> {
        if matches!(step.kind, Kind::Sort(_)) {
            let mut sorted = self.evaluate_sort(step, input, frame)?;
            for stage in stages(step) {
                if let Stage::Filter(predicate) = stage {
                    sorted = self.filter(predicate, &sorted, frame)?;
                }
            }
            return Ok(sorted);
        }
        let (mut results, selected_none) = (Vec::new(), self.selected_none);
        for index in 0..input.len() {
            self.charge(1)?;
            let mut value = self.evaluate(step, &input.item(index), frame)?;
            for stage in stages(step) {
                if let Stage::Filter(predicate) = stage {
                    value = self.filter(predicate, &value, frame)?;
                }
            }
            if !value.is_undefined() {
                results.push(value);
            }
        }
        if last
            && let [only] = results.as_slice()
            && only.is_array()
            && !only.is_sequence()
        {
            return Ok(only.clone());
        }
        // The list may also be empty because a filter has found nothing, or has noticed a misspelt name.
        let has_empty_list = results
            .iter()
            .any(|value| value.is_array() && !value.is_sequence() && value.len() == 0);
        let mut flat = Vec::with_capacity(results.len());
        for value in results {
            match &value {
                Value::Array(array) if array.constructed => flat.push(value),
                value if value.is_array() => {
                    self.charge_elements(value.len())?;
                    flat.extend(value.items());
                }
                _ => flat.push(value),
            }
        }
        if has_empty_list && flat.is_empty() {
            self.note_selected_none();
        } else if !flat.is_empty() && matches!(step.kind, Kind::Name(_) | Kind::Variable { .. }) {
            // There are items, so an empty filter on the way does not explain why a later step finds nothing.
            self.selected_none = selected_none;
        }
        self.sequence(flat)
    }

    /// Evaluates a path step that sorts. Unlike [`Self::evaluate`], this keeps a sequence with a single item.
    fn evaluate_sort(
        &mut self,
        step: &'a Node,
        input: &Value<'a>,
        frame: FrameId,
    ) -> Result<Value<'a>> {
        match &step.kind {
            Kind::Sort(terms) => self.sort_by_terms(terms, input, frame),
            _ => self.evaluate(step, input, frame),
        }
    }

    fn tuple_step(
        &mut self,
        step: &'a Node,
        input: &Value<'a>,
        tuples: Option<Vec<Tuple<'a>>>,
        frame: FrameId,
    ) -> Result<Vec<Tuple<'a>>> {
        let result = if matches!(step.kind, Kind::Sort(_)) {
            match tuples {
                Some(tuples) => {
                    match self.evaluate_sort(step, &Value::Tuples(Rc::new(tuples)), frame)? {
                        Value::Tuples(sorted) => Rc::unwrap_or_clone(sorted),
                        _ => Vec::new(),
                    }
                }
                None => {
                    let sorted = self.evaluate_sort(step, input, frame)?;
                    let mut result = Vec::with_capacity(sorted.len());
                    for (position, context) in sorted.items().enumerate() {
                        let mut tuple = Tuple {
                            context,
                            names: Vec::new(),
                        };
                        if let Some(name) = &step.index {
                            self.set_in(&mut tuple, name, Value::Number(position as f64))?;
                        }
                        result.push(tuple);
                    }
                    self.charge_elements(result.len())?;
                    result
                }
            }
        } else if let Some(tuples) = tuples {
            self.expand(step, tuples, frame)?
        } else {
            // These tuples are not charged yet. As a list, they would stay in memory at each level of a recursion.
            let tuples = input.items().map(|context| Tuple {
                context,
                names: Vec::new(),
            });
            self.expand(step, tuples, frame)?
        };
        self.tuple_stages(step, result, frame)
    }

    /// Evaluates the step on each tuple. Returns one tuple for each result.
    fn expand(
        &mut self,
        step: &'a Node,
        tuples: impl IntoIterator<Item = Tuple<'a>>,
        frame: FrameId,
    ) -> Result<Vec<Tuple<'a>>> {
        let mut expanded = Vec::new();
        for tuple in tuples {
            let mark = self.mark();
            let inner = self.frame_of_tuple(frame, &tuple)?;
            let results = self.evaluate_with_tuples(step, &tuple.context, inner)?;
            self.release(mark);
            if let Value::Tuples(stream) = &results {
                for below in stream.iter() {
                    let mut next = tuple.clone();
                    next.context = below.context.clone();
                    for (name, value) in &below.names {
                        self.set_in(&mut next, name, value.clone())?;
                    }
                    self.push_tuple(&mut expanded, next)?;
                }
                continue;
            }
            if results.is_undefined() {
                continue;
            }
            for (position, item) in results.items().enumerate() {
                let mut next = tuple.clone();
                match &step.focus {
                    Some(name) => self.set_in(&mut next, name, item)?,
                    None => next.context = item,
                }
                if let Some(name) = &step.index {
                    self.set_in(&mut next, name, Value::Number(position as f64))?;
                }
                if let Some(slot) = step.ancestor {
                    let tree = self.tree;
                    self.set_in(&mut next, &tree.labels[slot], tuple.context.clone())?;
                }
                self.push_tuple(&mut expanded, next)?;
            }
        }
        Ok(expanded)
    }

    /// Sets a variable of a tuple, and charges for the comparison with each name that it has.
    fn set_in(&mut self, tuple: &mut Tuple<'a>, name: &'a str, value: Value<'a>) -> Result<()> {
        self.charge_parts(tuple.names.len() * (1 + name.len() / 64))?;
        tuple.set(name, value);
        Ok(())
    }

    fn push_tuple(&mut self, tuples: &mut Vec<Tuple<'a>>, tuple: Tuple<'a>) -> Result<()> {
        self.charge(1 + tuple.names.len() as u64)?;
        self.charge_memory((tuple.names.len() + 1) * 2 * ELEMENT_BYTES)?;
        check_value_depth(tuple.context.depth() + 1)?;
        tuples.push(tuple);
        Ok(())
    }

    fn tuple_stages(
        &mut self,
        step: &'a Node,
        tuples: Vec<Tuple<'a>>,
        frame: FrameId,
    ) -> Result<Vec<Tuple<'a>>> {
        let mut tuples = tuples;
        for stage in stages(step) {
            match stage {
                Stage::Filter(predicate) => {
                    tuples = self.filter_tuples(predicate, tuples, frame)?
                }
                Stage::Index(name) => {
                    self.charge_elements(tuples.len())?;
                    for (position, tuple) in tuples.iter_mut().enumerate() {
                        self.set_in(tuple, name, Value::Number(position as f64))?;
                    }
                }
            }
        }
        Ok(tuples)
    }

    fn filter_tuples(
        &mut self,
        predicate: &'a Node,
        tuples: Vec<Tuple<'a>>,
        frame: FrameId,
    ) -> Result<Vec<Tuple<'a>>> {
        let count = tuples.len();
        if let Kind::Number(number) = predicate.kind {
            let kept = position(number, count).and_then(|index| tuples.into_iter().nth(index));
            if kept.is_none() {
                self.note_selected_none();
            }
            return Ok(kept.into_iter().collect());
        }
        let mut kept = Vec::new();
        let mut is_decided = count == 0;
        for (index, tuple) in tuples.into_iter().enumerate() {
            self.charge(1)?;
            let mark = self.mark();
            let inner = self.frame_of_tuple(frame, &tuple)?;
            let verdict = self.evaluate(predicate, &tuple.context, inner)?;
            is_decided |= !verdict.is_undefined();
            self.release(mark);
            for _ in 0..self.verdict(&verdict, index, count)? {
                self.push_tuple(&mut kept, tuple.clone())?;
            }
        }
        if kept.is_empty() && is_decided {
            self.note_selected_none();
        }
        Ok(kept)
    }

    /// Returns the items that `predicate` selects, either by position or as a condition.
    pub(super) fn filter(
        &mut self,
        predicate: &'a Node,
        input: &Value<'a>,
        frame: FrameId,
    ) -> Result<Value<'a>> {
        if let Value::Tuples(tuples) = input {
            let kept = self.filter_tuples(predicate, tuples.to_vec(), frame)?;
            return Ok(Value::Tuples(Rc::new(kept)));
        }
        // `Undefined` counts as one item, so the predicate is still evaluated, as in the reference implementation.
        let count = input.len();
        if let Kind::Number(number) = predicate.kind {
            let item = position(number, count).map_or(Value::Undefined, |index| input.item(index));
            return match item {
                Value::Undefined => {
                    if !input.is_undefined() {
                        self.note_selected_none();
                    }
                    self.sequence(Vec::new())
                }
                item if item.is_array() => Ok(item),
                item => self.sequence(vec![item]),
            };
        }
        let mut kept = Vec::new();
        // If the predicate returns nothing for any item, it probably has a misspelt name.
        let mut is_decided = count == 0;
        for index in 0..count {
            self.charge(1)?;
            let item = input.item(index);
            let verdict = self.evaluate(predicate, &item, frame)?;
            is_decided |= !verdict.is_undefined();
            for _ in 0..self.verdict(&verdict, index, count)? {
                kept.push(item.clone());
            }
        }
        if kept.is_empty() && is_decided && !input.is_undefined() {
            self.note_selected_none();
        }
        self.sequence(kept)
    }

    /// Returns how many times the item at `index` is selected. A number selects a position. Any other value is a
    /// condition.
    fn verdict(&mut self, verdict: &Value<'a>, index: usize, count: usize) -> Result<usize> {
        if let Some(number) = operators::finite(verdict)? {
            return Ok(usize::from(position(number, count) == Some(index)));
        }
        if verdict.is_array() {
            self.charge(verdict.len() as u64)?;
            let mut selected = 0;
            let mut all_numbers = true;
            for item in verdict.items() {
                match operators::finite(&item)? {
                    Some(number) => selected += usize::from(position(number, count) == Some(index)),
                    None => all_numbers = false,
                }
            }
            if all_numbers {
                self.charge_elements(selected)?;
                return Ok(selected);
            }
        }
        Ok(usize::from(self.truth(verdict)?))
    }

    /// Returns the member `name`. For an array, returns this member of each item.
    pub(crate) fn lookup(&mut self, input: &Value<'a>, name: &str) -> Result<Value<'a>> {
        if !input.is_array() {
            return self.member(input, name);
        }
        let mut found = Vec::new();
        self.lookup_into(input, name, &mut found)?;
        self.sequence(found)
    }

    fn lookup_into(
        &mut self,
        input: &Value<'a>,
        name: &str,
        found: &mut Vec<Value<'a>>,
    ) -> Result<()> {
        self.enter()?;
        for item in input.items() {
            if item.is_array() {
                self.lookup_into(&item, name, found)?;
                continue;
            }
            match self.member(&item, name)? {
                Value::Undefined => {}
                value if value.is_array() => {
                    self.charge_elements(value.len())?;
                    found.extend(value.items());
                }
                value => found.push(value),
            }
        }
        self.leave();
        Ok(())
    }

    /// Evaluates `*`, which returns all members of an object.
    pub(super) fn wildcard(&mut self, input: &Value<'a>) -> Result<Value<'a>> {
        let input = match input {
            Value::Array(array) if array.outer_wrapper && !array.items.is_empty() => input.item(0),
            _ => input.clone(),
        };
        let mut found = Vec::new();
        let mut plain = false;
        // For an array, the members are its items.
        let members: Vec<Value<'a>> = if input.is_array() {
            self.charge_elements(input.len())?;
            input.items().collect()
        } else {
            self.charge_elements(input.member_count())?;
            input.members().map(|(_, value)| value).collect()
        };
        for value in members {
            if value.is_array() {
                // In the reference implementation, appending turns the sequence into a plain array. So a single item
                // stays an array.
                plain = true;
                self.flatten(&value, &mut found)?;
            } else {
                found.push(value);
            }
        }
        if plain {
            self.array(found)
        } else {
            self.sequence(found)
        }
    }

    fn flatten(&mut self, value: &Value<'a>, found: &mut Vec<Value<'a>>) -> Result<()> {
        self.enter()?;
        self.charge_elements(value.len())?;
        for item in value.items() {
            if item.is_array() {
                self.flatten(&item, found)?;
            } else {
                found.push(item);
            }
        }
        self.leave();
        Ok(())
    }

    /// Evaluates `**`, which returns the value and everything in it.
    pub(super) fn descendants(&mut self, input: &Value<'a>) -> Result<Value<'a>> {
        if input.is_undefined() {
            return Ok(Value::Undefined);
        }
        let mut found = Vec::new();
        self.descend(input, &mut found)?;
        match found.as_slice() {
            [only] => Ok(only.clone()),
            _ => self.sequence(found),
        }
    }

    fn descend(&mut self, value: &Value<'a>, found: &mut Vec<Value<'a>>) -> Result<()> {
        self.enter()?;
        self.charge_memory(ELEMENT_BYTES)?;
        if value.is_array() {
            for item in value.items() {
                self.descend(&item, found)?;
            }
        } else {
            found.push(value.clone());
            self.charge(value.member_count() as u64)?;
            for (_, member) in value.members() {
                self.descend(&member, found)?;
            }
        }
        self.leave();
        Ok(())
    }
}

/// Returns the index that a number in a filter selects. Fractions are rounded down, and negative numbers count from the
/// end.
fn position(number: f64, count: usize) -> Option<usize> {
    let index = number.floor();
    let index = if index < 0.0 {
        index + count as f64
    } else {
        index
    };
    (index >= 0.0 && index < count as f64).then_some(index as usize)
}
