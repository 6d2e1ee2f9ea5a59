//! The idempotency key of a request.
//!
//! The key of a task follows from the whole input of its step. After a restore, that input often differs in parts that the
//! request does not contain, such as the time in the answer of a lookup. So the key follows from the request instead.
//!
//! Agents get no seed, and send the key of the task: two machines of an agent may have different releases, and all attempts
//! must have the same key.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use tidemill_flow::{HttpAddress, HttpCall, HttpInput, HttpPlan};
use tidemill_proto::v1::Connection;
use tidemill_rows::table::{Message, REQUEST_SUCCEEDED};
use tidemill_types::Timestamp;

use super::Input;
use crate::{
    ServedStep,
    plans::{Compiled, Plans, Purpose},
    sent,
};

/// Returns the key that the node sets itself, such as the number of an order. It also protects against other executions.
///
/// A fixed text would make all requests count as one, and so would one key for all pages.
pub(super) fn of_node<'c>(
    header: &str,
    plan: &HttpPlan,
    call: &'c HttpCall,
    input: &Input,
) -> Option<&'c str> {
    let mut headers = call.headers.iter().rev();
    let (_, key) = headers.find(|(name, _)| name.eq_ignore_ascii_case(header))?;
    (input.place.is_none() && plan.computes_header(header) && !key.trim().is_empty()).then_some(key)
}

/// Returns the key for `call`, which is the request of the step.
///
/// The time, `$callbackUrl`, and the headers and metadata of the message may differ after a restore although the step is the
/// same. A request that depends on them keeps the key of the task, which ignores them.
pub(super) async fn of_request(
    plans: &Plans,
    step: &ServedStep,
    compiled: &Arc<Compiled>,
    call: &HttpCall,
    input: &Arc<Input>,
) -> String {
    let of_task = || step.task.idempotency_key.clone();
    if step.served.key_seed.is_empty() {
        return of_task();
    }
    let (seed, call, input) = (
        step.served.key_seed.clone(),
        call.clone(),
        Arc::clone(input),
    );
    let bytes = input.message.payload_len();
    let key = move |plan: &HttpPlan| {
        let message = Message {
            data: input.message.data.clone(),
            attachments: input.message.attachments.clone(),
            ..Message::default()
        };
        let of_data = plan.call(&HttpInput {
            message: &message,
            created_at: Timestamp(0),
            place: input.place.as_ref(),
            callback_url: "",
        })?;
        Ok((of_data == call).then(|| hash(&seed, &call)))
    };
    let turn = (step.tier(), Purpose::Request);
    let key = plans.evaluate(turn, compiled, bytes, key).await;
    key.ok().flatten().unwrap_or_else(of_task)
}

/// The result must never change, because a step may be repeated by a node with another release.
fn hash(seed: &[u8], call: &HttpCall) -> String {
    let mut digest = Sha256::new().chain_update(seed);
    let mut add = |part: &[u8]| {
        digest.update((part.len() as u64).to_be_bytes());
        digest.update(part);
    };
    let (HttpAddress::Path(address) | HttpAddress::Url(address)) = &call.address;
    add(address.as_bytes());
    for pairs in [&call.query, &call.headers] {
        add(&(pairs.len() as u64).to_be_bytes());
        for (name, value) in pairs {
            add(name.as_bytes());
            add(value.as_bytes());
        }
    }
    if let Some(body) = &call.body {
        add(&body.bytes);
    }
    let digest = digest.finalize();
    let first = digest.first_chunk::<16>().expect("SHA-256 has 32 bytes");
    format!("key_{:032x}", u128::from_be_bytes(*first))
}

/// Like [`sent::protection`], but it also changes when a step moves between the nodes and an agent, because its key does.
pub(super) fn protection(step: &ServedStep, connection: &Connection) -> u64 {
    match sent::protection(connection) {
        plain if plain == 0 || step.served.key_seed.is_empty() => plain,
        // `plain` is neither 0 nor the highest number, so this is neither.
        plain => REQUEST_SUCCEEDED - plain,
    }
}

#[cfg(test)]
mod tests {
    use tidemill_flow::HttpBody;

    use super::*;

    #[test]
    fn key_of_a_request_never_changes() {
        let call = HttpCall {
            method: "POST",
            address: HttpAddress::Path("/pay".into()),
            shown_address: String::new(),
            query: vec![("a".into(), "1".into())],
            headers: vec![("b".into(), "2".into())],
            body: Some(HttpBody {
                content_type: "application/json".into(),
                bytes: "5".into(),
            }),
        };
        assert_eq!(hash(b"seed", &call), "key_544bd5a3440211608094a7b84fdbb881");
    }
}
