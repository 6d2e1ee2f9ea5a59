//! Tests of the names that no URL can contain.

use super::*;

#[test]
fn name_that_no_url_can_contain_is_rejected_only_for_a_new_account() {
    let mut bench = Bench::new();
    assert!(bench.store("..", service(&[])).is_err());
    assert!(bench.store("ada", user(&[])).is_ok());
    for name in ["me", ".", ".."] {
        assert!(bench.store(name, user(&[])).is_err(), "{name}");

        // An older release has accepted the name.
        let mut old = bench.resource("user", "ada").expect("a user");
        old.name = name.into();
        let Bench { catalog, rows, .. } = &mut bench;
        let written = catalog.write_resource(&Scope::open(), "", None, Some(old), &*rows);
        assert!(written.is_ok(), "{name}");
        bench.commit();
        let changed = bench.store(name, user(&["viewer"]));
        assert!(changed.is_ok_and(|reply| reply.changed), "{name}");
        let deleted = bench.remove("user", name);
        assert!(deleted.is_ok_and(|reply| reply.changed), "{name}");
    }
}
