//! Tests of the catalog's replies, rows and journal records.

mod acting;
mod drafts;
mod events;
mod late_starts;
mod owners;
mod pushing;
mod recover_admin;
mod replacing;
mod resources;
mod tenants;

use tidemill_flow as flow;
use tidemill_rows::{
    Batch, Epoch,
    journal::{JournalEntry, JournalRecord},
    key::after_prefix,
    table::FlowStatus,
};
use tidemill_types::limits::QUARANTINE_MS;

use super::*;
use crate::{
    command::{ApplyFlow, Restarted},
    memory::MemoryRows,
    write_buffer::Rows,
};

struct Bench {
    catalog: Catalog,
    rows: MemoryRows,
    now: Timestamp,
    seq: u64,
    requests: u64,
    effects: Vec<CatalogEffect>,
    /// Size of the last batch.
    batch_bytes: usize,
}

const DOCUMENT: &str =
    "name: orders\ngraph:\n  nodes: [{id: a, componentId: w, function: f}]\n  edges: []\n";

impl Bench {
    fn new() -> Self {
        let rows = MemoryRows::default();
        let now = Timestamp::from_millis(1_800_000_000_000);
        let catalog = Catalog::recover(CatalogConfig::default(), PartitionId::CATALOG, now, &rows)
            .expect("no damage");
        Self {
            catalog,
            rows,
            now,
            seq: 0,
            requests: 0,
            effects: Vec::new(),
            batch_bytes: 0,
        }
    }

    fn ask(&mut self, command: CatalogCommand) -> Result<CatalogReply, Rejection> {
        let reply = self
            .catalog
            .handle(command, self.now, &self.rows)
            .map_err(|error| error.rejection().expect("no damage"));
        self.commit();
        reply
    }

    fn commit(&mut self) {
        if self.catalog.has_batch() {
            self.seq += 1;
            let taken = self.catalog.take_batch(Epoch::default(), self.seq);
            let bytes = taken.expect("no damage").into_bytes();
            self.batch_bytes = bytes.len();
            let batch = Batch::decode(bytes).expect("a batch");
            let batch = batch.mutations;
            self.rows.apply(&batch);
            self.catalog.applied(self.seq);
        }
        self.effects.extend(self.catalog.take_effects());
    }

    fn advance(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        self.catalog.tick(self.now, &self.rows).expect("no damage");
        self.commit();
    }

    fn fail_over(&mut self) {
        self.catalog = Catalog::recover(
            CatalogConfig::default(),
            PartitionId::CATALOG,
            self.now,
            &self.rows,
        )
        .expect("no damage");
        self.seq = 0;
        self.effects = self.catalog.take_effects();
    }

    fn request(&mut self) -> String {
        self.requests += 1;
        format!("r{}", self.requests)
    }

    fn apply_as(
        &mut self,
        document: &str,
        revision: u64,
        request_id: &str,
    ) -> Result<CatalogReply, Rejection> {
        let document = Box::new(flow::parse(document).expect("valid").remove(0));
        self.requests += 1;
        self.ask(CatalogCommand::Apply(ApplyFlow {
            scope: Scope::open(),
            document,
            document_bytes: 0,
            source: String::new(),
            flow: None,
            expected_revision: revision,
            create_only: false,
            request_id: request_id.into(),
            entropy: self.requests,
            partitions: 2,
            owners: Vec::new(),
        }))
    }

    fn apply(&mut self, document: &str) -> CatalogReply {
        let request_id = self.request();
        self.apply_as(document, 0, &request_id).expect("applied")
    }

    fn publish(&mut self) -> Result<CatalogReply, Rejection> {
        let request_id = self.request();
        self.ask(CatalogCommand::Publish {
            scope: Scope::open(),
            flow: "orders".into(),
            expected_revision: 0,
            request_id,
        })
    }

    fn start(&mut self, version: u32) -> Result<CatalogReply, Rejection> {
        let request_id = self.request();
        let flow = "orders".into();
        self.ask(CatalogCommand::Start {
            scope: Scope::open(),
            flow,
            version,
            without_workers: false,
            request_id,
        })
    }

    fn stop(&mut self) -> Result<CatalogReply, Rejection> {
        let request_id = self.request();
        self.ask(CatalogCommand::Stop {
            scope: Scope::open(),
            flow: "orders".into(),
            cancel_running: false,
            request_id,
        })
    }

    fn found(&self) -> (FlowId, FlowRow) {
        let found = self.catalog.find(&Scope::open(), "orders", &self.rows);
        let FlowIn { flow, row, .. } = found.expect("a flow");
        (flow, row)
    }

