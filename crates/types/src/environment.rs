//! Environments: places where flows run, such as `staging`. `NAME@ENVIRONMENT` names a flow or a connection there.
//!
//! Rows, commands and messages have an empty text for the environment `default`. So nothing changes for tenants that have
//! no other one.

use crate::{FlowId, limits::ENVIRONMENT_NAME_CHARS_MAX};

/// The name of the environment that always exists.
pub const DEFAULT: &str = "default";
/// Stands for all environments in the first message of a worker.
pub const ALL: &str = "*";
/// Describes the names of environments, for error messages.
pub const NAME_RULE: &str =
    "must be 1 to 32 lower-case letters, digits or hyphens, and begin with a letter";

/// Returns whether an environment can have this name. It has no dots, so that mail addresses stay plain names.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    text.len() <= ENVIRONMENT_NAME_CHARS_MAX
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(is_allowed)
}

/// Splits a name whose end looks like an environment, which may not exist. Returns the environment as it is stored.
#[must_use]
pub fn split(name: &str) -> Option<(&str, &str)> {
    let (name, environment) = name.rsplit_once('@')?;
    (!name.is_empty() && is_name(environment)).then(|| (name, stored(environment)))
}

/// Returns the stored environment of a connection, which has its whole name.
#[must_use]
pub fn of_connection(name: &str) -> &str {
    split(name).map_or("", |(_, environment)| environment)
}

/// Returns the name of a flow or a connection in an environment.
#[must_use]
pub fn qualified(name: &str, environment: &str) -> String {
    match stored(environment) {
        "" => name.to_owned(),
        environment => format!("{name}@{environment}"),
    }
}

/// Returns a name in this environment, unless it ends with it or with `default`. Any other end may be part of a plain name:
/// only the server knows that, and a command for `staging` must never act on production.
#[must_use]
pub fn by_default(name: &str, environment: &str) -> String {
    match split(name) {
        Some((_, end)) if end.is_empty() || end == environment => name.to_owned(),
        _ => qualified(name, environment),
    }
}

/// Does the same as [`by_default`] for the id or the name of a flow. An id stays, because it names its own environment.
#[must_use]
pub fn flow_by_default(flow: &str, environment: &str) -> String {
    if flow.is_empty() || flow.parse::<FlowId>().is_ok() {
        flow.to_owned()
    } else {
        by_default(flow, environment)
    }
}

/// Returns an environment as it is stored: empty for `default`.
#[must_use]
pub fn stored(environment: &str) -> &str {
    if environment == DEFAULT {
        ""
    } else {
        environment
    }
}

/// Returns the name of a stored environment, for people.
#[must_use]
pub fn shown(environment: &str) -> &str {
    if environment.is_empty() {
        DEFAULT
    } else {
        environment
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_of_an_environment_splits_a_name() {
        assert_eq!(split("orders@staging"), Some(("orders", "staging")));
        assert_eq!(split("a@b@eu-2"), Some(("a@b", "eu-2")));
        assert_eq!(split("orders@default"), Some(("orders", "")));
        let longest = "e".repeat(ENVIRONMENT_NAME_CHARS_MAX);
        assert!(split(&format!("a@{longest}")).is_some());
        let long = format!("a@{longest}e");
        for plain in [
            "orders",
            "ada@example.com",
            "a@",
            "@staging",
            "a@Staging",
            "a@1",
            "a@*",
            &long,
        ] {
            assert_eq!(split(plain), None, "{plain}");
        }
        assert!(NAME_RULE.contains(&ENVIRONMENT_NAME_CHARS_MAX.to_string()));
    }

    #[test]
    fn names_in_default_have_no_environment() {
        assert_eq!(qualified("crm", ""), "crm");
        assert_eq!(qualified("crm", DEFAULT), "crm");
        assert_eq!(qualified("crm", "staging"), "crm@staging");
        assert_eq!(
            by_default("ada@example.com", "staging"),
            "ada@example.com@staging"
        );
        assert_eq!(by_default("sync@eu", "staging"), "sync@eu@staging");
        for kept in ["crm@staging", "crm@default"] {
            assert_eq!(by_default(kept, "staging"), kept);
        }
    }
}
