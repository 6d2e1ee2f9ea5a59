//! `RotateSecrets`: replaces the seals that another root key than the first one protects, and encrypts all secrets
//! again.

use std::sync::Arc;

use futures::future::join_all;
use secrecy::ExposeSecret as _;
use tidemill_api::{Kind as _, v1::Resource, with_message};
use tidemill_core::{Rejection, command::CatalogCommand, resource};
use tidemill_leader::{
    actor::{AskError, PartitionReader},
    checks::CheckResult,
    rows::damaged,
    turns::Turns,
};
use tidemill_proto::v1::RotateSecretsResponse;
use tidemill_rows::table::{Seal, SealsRow};
use tidemill_types::{Scope, TenantId};

use super::{Place, Secrets, no_key, peers::root_keys, rows};
use crate::Node;
use crate::rows::committed;

/// Number of resources that one call encrypts again. It then takes far less time than a client waits.
const RESOURCES_AT_ONCE: usize = 200;
/// Maximum number of resources that one answer names as unreadable.
const UNREADABLE_MAX: usize = 20;

/// Does a part of the work. Works only on the leader of the catalog. `lists` has turns to read many rows.
///
/// Does not encrypt the tokens of connections again. The caller must do that next.
pub async fn rotate(
    node: &Arc<Node>,
    lists: &Turns,
    scope: &Scope,
) -> CheckResult<RotateSecretsResponse> {
    let root = node.secrets.roots.first().ok_or_else(no_key)?;
    require_everywhere(node, &root.id).await?;
    let rows = committed(&node.catalog).await?;
    for (tenant, seals) in rows::all_seals(&rows)? {
        let newest = newest(&seals)?;
        if newest.root != root.id {
            let seal = root.new_seal(tenant, newest.number + 1);
            let command = CatalogCommand::AddSeal { tenant, seal };
            node.catalog.ask(command).await?;
        }
    }
    // From here on, the catalog rejects secrets with older seals.
    let rows = committed(&node.catalog).await?;
    let find = || find(node, &rows);
    let (old, unreadable) = lists.run(scope, find).await?;
    let is_done = old.is_empty();
    let commands = old.into_iter().map(|(tenant, resource)| {
        let command = CatalogCommand::Reseal { tenant, resource };
        node.catalog.ask(command)
    });
    let mut changed = 0;
    for answer in join_all(commands).await {
        changed += u32::from(answer?.changed);
    }
    Ok(RotateSecretsResponse {
        changed,
        done: is_done,
        unreadable,
    })
}

/// Encrypts the secrets of a stored resource with the newest seal, if a rotation has not reached it yet. Works only on the
/// leader of the catalog.
///
/// Call it before a connection is applied. The catalog compares secrets in encrypted form, so it would take unchanged ones
/// for those of another account, and delete the connection's tokens.
pub async fn reseal_early(
    node: &Arc<Node>,
    tenant: TenantId,
    mut resource: Resource,
) -> CheckResult<()> {
    let seals = rows::seals(&rows::applied(&node.catalog), tenant)?;
    // Secrets that nobody can read any more must still be replaceable.
    if matches!(
        reseal(&node.secrets, tenant, &seals, &mut resource),
        Ok(true)
    ) {
        let command = CatalogCommand::Reseal { tenant, resource };
        node.catalog.ask(command).await?;
    }
    Ok(())
}

/// Rejects the request unless this root key is the first one on all nodes. A node without it could not read any secrets
/// afterwards. If another node has another first key, this one may be the node that lacks the new key: the operator would
/// then remove the only key that works.
async fn require_everywhere(node: &Arc<Node>, id: &str) -> CheckResult<()> {
    let members = node.replica.members().into_iter();
    let answers = members.map(|member| async move {
        let keys = root_keys(node, member.id).await.unwrap_or_default();
        let is_first = keys.first().is_some_and(|key| key == id);
        (!is_first).then(|| member.id.to_string())
    });
    let without: Vec<String> = join_all(answers).await.into_iter().flatten().collect();
    if without.is_empty() {
        return Ok(());
    }
    let reason = format!(
        "node {} cannot be reached, or has another first key than node {}, which has {id}: give all nodes the same keys \
         in [secrets], and restart them before you rotate",
        without.join(", "),
        node.replica.node()
    );
    Err(AskError::Rejected(Rejection::NoSecretsKey(reason)))
}

type Found = (Vec<(TenantId, Resource)>, Vec<String>);

/// Finds resources with secrets that an older seal has encrypted, and encrypts them with the newest one. Also returns
/// the names of those that this node cannot read.
fn find(node: &Node, rows: &PartitionReader) -> CheckResult<Found> {
    let (mut old, mut unreadable) = (Vec::new(), Vec::new());
    for (tenant, seals) in rows::all_seals(rows)? {
        let mut failed = None;
        rows::with_secrets(rows, tenant, |mut resource| {
            match reseal(&node.secrets, tenant, &seals, &mut resource) {
                Ok(true) => old.push((tenant, resource)),
                Ok(false) => {}
                Err(AskError::Rejected(_)) if unreadable.len() < UNREADABLE_MAX => {
                    let kind = resource.spec.map_or("", |spec| spec.kind().name);
                    unreadable.push(format!("{kind} {:?}", resource.name));
                }
                Err(AskError::Rejected(_)) => {}
                Err(error) => failed = Some(error),
            }
            failed.is_none() && old.len() < RESOURCES_AT_ONCE
        })?;
        if let Some(error) = failed {
            return Err(error);
        }
        if old.len() >= RESOURCES_AT_ONCE {
            break;
        }
    }
    Ok((old, unreadable))
}

/// Encrypts the secrets of a resource with the newest seal. Returns false if they are already.
pub(super) fn reseal(
    keys: &Secrets,
    tenant: TenantId,
    seals: &SealsRow,
    resource: &mut Resource,
) -> CheckResult<bool> {
    let newest = newest(seals)?;
    let Resource { name, spec, .. } = resource;
    let Some(spec) = spec else {
        return Ok(false);
    };
    let (kind, name) = (spec.kind().name, name.as_str());
    let mut changed = false;
    for (field, secret) in with_message!(spec, message => message.secrets()) {
        let old = secret
            .as_mut()
            .filter(|text| resource::seal_of(text) != Some(newest.number));
        let Some(sealed) = old else {
            continue;
        };
        let place = Place {
            tenant,
            kind,
            name,
            field: &field,
        };
        let clear = keys.open(seals, place, sealed)?;
        let seal = keys.roots.open(tenant, newest)?;
        *sealed = seal.encrypt(place, clear.expose_secret());
        changed = true;
    }
    Ok(changed)
}

fn newest(seals: &SealsRow) -> CheckResult<&Seal> {
    seals
        .seals
        .last()
        .ok_or_else(|| damaged("a tenant without any seal"))
}
