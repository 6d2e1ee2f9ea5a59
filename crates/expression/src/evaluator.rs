//! Evaluates the syntax tree. [`Evaluator`] has the remaining fuel and memory, the call frames and the function objects
//! of one evaluation. All code that loops, allocates or recurses charges the evaluator first. Nothing here reads a
//! clock.

mod budget;
mod call;
mod group;
mod operators;
mod output;
mod path;
mod regex;
mod sort;
mod transform;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use serde_json::Value as Json;

use crate::Selection;
use crate::ast::{Kind, Lambda, Node, Stage, Transform, Tree};
use crate::error::{EvaluateError, Result};
use crate::limits::{FRAME_BYTES, Limits};
use crate::pattern::Pattern;
use crate::value::{Array, Text, Tuple, Value};
use crate::work;
pub(crate) use call::Arguments;
pub(crate) use operators::compare_numbers;

/// Index of a call frame in the evaluator's list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameId(u32);

#[derive(Debug)]
struct Frame<'a> {
    parent: Option<FrameId>,
    names: Vec<(&'a str, Value<'a>)>,
}

/// A function that the expression created.
#[derive(Debug, Clone)]
pub(crate) enum Function<'a> {
    Lambda {
        lambda: &'a Lambda,
        input: Value<'a>,
        frame: FrameId,
    },
    /// A call with placeholders. `None` is an argument that is still missing.
    Partial {
        procedure: Value<'a>,
        arguments: Vec<Option<Value<'a>>>,
    },
    /// `first ~> second`
    Chain { first: Value<'a>, second: Value<'a> },
    Transform {
        transform: &'a Transform,
        frame: FrameId,
    },
    /// The function `next` of a match. It continues the search at a byte offset.
    NextMatch {
        pattern: &'a Pattern,
        text: Text<'a>,
        from: usize,
    },
}

pub(crate) struct Evaluator<'a> {
    tree: &'a Tree,
    limits: &'a Limits,
    fuel: u64,
    memory: usize,
    depth: u32,
    frames: Vec<Frame<'a>>,
    functions: Vec<Function<'a>>,
    /// A list was empty, or a filter selected none of its items.
    selected_none: bool,
    /// The object that [`Limits::headers_at`] names, and the variable `$headers`.
    headers: [Option<&'a serde_json::Map<String, Json>>; 2],
}

/// Code of the error for a panic.
pub(crate) const PANICKED: &str = "TX1008";

/// Evaluates `tree`, returns the result as JSON, and adds the fuel used to `spent`.
pub(crate) fn run(
    tree: &Tree,
    input: &Json,
    bindings: &[(&str, &Json)],
    limits: &Limits,
    spent: &mut u64,
) -> Result<Option<Json>> {
    let selection = run_selection(tree, input, bindings, limits, spent)?;
    Ok(match selection {
        Selection::Value(value) => Some(value),
        Selection::NoItem | Selection::Nothing => None,
    })
}

/// Evaluates `tree`, and adds the fuel used to `spent`.
pub(crate) fn run_selection(
    tree: &Tree,
    input: &Json,
    bindings: &[(&str, &Json)],
    limits: &Limits,
    spent: &mut u64,
) -> Result<Selection> {
    let mut evaluator = Evaluator::new(tree, limits);
    let result = survive(|| {
        let value = evaluator.root(input, bindings)?;
        evaluator.result(&value)
    });
    let selected_none = evaluator.selected_none;
    *spent = spent.saturating_add(evaluator.finish());
    Ok(match result? {
        Some(value) => Selection::Value(value),
        None if selected_none => Selection::NoItem,
        None => Selection::Nothing,
    })
}

/// Evaluates `tree`, whose result must be true or false, and adds the fuel used to `spent`.
pub(crate) fn run_condition(
    tree: &Tree,
    input: &Json,
    bindings: &[(&str, &Json)],
    limits: &Limits,
    spent: &mut u64,
) -> Result<bool> {
    let mut evaluator = Evaluator::new(tree, limits);
    let result = survive(|| match evaluator.root(input, bindings)? {
        Value::Bool(flag) => Ok(flag),
        other => Err(EvaluateError::NotBoolean { got: other.kind() }),
    });
    *spent = spent.saturating_add(evaluator.finish());
    result
}

/// Returns an error if `work` panics. Users write expressions, so a mistake in this crate must stop only their own steps.
/// The tests fail for this error.
fn survive<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        let message =
            "the expression has met a mistake in Tidemill; please report it with the expression";
        Err(EvaluateError::failed(PANICKED, message))
    })
}

