//! Commands that were on their way while their caller lost permissions.

use tidemill_types::token::mark;

use super::{single_sign_on::connect, *};
use crate::command::{AdmitPerson, AgentChange, ChangeAgent, PrepareTrial, RecoverAdmin};

/// Returns a catalog with two administrators, and the scope of the token `eve`.
fn with_eve() -> (Bench, Scope) {
    let mut bench = Bench::new();
    for name in ["ada", "eve"] {
        bench.store(name, user(&["admin"])).expect("valid");
    }
    bench.store("eve", token("eve")).expect("valid");
    let eve = Scope {
        token: Some(mark(&token("eve").hash)),
        ..caller(&Permissions::ALL.names().collect::<Vec<_>>())
    };
    (bench, eve)
}

fn commands(scope: &Scope) -> [CatalogCommand; 7] {
    let (scope, id) = (|| scope.clone(), || "late".to_owned());
    [
        CatalogCommand::ApplyResource {
            scope: scope(),
            request: request("eve", user(&["admin"])),
        },
        CatalogCommand::SetPassword {
            scope: scope(),
            request: v1::SetPasswordRequest::default(),
        },
        CatalogCommand::ChangeCodeSettings {
            scope: scope(),
            request: v1::ChangeCodeSettingsRequest::default(),
        },
        CatalogCommand::Delete {
            scope: scope(),
            flow: "orders".into(),
            request_id: id(),
        },
        CatalogCommand::PrepareTrial(PrepareTrial {
            scope: scope(),
            flow: "orders".into(),
            revision: 1,
            node: String::new(),
            calls_apis: true,
        }),
        CatalogCommand::ChangeAgent(ChangeAgent {
            scope: scope(),
            agent: "office".into(),
            request_id: id(),
            change: AgentChange::Invite(vec![9; 32].into()),
        }),
        CatalogCommand::RecoverAdmin(RecoverAdmin {
            tenant: "default".into(),
            name: "bob".into(),
            token: token(""),
            only_new: false,
            by: scope(),
            request_id: id(),
        }),
    ]
}

#[test]
fn command_from_before_a_demotion_changes_nothing() {
    let disabled = User {
        disabled: true,
        ..user(&["admin"])
    };
    let limited = Token {
        permissions: vec!["access.write".into()],
        ..token("eve")
    };
    for (kind, after) in [
        ("user", Some(Spec::from(user(&["tenant-admin"])))),
        ("user", Some(disabled.into())),
        ("user", None),
        ("token", Some(limited.into())),
        ("token", None),
    ] {
        let (mut bench, eve) = with_eve();
        assert!(
            bench
                .send(eve.clone(), request("bob", user(&["admin"])))
                .is_ok()
        );
        let changed = match after {
            Some(spec) => bench.store("eve", spec),
            None => bench.remove(kind, "eve"),
        };
        assert!(changed.is_ok());
        for command in commands(&eve) {
            let answer = bench.ask(command.clone());
            assert_eq!(answer, Err(Rejection::AccessChanged), "{command:?}");
        }
    }
}

#[test]
fn repeated_demotion_of_oneself_gets_the_first_answer() {
    let (mut bench, eve) = with_eve();
    let demotion = ApplyResourceRequest {
        request_id: "once".into(),
        ..request("eve", user(&["viewer"]))
    };
    let first = bench.send(eve.clone(), demotion.clone()).expect("allowed");
    assert_eq!(bench.send(eve, demotion), Ok(first));
}

#[test]
fn ended_login_connects_nobody() {
    let (mut bench, eve) = with_eve();
    bench.set_password(Scope::open(), "eve", 1).expect("set");
    let command = |subject| {
        CatalogCommand::AdmitPerson(AdmitPerson {
            login: eve.token,
            ..connect(subject, "eve")
        })
    };
    bench.ask(command("1")).expect("connected");
    bench.remove("token", "eve").expect("deleted");
    assert_eq!(bench.ask(command("thief")), Err(Rejection::AccessChanged));
}
