//! Access control: who calls, and what the caller may do.
//!
//! The scope of a request is determined once, on the port where the request arrives. Between nodes, it travels with the
//! forwarded call. Accounts, roles and tokens are resources of the catalog. Every node keeps them in a table in memory.

pub mod admin;
mod admit;
pub mod agents;
mod begun_logins;
mod components;
pub mod creation;
mod device;
mod expiry;
mod follow;
mod guesses;
mod last_use;
mod log_in;
pub mod node;
mod password;
mod peers;
mod proxies;
mod refusal;
mod rows;
pub mod secrets;
mod session;
mod sign_in;
mod stream;
mod table;

use tidemill_leader::status::{DOMAIN, grpc_code};
use tidemill_types::{
    ErrorClass, Permissions, Scope,
    agent::{MACHINE_PERMISSION, agent_of_account},
};
use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt as _};

pub use self::{
    device::{answer_login, find_login, login_state, new_code, shown as shown_code, stranger},
    follow::{catch_up, follow, read_accounts},
    log_in::{LOGIN_MS, Lifetime, log_in, new_name as new_login_name},
    node::Node,
    password::check_password,
    peers::{enforce_everywhere, tenant_of_flow},
    proxies::Proxies,
    refusal::{Refusal, WITHOUT_DATA},
    session::{Cookie, Cookies, accept_cookies, invitation_url, public_url, webhook_url},
    sign_in::{Access, Credential, SignedIn},
    stream::until_revoked,
    table::TokenHash,
};

/// The actor of requests to webhooks that need no token.
const WEBHOOK_SENDER: &str = "webhook";

/// Checks that the caller has a permission in at least one environment. Something else must check the environment that the
/// request concerns: `Scope::needed` does it for all flows and executions in the partitions.
pub fn check_somewhere(scope: &Scope, path: &str, permission: &str) -> Result<(), Status> {
    if scope.environments.is_some() && scope.has_somewhere(permission) {
        return Ok(());
    }
    check(scope, path, permission)
}

/// Checks that the caller has the permission that the method with this path needs, in all environments. `signed_in` means that every caller
/// may use the method, or that the method has a check of its own.
pub fn check(scope: &Scope, path: &str, permission: &str) -> Result<(), Status> {
    // A permission that does not exist is never granted.
    let needed = Permissions::named(permission);
    let is_for_all = ["none", "signed_in"].contains(&permission);
    let is_for_machine =
        permission == MACHINE_PERMISSION && agent_of_account(&scope.actor).is_some();
    if is_for_all
        || is_for_machine
        || needed.is_some_and(|needed| scope.permissions.contains(needed))
    {
        return Ok(());
    }
    let roles = table::built_in_roles(scope.tenant)
        .filter(|(_, permissions)| needed.is_some_and(|needed| permissions.contains(needed)));
    let roles: Vec<&str> = roles.map(|(name, _)| name).collect();
    let roles = roles.join(", ");
    let who_has_it = if roles.is_empty() {
        "which only accounts of the tenant default can have".to_owned()
    } else {
        format!("(roles: {roles})")
    };
    let message = format!(
        "{} may not {}: this needs the permission {permission} {who_has_it}{}",
        scope.actor,
        in_words(path),
        why_withheld(scope, permission)
    );
    let metadata = [
        ("roles", roles),
        ("permission", permission.to_owned()),
        ("principal", scope.actor.to_string()),
        ("tenant", scope.tenant.to_string()),
    ];
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value));
    let details = ErrorDetails::with_error_info("TM0118", DOMAIN, metadata);
    let code = grpc_code(ErrorClass::NotAllowed);
    Err(Status::with_error_details(code, message, details))
}

/// Returns the end of an error message if the caller's account has this permission, but not with this login or token.
fn why_withheld(scope: &Scope, permission: &str) -> &'static str {
    let needed = Permissions::named(permission);
    if needed.is_some_and(|needed| scope.withheld.contains(needed)) {
        "; the account has it, but this login or token is limited: ask somebody who has the permission for a new \
         invitation or token"
    } else if !scope.has(permission) && scope.has_somewhere(permission) {
        "; the account has it only in some environments"
    } else {
        ""
    }
}