    fn row(&self) -> FlowRow {
        self.found().1
    }

    fn deployment(&self) -> DeploymentRow {
        let (id, _) = self.found();
        self.catalog
            .deployment(id, &self.rows)
            .expect("a deployment")
    }

    fn kinds(&self) -> Vec<String> {
        self.journal().into_iter().map(|r| r.kind).collect()
    }

    fn journal(&self) -> Vec<JournalRecord> {
        let prefix = key::prefix(PartitionId::CATALOG, Table::Journal);
        let to = after_prefix(&prefix);
        let rows = self
            .rows
            .scan(&prefix, &to, usize::MAX, false)
            .expect("rows");
        let read = |(_, value)| {
            let entry = JournalEntry::from_bytes(value).expect("an entry");
            JournalRecord::from_bytes(entry.record).expect("a record")
        };
        rows.into_iter().map(read).collect()
    }
}

#[test]
fn apply_creates_changes_or_keeps_a_draft() {
    let mut bench = Bench::new();
    let created = bench.apply(DOCUMENT);
    assert!(created.created && created.changed);
    assert!((1..=2).contains(&created.flow.partition().0));
    let same = bench.apply(DOCUMENT);
    assert_eq!(
        same,
        CatalogReply {
            created: false,
            changed: false,
            ..created.clone()
        }
    );
    let changed = bench.apply(&DOCUMENT.replace("function: f", "function: g"));
    assert!(!changed.created && changed.changed);
    assert_eq!((changed.flow, bench.row().revision), (created.flow, 2));
    assert_eq!(bench.kinds(), ["flow.created", "flow.modified"]);
    assert_eq!(
        bench.apply_as(DOCUMENT, 1, "stale"),
        Err(Rejection::RevisionMismatch {
            expected: 1,
            current: 2
        })
    );
}

#[test]
fn repeated_request_gets_the_first_answer_until_its_id_expires() {
    let mut bench = Bench::new();
    let first = bench.apply_as(DOCUMENT, 0, "same").expect("applied");
    bench.fail_over();
    assert_eq!(bench.apply_as(DOCUMENT, 0, "same"), Ok(first));
    let other = DOCUMENT.replace("orders", "other");
    assert_eq!(
        bench.apply_as(&other, 0, "same"),
        Err(Rejection::RequestIdReused("same".into()))
    );
    bench.advance(25 * 60 * 60 * 1_000);
    assert!(bench.apply_as(&other, 0, "same").expect("applied").created);
}

#[test]
fn publishing_the_same_content_returns_the_same_version() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    let first = bench.publish().expect("published");
    assert_eq!((first.version, first.created), (1, true));
    let again = bench.publish().expect("published");
    assert_eq!((again.version, again.created), (1, false));
    bench.apply(&DOCUMENT.replace("function: f", "function: g"));
    assert_eq!(bench.publish().expect("published").version, 2);
    bench.apply(DOCUMENT);
    assert_eq!(
        bench.publish().expect("published").version,
        1,
        "the content of version 1"
    );
}

#[test]
fn draft_that_somebody_has_changed_is_not_published_with_the_former_revision() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    bench.apply(&DOCUMENT.replace("function: f", "function: g"));
    let mut publish = |expected_revision| {
        let command = CatalogCommand::Publish {
            scope: Scope::open(),
            flow: "orders".into(),
            expected_revision,
            request_id: bench.request(),
        };
        bench
            .ask(command)
            .map(|reply| (reply.version, reply.created))
    };
    let (expected, current) = (1, 2);
    let mismatch = Rejection::RevisionMismatch { expected, current };
    assert_eq!(publish(expected), Err(mismatch));
    assert_eq!(publish(current), Ok((1, true)));
}