impl<'a> Evaluator<'a> {
    fn new(tree: &'a Tree, limits: &'a Limits) -> Self {
        work::begin();
        Self {
            tree,
            limits,
            fuel: limits.steps,
            memory: limits.memory_bytes,
            depth: 0,
            frames: Vec::new(),
            functions: Vec::new(),
            selected_none: false,
            headers: [None; 2],
        }
    }

    /// Notes that a list was empty, or that a filter selected none of its items.
    pub(crate) fn note_selected_none(&mut self) {
        self.selected_none = true;
    }

    fn root(&mut self, input: &'a Json, bindings: &[(&'a str, &'a Json)]) -> Result<Value<'a>> {
        if let Some([variable, member]) = self.limits.headers_at
            && let Some(&(_, value)) = bindings.iter().find(|(name, _)| *name == variable)
        {
            self.headers[0] = value[member].as_object();
        }
        let own_headers = bindings.iter().find(|(name, _)| *name == "headers");
        self.headers[1] = own_headers.and_then(|(_, value)| value.as_object());
        let input = Value::from_json(input);
        let mut names: Vec<(&'a str, Value<'a>)> = bindings
            .iter()
            .map(|(name, value)| (*name, Value::from_json(value)))
            .collect();
        names.push(("$", input.clone()));
        self.frames.push(Frame {
            parent: None,
            names,
        });
        // An input that is an array counts as one value, so it becomes the only item of another array.
        let context = match &input {
            Value::JsonArray(_) => Value::Array(Rc::new(Array {
                depth: 2,
                items: vec![input],
                sequence: true,
                outer_wrapper: true,
                ..Array::default()
            })),
            _ => input,
        };
        let tree = self.tree;
        self.evaluate(&tree.root, &context, FrameId(0))
    }

    /// Evaluates a node with `input` as the context.
    pub(crate) fn evaluate(
        &mut self,
        node: &'a Node,
        input: &Value<'a>,
        frame: FrameId,
    ) -> Result<Value<'a>> {
        match self.evaluate_with_tuples(node, input, frame) {
            Ok(Value::Tuples(tuples)) => self.without_variables(&tuples),
            other => other,
        }
    }

