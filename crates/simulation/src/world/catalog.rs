//! The catalog's part in the simulation. Clients create, publish, start and stop flows there. The activator then arms
//! or disarms each flow in its home partition, and repeats the request until it is answered, like
//! `crates/steps/src/activator.rs`.

use std::{collections::BTreeSet, sync::Arc};

use rows::{
    Stored as _,
    table::{
        ArmedFlowRow, DeploymentRow, FlowRow, FlowStatus, FlowVersionRow, armed_flow_key,
        deployment_key, flow_key, flow_version_key,
    },
};
use tidemill_core::{
    Rejection, Rows as _,
    command::{
        ArmFlow, CatalogCommand, CatalogEffect, DisarmFlow, PartitionCommand, PartitionReply,
    },
    memory::MemoryRows,
};
use tidemill_leader::actor::{AskError, EffectSink};
use tidemill_types::{FlowId, PartitionId};

use super::{Event, Report, World, actors::ReportSink, truth::Truth};
use crate::{Violation, options::Planted, run};

/// The activators of all nodes.
#[derive(Default)]
pub(super) struct Activators {
    /// Nodes that consider themselves the leader of the catalog, with the number of the process.
    leading: BTreeSet<(u64, u64)>,
}

/// A request to arm or disarm a flow in its home partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct HandOver {
    flow: FlowId,
    activation: u64,
    arms: bool,
}

/// Delay before the first request, and pause before it is repeated, in milliseconds.
const BEGIN_MS: (u64, u64) = (0, 10);
const AGAIN_MS: (u64, u64) = (150, 800);

impl EffectSink<CatalogEffect> for ReportSink {
    fn deliver(&self, effects: Vec<CatalogEffect>) {
        for effect in effects {
            match effect {
                CatalogEffect::HandOver(flow) => self.report(Report::HandOver(flow)),
                CatalogEffect::StatusChanged(_) | CatalogEffect::RenewTokens { .. } => {}
            }
        }
    }

    fn epoch_ended(&self) {
        self.report(Report::EpochEnded);
    }

    fn epoch_began(&self) {
        self.report(Report::EpochBegan);
    }
}

/// Returns the request that the home partition needs next, if any. It depends on the rows of the catalog's leader.
fn next(flow: FlowId, rows: &MemoryRows) -> Option<(HandOver, PartitionCommand)> {
    let row = DeploymentRow::from_bytes(rows.get(&deployment_key(flow)).ok()??).ok()?;
    let activation = row.activation;
    let (arms, command) = match row.status {
        FlowStatus::Active | FlowStatus::Inactive => return None,
        FlowStatus::Stopping => {
            let disarm = DisarmFlow {
                flow,
                tenant: row.tenant,
                activation,
                cancel_running: row.cancel_running,
                name: String::new(),
                owners: Default::default(),
                environment: Default::default(),
            };
            (false, PartitionCommand::Disarm(disarm))
        }
        FlowStatus::Starting => {
            let FlowRow { name, owners, .. } =
                FlowRow::from_bytes(rows.get(&flow_key(row.flow)).ok()??).ok()?;
            let key = flow_version_key(row.flow, row.version);
            let version = FlowVersionRow::from_bytes(rows.get(&key).ok()??).ok()?;
            let arm = ArmFlow {
                flow,
                tenant: row.tenant,
                name,
                version: row.version,
                document: version.document,
                content_hash: version.content_hash,
                activation,
                without_workers: row.without_workers,
                owners,
                started_by: row.started_by,
                co_starters: row.co_starters,
                environment: Default::default(),
            };
            (true, PartitionCommand::Arm(arm))
        }
    };
    let hand_over = HandOver {
        flow,
        activation,
        arms,
    };
    Some((hand_over, command))
}

impl World {
    pub(super) fn catalog_led(&mut self, node: u64, process: u64) {
        self.activators.leading.insert((node, process));
    }

    pub(super) fn catalog_left(&mut self, node: u64, process: u64) {
        self.activators.leading.remove(&(node, process));
    }

    pub(super) fn hand_over_soon(&mut self, node: u64, process: u64, flow: FlowId) {
        let ms = run::between(BEGIN_MS.0, BEGIN_MS.1);
        self.after(
            ms,
            Event::HandOver {
                node,
                process,
                flow,
            },
        );
    }

    /// Sends one request to the home partition and schedules the next one. This ends when the catalog has processed the
    /// answer, or when another node leads the catalog.
    pub(super) fn hand_over(&mut self, node: u64, process: u64, flow: FlowId) {
        let at = &self.nodes[node as usize - 1];
        if at.process != process || !self.activators.leading.contains(&(node, process)) {
            return;
        }
        let disk = Arc::clone(&at.disk);
        let Some((hand_over, command)) =
            disk.read_rows(PartitionId::CATALOG, |rows, _| next(flow, rows))
        else {
            return;
        };
        run::count("requests to arm or disarm a flow");
        if run::planted(Planted::HandOverBelieved) {
            self.handed_over(hand_over, &Ok(PartitionReply::Done { changed: true }));
        } else {
            let home = flow.partition();
            let leader = self.target(home);
            self.ask(leader, home, command, move |answer| Report::HandedOver {
                hand_over,
                answer,
            });
        }
        let ms = run::between(AGAIN_MS.0, AGAIN_MS.1);
        self.after(
            ms,
            Event::HandOver {
                node,
                process,
                flow,
            },
        );
    }

    /// Reports the answer of the home partition to the catalog.
    pub(super) fn handed_over(
        &mut self,
        hand_over: HandOver,
        answer: &Result<PartitionReply, AskError>,
    ) {
        let HandOver {
            flow,
            activation,
            arms,
        } = hand_over;
        let command = match (answer, arms) {
            (Ok(_), true) => CatalogCommand::Armed { flow, activation },
            (Ok(_), false) => CatalogCommand::Disarmed { flow, activation },
            // The home partition already knows a later activation.
            (Err(AskError::Rejected(Rejection::StaleActivation { .. })), _) => return,
            (Err(AskError::Rejected(rejection)), true) => CatalogCommand::ArmRefused {
                flow,
                activation,
                reason: rejection.to_string(),
            },
            (Err(AskError::NotLeader { leader }), _) => {
                match leader {
                    Some(leader) => self.clients.leaders.insert(flow.partition(), leader.0),
                    None => self.clients.leaders.remove(&flow.partition()),
                };
                return;
            }
            (Err(_), _) => return,
        };
        let node = self.target(PartitionId::CATALOG);
        let outbox = Arc::clone(&self.outbox);
        self.nodes[node as usize - 1].ask_catalog(command, &outbox, |_| Report::Nothing);
    }

    /// Checks that a flow is active in the catalog if and only if its home partition has armed it with the same
    /// activation. Returns the number of active flows.
    pub(super) fn compare_catalog(&self) -> Result<u64, Violation> {
        let mut active = 0;
        for (flow, row) in self.truths[&PartitionId::CATALOG].deployments() {
            let home: &Truth = &self.truths[&flow.partition()];
            let armed: Option<ArmedFlowRow> = home.row(&armed_flow_key(flow));
            let armed = armed
                .filter(|armed| armed.armed)
                .map(|armed| armed.activation);
            let expected = (row.status == FlowStatus::Active).then_some(row.activation);
            active += u64::from(expected.is_some());
            if armed != expected {
                return Err(Violation::new(
                    "the catalog and the partitions agree",
                    format!(
                        "flow {flow} is {} with activation {}, but its home partition has armed it with {armed:?}",
                        row.status, row.activation
                    ),
                ));
            }
        }
        Ok(active)
    }
}
