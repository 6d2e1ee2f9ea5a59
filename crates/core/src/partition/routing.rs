//! Finds the next steps for messages. This includes edges, conditions and loops.

use serde_json::Value;
use tidemill_expression::{Expression, Limits};
use tidemill_flow::{EdgeIndex, Join, MessageVariables, NodeIndex, On};
use tidemill_rows::{
    Stored,
    table::{ErrorRow, InputRow, Message, StepRow, join_key},
};
use tidemill_types::{
    ExecutionId, StepId, Timestamp,
    level::Feature,
    limits::{
        EXECUTION_INPUTS_MAX, EXECUTION_STEPS_MAX, JOIN_MESSAGES_MAX, ROUTING_FUEL_MAX,
        STEP_FAN_OUT_MAX,
    },
};

use super::{
    Partition,
    budget::fuel_of_bytes,
    execution::Execution,
    steps::{Source, error},
};
use crate::command::Targets;

/// Number of flow nodes that can be compared in the time of one unit of fuel.
pub(super) const COMPARISONS_PER_FUEL: u64 = 32;

/// Checks that the steps of an execution may get `more` inputs. A new leader reads all of them at once.
pub(super) fn check_inputs(execution: &Execution, more: usize) -> Result<(), ErrorRow> {
    if execution.inputs + more <= EXECUTION_INPUTS_MAX {
        return Ok(());
    }
    let reason = format!(
        "the steps of the execution would receive more than {EXECUTION_INPUTS_MAX} messages: put several items into each message"
    );
    Err(error("JOIN_TOO_LARGE", reason, true))
}

impl Partition {
    /// Returns the edges that each message follows. If that fails, the step fails with the returned error.
    /// Nothing has been written at this point.
    pub(super) fn routes(
        execution: &Execution,
        node: u32,
        on: On,
        messages: &[(Message, Targets)],
        now: Timestamp,
        fuel: &mut u64,
    ) -> Result<Vec<Vec<EdgeIndex>>, ErrorRow> {
        let fuel_max = *fuel + ROUTING_FUEL_MAX;
        let node = execution.node(node);
        let mut total = 0_usize;
        let mut joined = 0_usize;
        let mut routes = Vec::with_capacity(messages.len());
        for (message, targets) in messages {
            let mut matching = Vec::new();
            // Parse the data at most once for each message, and only if an edge has a condition.
            let mut data: Option<Value> = None;
            let mut variables = MessageVariables::default();
            for index in &node.outgoing {
                let edge = &execution.plan.edges[index.index()];
                let target = &execution.plan.nodes[edge.target.index()];
                let is_named = match targets {
                    Targets::All => true,
                    Targets::None => false,
                    Targets::Named(names) => {
                        *fuel += names.len() as u64;
                        names.iter().any(|name| **name == *target.id)
                    }
                };
                *fuel += 1;
                if *fuel >= fuel_max {
                    return Err(error(
                        "ROUTING_LIMIT",
                        format!(
                            "finding the edges for the step's {} messages took more than {ROUTING_FUEL_MAX} units of fuel, which is the limit",
                            messages.len()
                        ),
                        true,
                    ));
                }
                if edge.on != on || !is_named {
                    continue;
                }
                if let Some(condition) = &edge.condition {
                    if data.is_none() {
                        data = Some(parse(&message.data, fuel)?);
                    }
                    let data = data.as_ref().unwrap_or(&Value::Null);
                    provide(&mut variables, condition, message, fuel)?;
                    let bindings = variables.bindings();
                    let mut limits = Limits::default().at(now.as_millis());
                    limits.steps = limits.steps.min(fuel_max.saturating_sub(*fuel));
                    match condition.evaluate_condition_counted(data, &bindings, &limits, fuel) {
                        Ok(true) => {}
                        Ok(false) => continue,
                        Err(reason) => {
                            return Err(error(
                                "CONDITION_FAILED",
                                format!(
                                    "condition of the edge from {} to {}: {reason}",
                                    node.id, target.id
                                ),
                                true,
                            ));
                        }
                    }
                }
                joined += usize::from(target.join == Join::All);
                matching.push(*index);
            }
            total += matching.len();
            routes.push(matching);
        }
        if total > STEP_FAN_OUT_MAX {
            return Err(error(
                "FAN_OUT_LIMIT",
                format!(
                    "the step's messages would create {total} steps, at most {STEP_FAN_OUT_MAX} are allowed"
                ),
                true,
            ));
        }
        if execution.row.steps as usize + total - joined > EXECUTION_STEPS_MAX as usize {
            return Err(error(
                "EXECUTION_STEPS_LIMIT",
                format!("the execution would have more than {EXECUTION_STEPS_MAX} steps"),
                true,
            ));
        }
        if joined > 0 {
            *fuel += execution.joins.len() as u64 / COMPARISONS_PER_FUEL;
            let waiting = joined + execution.joins.values().map(Vec::len).sum::<usize>();
            // One batch creates the steps of joins and deletes all their arrivals, and it must fit into the log.
            if waiting > JOIN_MESSAGES_MAX {
                let reason = format!(
                    "more than {JOIN_MESSAGES_MAX} messages would wait at `join: all`: put several items into each message"
                );
                return Err(error("JOIN_TOO_LARGE", reason, true));
            }
            check_inputs(execution, waiting)?;
        }
        Ok(routes)
    }

