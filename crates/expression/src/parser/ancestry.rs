//! Finds the path step that each `%` refers to. The search starts at the `%` and goes left through the path, and out of
//! filters, blocks and constructors. The step that it finds binds its context to an internal variable, which `%` then
//! reads.

use crate::ast::{Kind, Node, Slot};
use crate::error::ParseError;
use crate::limits::PARENT_STEPS_MAX;

#[derive(Debug)]
struct Seeker {
    /// Number of path steps to go left. It is 0 when the step is found. A filter around it can make it negative, which
    /// has no effect.
    level: i64,
    /// The slot whose variable this `%` reads. It is another slot if an earlier `%` refers to the same path step.
    label: Slot,
}

#[derive(Debug, Default)]
pub(super) struct Ancestry {
    seekers: Vec<Seeker>,
    /// Number of path steps examined so far.
    examined: usize,
}

impl Ancestry {
    pub fn add(&mut self) -> Slot {
        let slot = self.seekers.len();
        self.seekers.push(Seeker {
            level: 1,
            label: slot,
        });
        slot
    }

    /// Returns the variable name of each slot. The names start with `!`, so no variable in a source can have them.
    pub fn labels(&self) -> Vec<String> {
        self.seekers
            .iter()
            .map(|seeker| format!("!{}", seeker.label))
            .collect()
    }

    /// Passes the unresolved `%` of `part` on to the node that contains it. A copy at each level would need much more
    /// memory than the budget of a document counts.
    pub fn inherit(&mut self, around: &mut Node, part: &mut Node) {
        around.seeking.extend(std::mem::take(&mut part.seeking));
        if let Kind::Parent(slot) = part.kind {
            around.seeking.push(slot);
        }
    }

    /// Resolves each `%` in a filter. The search starts at the path step that the filter belongs to.
    pub fn resolve_predicate(
        &mut self,
        step: &mut Node,
        predicate: &mut Node,
    ) -> Result<(), ParseError> {
        for &slot in &predicate.seeking {
            if self.seekers[slot].level == 1 {
                self.seek(step, slot)?;
            } else {
                self.seekers[slot].level -= 1;
            }
        }
        self.inherit(step, predicate);
        Ok(())
    }

    /// Resolves each `%` in the last path step by going left through the path.
    pub fn resolve(&mut self, path: &mut Node) -> Result<(), ParseError> {
        let Kind::Path { steps, .. } = &mut path.kind else {
            return Ok(());
        };
        let Some(last) = steps.last() else {
            return Ok(());
        };
        let mut slots = last.seeking.clone();
        if let Kind::Parent(slot) = last.kind {
            slots.push(slot);
        }
        for slot in slots {
            let mut next = steps.len() - 1;
            while self.seekers[slot].level > 0 {
                if next == 0 {
                    path.seeking.push(slot);
                    break;
                }
                next -= 1;
                // Neighbouring steps that bind a variable with `@` share one context.
                while next > 0 && steps[next].focus.is_some() && steps[next - 1].focus.is_some() {
                    self.examined += 1;
                    next -= 1;
                }
                self.seek(&mut steps[next], slot)?;
            }
        }
        Ok(())
    }

    fn seek(&mut self, node: &mut Node, slot: Slot) -> Result<(), ParseError> {
        self.examined += 1;
        if self.examined > PARENT_STEPS_MAX {
            let message = format!(
                "TX0003: to find what each `%` stands for takes more than {PARENT_STEPS_MAX} steps"
            );
            return Err(ParseError::new(node.position, message));
        }
        match &mut node.kind {
            Kind::Name(_) | Kind::Wildcard => {
                self.seekers[slot].level -= 1;
                if self.seekers[slot].level == 0 {
                    if let Some(known) = node.ancestor {
                        self.seekers[slot].label = self.seekers[known].label;
                    }
                    node.ancestor = Some(slot);
                    node.tuple = true;
                }
            }
            Kind::Parent(_) => self.seekers[slot].level += 1,
            Kind::Block(expressions) => {
                if let Some(last) = expressions.last_mut() {
                    node.tuple = true;
                    self.seek(last, slot)?;
                }
            }
            Kind::Path { steps, .. } => {
                node.tuple = true;
                for step in steps.iter_mut().rev() {
                    self.seek(step, slot)?;
                    if self.seekers[slot].level <= 0 {
                        break;
                    }
                }
            }
            _ => return Err(underivable(node.position)),
        }
        Ok(())
    }

    /// Rejects an expression that still has an unresolved `%`.
    pub fn check_root(&self, root: &Node) -> Result<(), ParseError> {
        if matches!(root.kind, Kind::Parent(_)) || !root.seeking.is_empty() {
            return Err(underivable(root.position));
        }
        Ok(())
    }
}

fn underivable(position: usize) -> ParseError {
    ParseError::new(
        position,
        "S0217: the object that `%` stands for cannot be derived here",
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn tree_does_not_keep_a_parent_at_each_level() {
        let tree = crate::parser::parse("a.([%.b] & 1 & 2 & 3)").expect("a valid expression");
        let copies = format!("{:?}", tree.root).matches("seeking: [0]").count();
        assert_eq!(copies, 1);
    }
}
