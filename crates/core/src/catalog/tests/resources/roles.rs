//! Tests of roles that gain permissions.

use super::*;

const MORE: &[&str] = &["cluster.backup", "logs.read"];

/// Returns a catalog in which eve has created the role `backup`, and has taken it.
fn planted() -> Bench {
    let mut bench = Bench::new();
    let eve = caller(&["flows.read", "logs.read", "access.write"]);
    let harmless = request("backup", role(&["flows.read", "logs.read"]));
    bench.send(eve.clone(), harmless).expect("created");
    bench
        .send(eve, request("eve", user(&["backup"])))
        .expect("created");
    bench
}

#[test]
fn planted_role_gains_nothing_from_the_document_of_an_administrator() {
    let mut bench = planted();
    let error = bench
        .store("backup", role(MORE))
        .expect_err("rejected")
        .to_string();
    assert!(
        error.contains("user \"eve\"") && error.contains("`revision: 1`"),
        "{error}"
    );
    // The role can shrink, but that does not make it the administrator's own.
    let reduced = bench.store("backup", role(&["logs.read"]));
    assert!(reduced.expect("accepted").changed);
    assert_eq!(
        pointers(bench.store("backup", role(MORE))),
        ["/role/permissions"]
    );
    bench.store("eve", service(&["backup"])).expect("created");
    bench.store("eve", user(&[])).expect("changed");
    assert_eq!(
        pointers(bench.store("backup", role(MORE))),
        ["/role/permissions"]
    );
    bench.store("eve", service(&[])).expect("changed");
    assert!(bench.store("backup", role(MORE)).expect("accepted").changed);
}

#[test]
fn held_role_grows_when_the_caller_names_its_revision() {
    let document = |revision: u64, updated_by: &str| {
        let mut asked = request("backup", role(MORE));
        let resource = asked.resource.as_mut().expect("a resource");
        resource.revision = revision;
        updated_by.clone_into(&mut resource.updated_by);
        asked
    };
    let mut bench = planted();
    for unconfirmed in [document(2, ""), document(1, "user:ada")] {
        let answer = bench.send(Scope::open(), unconfirmed);
        assert_eq!(pointers(answer), ["/role/permissions"]);
    }
    // A pipeline can apply the same file again.
    for changed in [true, false] {
        let answer = bench.send(Scope::open(), document(1, ""));
        assert_eq!(answer.expect("accepted").changed, changed);
    }
    let expecting = ApplyResourceRequest {
        expected_revision: 1,
        ..request("backup", role(MORE))
    };
    let answer = planted().send(Scope::open(), expecting);
    assert!(answer.expect("accepted").changed);
}
