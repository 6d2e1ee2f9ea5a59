//! Commands that were on their way while their caller lost permissions.

use tidemill_types::token::mark;

use super::*;
use crate::resource::micros;

#[test]
fn command_from_before_a_demotion_does_not_undo_it() {
    let admin = || user(&["admin"]);
    let disabled = User {
        disabled: true,
        ..admin()
    };
    let limited = Token {
        permissions: vec!["access.write".into()],
        ..token("eve")
    };
    let further = |owner| Token {
        hash: vec![8; 32].into(),
        ..token(owner)
    };
    for (kind, after) in [
        ("user", Some(Spec::from(user(&["tenant-admin"])))),
        ("user", Some(disabled.into())),
        ("user", None),
        ("token", Some(limited.into())),
        ("token", None),
    ] {
        let mut bench = Bench::new();
        for name in ["ada", "eve"] {
            bench.store(name, admin()).expect("valid");
        }
        bench.store("eve", token("eve")).expect("valid");
        let created_at = bench.resource("user", "eve").and_then(|it| it.created_at);
        let eve = Scope {
            actor: "user:eve".into(),
            created_at: micros(&created_at.expect("a time")),
            token: Some(mark(&token("eve").hash)),
            ..Scope::open()
        };
        assert!(bench.send(eve.clone(), request("bob", admin())).is_ok());
        let changed = match after {
            Some(spec) => bench.store("eve", spec),
            None => bench.remove(kind, "eve"),
        };
        assert!(changed.is_ok());
        let undo = match kind {
            "user" => request("eve", admin()),
            _ => request("eve", token("eve")),
        };
        for request in [undo, request("t", further("ada"))] {
            assert!(bench.send(eve.clone(), request).is_err(), "{kind}");
        }
        assert!(bench.set_password(eve, "ada", 1).is_err());
    }
}
