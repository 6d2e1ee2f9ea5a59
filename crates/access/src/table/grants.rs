//! The roles of a caller, for steps that take their answer only from certain roles.

use tidemill_proto::v1::Grant;
use tidemill_types::Scope;

use super::Table;

impl Table {
    /// Returns the grants of the caller's account. A limited token or login has none: it was made for something else than
    /// speaking for the account.
    pub fn grants(&self, scope: &Scope) -> Vec<Grant> {
        let found = self.tenants.get(&scope.tenant).and_then(|own| {
            let account = own.accounts.get(&scope.actor)?;
            let is_whole = scope.somewhere().contains(own.permissions(account));
            (is_whole && !account.is_disabled).then(|| account.grants.clone())
        });
        found.unwrap_or_default()
    }
}
