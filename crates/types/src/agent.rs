//! The names of the machines of agents.

use crate::limits::MACHINE_NAME_CHARS_MAX;

/// The permission of the methods that only machines may call. No role contains it.
pub const MACHINE_PERMISSION: &str = "machine";

/// The beginning of a machine's name in the journal.
const PREFIX: &str = "agent:";

/// Returns the name of a machine in the journal and in leases, such as `agent:warehouse/server-1`.
#[must_use]
pub fn machine_account(agent: &str, machine: &str) -> String {
    format!("{PREFIX}{agent}/{machine}")
}

/// Returns the agent of a machine from its name in the journal. Returns `None` if this is no machine.
#[must_use]
pub fn agent_of_account(account: &str) -> Option<&str> {
    // The name of an agent may contain a slash, but that of a machine may not.
    let (agent, _) = account.strip_prefix(PREFIX)?.rsplit_once('/')?;
    Some(agent)
}

/// Returns true if a machine may have this name.
#[must_use]
pub fn is_machine_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=MACHINE_NAME_CHARS_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Returns the processor and the operating system that this program is built for, such as `x86_64-linux`.
#[must_use]
pub fn platform() -> String {
    format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_cannot_choose_a_name_that_belongs_to_another_agent() {
        assert_eq!(agent_of_account(&machine_account("a/b", "c")), Some("a/b"));
        assert!(!is_machine_name("b/c") && !is_machine_name(""));
        assert_eq!(agent_of_account("service:agent:a/b"), None);
        assert!(is_machine_name(&"a".repeat(MACHINE_NAME_CHARS_MAX)));
        assert!(!is_machine_name(&"a".repeat(MACHINE_NAME_CHARS_MAX + 1)));
    }
}
