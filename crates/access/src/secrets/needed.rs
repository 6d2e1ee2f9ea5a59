//! Finds the root keys that the secrets of the cluster need. There are several until `tidemill secrets rotate` has ended.

use std::collections::BTreeSet;

use tidemill_api::{Kind as _, with_message};
use tidemill_core::{Rows, resource::seal_of};
use tidemill_leader::{
    checks::CheckResult,
    rows::{damaged, visit},
};
use tidemill_rows::{
    Stored as _,
    key::{self, Table},
    table::ConnectionTokenRow,
};
use tidemill_types::{PartitionId, TenantId};
use tokio::task::spawn_blocking;

use super::rows;
use crate::Node;

/// Reads which root keys are needed, and remembers what it need not read again.
#[derive(Clone, Debug, Default)]
pub struct NeededKeys {
    /// The seals that have encrypted all secrets of their tenant. That stays so, because the catalog rejects older seals.
    complete: BTreeSet<(TenantId, u32)>,
}

impl NeededKeys {
    /// Returns the ids of the keys, according to the rows that this node has applied. `None` if it cannot read them.
    pub async fn read(&mut self, node: &Node) -> Option<Vec<String>> {
        let (mut known, catalog) = (self.clone(), rows::applied(&node.catalog));
        // Reading thousands of rows would block the other tasks of this thread.
        let found = spawn_blocking(move || known.find(&catalog).ok().map(|ids| (known, ids)));
        let (known, ids) = found.await.ok()??;
        *self = known;
        Some(ids)
    }

    /// Returns the ids of the keys, according to these rows of the catalog.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn find(&mut self, catalog: &dyn Rows) -> CheckResult<Vec<String>> {
        let mut ids = BTreeSet::new();
        for (tenant, row) in rows::all_seals(catalog)? {
            let Some((newest, older)) = row.seals.split_last() else {
                continue;
            };
            ids.insert(newest.root.clone());
            if older.is_empty() || self.complete.contains(&(tenant, newest.number)) {
                continue;
            }
            let used = used_seals(catalog, tenant)?;
            let older = older.iter().filter(|seal| used.contains(&seal.number));
            let older: Vec<String> = older.map(|seal| seal.root.clone()).collect();
            if older.is_empty() {
                self.complete.insert((tenant, newest.number));
            }
            ids.extend(older);
        }
        Ok(ids.into_iter().collect())
    }
}

/// Returns the numbers of the seals that have encrypted the secrets of a tenant and the tokens of its connections.
fn used_seals(catalog: &dyn Rows, tenant: TenantId) -> CheckResult<BTreeSet<u32>> {
    let mut used = BTreeSet::new();
    rows::with_secrets(catalog, tenant, |mut resource| {
        if let Some(spec) = &mut resource.spec {
            for (_, secret) in with_message!(spec, message => message.secrets()) {
                used.extend(secret.as_deref().and_then(seal_of));
            }
        }
        true
    })?;
    let prefix =
        key::start_of_tenant(PartitionId::CATALOG, Table::ConnectionToken, tenant).freeze();
    let visited: CheckResult<()> = visit(catalog, &prefix, |_, value| {
        let row = ConnectionTokenRow::from_bytes(value).map_err(damaged)?;
        used.extend(seal_of(&row.tokens));
        Ok(true)
    });
    visited.map(|()| used)
}

#[cfg(test)]
mod tests {
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{
        Mutation,
        table::{Seal, SealsRow, connection_token_key, seals_key},
    };

    use super::*;

    #[test]
    fn old_key_is_needed_until_nothing_uses_its_seal() {
        let tenant = TenantId(7);
        let seals = [(1, "old"), (2, "new")].map(|(number, root)| Seal {
            number,
            root: root.to_owned(),
            ..Seal::default()
        });
        let seals = SealsRow {
            seals: seals.into(),
        };
        let mut catalog = MemoryRows::default();
        catalog.apply(&[Mutation::Put {
            key: seals_key(tenant),
            value: seals.to_bytes(),
        }]);
        let mut needed = NeededKeys::default();
        for (tokens, expected) in [("sealed:1:aaaa", "new old"), ("sealed:2:aaaa", "new")] {
            let row = ConnectionTokenRow {
                tokens: tokens.to_owned(),
                ..ConnectionTokenRow::default()
            };
            catalog.apply(&[Mutation::Put {
                key: connection_token_key(tenant, "shop"),
                value: row.to_bytes(),
            }]);
            let ids = needed.find(&catalog).expect("readable rows");
            assert_eq!(ids.join(" "), expected);
        }
    }
}