#[test]
fn flow_starts_and_stops_through_its_home_partition() {
    let mut bench = Bench::new();
    let id = bench.apply(DOCUMENT).flow;
    assert_eq!(bench.start(0), Err(Rejection::NothingPublished(id)));
    bench.publish().expect("published");
    assert_eq!(
        bench.start(7),
        Err(Rejection::VersionNotFound {
            flow: id,
            version: 7
        })
    );
    assert!(bench.start(0).expect("starting").changed);
    assert_eq!(bench.deployment().status, FlowStatus::Starting);
    assert!(bench.effects.contains(&CatalogEffect::HandOver(id)));
    assert!(!bench.start(0).expect("no-op").changed);
    bench.fail_over();
    assert_eq!(
        bench.effects,
        [CatalogEffect::HandOver(id)],
        "a new leader continues the start"
    );
    assert!(
        bench
            .ask(CatalogCommand::Armed {
                flow: id,
                activation: 1
            })
            .expect("active")
            .changed
    );
    assert_eq!(bench.deployment().status, FlowStatus::Active);
    assert!(
        !bench
            .ask(CatalogCommand::Armed {
                flow: id,
                activation: 1
            })
            .expect("no-op")
            .changed
    );
    bench.advance(60_000);
    assert_eq!(
        bench.deployment().status,
        FlowStatus::Active,
        "an active flow has no deadline"
    );
    assert!(bench.stop().expect("stopping").changed);
    assert!(!bench.stop().expect("no-op").changed);
    let request_id = bench.request();
    let delete = CatalogCommand::Delete {
        scope: Scope::open(),
        flow: "orders".into(),
        request_id,
    };
    assert!(matches!(
        bench.ask(delete.clone()),
        Err(Rejection::WrongStatus { .. })
    ));
    assert!(
        bench
            .ask(CatalogCommand::Disarmed {
                flow: id,
                activation: 1
            })
            .expect("inactive")
            .changed
    );
    assert_eq!(
        (bench.deployment().status, bench.deployment().version),
        (FlowStatus::Inactive, 0)
    );
    assert!(bench.ask(delete).expect("deleted").changed);
    assert_eq!(
        bench.publish(),
        Err(Rejection::FlowNotFound("orders".into()))
    );
    assert_eq!(
        bench.kinds(),
        [
            "flow.created",
            "flow.published",
            "flow.starting",
            "flow.started",
            "flow.stopping",
            "flow.stopped",
            "flow.deleted"
        ]
    );
}

#[test]
fn executions_of_a_stopped_flow_can_be_cancelled_later() {
    let mut bench = Bench::new();
    let id = bench.apply(DOCUMENT).flow;
    bench.publish().expect("published");
    let cancel = |bench: &mut Bench| {
        let request_id = bench.request();
        let stop = CatalogCommand::Stop {
            scope: Scope::open(),
            flow: "orders".into(),
            cancel_running: true,
            request_id,
        };
        bench.ask(stop).expect("accepted").changed
    };
    let disarmed = |activation| CatalogCommand::Disarmed {
        flow: id,
        activation,
    };
    assert!(!cancel(&mut bench), "the flow has never run");
    bench.start(0).expect("starting");
    bench.stop().expect("stopping");
    // Once while the flow is stopping, and once afterwards.
    assert!(cancel(&mut bench) && !cancel(&mut bench));
    assert!(bench.ask(disarmed(1)).is_err(), "without cancelling");
    assert!(bench.ask(disarmed(2)).expect("inactive").changed);
    assert!(cancel(&mut bench));
    let deployment = bench.deployment();
    assert_eq!(deployment.status, FlowStatus::Stopping);
    assert!(deployment.cancel_running);
    assert!(bench.ask(disarmed(3)).expect("inactive").changed);
}

#[test]
fn flow_is_inactive_with_a_reason_when_its_start_fails() {
    let mut bench = Bench::new();
    let id = bench.apply(DOCUMENT).flow;
    bench.publish().expect("published");
    bench.start(0).expect("starting");
    let rejected = CatalogCommand::ArmRefused {
        flow: id,
        activation: 1,
        reason: "no worker serves w/f".into(),
    };
    bench.ask(rejected).expect("accepted");
    assert_eq!(
        bench.deployment().status,
        FlowStatus::Stopping,
        "a late request to arm the flow must become stale first"
    );
    bench
        .ask(CatalogCommand::Disarmed {
            flow: id,
            activation: 1,
        })
        .expect("inactive");
    assert_eq!(bench.deployment().status, FlowStatus::Inactive);
    assert_eq!(bench.deployment().reason, "no worker serves w/f");
    bench.start(0).expect("starting again");
    bench.fail_over();
    bench.advance(30_000);
    assert_eq!(bench.deployment().status, FlowStatus::Stopping);
    assert!(
        bench.deployment().reason.contains("30 s"),
        "{}",
        bench.deployment().reason
    );
    assert!(matches!(
        bench.ask(CatalogCommand::Armed {
            flow: id,
            activation: 1
        }),
        Err(Rejection::StaleActivation {
            got: 1,
            current: 2,
            ..
        })
    ));
    bench
        .ask(CatalogCommand::Disarmed {
            flow: id,
            activation: 2,
        })
        .expect("inactive");
    assert!(bench.kinds().contains(&"flow.failed".to_owned()));
}

