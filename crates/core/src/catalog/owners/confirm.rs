//! People may choose their name at the provider of single sign-on, so a name alone gives none of them a private flow.

use std::collections::BTreeSet;

use tidemill_api::{
    Kind as _,
    v1::{FlowOwner, User},
};
use tidemill_rows::table::{FlowOwners, private_flow_key};
use tidemill_types::{FlowId, Scope, account_name};

use crate::{
    DecideError, Rejection,
    catalog::Catalog,
    resource::Resources,
    write_buffer::{Damage, Rows},
};

impl Catalog {
    /// Rejects a request that lets a user from single sign-on into a private flow without a confirmation, or that has a wrong
    /// one. `given` must contain all owners that are new to the private flow, except for the caller.
    pub(super) fn require_confirmed(
        &self,
        scope: &Scope,
        (field, given): (&str, &[FlowOwner]),
        [before, after]: [&FlowOwners; 2],
        rows: &dyn Rows,
    ) -> Result<(), DecideError> {
        let resources = Resources::new(scope.tenant, &self.writes, rows);
        // Each user is read once, so that a long list cannot keep the catalog busy.
        let mut checked = BTreeSet::from([scope.actor.to_string()]);
        for owner in given.iter().filter(|owner| owner.r#type == User::INFO.name) {
            let (name, confirmation) = (&owner.name, &owner.confirmation);
            let account = account_name(User::INFO.name, name).unwrap_or_default();
            // Earlier owners of a public flow do not count, because everybody can join them.
            let is_known = before.is_private && before.accounts.contains(&account);
            let is_needed = after.is_private && !is_known;
            if !is_needed && confirmation.is_empty() || !checked.insert(account.clone()) {
                continue;
            }
            // A disconnected identity counts too: the person can cause that, and connect again later.
            let Some(person) = resources.get::<User>(name)?.and_then(|user| user.identity) else {
                continue;
            };
            if *confirmation == person.subject
                || self.shares_flow(scope, &account, confirmation, rows)?
            {
                continue;
            }
            let problem = if confirmation.is_empty() {
                "must be named with the person's id"
            } else {
                "does not have this id, and may be somebody else"
            };
            let reason = format!(
                "the user {name:?} {problem}, because people may choose their name at single sign-on. Ask the person whom \
                 you mean for the line `as an owner` of `tidemill whoami`, and use it: user:NAME,id=ID. In the API, send the \
                 id as the owner's `confirmation`"
            );
            return Err(Rejection::invalid(field, reason).into());
        }
        Ok(())
    }

    /// Returns whether `flow` is the id of a private flow that both the caller and the account own.
    fn shares_flow(
        &self,
        scope: &Scope,
        account: &str,
        flow: &str,
        rows: &dyn Rows,
    ) -> Result<bool, Damage> {
        let Ok(id) = flow.parse::<FlowId>() else {
            return Ok(false);
        };
        for owner in [&*scope.actor, account] {
            let key = private_flow_key(scope.tenant, owner, id);
            if self.writes.get(rows, &key)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
