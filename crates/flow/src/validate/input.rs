//! Validates the `input` of a flow.

use tidemill_types::flow::FlowDocument;

use super::Checker;
use crate::form::Form;
use crate::problem::{child, code};
use crate::read::fields::Reader;

impl Checker {
    pub(super) fn check_input(&mut self, doc: &FlowDocument) {
        let Some(input) = &doc.input else {
            return;
        };
        let mut reader = Reader::default();
        let form = Form::of_input(&mut reader, input);
        self.problems.extend(reader.problems);
        if doc.trigger.schedule.is_none() && doc.cron.is_none() {
            return;
        }
        for field in form.fields.iter().filter(|field| field.is_required()) {
            let message = "the schedule sends no values: add a `default`, or `optional: true`";
            self.error(&child("/input", &field.name), code::CONFLICT, message);
        }
    }
}
