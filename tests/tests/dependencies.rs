//! Checks the rules of deny.toml for licences and sources, even if cargo-deny is not installed.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;
use tidemill_tests::workspace::{packages, root};

/// Returns the target for which the toolchain builds. Crates for other platforms may be missing on this machine.
fn host() -> String {
    let output = Command::new("rustc")
        .arg("-vV")
        .output()
        .expect("rustc runs");
    let text = String::from_utf8(output.stdout).expect("rustc prints UTF-8");
    text.lines()
        .find_map(|line| line.strip_prefix("host: "))
        .expect("rustc names its host")
        .to_owned()
}

fn every_package() -> Vec<Value> {
    packages(&["--filter-platform", &host()])
}

/// Returns the licences that deny.toml allows.
fn allowed_licences() -> BTreeSet<String> {
    let text = std::fs::read_to_string(root().join("deny.toml")).expect("deny.toml can be read");
    let deny: toml::Table = text.parse().expect("deny.toml is TOML");
    deny["licenses"]["allow"]
        .as_array()
        .expect("licenses.allow is a list")
        .iter()
        .map(|licence| licence.as_str().expect("a licence is a string").to_owned())
        .collect()
}

/// Returns true if the allowed licences satisfy an SPDX expression. `AND` binds more tightly than `OR`. Old manifests
/// write `/` instead of `OR`.
fn is_allowed(expression: &str, allowed: &BTreeSet<String>) -> bool {
    let spaced = expression
        .replace('/', " OR ")
        .replace('(', " ( ")
        .replace(')', " ) ");
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let (met, rest) = any_of(&words, allowed);
    assert!(rest.is_empty(), "invalid licence expression: {expression}");
    met
}

fn any_of<'a, 'b>(words: &'b [&'a str], allowed: &BTreeSet<String>) -> (bool, &'b [&'a str]) {
    let (mut met, mut rest) = all_of(words, allowed);
    while rest.first() == Some(&"OR") {
        let (next, after) = all_of(&rest[1..], allowed);
        met |= next;
        rest = after;
    }
    (met, rest)
}

fn all_of<'a, 'b>(words: &'b [&'a str], allowed: &BTreeSet<String>) -> (bool, &'b [&'a str]) {
    let (mut met, mut rest) = one(words, allowed);
    while rest.first() == Some(&"AND") {
        let (next, after) = one(&rest[1..], allowed);
        met &= next;
        rest = after;
    }
    (met, rest)
}

fn one<'a, 'b>(words: &'b [&'a str], allowed: &BTreeSet<String>) -> (bool, &'b [&'a str]) {
    match words {
        ["(", inner @ ..] => {
            let (met, rest) = any_of(inner, allowed);
            assert_eq!(rest.first(), Some(&")"), "unclosed bracket in a licence");
            (met, &rest[1..])
        }
        [licence, "WITH", exception, rest @ ..] => (
            allowed.contains(&format!("{licence} WITH {exception}")),
            rest,
        ),
        [licence, rest @ ..] => (allowed.contains(*licence), rest),
        [] => panic!("a licence expression is incomplete"),
    }
}

#[test]
fn licence_expressions_follow_the_rules_of_spdx() {
    let allowed: BTreeSet<String> = ["MIT", "Zlib", "A WITH E"].map(str::to_owned).into();
    for (expression, expected) in [
        ("MIT", true),
        ("GPL-3.0", false),
        ("GPL-3.0 OR MIT", true),
        ("GPL-3.0/MIT", true),
        ("GPL-3.0 AND MIT", false),
        ("MIT AND Zlib", true),
        ("(MIT OR GPL-3.0) AND Zlib", true),
        ("(MIT OR Zlib) AND GPL-3.0", false),
        ("GPL-3.0 AND MIT OR Zlib", true),
        ("A WITH E", true),
        ("MIT WITH E", false),
    ] {
        assert_eq!(is_allowed(expression, &allowed), expected, "{expression}");
    }
}

#[test]
fn every_dependency_has_an_allowed_licence() {
    let allowed = allowed_licences();
    let packages = every_package();
    assert!(packages.len() > 100, "cargo lists all dependencies");
    let rejected: Vec<String> = packages
        .iter()
        .filter(|package| !is_allowed(package["license"].as_str().unwrap_or("none"), &allowed))
        .map(|package| format!("{} ({})", package["name"], package["license"]))
        .collect();
    assert!(
        rejected.is_empty(),
        "deny.toml does not allow the licences of {rejected:#?}"
    );
}

#[test]
fn every_dependency_comes_from_crates_io() {
    let elsewhere: Vec<String> = every_package()
        .iter()
        .filter(|package| {
            let source = package["source"].as_str();
            source.is_some_and(|s| s != "registry+https://github.com/rust-lang/crates.io-index")
        })
        .map(|package| package["name"].to_string())
        .collect();
    assert!(elsewhere.is_empty(), "not from crates.io: {elsewhere:?}");
}

/// Other people's crates may disagree about a version. Ours must not add a further one, which everybody would have to compile.
#[test]
fn no_crate_is_doubled_only_for_us() {
    let lock = std::fs::read_to_string(root().join("Cargo.lock")).expect("Cargo.lock can be read");
    let lock: toml::Table = lock.parse().expect("Cargo.lock is TOML");
    let (mut ours, mut theirs) = (BTreeSet::new(), BTreeSet::new());
    for package in lock["package"].as_array().expect("a list of packages") {
        let needs = package.get("dependencies").and_then(toml::Value::as_array);
        let needs = needs.into_iter().flatten().filter_map(toml::Value::as_str);
        // A version follows the name only if the file has several.
        let doubled = needs.filter(|name| name.contains(' '));
        match package.get("source") {
            Some(_) => theirs.extend(doubled),
            None => ours.extend(doubled),
        }
    }
    // We use the latest release of each library, and calamine and object_store have not followed yet.
    ours.retain(|name| !name.starts_with("quick-xml "));
    let added: Vec<_> = ours.difference(&theirs).collect();
    assert!(
        added.is_empty(),
        "only our crates need {added:?}: use the version that `cargo tree --duplicates` shows for others"
    );
}

/// Cargo gives all crates the features that any of them wants. With `raw_value` or `arbitrary_precision`, `serde_json`
/// reads objects with certain keys as something else. So strangers could hide values from checks.
#[test]
fn no_dependency_changes_how_json_is_read() {
    for key in ["RawValue", "Number"] {
        let text = format!("{{\"$serde_json::private::{key}\":\"1\"}}");
        let value: Value = serde_json::from_str(&text).expect("valid JSON");
        assert_eq!(value.to_string(), text, "see crates/gateway/src/json.rs");
    }
}
