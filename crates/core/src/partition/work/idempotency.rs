//! Derives idempotency keys. They must stay the same in all releases, because a step may be repeated after an upgrade.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use tidemill_rows::{
    Hash,
    table::{ExecutionRow, Message, StepRow},
};

use crate::partition::routing::path_of;

/// Enough for the source of a key with a small message.
const SOURCE_BYTES: usize = 512;

/// Returns the key with which other systems recognise a repeated step.
///
/// It follows from the request or occurrence that started the execution, and from the input of the step. So a run that is
/// repeated after the restore of a backup has the same keys again. A step with another input gets another key, because
/// its request must not be taken for a repeated one. Headers and metadata do not count: they differ when a webhook is sent
/// again. `source` is from [`key_without_input`].
pub(super) fn idempotency_key(mut source: Vec<u8>, inputs: &[(Message, Arc<str>)]) -> String {
    let mut add = |part: &[u8]| add_part(&mut source, part);
    for (message, _) in inputs {
        add(&message.data);
        for (name, attachment) in &message.attachments {
            add(name.as_bytes());
            add(attachment);
        }
    }
    ["key_", &HEXLOWER.encode(&Hash::of(&source).0[..16])].concat()
}

/// Returns the first bytes from which the key of a step is hashed.
pub(super) fn key_without_input(
    execution: &ExecutionRow,
    number: u32,
    step: &StepRow,
    node: &str,
) -> Vec<u8> {
    let mut source = key_of_step(execution, number, step);
    add_part(&mut source, node.as_bytes());
    add_part(&mut source, &step.place);
    source
}

/// Returns bytes that identify the step with this number. They are the same after a restore.
pub(in crate::partition) fn key_of_step(
    execution: &ExecutionRow,
    number: u32,
    step: &StepRow,
) -> Vec<u8> {
    let mut source = Vec::with_capacity(SOURCE_BYTES);
    source.extend(execution.flow.0);
    source.extend(key_version(execution).to_be_bytes());
    match path_of(step) {
        // The number depends on which branch ends first. No step has the highest one.
        Some(path) => source.extend(u32::MAX.to_be_bytes().into_iter().chain(path.to_be_bytes())),
        None => source.extend(number.to_be_bytes()),
    }
    match execution.parent.as_ref().and_then(|parent| parent.key_seed) {
        Some(seed) => add_part(&mut source, &seed.0),
        None if execution.starter.is_empty() => {
            let missed = crate::partition::schedule::missed_request(execution);
            add_part(
                &mut source,
                missed.as_ref().unwrap_or(&execution.request_id).as_bytes(),
            );
        }
        // Another account may use the same request id for work of its own.
        None => add_part(
            &mut source,
            [&execution.request_id, "\0", &execution.starter]
                .concat()
                .as_bytes(),
        ),
    }
    source
}

/// Returns the version of the flow that the keys of an execution contain.
pub(in crate::partition) fn key_version(execution: &ExecutionRow) -> u32 {
    let parent = execution.parent.as_ref();
    let first = parent.and_then(|parent| parent.key_version);
    first.unwrap_or(execution.version)
}

fn add_part(source: &mut Vec<u8>, part: &[u8]) {
    source.extend((part.len() as u64).to_be_bytes());
    source.extend(part);
}

#[cfg(test)]
mod tests {
    use tidemill_rows::table::InputRow;
    use tidemill_types::FlowId;

    use super::*;

    #[test]
    fn keys_are_those_of_earlier_releases() {
        let key = |path, starter: &str| {
            let execution = ExecutionRow {
                flow: FlowId([7; 16]),
                version: 2,
                request_id: "order-1".into(),
                starter: starter.into(),
                ..ExecutionRow::default()
            };
            let step = StepRow {
                inputs: vec![InputRow {
                    path,
                    ..InputRow::default()
                }],
                ..StepRow::default()
            };
            let message = Message {
                data: "{}".into(),
                ..Message::default()
            };
            let source = key_without_input(&execution, 3, &step, "charge");
            idempotency_key(source, &[(message, Arc::default())])
        };
        assert_eq!(key(0, ""), "key_2c0debc780a1ec5c862b92fc41d1ee7c");
        assert_eq!(key(9, "user:7"), "key_64685f1408a802ea8c4275301dba7dbb");
    }
}
