//! Explains what an account may do, for people who wonder about it.

use tidemill_types::{Permissions, TenantId, text::shell_word};

use super::Table;

/// Whether an account has a permission, and why.
#[derive(Debug, PartialEq, Eq)]
pub struct Explanation {
    pub is_allowed: bool,
    /// The steps of the decision, one sentence each.
    pub reasons: Vec<String>,
}

impl Table {
    /// Explains whether an account has a permission. Returns `None` if there is no such account or permission.
    pub fn explain(
        &self,
        tenant: TenantId,
        principal: &str,
        permission: &str,
    ) -> Option<Explanation> {
        let own = self.tenants.get(&tenant)?;
        let account = own.accounts.get(principal)?;
        let needed = Permissions::named(permission)?;
        let mut reasons = Vec::new();
        for grant in &account.grants {
            let (role, environments) = (&grant.role, grant.environments.join(", "));
            let (shared, there) = own.role(role).split_by_environment();
            let rest = if !own.role(role).contains(needed) {
                format!("does not include {permission}")
            } else if environments.is_empty() || shared.contains(needed) {
                format!("includes {permission}")
            } else if there.contains(needed) {
                format!("includes {permission}, but only in these environments: {environments}")
            } else {
                format!(
                    "includes {permission}, but a grant that names environments does not give it"
                )
            };
            reasons.push(format!("{principal} has the role {role}, which {rest}."));
        }
        if account.grants.is_empty() {
            reasons.push(format!("{principal} has no role."));
        }
        let has_permission = own.permissions(account).contains(needed);
        if !has_permission {
            let roles = own.roles.iter();
            let roles = roles.filter(|(_, permissions)| permissions.contains(needed));
            let roles: Vec<&str> = roles.map(|(name, _)| name.as_str()).collect();
            reasons.push(format!(
                "These roles include {permission}: {}.",
                roles.join(", ")
            ));
        }
        if has_permission && !account.password_permissions.contains(needed) {
            reasons.push(format!(
                "Logins with the password of {principal} do not have it, because it comes from somebody who did not \
                 have this permission, or from an old release. A new invitation from somebody who has it lifts the limit."
            ));
        }
        if account.is_disabled {
            reasons.push(format!(
                "{principal} is disabled, so the server rejects all its tokens."
            ));
        }
        Some(Explanation {
            is_allowed: has_permission && !account.is_disabled,
            reasons,
        })
    }

    /// Returns a note for the caller who has changed a user, if logins with the user's password do not have all
    /// permissions of the user.
    pub fn note_of_limit(&self, tenant: TenantId, user: &str) -> Option<String> {
        let own = self.tenants.get(&tenant)?;
        let account = own.accounts.get(&super::user_name(user))?;
        let permissions = own.permissions(account);
        let withheld = permissions.without(account.password_permissions);
        let withheld: Vec<&str> = withheld.names().collect();
        (!withheld.is_empty()).then(|| {
            format!(
                "{user} needs a new invitation to use {}, because somebody without these permissions has set the \
                 password, or an old release: tidemill user invite {}",
                withheld.join(", "),
                shell_word(user)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use tidemill_proto::v1::resource::Spec;
    use tidemill_types::TenantId;

    use super::super::tests::{role, table, user};

    #[test]
    fn limit_of_a_password_is_explained() {
        let mut vic = user("vic", &["viewer", "auditor"], false);
        if let Some(Spec::User(vic)) = &mut vic.spec {
            vic.password_permissions = vec!["flows.read".into(), "executions.read".into()];
        }
        let table = table(vec![vic, user("ada", &["admin"], false)]);
        let explain = |permission| {
            let explanation = table.explain(TenantId::DEFAULT, "user:vic", permission);
            let explanation = explanation.expect("an account");
            assert!(explanation.is_allowed);
            explanation.reasons.join(" ")
        };
        assert!(explain("logs.read").contains("A new invitation"));
        assert!(!explain("flows.read").contains("invitation"));
        let note = |user| table.note_of_limit(TenantId::DEFAULT, user);
        let of_vic = note("vic").expect("a note");
        assert!(of_vic.starts_with("vic needs a new invitation to use logs.read, because"));
        assert_eq!([note("ada"), note("nobody")], [None, None]);
    }

    #[test]
    fn suggested_command_quotes_the_name_of_the_user() {
        let name = "z$(touch pwn)";
        let mut limited = user(name, &["viewer", "auditor"], false);
        if let Some(Spec::User(limited)) = &mut limited.spec {
            limited.password_permissions = vec!["flows.read".into()];
        }
        let note = table(vec![limited]).note_of_limit(TenantId::DEFAULT, name);
        let note = note.expect("a note");
        assert!(note.ends_with("user invite 'z$(touch pwn)'"), "{note}");
    }

    #[test]
    fn explanation_names_the_roles_that_decide() {
        let table = table(vec![
            user("ada", &["viewer", "own"], false),
            user("bob", &["operator"], true),
            user("eve", &[], false),
            role("own", &["logs.read"]),
        ]);
        let explain = |principal, permission| {
            let explanation = table.explain(TenantId::DEFAULT, principal, permission);
            let explanation = explanation.expect("an account");
            (explanation.is_allowed, explanation.reasons.join(" "))
        };
        let (is_allowed, reasons) = explain("user:ada", "logs.read");
        assert!(is_allowed);
        assert_eq!(
            reasons,
            "user:ada has the role viewer, which does not include logs.read. \
             user:ada has the role own, which includes logs.read."
        );
        let (is_allowed, reasons) = explain("user:bob", "flows.control");
        assert!(!is_allowed && reasons.contains("includes") && reasons.contains("disabled"));
        let (is_allowed, reasons) = explain("user:eve", "logs.read");
        assert!(!is_allowed);
        assert_eq!(
            reasons,
            "user:eve has no role. These roles include logs.read: admin, auditor, own, tenant-admin."
        );
    }
}