    /// Returns the items of tuples that leave their path. The depth limit does not count the variables of a tuple, so
    /// they could hold a chain of values that overflows the stack when it is dropped.
    fn without_variables(&mut self, tuples: &[Tuple<'a>]) -> Result<Value<'a>> {
        let mut array = self.plain(tuples.iter().map(|tuple| tuple.context.clone()).collect())?;
        array.sequence = true;
        array.keep_singleton = true;
        Ok(Value::Array(Rc::new(array)))
    }

    /// Evaluates a node, and may return tuples. The caller must not store them in a value or a variable.
    fn evaluate_with_tuples(
        &mut self,
        node: &'a Node,
        input: &Value<'a>,
        frame: FrameId,
    ) -> Result<Value<'a>> {
        self.enter()?;
        self.charge_parts(node.predicates.len() + node.stages.len())?;
        let mut value = self.dispatch(node, input, frame)?;
        for predicate in &node.predicates {
            value = self.filter(predicate, &value, frame)?;
        }
        if let Some(group) = &node.group
            && !matches!(node.kind, Kind::Path { .. })
        {
            value = self.group(group, &value, frame)?;
        }
        self.leave();
        self.settle(value, node.keep_array)
    }

    /// Replaces a sequence with one item by that item, and an empty sequence by `Undefined`.
    fn settle(&mut self, value: Value<'a>, keep_array: bool) -> Result<Value<'a>> {
        let Value::Array(mut array) = value else {
            return Ok(value);
        };
        if !array.sequence {
            return Ok(Value::Array(array));
        }
        if keep_array {
            self.keep_singleton(&mut array)?;
        }
        Ok(match array.items.as_slice() {
            [] => Value::Undefined,
            [only] if !array.keep_singleton => only.clone(),
            _ => Value::Array(array),
        })
    }

    /// Marks an array so that it stays an array even with a single item. Copies it if it is shared.
    fn keep_singleton(&mut self, array: &mut Rc<Array<'a>>) -> Result<()> {
        if !array.keep_singleton {
            if Rc::strong_count(array) > 1 {
                self.charge_elements(array.items.len())?;
            }
            Rc::make_mut(array).keep_singleton = true;
        }
        Ok(())
    }

    fn dispatch(&mut self, node: &'a Node, input: &Value<'a>, frame: FrameId) -> Result<Value<'a>> {
        match &node.kind {
            Kind::Path {
                steps,
                keep_singleton,
            } => self.path(node, steps, *keep_singleton, input, frame),
            Kind::Name(name) => self.lookup(input, name),
            Kind::String(text) => Ok(Value::String(Text::Borrowed(text))),
            Kind::Number(number) => Ok(Value::Number(*number)),
            Kind::Long(number) => Ok(Value::Exact(number.clone())),
            Kind::Bool(flag) => Ok(Value::Bool(*flag)),
            Kind::Null => Ok(Value::Null),
            Kind::Wildcard => self.wildcard(input),
            Kind::Descendant => self.descendants(input),
            Kind::Parent(slot) => {
                let tree = self.tree;
                self.variable(&tree.labels[*slot], frame)
            }
            Kind::Variable { name, builtin } => match (name.as_str(), builtin) {
                ("", _) => Ok(match input {
                    Value::Array(array) if array.outer_wrapper => input.item(0),
                    _ => input.clone(),
                }),
                (name, Some(builtin)) => match self.variable_if_bound(name, frame)? {
                    Some(value) => Ok(value),
                    None => Ok(Value::Builtin(builtin)),
                },
                (name, None) => self.variable(name, frame),
            },
            Kind::Regex(pattern) => Ok(Value::Pattern(pattern)),
            Kind::Binary { .. } => self.binary(node, input, frame),
            Kind::Negate(operand) => match self.evaluate(operand, input, frame)? {
                Value::Undefined => Ok(Value::Undefined),
                value => match operators::finite(&value)? {
                    Some(number) => Ok(value
                        .as_long()
                        .and_then(|long| Value::from_integer(-long))
                        .unwrap_or(Value::Number(-number))),
                    None => Err(EvaluateError::failed(
                        "D1002",
                        format!("- needs a number, this is {}", value.described()),
                    )),
                },
            },
            Kind::Array(items) => self.construct_array(node, items, input, frame),
            Kind::Object(group) => self.group(group, input, frame),
            Kind::Call { .. } => self.call(node, input, frame, None),
            Kind::Partial {
                procedure,
                arguments,
            } => self.partial(procedure, arguments, input, frame),
            Kind::Lambda(lambda) => self.function(Function::Lambda {
                lambda,
                input: input.clone(),
                frame,
            }),
            Kind::Condition { .. } => self.condition(node, input, frame),
            Kind::Elvis { left, right } => {
                let value = self.evaluate(left, input, frame)?;
                if self.truth(&value)? {
                    Ok(value)
                } else {
                    self.evaluate(right, input, frame)
                }
            }
            Kind::Coalesce { left, right } => match self.evaluate(left, input, frame)? {
                Value::Undefined => self.evaluate(right, input, frame),
                value => Ok(value),
            },
            Kind::Block(expressions) => {
                let mark = self.mark();
                let inner = self.push_frame(frame)?;
                let mut value = Value::Undefined;
                for expression in expressions {
                    value = self.evaluate_with_tuples(expression, input, inner)?;
                }
                self.release(mark);
                Ok(value)
            }
            Kind::Bind { name, value } => {
                let value = self.evaluate(value, input, frame)?;
                self.bind(frame, name, value.clone())?;
                Ok(value)
            }
            Kind::Apply { left, right } => self.apply_operator(left, right, input, frame),
            Kind::Transform(transform) => self.function(Function::Transform { transform, frame }),
            Kind::Sort(terms) => self.sort_by_terms(terms, input, frame),
        }
    }

    /// Evaluates a list of cases in a loop, so that a long list does not recurse.
    fn condition(
        &mut self,
        node: &'a Node,
        input: &Value<'a>,
        frame: FrameId,
    ) -> Result<Value<'a>> {
        let mut node = node;
        while let Kind::Condition {
            condition,
            then,
            otherwise,
        } = &node.kind
        {
            self.charge(1)?;
            // A filter in the condition does not explain why a case returns nothing.
            let selected_none = self.selected_none;
            let flag = self.evaluate(condition, input, frame)?;
            self.selected_none = selected_none;
            node = match (self.truth(&flag)?, otherwise) {
                (true, _) => return self.evaluate(then, input, frame),
                (false, Some(otherwise)) => otherwise,
                (false, None) => return Ok(Value::Undefined),
            };
            if !node.predicates.is_empty() || node.group.is_some() || node.keep_array {
                break;
            }
        }
        self.evaluate(node, input, frame)
    }

