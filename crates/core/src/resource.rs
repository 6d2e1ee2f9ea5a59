//! Resources: everything that people define and name, such as roles and users.
//!
//! Each kind of resources is a message of the API with an `impl` of [`Resource`], in a file of its own. It contains
//! only the rules of the kind: `catalog/resource.rs` creates, replaces and deletes the resources of all kinds.
//! `docs/architecture.md` lists the files of a new kind.

mod account_name;
mod agent;
mod alert;
mod change;
mod connection;
mod environment;
mod grant;
mod pause;
pub mod role;
mod secret;
mod service_account;
mod settings;
pub(crate) mod tenant;
mod token;
pub mod user;

use bytes::Bytes;
use prost::Message as _;
use tidemill_api::{
    KINDS, Kind,
    v1::{self, resource::Spec},
    with_message,
};
use tidemill_flow::{Problem, code};
use tidemill_rows::{RowError, table::ResourceId};
use tidemill_types::limits::{
    FLOW_PROBLEMS_MAX, RESOURCE_LABEL_KEY_CHARS_MAX, RESOURCE_LABEL_VALUE_CHARS_MAX,
    RESOURCE_LABELS_MAX, RESOURCE_NAME_CHARS_MAX, RESOURCE_TEXT_CHARS_MAX,
};

pub use self::{
    account_name::visible,
    agent::{fail_after_ms, refusal_of_code},
    alert::alert_row,
    change::{Change, Resources},
    connection::{is_for_connector, uses_tokens},
    grant::{by_environment, names_environments},
    pause::paused_until,
    secret::{SEALED, hide_secrets, seal_of},
    token::{
        creator as token_creator, end as token_end, is_full_login, limit_of_creator,
        permissions as token_permissions,
    },
    user::{grants as user_grants, identity_id, password_limit},
};
pub(crate) use self::{
    alert::alerts_that_start,
    connection::keeps_tokens,
    grant::{has_limited_grant, has_lost_access, permissions_of_account},
    secret::{check_seals, keep_secrets},
    service_account::require_all_components,
    settings::{SET_AGAIN, check_given_secrets},
    token::{Origin as TokenOrigin, limit_of_login, micros, origin as token_origin},
};
use crate::{DecideError, Rejection};

/// The rules of one kind of resources.
pub trait Resource: Kind {
    /// The permission to read resources of this kind.
    const READ: &'static str = "access.read";
    /// The permission to create, change and delete resources of this kind.
    const WRITE: &'static str = "access.write";
    /// True if a resource of this kind is a part of the one that it refers to, and is deleted with it. Otherwise, it
    /// protects those that it refers to from being deleted.
    const IS_PART: bool = false;
    /// True if each environment has resources of its own, with names such as `crm@staging`.
    const IN_ENVIRONMENT: bool = false;

    /// Returns the names and messages of the resources that always exist. Nobody can change or delete them.
    fn built_in() -> Vec<(&'static str, Self)> {
        Vec::new()
    }

    /// Copies the fields that only the server sets. Clients cannot change them, and repeated requests may differ there.
    fn copy_server_fields(&mut self, _from: &Self) {}

    /// Removes what nobody may read, except sealed fields.
    fn hide_secrets(&mut self) {}

    /// Returns whether the message needs this sealed field, such as `auth.token`. If it does not, a stored secret is
    /// removed instead of kept.
    fn uses_secret(&self, _field: &str) -> bool {
        true
    }

    /// Checks everything that depends only on the message itself.
    fn validate(&self, problems: &mut Problems);

    /// Returns the resources that this one needs. They must exist, and cannot be deleted before it.
    fn references(&self) -> Vec<Reference> {
        Vec::new()
    }

    /// Checks everything that depends on the caller, the time or other resources.
    ///
    /// # Errors
    /// If the change is not allowed, or if rows cannot be read.
    fn changing(_change: &Change<'_, Self>) -> Result<(), DecideError> {
        Ok(())
    }
}

