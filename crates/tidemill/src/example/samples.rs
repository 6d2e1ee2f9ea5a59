//! Functions of the components in the OIH sample flows.

use serde_json::json;
use tidemill_sdk::{Outcome, TaskContext, TaskError};

/// Persons that `testTrigger` returns. The logic gateway's sample rule looks for the first one.
const PERSONS: [(&str, &str, &str); 4] = [
    ("Bert Müller", "Bert", "Müller"),
    ("Ada Lovelace", "Ada", "Lovelace"),
    ("Grace Hopper", "Grace", "Hopper"),
    ("Konrad Zuse", "Konrad", "Zuse"),
];

/// Returns a message with a generated person.
pub fn test_trigger(task: &TaskContext) -> Result<Outcome, TaskError> {
    // The idempotency key selects the person, so every attempt of a step returns the same one.
    let number = fnv1a(&task.idempotency_key());
    let (username, first, last) = PERSONS[(number % PERSONS.len() as u64) as usize];
    Ok(Outcome::json(json!({
        "username": username,
        "firstName": first,
        "lastName": last,
        "email": format!("{}.{number:08x}@example.com", first.to_lowercase()),
        "customerNumber": number % 100_000,
    })))
}

/// Returns the message unchanged.
pub fn test_action(task: &TaskContext) -> Result<Outcome, TaskError> {
    Ok(Outcome::message(task.message()))
}

/// Rejects JavaScript from a flow document: running it needs a sandbox, which this worker does not have.
pub fn refuse_code(task: &TaskContext) -> Result<Outcome, TaskError> {
    Err(TaskError::fatal(
        "CODE_NOT_SUPPORTED",
        format!(
            "{}/{} would run JavaScript from the flow's fields.code, which the example worker rejects: \
             use the built-in transform (JSONata), or serve the function with a worker of your own",
            task.component(),
            task.function()
        ),
    ))
}

/// FNV-1a: a small hash that is the same on every machine and in every version.
fn fnv1a(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fnv1a_matches_reference_values() {
        assert_eq!(fnv1a(""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a("a"), 0xaf63_dc4c_8601_ec8c);
    }
}
