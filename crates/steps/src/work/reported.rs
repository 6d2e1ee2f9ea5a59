//! Measures and limits the memory of the completions that workers report.

use bytes::Bytes;
use prost::Message;
use tidemill_proto::v1::{Completion, OutputMessage, completion::Outcome};
use tidemill_types::{limits::STEP_LOG_BYTES_MAX, text::truncate};

/// The parts of a request up to this size share its memory.
const SHARED_BYTES_MAX: usize = 64 * 1024;
/// The first entry of a map allocates the memory of this number of further items.
const ITEMS_OF_MAP: usize = 4;

/// Returns the number of messages, targets, headers and attachments in a completion.
pub(super) fn items(completion: &Completion) -> usize {
    let Some(Outcome::Success(success)) = &completion.outcome else {
        return 0;
    };
    let of_map = |entries: usize| entries + ITEMS_OF_MAP * entries.min(1);
    let of_output = |output: &OutputMessage| {
        let message = output.message.as_ref();
        let maps = message.map_or(0, |it| {
            of_map(it.headers.len()) + of_map(it.attachments.len())
        });
        1 + output.targets.len() + maps
    };
    success.messages.iter().map(of_output).sum()
}

/// Copies the completions that would keep a much larger request in memory. `request_bytes` is its encoded size.
pub(super) fn unshare_completions(completions: &mut [Completion], request_bytes: usize) {
    for completion in completions {
        truncate(&mut completion.log, STEP_LOG_BYTES_MAX);
        unshare(completion, request_bytes);
    }
}

/// Copies a part of a large request, unless it is at least half of it.
///
/// The data of a part is a slice of its request, and keeps all of it in memory. But queues count only the part. The codec
/// has only removed the bytes that belong to no field.
pub(super) fn unshare<M: Message + Default>(part: &mut M, request_bytes: usize) {
    if request_bytes > SHARED_BYTES_MAX && 2 * part.encoded_len() < request_bytes {
        *part = copy(part);
    }
}

/// Returns a copy that shares no memory with the original.
pub(super) fn copy<M: Message + Default>(original: &M) -> M {
    M::decode(Bytes::from(original.encode_to_vec())).expect("it was just encoded")
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::StepError;

    use super::*;

    #[test]
    fn completion_is_copied_only_if_it_would_keep_a_much_larger_request() {
        const SIZE: usize = 4 * STEP_LOG_BYTES_MAX;
        for (details, log, is_copied) in [(1, 0, true), (1, SIZE, true), (SIZE, 0, false)] {
            let request = Bytes::from(vec![b'1'; SIZE]);
            let error = StepError {
                details: request.slice(..details),
                ..StepError::default()
            };
            let mut completions = [Completion {
                outcome: Some(Outcome::Error(error)),
                log: "x".repeat(log),
                ..Completion::default()
            }];
            unshare_completions(&mut completions, SIZE);
            assert_eq!(request.is_unique(), is_copied, "{details}, {log}");
        }
    }
}