    /// Sends stored messages along their edges. Each message creates a step or is added to a join.
    pub(super) fn deliver(&mut self, from: StepId, first_message: u32, routes: &[Vec<EdgeIndex>]) {
        let id = from.execution;
        if routes.iter().all(Vec::is_empty) {
            return;
        }
        let has_paths = self.level >= Feature::StableKeys.level();
        let (_, step) = self.executions.step(from);
        let (before, first) = (path_of(step).unwrap_or(from.step.into()), step.delivered);
        let source = Source::of(step);
        if has_paths {
            self.change_step(from, |step| step.delivered += routes.len() as u32);
        }
        for ((message, edges), ordinal) in (first_message..).zip(routes).zip(first..) {
            for edge in edges {
                let path = mix(mix(mix(before) ^ u64::from(ordinal)) ^ u64::from(edge.0));
                let execution = &mut self.executions[id];
                let target = execution.plan.edges[edge.index()].target;
                let input = InputRow {
                    message,
                    from_step: from.step + 1,
                    edge: edge.0 + 1,
                    path: if has_paths { path.max(1) } else { 0 },
                };
                if execution.plan.nodes[target.index()].join == Join::All {
                    let arrivals = execution.joins.entry(target.0).or_default();
                    let key = join_key(id, target.0, arrivals.len() as u32);
                    self.writes.put_fresh(key, input.to_bytes());
                    arrivals.push(input);
                    self.touch(id);
                } else if self.count_iteration(id, target) {
                    self.add_step(id, target, vec![input], source.clone());
                } else {
                    self.add_step_over_loop_limit(id, target, input, source.clone());
                }
            }
        }
    }

    /// Returns the inputs of a step, with a new path. Otherwise, equal items of two pages would get the same idempotency key.
    pub(super) fn inputs_of_next_page(&self, id: StepId) -> Vec<InputRow> {
        let (_, step) = self.executions.step(id);
        let mut inputs = step.inputs.clone();
        if self.level >= Feature::StableKeys.level() {
            // No message has this ordinal.
            let path = mix(mix(path_of(step).unwrap_or(id.step.into())) ^ u64::MAX);
            for input in &mut inputs {
                input.path = path.max(1);
            }
        }
        inputs
    }

    /// Counts a run of a flow node with `loop`. Returns false if the loop has reached its limit.
    fn count_iteration(&mut self, id: ExecutionId, node: NodeIndex) -> bool {
        let execution = &mut self.executions[id];
        let Some(limit) = execution.plan.nodes[node.index()].max_iterations else {
            return true;
        };
        let loops = &mut execution.row.loops;
        let at = loops
            .iter()
            .position(|l| l.node == node.0)
            .unwrap_or_else(|| {
                loops.push(tidemill_rows::table::LoopCount {
                    node: node.0,
                    count: 0,
                });
                loops.len() - 1
            });
        loops[at].count += 1;
        loops[at].count <= limit
    }

    /// Creates a dead step for a message that exceeds the limit of a loop. The message is then not lost.
    fn add_step_over_loop_limit(
        &mut self,
        id: ExecutionId,
        node: NodeIndex,
        input: InputRow,
        source: Source,
    ) {
        let node_of_loop = &self.executions[id].plan.nodes[node.index()];
        let limit = node_of_loop.max_iterations.unwrap_or_default();
        let step = self.create_step(id, node, vec![input], source);
        self.mark_dead(
            step,
            error(
                "LOOP_LIMIT",
                format!("the flow node has run {limit} times, which is the limit of its loop"),
                true,
            ),
        );
    }
}

/// Returns a hash of the ways on which the inputs of a step have come. No other step of the execution has the same. Returns
/// `None` for the first steps, whose numbers never differ, and for steps from before level 20.
pub(super) fn path_of(step: &StepRow) -> Option<u64> {
    let mut paths = step.inputs.iter().map(|input| input.path);
    // A sum, because messages arrive at a join in any order.
    let sum = paths.try_fold(0_u64, |sum, path| {
        (path != 0).then(|| sum.wrapping_add(path))
    });
    sum.filter(|_| !step.inputs.is_empty())
}

/// The function of `SplitMix64` (Steele, Lea and Flood, 2014). It must never change, because idempotency keys follow from it.
const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Parses the data of a message. If the data is not JSON, the step fails.
pub(super) fn parse(data: &[u8], fuel: &mut u64) -> Result<Value, ErrorRow> {
    *fuel += fuel_of_bytes(data.len());
    if data.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(data).map_err(|e| {
        error(
            "DATA_NOT_JSON",
            format!("the message's data is not JSON: {e}"),
            true,
        )
    })
}

/// Creates the variables of a message that an expression mentions. If the metadata is not JSON, the step fails.
pub(super) fn provide(
    variables: &mut MessageVariables,
    expression: &Expression,
    message: &Message,
    fuel: &mut u64,
) -> Result<(), ErrorRow> {
    let bytes = variables.provide(expression, message).map_err(|e| {
        error(
            "METADATA_NOT_JSON",
            format!("the message's metadata is not JSON: {e}"),
            true,
        )
    })?;
    *fuel += fuel_of_bytes(bytes);
    Ok(())
}
