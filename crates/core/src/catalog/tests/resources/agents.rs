//! Tests of agents and their machines.

use bytes::Bytes;
use tidemill_api::v1::{Agent, Connection, Machine, MachineHello};
use tidemill_types::limits::{
    AGENT_INVITATION_MS, AGENT_INVITATIONS_MAX, AGENT_MACHINES_MAX, AGENTS_MAX,
    MACHINE_TEXT_CHARS_MAX, MACHINE_TOKEN_AGE_MS_MIN,
};

use super::{connections::connection, deploying::to, environments::of_staging, *};
use crate::command::{AgentChange, ChangeAgent};

fn hash(number: usize) -> Bytes {
    vec![u8::try_from(number).expect("small"); 32].into()
}

impl Bench {
    fn with_agent() -> Self {
        let mut bench = Self::new();
        bench
            .store("warehouse", Agent::default())
            .expect("accepted");
        bench
    }

    /// Returns whether the agent has changed, or the text of the rejection.
    fn change_agent(&mut self, change: AgentChange) -> Result<bool, String> {
        let command = ChangeAgent {
            scope: Scope::open(),
            agent: "warehouse".into(),
            request_id: self.request(),
            change,
        };
        let reply = self.ask(CatalogCommand::ChangeAgent(command));
        reply
            .map(|reply| reply.changed)
            .map_err(|error| error.to_string())
    }

    fn invite_machine(&mut self, invitation: usize) {
        assert_eq!(
            self.change_agent(AgentChange::Invite(hash(invitation))),
            Ok(true)
        );
    }

    fn join(&mut self, invitation: usize, name: &str, token: usize) -> Result<bool, String> {
        self.change_agent(AgentChange::Join {
            invitation: hash(invitation),
            name: name.into(),
            id: token as u64,
            token: hash(token),
        })
    }

    fn connect(&mut self, token: usize, process: u64, is_connected: bool) -> Result<bool, String> {
        let hello = MachineHello {
            process,
            host: "h\n".repeat(300),
            ..MachineHello::default()
        };
        self.change_agent(AgentChange::Connect {
            token: hash(token),
            hello,
            is_connected,
        })
    }

    fn renew(&mut self, token: usize, number: u64, next: usize) -> Result<bool, String> {
        self.change_agent(AgentChange::Renew {
            token: hash(token),
            number,
            next: hash(next),
        })
    }

    fn first_machine(&self) -> Machine {
        match self
            .resource("agent", "warehouse")
            .and_then(|found| found.spec)
        {
            Some(Spec::Agent(agent)) => agent.machines[0].clone(),
            other => panic!("{other:?}"),
        }
    }
}

#[track_caller]
fn refused(result: Result<bool, String>, part: &str) {
    assert!(
        result.as_ref().is_err_and(|error| error.contains(part)),
        "{result:?}"
    );
}

#[test]
fn invitation_works_once_within_an_hour_and_only_the_newest_ones_work() {
    let mut bench = Bench::with_agent();
    (0..=AGENT_INVITATIONS_MAX).for_each(|invitation| bench.invite_machine(invitation));
    refused(bench.join(0, "a", 100), "does not exist");
    refused(bench.join(1, "a/b", 100), "letters, digits");
    assert_eq!(bench.join(1, "a", 100), Ok(true));
    refused(bench.join(1, "a", 101), "was used already");
    refused(bench.join(2, "a", 101), "has a machine \"a\" already");
    refused(bench.join(2, "b", 100), "a new token");
    bench.now = bench.now.plus_millis(AGENT_INVITATION_MS);
    refused(bench.join(2, "b", 101), "has expired");
    assert_eq!(bench.join(1, "a", 100), Ok(false), "a repeated request");
    // A document neither adds nor removes machines.
    let document = Agent {
        machines: vec![Machine::default(); 2],
        ..Agent::default()
    };
    assert!(
        !bench
            .store("warehouse", document)
            .expect("accepted")
            .changed
    );
    assert_eq!(
        bench.change_agent(AgentChange::Remove("a".into())),
        Ok(true)
    );
    refused(bench.join(1, "a", 100), "was used already");
}

#[test]
fn numbers_of_agents_and_machines_are_limited() {
    let mut bench = Bench::with_agent();
    for number in 1..=AGENT_MACHINES_MAX {
        bench.invite_machine(number);
        assert_eq!(
            bench.join(number, &format!("m{number}"), 100 + number),
            Ok(true)
        );
    }
    refused(
        bench.change_agent(AgentChange::Invite(hash(0))),
        "limit of 10",
    );
    for number in 1..AGENTS_MAX {
        bench
            .store(&format!("a{number}"), Agent::default())
            .expect("accepted");
    }
    assert!(matches!(
        bench.store("more", Agent::default()),
        Err(Rejection::LimitReached { .. })
    ));
}