/// Collects the problems of a resource.
#[derive(Debug, Default)]
pub struct Problems(Vec<Problem>);

impl Problems {
    /// Adds a problem. `pointer` is a JSON pointer such as `/role/permissions/0`, and `code` one of the constants in
    /// [`code`].
    pub fn error(
        &mut self,
        pointer: impl Into<String>,
        code: &'static str,
        message: impl Into<String>,
    ) {
        // A list can have hundreds of thousands of wrong items.
        if self.0.len() < FLOW_PROBLEMS_MAX {
            self.0.push(Problem::error(pointer, code, message));
        }
    }

    /// Checks the length of a text that is only for people.
    fn text(&mut self, pointer: &str, text: &str) {
        self.length(pointer, text, RESOURCE_TEXT_CHARS_MAX);
    }

    fn length(&mut self, pointer: &str, text: &str, chars_max: usize) {
        if text.chars().count() > chars_max {
            let message = format!("is too long: at most {chars_max} characters are allowed");
            self.error(pointer, code::LIMIT, message);
        }
    }
}

/// A reference from a resource to another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The resource that must exist.
    pub to: ResourceId,
    /// Name of its kind, such as `role`.
    pub kind: &'static str,
    /// JSON pointer to the field that names it.
    pub pointer: String,
    /// Whether the other resource always exists.
    pub is_built_in: bool,
}

impl Reference {
    /// Creates a reference to a resource of kind `T`. `pointer` is the JSON pointer to the field that names it.
    pub fn to<T: Resource>(name: &str, pointer: impl Into<String>) -> Self {
        Self {
            to: id::<T>(name),
            kind: T::INFO.name,
            pointer: pointer.into(),
            is_built_in: T::built_in().iter().any(|(known, _)| *known == name),
        }
    }
}

/// Returns the id of a resource of kind `T`.
pub(crate) fn id<T: Resource>(name: &str) -> ResourceId {
    ResourceId {
        kind: T::INFO.number,
        name: name.to_owned(),
    }
}

/// Returns the id of the account with this name in the journal, such as `user:ada`.
pub(crate) fn account_id(actor: &str) -> Option<ResourceId> {
    let (kind, name) = tidemill_types::account(actor)?;
    Some(ResourceId {
        kind: Spec::named(kind)?.kind().number,
        name: name.to_owned(),
    })
}

/// Returns an empty spec of the kind with this name, such as `service_account`.
///
/// # Errors
/// If there is no such kind.
pub fn kind(name: &str) -> Result<Spec, Rejection> {
    Spec::named(name).ok_or_else(|| Rejection::invalid("kind", format!("must be {}", any_kind())))
}

/// Returns the names of all kinds, for messages.
fn any_kind() -> String {
    let names: Vec<&str> = KINDS.iter().map(|kind| kind.name).collect();
    format!("one of {}", names.join(", "))
}

/// What a kind declares with the constants of [`Resource`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Declared {
    /// The permission to read resources of the kind.
    pub read: &'static str,
    /// The permission to create, change and delete them.
    pub write: &'static str,
    /// Whether they are deleted with the resource that they refer to.
    pub is_part: bool,
    /// Whether each environment has its own.
    pub in_environment: bool,
}

/// Returns what the kind of this spec declares.
#[must_use]
pub fn declared(kind: &Spec) -> Declared {
    fn of<T: Resource>(_: &T) -> Declared {
        Declared {
            read: T::READ,
            write: T::WRITE,
            is_part: T::IS_PART,
            in_environment: T::IN_ENVIRONMENT,
        }
    }
    with_message!(kind, message => of(message))
}

/// Returns the resources of this kind that always exist.
#[must_use]
pub fn built_in(kind: &Spec) -> Vec<v1::Resource> {
    fn of<T: Resource>(_: &T) -> Vec<v1::Resource> {
        let resource = |(name, message): (&str, T)| v1::Resource {
            name: name.to_owned(),
            spec: Some(message.into()),
            ..v1::Resource::default()
        };
        T::built_in().into_iter().map(resource).collect()
    }
    with_message!(kind, message => of(message))
}

