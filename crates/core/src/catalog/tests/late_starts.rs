//! Tests of starts that were in progress when the leader failed.

use std::cell::RefCell;

use tidemill_rows::{Key, Mutation};
use tidemill_types::limits::LATE_STARTS_PER_TURN_MAX;

use super::*;
use crate::{Culprit, write_buffer::RowsError};

impl Bench {
    fn start_many(&mut self, count: usize) {
        for number in 0..count {
            let flow = format!("flow-{number}");
            self.apply(&DOCUMENT.replace("orders", &flow));
            let request_id = self.request();
            self.ask(CatalogCommand::Publish {
                scope: Scope::open(),
                flow: flow.clone(),
                expected_revision: 0,
                request_id,
            })
            .expect("published");
            let request_id = self.request();
            self.ask(CatalogCommand::Start {
                scope: Scope::open(),
                flow,
                version: 0,
                without_workers: false,
                request_id,
            })
            .expect("starting");
        }
    }

    fn stopping(&self) -> usize {
        let prefix = key::prefix(PartitionId::CATALOG, Table::Deployment);
        let deployments = self.catalog.writes.scan_prefix(&self.rows, &prefix);
        let status = |value| {
            let row = DeploymentRow::from_bytes(value);
            row.expect("a deployment").status
        };
        deployments
            .expect("rows")
            .into_iter()
            .filter(|(_, value)| status(value.clone()) == FlowStatus::Stopping)
            .count()
    }
}

#[test]
fn new_leader_ends_late_starts_in_several_turns() {
    let mut bench = Bench::new();
    bench.start_many(LATE_STARTS_PER_TURN_MAX + 1);
    bench.fail_over();
    bench.advance(60_000);
    assert_eq!(bench.stopping(), LATE_STARTS_PER_TURN_MAX);
    let due = bench.catalog.next_due();
    assert!(
        due.is_some_and(|due| due <= bench.now),
        "the other start is due"
    );
    bench.advance(0);
    assert_eq!(bench.stopping(), LATE_STARTS_PER_TURN_MAX + 1);
    let due = bench.catalog.next_due();
    assert!(due.is_some_and(|due| due > bench.now));
}

#[test]
fn damaged_flow_is_set_aside_and_everything_else_continues() {
    let mut bench = Bench::new();
    bench.start_many(2);
    let [broken, other] = ["flow-0", "flow-1"].map(|name| {
        let found = bench.catalog.find(&Scope::open(), name, &bench.rows);
        found.expect("a flow").flow
    });
    bench.rows.apply(&[Mutation::Put {
        key: deployment_key(broken),
        value: bytes::Bytes::from_static(b"\xff\xff"),
    }]);
    bench.fail_over();
    bench.now = bench.now.plus_millis(60_000);
    let failed = bench.catalog.tick(bench.now, &bench.rows);
    assert!(matches!(failed, Err(Damage::Row(_))), "{failed:?}");
    let culprit = bench.catalog.culprit(&bench.rows);
    assert_eq!(culprit, Some(Culprit::Flow(broken)));
    bench.fail_over();
    let restarted = CatalogCommand::Restarted(Restarted {
        digest: Culprit::Flow(broken).digest(),
        command: "tick".into(),
        reason: "on purpose".into(),
        quarantine: true,
        build: String::new(),
        culprit,
    });
    bench.ask(restarted).expect("recorded");
    // A new leader leaves it alone too.
    for _ in 0..2 {
        bench.advance(0);
        let row = bench.catalog.deployment(other, &bench.rows);
        assert_eq!(row.expect("a deployment").status, FlowStatus::Stopping);
        let due = bench.catalog.next_due();
        assert!(due.is_some_and(|due| due > bench.now));
        bench.fail_over();
    }
    let request_id = bench.request();
    let stop = CatalogCommand::Stop {
        scope: Scope::open(),
        flow: "flow-0".into(),
        cancel_running: false,
        request_id,
    };
    let stopped = bench.ask(stop);
    assert!(matches!(stopped, Err(Rejection::Damaged(_))), "{stopped:?}");
}

/// Rows that record which tables are read.
struct Watched<'a> {
    rows: &'a MemoryRows,
    tables: RefCell<BTreeSet<u8>>,
}

impl Rows for Watched<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<bytes::Bytes>, RowsError> {
        self.tables.borrow_mut().insert(key[2]);
        self.rows.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Key, bytes::Bytes)>, RowsError> {
        self.tables.borrow_mut().insert(from[2]);
        self.rows.scan(from, to, limit, reverse)
    }
}

#[test]
fn new_leader_reads_no_flow_rows() {
    let mut bench = Bench::new();
    bench.start_many(3);
    let rows = Watched {
        rows: &bench.rows,
        tables: RefCell::default(),
    };
    let config = CatalogConfig::default();
    let catalog = Catalog::recover(config, PartitionId::CATALOG, bench.now, &rows);
    assert_eq!(catalog.expect("no damage").deadlines.len(), 3);
    let read = rows.tables.into_inner();
    for table in [
        Table::Flow,
        Table::FlowDraft,
        Table::FlowVersion,
        Table::Deployment,
    ] {
        assert!(!read.contains(&(table as u8)), "{table:?}");
    }
}

#[test]
fn late_repeat_of_a_start_or_stop_that_changed_nothing_changes_nothing() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    bench.publish().expect("published");
    let stop = |request_id: &str| CatalogCommand::Stop {
        scope: Scope::open(),
        flow: "orders".into(),
        cancel_running: false,
        request_id: request_id.into(),
    };
    let start = |request_id: &str| CatalogCommand::Start {
        scope: Scope::open(),
        flow: "orders".into(),
        version: 0,
        without_workers: true,
        request_id: request_id.into(),
    };
    for (command, changes) in [
        (stop("a"), false),
        (start("b"), true),
        (stop("a"), false),
        (start("c"), false),
        (stop("d"), true),
        (start("c"), false),
    ] {
        assert_eq!(bench.ask(command).map(|reply| reply.changed), Ok(changes));
    }
}