#[test]
fn each_process_gets_a_higher_number_unless_another_one_is_connected() {
    let mut bench = Bench::with_agent();
    bench.invite_machine(1);
    bench.join(1, "a", 100).expect("joined");
    let revision = |bench: &Bench| {
        bench
            .resource("agent", "warehouse")
            .expect("stored")
            .revision
    };
    let before = revision(&bench);
    assert_eq!(bench.connect(100, 7, false), Ok(true));
    let first = bench.first_machine();
    assert_eq!(first.host, "h".repeat(MACHINE_TEXT_CHARS_MAX));
    // A machine that connects again and again writes nothing.
    assert_eq!(bench.connect(100, 7, true), Ok(false));
    assert_eq!(bench.connect(100, 8, false), Ok(false));
    bench.now = bench.now.plus_millis(1_000);
    bench.connect(100, 8, true).expect("answered");
    assert_eq!(bench.first_machine().process, 7);
    assert!(
        bench
            .first_machine()
            .last_error
            .contains("a second process")
    );
    bench.connect(100, 8, false).expect("answered");
    assert!(bench.first_machine().process_number > first.process_number);
    assert_eq!(revision(&bench), before);
}

#[test]
fn previous_token_works_until_the_machine_has_used_the_new_one() {
    let mut bench = Bench::with_agent();
    bench.invite_machine(1);
    bench.join(1, "a", 100).expect("joined");
    refused(bench.renew(100, 1, 101), "a moment ago");
    bench.now = bench.now.plus_millis(MACHINE_TOKEN_AGE_MS_MIN);
    assert_eq!(bench.renew(100, 1, 101), Ok(true));
    assert_eq!(bench.renew(100, 1, 101), Ok(false));
    // The machine has died before it stored 101. Later, a copy of its first request arrives.
    bench.now = bench.now.plus_millis(MACHINE_TOKEN_AGE_MS_MIN);
    bench.connect(100, 7, false).expect("connected");
    assert_eq!(bench.renew(100, 2, 102), Ok(true));
    bench.now = bench.now.plus_millis(MACHINE_TOKEN_AGE_MS_MIN);
    refused(bench.renew(100, 1, 101), "revision");
    refused(bench.renew(102, 3, 103), "connect with it");
    bench.connect(102, 7, true).expect("connected");
    for ended in [100, 101] {
        refused(bench.connect(ended, 7, true), "no machine");
    }
}

#[test]
fn token_from_a_clock_that_was_ahead_can_be_renewed() {
    let mut bench = Bench::with_agent();
    let real = bench.now;
    bench.now = real.plus_millis(3 * 3_600_000);
    bench.invite_machine(1);
    bench.join(1, "a", 100).expect("joined");
    bench.catalog.set_node_time(real);
    assert_eq!(bench.renew(100, 1, 101), Ok(true));
}

#[test]
fn connection_needs_an_existing_agent_and_no_networks() {
    let mut bench = Bench::with_agent();
    let at = |agent: &str| Connection {
        agent: agent.into(),
        ..connection()
    };
    let with_networks = Connection {
        networks: vec!["10.0.0.0/8".into()],
        ..at("warehouse")
    };
    assert!(matches!(
        bench.store("erp", with_networks),
        Err(Rejection::InvalidDocument(_))
    ));
    assert!(matches!(
        bench.store("erp", at("office")),
        Err(Rejection::Invalid { .. })
    ));
    bench.store("erp", at("warehouse")).expect("accepted");
    let late = Agent {
        fail_after: "soon".into(),
        ..Agent::default()
    };
    assert!(matches!(
        bench.store("warehouse", late),
        Err(Rejection::InvalidDocument(_))
    ));
}

#[test]
fn code_of_staging_does_not_start_at_the_agent_of_production() {
    for (agent, is_allowed) in [("warehouse", false), ("lab@staging", true)] {
        let mut bench = Bench::with_versions(0);
        bench.store(agent, Agent::default()).expect("created");
        let erp = Connection {
            agent: agent.into(),
            ..Connection::default()
        };
        bench.store("erp@staging", erp).expect("created");
        let fields = r#"{file: a.py, source: "def workflow(): pass"}"#;
        let node = format!(
            "{{id: a, componentId: python, function: workflow, connection: erp, fields: {fields}}}"
        );
        bench.apply(&format!("{{name: orders, graph: {{nodes: [{node}]}}}}"));
        bench.publish().expect("published");
        let start = CatalogCommand::Start {
            scope: of_staging(),
            flow: "orders@staging".into(),
            version: 1,
            without_workers: true,
            request_id: bench.request(),
        };
        let tried = bench.try_as(of_staging(), "orders@staging");
        let started = bench.ask(start);
        let deployed = bench.deploy_as(of_staging(), to("orders@staging"));
        for answer in [tried, started, deployed] {
            let is_right = if is_allowed {
                answer.is_ok()
            } else {
                format!("{answer:?}").contains("runs no code of")
            };
            assert!(is_right, "{agent}: {answer:?}");
        }
    }
}