/// Replaces the fields that only the server sets with those of `stored`. Removes them if there is no stored resource.
pub fn set_server_fields(spec: &mut Spec, stored: Option<&Spec>) {
    fn set<T: Resource>(message: &mut T, stored: Option<&Spec>) {
        match stored.and_then(T::of) {
            Some(stored) => message.copy_server_fields(stored),
            None => message.copy_server_fields(&T::default()),
        }
    }
    with_message!(spec, message => set(message, stored));
}

/// Returns the resources that this one needs.
#[must_use]
pub fn references(resource: &v1::Resource) -> Vec<Reference> {
    resource.spec.as_ref().map_or_else(
        Vec::new,
        |spec| with_message!(spec, message => message.references()),
    )
}

/// Decodes the value of a row.
///
/// # Errors
/// If the bytes are damaged.
pub fn from_row(value: Bytes) -> Result<v1::Resource, RowError> {
    v1::Resource::decode(value).map_err(|error| RowError {
        what: "Resource",
        reason: error.to_string(),
    })
}

/// Returns the row of a resource.
#[must_use]
pub fn to_row(resource: &v1::Resource) -> Bytes {
    resource.encode_to_vec().into()
}

/// Checks everything that depends only on the resource itself. Returns all problems.
#[must_use]
pub fn validate(resource: &v1::Resource) -> Vec<Problem> {
    let mut problems = Problems::default();
    let name = &resource.name;
    if name.is_empty() {
        problems.error("/name", code::MISSING, "a resource needs a name");
    }
    if name.chars().any(char::is_control) {
        let message = "must be printable: no control characters";
        problems.error("/name", code::INVALID_VALUE, message);
    }
    problems.length("/name", name, RESOURCE_NAME_CHARS_MAX);
    if resource.labels.len() > RESOURCE_LABELS_MAX {
        let message = format!("at most {RESOURCE_LABELS_MAX} labels are allowed");
        problems.error("/labels", code::LIMIT, message);
    }
    for (key, value) in &resource.labels {
        if key.is_empty() {
            problems.error("/labels", code::EMPTY, "a label needs a key");
        }
        problems.length("/labels", key, RESOURCE_LABEL_KEY_CHARS_MAX);
        problems.length("/labels", value, RESOURCE_LABEL_VALUE_CHARS_MAX);
    }
    match &resource.spec {
        None => {
            let message = format!("a resource needs {}", any_kind());
            problems.error("", code::MISSING, message);
        }
        Some(spec) => {
            if built_in(spec).iter().any(|known| known.name == *name) {
                let message = format!(
                    "the {} {name:?} always exists: use another name",
                    spec.kind().name
                );
                problems.error("/name", code::CONFLICT, message);
            }
            let validate = || with_message!(spec, message => message.validate(&mut problems));
            tidemill_flow::with_budget(tidemill_flow::DOCUMENT_BUDGET, validate);
        }
    }
    problems.0
}

#[cfg(test)]
mod tests {
    use tidemill_types::Permissions;

    use super::*;

    #[test]
    fn every_kind_needs_existing_permissions_and_has_valid_built_in_resources() {
        for info in KINDS {
            let kind = kind(info.name).expect("a kind");
            assert_eq!(kind.kind(), *info);
            let Declared { read, write, .. } = declared(&kind);
            for permission in [read, write] {
                assert!(Permissions::named(permission).is_some(), "{info:?}");
            }
            for mut resource in built_in(&kind) {
                // The name is the only problem: it is taken.
                resource.name.push('x');
                assert_eq!(validate(&resource), [], "{info:?}");
            }
        }
    }

    #[test]
    fn rejected_kind_is_answered_with_the_names_of_all_kinds() {
        let error = kind("flows").expect_err("no kind").to_string();
        assert!(
            error.starts_with("kind: must be one of environment, role"),
            "{error}"
        );
    }
}
