//! Validates `waitFor`, and whether its node can wait.

use serde_json::Value;
use tidemill_types::flow::FlowNode;

use super::Checker;
use crate::builtin::Builtin;
use crate::problem::{child, code};
use crate::read::fields::Reader;
use crate::wait_for::{WAIT_MESSAGE, WaitFor};

impl Checker {
    pub(super) fn check_wait_for(&mut self, pointer: &str, node: &FlowNode) {
        let builtin = Builtin::from_component(&node.component_id);
        let only_waits = builtin == Some(Builtin::Wait) && node.function == WAIT_MESSAGE;
        let (own, fields) = (child(pointer, "waitFor"), child(pointer, "fields"));
        let mut reader = Reader::default();
        if WaitFor::read(&mut reader, node, pointer).is_none() {
            if only_waits {
                let message = "`wait, message` needs `waitFor`; `waitFor: {}` accepts any answer";
                self.error(&own, code::MISSING, message);
            }
            return;
        }
        self.problems.extend(reader.problems);
        if only_waits {
            for key in node.fields.keys() {
                let message = "`wait, message` has no fields: `waitFor.within` limits its time";
                self.error(&child(&fields, key), code::UNKNOWN_KEY, message);
            }
        } else if builtin == Some(Builtin::Http) {
            for (key, value) in &node.fields {
                let uses_response = ["output", "pages"].contains(&&**key) && !value.is_null();
                if uses_response || (key == "wait" && *value == Value::Bool(false)) {
                    let message = "with `waitFor`, the step returns the later answer: remove this, or use `waitFor.output`";
                    self.error(&child(&fields, key), code::CONFLICT, message);
                }
            }
        } else if builtin.is_some() || crate::python::runs_code(node) {
            let message =
                "only `wait, message`, `http` and the components of workers can wait for an answer";
            self.error(&own, code::CONFLICT, message);
        }
    }
}
