//! The owners of flows, in the format of the Open Integration Hub (OIH): `[{"id", "type"}]`.
//!
//! OIH has owners of the types `user` and `tenant`. Service accounts are users there, with ids such as `service:orders`.

use serde_json::{Value, json};
use tidemill_proto::v1::{ChangeFlowOwnersRequest, Flow, FlowOwner};
use tidemill_types::{account, account_name};

use super::HttpError;
use crate::{Caller, answer};

const USER: &str = "user";
const TENANT: &str = "tenant";

/// Returns the name of the caller's tenant, which is its id in OIH's format.
pub fn tenant(caller: &Caller) -> String {
    let table = caller.gateway.node.access.table();
    table.tenant_name(caller.scope.tenant)
}

/// Rejects a document whose `key` names something else than `own`, such as another tenant. The key may be missing or empty.
pub fn require_own(key: &str, given: Option<&Value>, own: &str) -> Result<(), HttpError> {
    let text = given.and_then(Value::as_str).unwrap_or_default();
    if !text.is_empty() && text.to_lowercase() != own.to_lowercase() {
        return Err(HttpError::bad(format!("{key} must be {own:?}")));
    }
    Ok(())
}

/// Converts owners to OIH's format.
pub(super) fn show(owners: &[FlowOwner], tenant: &str) -> Value {
    let shown = owners.iter().map(|owner| match owner.r#type.as_str() {
        TENANT => json!({ "id": tenant, "type": TENANT }),
        _ => json!({ "id": account_id(owner), "type": USER }),
    });
    shown.collect()
}

/// Returns whether an account is an owner itself, not only as a member of the tenant.
pub(super) fn has(owners: &[FlowOwner], id: &str) -> bool {
    let mut accounts = owners.iter().filter(|owner| owner.r#type != TENANT);
    accounts.any(|owner| account_id(owner) == id)
}

fn account_id(owner: &FlowOwner) -> String {
    let kind = Some(owner.r#type.as_str()).filter(|kind| *kind != USER);
    let id = kind.and_then(|kind| account_name(kind, &owner.name));
    id.unwrap_or_else(|| owner.name.clone())
}

/// Returns the owners of a new flow. Like OIH, adds the caller and the tenant to those in the document. The list is empty
/// if the document names none: the default is the same two.
///
/// Leaves out owners that do not exist here: a flow may come from another system.
pub(super) fn of_new_flow(caller: &Caller, given: Option<&Value>) -> Vec<FlowOwner> {
    let given = given.and_then(Value::as_array).into_iter().flatten();
    let mut owners = Vec::new();
    for one in given {
        add(&mut owners, read(caller, one));
    }
    if !owners.is_empty() {
        add(&mut owners, owner_of_name(&caller.scope.actor));
        add(&mut owners, Some(owner(TENANT, "")));
    }
    owners
}

/// Returns the owners that a flow should have. Like OIH, keeps the caller as an owner.
pub(super) fn of_change(caller: &Caller, given: &[Value]) -> Result<Vec<FlowOwner>, HttpError> {
    let mut owners = Vec::new();
    for one in given {
        let known = read(caller, one);
        if known.is_none() {
            return Err(HttpError::bad(format!("owners: {one} does not exist")));
        }
        add(&mut owners, known);
    }
    add(&mut owners, owner_of_name(&caller.scope.actor));
    Ok(owners)
}

/// Replaces the owners of a flow.
pub(super) async fn change(
    caller: &Caller,
    flow: Flow,
    new: Vec<FlowOwner>,
    request_id: String,
) -> Result<Flow, HttpError> {
    let remove = without(&flow.owners, &new);
    // Clients often send back the owners that they have received.
    if remove.is_empty() && without(&new, &flow.owners).is_empty() {
        return Ok(flow);
    }
    let request = ChangeFlowOwnersRequest {
        flow: flow.id.clone(),
        // A request that makes a flow private must name the owners that stay.
        add: new,
        remove,
        request_id,
    };
    let owners = answer(caller, request).await?.owners;
    Ok(Flow { owners, ..flow })
}

/// Reads an owner. Returns `None` if there is no such account in the caller's tenant, or if it is another tenant.
fn read(caller: &Caller, given: &Value) -> Option<FlowOwner> {
    let id = given["id"].as_str()?;
    if given["type"] == TENANT {
        return (id == tenant(caller)).then(|| owner(TENANT, ""));
    }
    // The ids of service accounts are their names in the journal.
    let name = match account(id) {
        Some((kind, _)) if kind != USER => id.to_owned(),
        _ => account_name(USER, id)?,
    };
    let table = caller.gateway.node.access.table();
    let exists = table.has_account(caller.scope.tenant, &name);
    let mut found = owner_of_name(&name).filter(|_| exists)?;
    let confirmation = given["confirmation"].as_str().unwrap_or_default();
    confirmation.clone_into(&mut found.confirmation);
    Some(found)
}

/// Returns the account with this name in the journal, such as `user:ada`. Returns `None` for callers without an account.
fn owner_of_name(name: &str) -> Option<FlowOwner> {
    account(name).map(|(kind, name)| owner(kind, name))
}

fn owner(kind: &str, name: &str) -> FlowOwner {
    FlowOwner {
        r#type: kind.to_owned(),
        name: name.to_owned(),
        confirmation: String::new(),
    }
}

fn add(owners: &mut Vec<FlowOwner>, new: Option<FlowOwner>) {
    if let Some(new) = new
        && !owners.contains(&new)
    {
        owners.push(new);
    }
}

fn without(owners: &[FlowOwner], others: &[FlowOwner]) -> Vec<FlowOwner> {
    let rest = owners.iter().filter(|owner| !others.contains(owner));
    rest.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_have_ids_of_oih() {
        let owners = [
            owner_of_name("service:orders").expect("an account"),
            owner_of_name("user:ada").expect("an account"),
            owner(TENANT, ""),
        ];
        let expected = json!([
            { "id": "service:orders", "type": "user" },
            { "id": "ada", "type": "user" },
            { "id": "acme", "type": "tenant" },
        ]);
        assert_eq!(show(&owners, "acme"), expected);
        for (id, is_owner) in [("ada", true), ("service:orders", true), ("acme", false)] {
            assert_eq!(has(&owners, id), is_owner, "{id}");
        }
        assert_eq!(owner_of_name("client"), None);
        assert_eq!(without(&owners, &owners[1..]), owners[..1]);
    }
}
