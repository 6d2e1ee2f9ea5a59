//! Prepares a partition for a test: arms the flows, and connects a worker for all components.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use tidemill_core::command::{ArmFlow, PartitionCommand, SessionKey, SessionUpdate};
use tidemill_flow::{Builtin, canonical_json, content_hash, python};
use tidemill_rows::Hash;
use tidemill_types::{
    FlowId, TenantId,
    flow::FlowDocument,
    limits::{LEASE_MS_MAX, WORKER_CREDITS_MAX},
};

use super::engine::{Engine, HOME};
use crate::{Difference, flows::Flows};

/// The id and the component of the only node of a flow that stands in for a called one.
pub(super) const STAND_IN: &str = "test";

pub(super) fn prepare(engine: &mut Engine, flows: &Flows) -> Result<(), Difference> {
    for (index, flow) in flows.all.iter().enumerate() {
        arm(engine, index, &for_test(flow.document.clone()))?;
    }
    let nodes = flows.keys().map(|key| flows.node(key));
    let of_workers = nodes.filter(|node| node.builtin.is_none());
    let components = of_workers.map(|node| node.component.clone());
    let components = components.chain([STAND_IN.into()]).collect();
    engine.send(session(0, TenantId::DEFAULT, components))?;
    let http = BTreeSet::from([Builtin::Http.component().into()]);
    engine.send(session(1, TenantId::ALL, http))?;
    Ok(())
}

/// Returns the id of the flow with this index.
pub(super) fn flow_id(index: usize) -> FlowId {
    FlowId::new(0, HOME, index as u64)
}

/// Returns the index of the flow with this id.
pub(crate) fn flow_index(id: FlowId) -> usize {
    id.entropy() as usize
}

/// Removes what would disturb a test, and has no effect on the steps of an execution.
fn for_test(mut document: FlowDocument) -> FlowDocument {
    // A schedule would start further executions while the virtual time passes.
    document.trigger.schedule = None;
    document.cron = None;
    document.retention = None;
    for node in &mut document.graph.nodes {
        if python::runs_code(node) {
            // With a connection, the code would wait for an agent.
            node.connection = None;
            node.credentials_id = None;
        }
    }
    document
}

pub(super) fn arm(
    engine: &mut Engine,
    index: usize,
    document: &FlowDocument,
) -> Result<(), Difference> {
    let name = document.name.clone().unwrap_or_default();
    let reply = engine.ask(PartitionCommand::Arm(ArmFlow {
        flow: flow_id(index),
        tenant: TenantId::DEFAULT,
        name: name.clone(),
        version: 1,
        document: Bytes::from(canonical_json(document)),
        content_hash: Hash(content_hash(document)),
        activation: 1,
        without_workers: true,
        owners: Default::default(),
        started_by: Arc::default(),
        co_starters: Vec::new(),
        environment: Arc::default(),
    }))?;
    let refused = |reason: String| Difference::new(name, "a flow that can be started", reason);
    reply
        .map(drop)
        .map_err(|reason| refused(reason.to_string()))
}

fn session(session: u64, tenant: TenantId, components: BTreeSet<Arc<str>>) -> PartitionCommand {
    let all_functions = |component| (component, Arc::default());
    PartitionCommand::Session(SessionUpdate {
        key: SessionKey {
            gateway: 1,
            session,
        },
        tenant,
        account: Arc::default(),
        environment: Arc::default(),
        worker: "test".into(),
        serves: components.into_iter().map(all_functions).collect(),
        lease_ms: LEASE_MS_MAX,
        limit: WORKER_CREDITS_MAX,
        bytes_max: 0,
        gone: false,
        instance: 0,
        number: 0,
        shares_credits: false,
        first_number: 0,
        holds: Vec::new(),
        token: 0,
    })
}