    fn construct_array(
        &mut self,
        node: &'a Node,
        items: &'a [Node],
        input: &Value<'a>,
        frame: FrameId,
    ) -> Result<Value<'a>> {
        let mut built = Vec::with_capacity(items.len());
        for item in items {
            let value = self.evaluate(item, input, frame)?;
            match value {
                Value::Undefined => {}
                _ if matches!(item.kind, Kind::Array(_)) => built.push(value),
                value if value.is_array() => {
                    self.charge_elements(value.len())?;
                    built.extend(value.items());
                }
                value => built.push(value),
            }
        }
        let mut array = self.plain(built)?;
        array.constructed = node.constructed;
        Ok(Value::Array(Rc::new(array)))
    }

    /// Creates an array that is not a sequence, and charges for it.
    pub(crate) fn plain(&mut self, items: Vec<Value<'a>>) -> Result<Array<'a>> {
        self.charge_elements(items.len())?;
        let depth = items.iter().map(Value::depth).max().unwrap_or(0) + 1;
        check_value_depth(depth)?;
        Ok(Array {
            items,
            depth,
            ..Array::default()
        })
    }

    pub(crate) fn array(&mut self, items: Vec<Value<'a>>) -> Result<Value<'a>> {
        Ok(Value::Array(Rc::new(self.plain(items)?)))
    }

    pub(crate) fn sequence(&mut self, items: Vec<Value<'a>>) -> Result<Value<'a>> {
        let mut array = self.plain(items)?;
        array.sequence = true;
        Ok(Value::Array(Rc::new(array)))
    }

    /// Creates a frame inside `parent`.
    fn push_frame(&mut self, parent: FrameId) -> Result<FrameId> {
        self.charge_memory(FRAME_BYTES)?;
        let id = FrameId(
            u32::try_from(self.frames.len()).expect("the memory limit allows fewer frames"),
        );
        self.frames.push(Frame {
            parent: Some(parent),
            names: Vec::new(),
        });
        Ok(id)
    }

    fn frame_of_tuple(&mut self, parent: FrameId, tuple: &Tuple<'a>) -> Result<FrameId> {
        let frame = self.push_frame(parent)?;
        for (name, value) in &tuple.names {
            self.bind(frame, name, value.clone())?;
        }
        Ok(frame)
    }

    /// Returns the current numbers of frames and functions, for [`release`](Self::release).
    fn mark(&self) -> (usize, usize) {
        (self.frames.len(), self.functions.len())
    }

    /// Frees the frames created since `mark`. Keeps them if functions were created too, because those may refer to the
    /// frames.
    fn release(&mut self, mark: (usize, usize)) {
        let (frames, functions) = mark;
        if self.functions.len() == functions && self.frames.len() > frames {
            let names: usize = self.frames[frames..]
                .iter()
                .map(|frame| frame.names.len() + 1)
                .sum();
            self.memory += names * FRAME_BYTES;
            self.frames.truncate(frames);
        }
    }

    fn bind(&mut self, frame: FrameId, name: &'a str, value: Value<'a>) -> Result<()> {
        let known = self.frames[frame.0 as usize].names.len() as u64;
        self.charge(1 + known * (1 + name.len() as u64 / 64) / 8)?;
        let names = &mut self.frames[frame.0 as usize].names;
        if let Some((_, slot)) = names.iter_mut().find(|(known, _)| *known == name) {
            *slot = value;
            return Ok(());
        }
        names.push((name, value));
        self.charge_memory(FRAME_BYTES)
    }

    fn variable(&mut self, name: &str, frame: FrameId) -> Result<Value<'a>> {
        Ok(self
            .variable_if_bound(name, frame)?
            .unwrap_or(Value::Undefined))
    }

    fn variable_if_bound(&mut self, name: &str, frame: FrameId) -> Result<Option<Value<'a>>> {
        let mut next = Some(frame);
        let mut seen = 0;
        let mut found = None;
        while let Some(id) = next {
            let frame = &self.frames[id.0 as usize];
            seen += 1 + frame.names.len() as u64;
            if let Some((_, value)) = frame.names.iter().find(|(known, _)| *known == name) {
                found = Some(value.clone());
                break;
            }
            next = frame.parent;
        }
        self.charge(seen * (1 + name.len() as u64 / 64) / 8)?;
        Ok(found)
    }

    pub(crate) fn function(&mut self, function: Function<'a>) -> Result<Value<'a>> {
        self.charge_memory(FRAME_BYTES)?;
        let id =
            u32::try_from(self.functions.len()).expect("the memory limit allows fewer functions");
        self.functions.push(function);
        Ok(Value::Function(crate::value::FunctionId(id)))
    }

    pub(crate) fn now_ms(&self) -> Option<i64> {
        self.limits.now_ms
    }
}

fn check_value_depth(depth: u32) -> Result<()> {
    if depth > crate::limits::VALUE_DEPTH_MAX {
        return Err(EvaluateError::DepthLimit);
    }
    Ok(())
}

fn stages(node: &Node) -> &[Stage] {
    &node.stages
}
