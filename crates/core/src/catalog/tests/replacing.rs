//! Tests of starting another version of an active flow.

use super::*;

impl Bench {
    /// Publishes two versions and makes the first one active.
    fn with_two_versions() -> (Self, FlowId) {
        let mut bench = Self::new();
        let flow = bench.apply(DOCUMENT).flow;
        bench.publish().expect("published");
        bench.apply(&DOCUMENT.replace("function: f", "function: g"));
        bench.publish().expect("published");
        bench.start(1).expect("starting");
        bench.armed(flow, 1);
        (bench, flow)
    }

    pub(super) fn armed(&mut self, flow: FlowId, activation: u64) {
        self.ask(CatalogCommand::Armed { flow, activation })
            .expect("active");
    }

    /// Returns the status, the version that is starting or active, and the version that it replaces.
    fn versions(&self) -> (FlowStatus, u32, u32) {
        let row = self.deployment();
        (row.status, row.version, row.previous)
    }
}

#[test]
fn another_version_replaces_the_active_one() {
    let (mut bench, flow) = Bench::with_two_versions();
    assert!(!bench.start(1).expect("no-op").changed);
    assert_eq!(
        bench.start(3),
        Err(Rejection::VersionNotFound { flow, version: 3 })
    );
    assert!(bench.start(2).expect("starting").changed);
    assert_eq!(bench.versions(), (FlowStatus::Starting, 2, 1));
    assert!(!bench.start(2).expect("no-op").changed);
    assert!(matches!(bench.start(1), Err(Rejection::WrongStatus { .. })));
    bench.armed(flow, 2);
    assert_eq!(bench.versions(), (FlowStatus::Active, 2, 0));
    assert_eq!(bench.deployment().reason, "");
}

#[test]
fn newest_version_starts_unless_the_caller_names_another_one() {
    let (mut bench, flow) = Bench::with_two_versions();
    assert_eq!(bench.start(0).expect("starting").version, 2);
    bench.armed(flow, 2);
    assert_eq!(bench.versions(), (FlowStatus::Active, 2, 0));
    assert!(!bench.start(0).expect("no-op").changed);
}

#[test]
fn previous_version_stays_when_the_new_one_cannot_start() {
    let (mut bench, flow) = Bench::with_two_versions();
    bench.start(2).expect("starting");
    let refused = CatalogCommand::ArmRefused {
        flow,
        activation: 2,
        reason: "TM0107: no worker serves w/g".into(),
    };
    bench.ask(refused).expect("accepted");
    // The home partition may run the new version, so it has to arm the previous one again.
    assert_eq!(bench.versions(), (FlowStatus::Starting, 1, 0));
    bench.fail_over();
    assert_eq!(bench.effects, [CatalogEffect::HandOver(flow)]);
    bench.advance(60_000);
    assert_eq!(
        bench.versions(),
        (FlowStatus::Starting, 1, 0),
        "it has no deadline"
    );
    bench.armed(flow, 3);
    assert_eq!(bench.versions(), (FlowStatus::Active, 1, 0));
    assert_eq!(
        bench.deployment().reason,
        "TM0107: no worker serves w/g; version 1 stays active instead of version 2"
    );
}

#[test]
fn previous_version_stays_when_the_home_partition_does_not_answer() {
    let (mut bench, flow) = Bench::with_two_versions();
    bench.start(2).expect("starting");
    bench.advance(60_000);
    assert_eq!(bench.versions(), (FlowStatus::Starting, 1, 0));
    let late = CatalogCommand::Armed {
        flow,
        activation: 2,
    };
    assert!(matches!(
        bench.ask(late),
        Err(Rejection::StaleActivation { .. })
    ));
    bench.armed(flow, 3);
    assert_eq!(bench.versions(), (FlowStatus::Active, 1, 0));
}

#[test]
fn flow_stops_while_another_version_is_starting() {
    let (mut bench, flow) = Bench::with_two_versions();
    bench.start(2).expect("starting");
    assert!(bench.stop().expect("stopping").changed);
    assert_eq!(bench.versions(), (FlowStatus::Stopping, 2, 0));
    let disarmed = CatalogCommand::Disarmed {
        flow,
        activation: 2,
    };
    bench.ask(disarmed).expect("inactive");
    assert_eq!(bench.versions(), (FlowStatus::Inactive, 0, 0));
}

#[test]
fn version_belongs_to_the_account_that_has_started_it() {
    let mut bench = Bench::new();
    bench.apply(DOCUMENT);
    bench.publish().expect("published");
    let request_id = bench.request();
    let start = CatalogCommand::Start {
        scope: Scope {
            actor: "user:eve".into(),
            ..Scope::open()
        },
        flow: "orders".into(),
        version: 0,
        without_workers: false,
        request_id,
    };
    bench.ask(start).expect("started");
    assert_eq!(*bench.deployment().started_by, *"user:eve");

    // A start that fails lends the version no rights.
    let flow = bench.deployment().flow;
    bench.armed(flow, 1);
    bench.apply(&DOCUMENT.replace("function: f", "function: g"));
    bench.publish().expect("published");
    bench.start(2).expect("starting");
    assert_eq!(*bench.deployment().started_by, *"");
    let refused = CatalogCommand::ArmRefused {
        flow,
        activation: 2,
        reason: "no worker".into(),
    };
    bench.ask(refused).expect("refused");
    assert_eq!(*bench.deployment().started_by, *"user:eve");
}

#[test]
fn catalog_overtakes_a_partition_with_changes_that_it_has_lost() {
    let (mut bench, flow) = Bench::with_two_versions();
    let newer = |bench: &mut Bench, activation| {
        let reply = bench.ask(CatalogCommand::HomeIsNewer { flow, activation });
        reply.expect("a known flow").changed
    };
    assert!(newer(&mut bench, 4));
    assert!(!newer(&mut bench, 4), "a repetition");
    assert_eq!(bench.versions(), (FlowStatus::Starting, 1, 0));
    bench.armed(flow, 5);
    bench.stop().expect("stopping");
    assert!(newer(&mut bench, 7));
    let row = bench.deployment();
    assert_eq!((row.status, row.activation), (FlowStatus::Stopping, 8));
    assert!(newer(&mut bench, u64::MAX));
    assert!(!newer(&mut bench, u64::MAX), "a repetition");
    bench
        .start(1)
        .expect_err("its partition would never accept it");
    assert_eq!(bench.versions(), (FlowStatus::Inactive, 0, 0));
}