#[test]
fn apply_with_create_only_never_replaces_a_flow() {
    let mut bench = Bench::new();
    let create = |request_id: &str| {
        CatalogCommand::Apply(ApplyFlow {
            scope: Scope::open(),
            document: Box::new(flow::parse(DOCUMENT).expect("valid").remove(0)),
            document_bytes: 0,
            source: String::new(),
            flow: None,
            expected_revision: 0,
            create_only: true,
            request_id: request_id.into(),
            entropy: 7,
            partitions: 2,
            owners: Vec::new(),
        })
    };
    let created = bench.ask(create("one")).expect("created");
    assert!(created.created);
    assert_eq!(bench.ask(create("one")), Ok(created.clone()), "a repeat");
    assert_eq!(
        bench.ask(create("two")),
        Err(Rejection::NameTaken {
            name: "orders".into(),
            owner: Some(created.flow)
        })
    );
}

#[test]
fn flow_names_are_unique_and_can_be_changed() {
    let mut bench = Bench::new();
    let orders = bench.apply(DOCUMENT).flow;
    let other = bench.apply(&DOCUMENT.replace("orders", "other")).flow;
    let rename = |flow, name: &str, entropy| {
        CatalogCommand::Apply(ApplyFlow {
            scope: Scope::open(),
            document_bytes: 0,
            source: String::new(),
            document: Box::new(
                flow::parse(&DOCUMENT.replace("orders", name))
                    .expect("valid")
                    .remove(0),
            ),
            flow: Some(flow),
            expected_revision: 0,
            create_only: false,
            request_id: format!("rename{entropy}"),
            entropy,
            partitions: 2,
            owners: Vec::new(),
        })
    };
    assert_eq!(
        bench.ask(rename(other, "orders", 100)),
        Err(Rejection::NameTaken {
            name: "orders".into(),
            owner: Some(orders)
        })
    );
    assert!(
        bench
            .ask(rename(orders, "invoices", 101))
            .expect("renamed")
            .changed
    );
    assert!(
        bench
            .ask(rename(other, "orders", 102))
            .expect("the name is free")
            .changed
    );
}

#[test]
fn quarantine_has_a_row_until_it_expires() {
    let mut bench = Bench::new();
    let mut restarted = |digest: u8, quarantine, after_ms| {
        bench.now = bench.now.plus_millis(after_ms);
        let panic = Restarted {
            digest: Hash([digest; 32]),
            command: "publish".into(),
            reason: "index out of bounds".into(),
            quarantine,
            build: "one".into(),
            culprit: None,
        };
        let reply = bench.ask(CatalogCommand::Restarted(panic));
        reply.expect("recorded");
        let table = key::prefix(PartitionId::CATALOG, Table::Quarantine);
        let rows = bench.catalog.writes.scan_prefix(&bench.rows, &table);
        let digests = rows.expect("rows").into_iter().map(|(key, _)| key[3]);
        digests.collect::<Vec<_>>()
    };
    assert!(restarted(1, false, 0).is_empty());
    assert_eq!(restarted(1, true, 0), [1]);
    assert_eq!(restarted(2, true, QUARANTINE_MS - 1), [1, 2]);
    assert_eq!(restarted(3, true, 1), [2, 3]);
    let quarantined = "partition.command_quarantined";
    assert_eq!(
        bench.kinds(),
        ["partition.restarted", quarantined, quarantined, quarantined],
        "the journal keeps all records"
    );
}

#[test]
fn clock_jump_does_not_expire_request_ids() {
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
    let mut bench = Bench::new();
    let first = bench.apply_as(DOCUMENT, 0, "r").expect("applied");
    bench.advance(DAY_MS / 2);
    let by_ms = 8 * DAY_MS;
    bench.now = bench.now.plus_millis(by_ms);
    let reply = bench.ask(CatalogCommand::ClockJumped { by_ms });
    assert_eq!(reply, Ok(CatalogReply::default()));
    bench.advance(0);
    assert_eq!(bench.apply_as(DOCUMENT, 0, "r"), Ok(first));
    bench.advance(DAY_MS / 2 + SWEEP_MS);
    let prefix = key::prefix(PartitionId::CATALOG, Table::RequestExpiry);
    let to = after_prefix(&prefix);
    let left = bench.rows.scan(&prefix, &to, 10, false).expect("rows");
    assert_eq!(left, [], "all request ids have expired");
}
