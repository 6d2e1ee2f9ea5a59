//! Commands that were on their way while their caller lost permissions.

use super::*;
use crate::resource::micros;

#[test]
fn command_from_before_a_demotion_does_not_undo_it() {
    let admin = || user(&["admin"]);
    let disabled = User {
        disabled: true,
        ..admin()
    };
    for demoted in [Some(user(&["tenant-admin"])), Some(disabled), None] {
        let mut bench = Bench::new();
        for name in ["ada", "eve"] {
            bench.store(name, admin()).expect("valid");
        }
        let created_at = bench.resource("user", "eve").and_then(|it| it.created_at);
        let eve = Scope {
            actor: "user:eve".into(),
            created_at: micros(&created_at.expect("a time")),
            ..Scope::open()
        };
        assert!(bench.send(eve.clone(), request("bob", admin())).is_ok());
        let changed = match demoted {
            Some(user) => bench.store("eve", user),
            None => bench.remove("user", "eve"),
        };
        assert!(changed.is_ok());
        assert!(bench.send(eve.clone(), request("eve", admin())).is_err());
        assert!(bench.send(eve.clone(), request("t", token("ada"))).is_err());
        assert!(bench.set_password(eve, "ada", 1).is_err());
    }
}
