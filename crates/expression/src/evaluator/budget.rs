//! Charges fuel and memory, and counts the nesting. Limits on these three keep an evaluation short.

use crate::error::{EvaluateError, Result};
use crate::evaluator::Evaluator;
use crate::limits::{BYTES_PER_FUEL, DEPTH_MAX, ELEMENT_BYTES};
use crate::value::{Text, Value};
use crate::work;

impl<'a> Evaluator<'a> {
    /// Charges fuel. Call this before doing the work.
    pub(crate) fn charge(&mut self, fuel: u64) -> Result<()> {
        match self.fuel.checked_sub(fuel) {
            Some(left) => {
                self.fuel = left;
                Ok(())
            }
            None => {
                self.fuel = 0;
                Err(EvaluateError::StepLimit {
                    limit: self.limits.steps,
                })
            }
        }
    }

    /// Returns the fuel used. An evaluation that exceeded the fuel limit has used all of it.
    pub(super) fn finish(&self) -> u64 {
        let spent = self.limits.steps - self.fuel;
        work::check(spent);
        spent
    }

    pub(crate) fn charge_memory(&mut self, bytes: usize) -> Result<()> {
        match self.memory.checked_sub(bytes) {
            Some(left) => {
                self.memory = left;
                Ok(())
            }
            None => Err(EvaluateError::MemoryLimit {
                limit: self.limits.memory_bytes,
            }),
        }
    }

    /// Charges fuel for reading `bytes` of text.
    pub(crate) fn charge_reading(&mut self, bytes: usize) -> Result<()> {
        self.charge(bytes as u64 / BYTES_PER_FUEL)
    }

    /// Charges fuel and memory for `bytes` of new text. Call this before building the text.
    pub(crate) fn charge_text(&mut self, bytes: usize) -> Result<()> {
        self.charge_memory(bytes)?;
        self.charge_reading(bytes)
    }

    /// Charges fuel and memory for `count` elements. Call this before copying them.
    pub(crate) fn charge_elements(&mut self, count: usize) -> Result<()> {
        self.charge(count as u64)?;
        self.charge_memory(count.saturating_mul(ELEMENT_BYTES))
    }

    /// Charges for `count` steps, filters or variables of a path. Each takes a little time even if it gets no item, and a
    /// source can have thousands of them. Usual paths have too few to pay anything.
    pub(super) fn charge_parts(&mut self, count: usize) -> Result<()> {
        self.charge(count as u64 / 8)
    }

    /// Charges for copying the members of an object into another one, which hashes their names.
    pub(crate) fn charge_members(&mut self, object: &Value<'a>) -> Result<()> {
        self.charge_elements(object.member_count())?;
        self.charge_reading(object.members().map(|(name, _)| name.len()).sum())
    }

    /// Returns the member `name` of an object, and charges for the lookup. The name of a header may have any case, also in an
    /// object that the expression has built, such as with `$merge`. There, its value shows that a member is the header.
    pub(crate) fn member(&mut self, object: &Value<'a>, name: &str) -> Result<Value<'a>> {
        let found = self.exact_member(object, name)?;
        if !found.is_undefined() {
            return Ok(found);
        }
        for headers in self.headers.into_iter().flatten() {
            let may_have_headers = match object {
                Value::JsonObject(entries) => std::ptr::eq(*entries, headers),
                other => other.is_object(),
            };
            if may_have_headers
                && let name = name.to_ascii_lowercase()
                && let Some(header) = headers.get(&name)
                && let member = self.exact_member(object, &name)?
                && self.equal(&member, &Value::from_json(header))?
            {
                return Ok(member);
            }
        }
        Ok(found)
    }

    /// Returns the member with exactly this name, and charges for the lookup.
    pub(crate) fn exact_member(&mut self, object: &Value<'a>, name: &str) -> Result<Value<'a>> {
        self.charge(1 + name.len() as u64 / BYTES_PER_FUEL)?;
        Ok(object.member(name))
    }

    /// Turns a text into a value, and charges for it. Use this only if the text is about as long as its source. If it
    /// can be much longer, charge before building it.
    pub(crate) fn text(&mut self, text: String) -> Result<Value<'a>> {
        self.charge_text(text.len())?;
        Ok(Value::String(Text::Owned(text.into())))
    }

    /// Enters one more level of nesting. Call [`leave`](Self::leave) at its end. After an error this is not necessary,
    /// because the evaluation ends.
    pub(crate) fn enter(&mut self) -> Result<()> {
        self.charge(1)?;
        self.depth += 1;
        if self.depth > self.limits.depth.min(DEPTH_MAX) {
            return Err(EvaluateError::DepthLimit);
        }
        Ok(())
    }

    pub(crate) fn leave(&mut self) {
        self.depth -= 1;
    }
}