/// Adds the same to an error of the leader, which does not know the limit.
pub fn explain_limit(scope: &Scope, status: Status) -> Status {
    if status.code() != grpc_code(ErrorClass::NotAllowed) {
        return status;
    }
    let details = status.get_error_details();
    let permission = details
        .error_info()
        .and_then(|info| info.metadata.get("permission"));
    let why = permission.map_or("", |permission| why_withheld(scope, permission));
    if why.is_empty() || status.message().ends_with(why) {
        return status;
    }
    let message = format!("{}{why}", status.message());
    Status::with_error_details(status.code(), message, details)
}

/// Returns what a method does, such as `publish flows` for `/tidemill.v1.FlowService/PublishFlow`.
fn in_words(path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or_default();
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    if words.contains(' ') && !words.ends_with('s') {
        words.push('s');
    }
    words
}

#[cfg(test)]
mod tests {
    use tidemill_api::METHODS;
    use tidemill_core::Rejection;
    use tidemill_leader::{actor::AskError, peer::with_scope};
    use tidemill_types::TenantId;
    use tonic::Code;

    use super::*;

    fn scope(permission: &str) -> Scope {
        Scope {
            tenant: TenantId(7),
            actor: "service:ü 1".into(),
            permissions: Permissions::named(permission).expect("a permission"),
            ..Scope::open()
        }
    }

    #[test]
    fn client_cannot_choose_its_scope() {
        let mut headers = with_scope(&scope("flows.read"), ())
            .into_parts()
            .0
            .into_headers();
        let caller = Access::default().sign_in(&mut headers);
        assert_eq!(caller.expect("accepted").scope, Scope::open());
        assert!(headers.is_empty());
    }

    #[test]
    fn rejection_names_the_missing_permission() {
        let scope = scope("flows.read");
        assert!(check(&scope, "/a/GetFlow", "flows.read").is_ok());
        assert!(check(&scope, "/a/GetFlow", "none").is_ok());
        assert!(check(&Scope::open(), "/a/GetFlow", "flows.raed").is_err());
        let error = check(&scope, "/a/PublishFlow", "flows.write").expect_err("not allowed");
        assert_eq!(error.code(), Code::PermissionDenied);
        assert_eq!(
            error.message(),
            "service:ü 1 may not publish flows: this needs the permission flows.write \
             (roles: admin, developer, tenant-admin)"
        );
        let info = error.get_details_error_info().expect("details");
        assert_eq!(info.reason, "TM0118");
        assert_eq!(info.metadata["permission"], "flows.write");
        assert_eq!(info.metadata["principal"], "service:ü 1");
        assert_eq!(info.metadata["tenant"], "7");
        let error = check(&scope, "/a/GetStatus", "cluster.read").expect_err("not allowed");
        let message = error.message();
        assert!(message.ends_with("only accounts of the tenant default can have"));
    }

    #[test]
    fn rejection_of_a_limited_login_says_how_to_lift_the_limit() {
        let limited = Scope {
            withheld: Permissions::named("flows.write").expect("a permission"),
            ..scope("flows.read")
        };
        let is_explained = |error: &Status| {
            let message = error.message();
            message.ends_with("somebody who has the permission for a new invitation or token")
        };
        let error = check(&limited, "/a/PublishFlow", "flows.write").expect_err("not allowed");
        assert!(is_explained(&error), "{error}");
        let other = check(&limited, "/a/ReadJournal", "logs.read").expect_err("not allowed");
        assert!(!is_explained(&other), "{other}");
        // The leader knows only the permissions of the login.
        let of_leader = |permission| {
            let rejection = Rejection::PermissionNotHeld {
                actor: "user:vic".into(),
                permission,
            };
            explain_limit(&limited, AskError::Rejected(rejection).into())
        };
        let error = of_leader("flows.write");
        assert!(is_explained(&error), "{error}");
        let info = error.get_details_error_info().expect("details");
        assert_eq!(info.reason, "TM0118");
        assert!(!is_explained(&of_leader("logs.read")));
    }

    #[test]
    fn every_method_needs_an_existing_permission() {
        for method in METHODS {
            let scope = match method.permission {
                MACHINE_PERMISSION => agents::machine_scope(TenantId::DEFAULT, "a", "m"),
                _ => Scope::open(),
            };
            let allowed = check(&scope, method.path, method.permission);
            assert!(allowed.is_ok(), "{method:?}");
        }
    }
}
