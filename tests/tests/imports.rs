//! Checks the imports inside crates, which the manifests do not show. Reads only sources.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_tests::workspace::{files, root};

/// These were one crate, in which 87 files imported each other in a circle.
const PARTS_OF_THE_SERVER: [&str; 6] = ["node", "leader", "access", "steps", "gateway", "server"];

/// The crates that decide, store, or know the state of a node.
const INNER_CRATES: [&str; 7] = [
    "core", "rows", "store", "replica", "leader", "access", "steps",
];

/// Returns the files of a crate by their paths below `src`, without comments and tests.
fn sources(package: &str) -> Vec<(String, String)> {
    let folder = root().join("crates").join(package).join("src");
    let read = files(&[".rs"]).into_iter().filter_map(|path| {
        let name = path.strip_prefix(&folder).ok()?.display().to_string();
        let text = std::fs::read_to_string(&path).expect("a source file is UTF-8");
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        let code: Vec<_> = lines
            .filter(|line| !line.trim().starts_with("//"))
            .collect();
        (!name.contains("tests")).then(|| (name, code.join("\n")))
    });
    read.collect()
}

fn first_word(text: &str) -> &str {
    let mut words = text
        .trim_start()
        .split(|c: char| !c.is_alphanumeric() && c != '_');
    words.next().unwrap_or_default()
}

/// Returns the names that directly follow a prefix such as `crate::`, also in braces.
fn names_after<'a>(prefix: &str, code: &'a str) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for rest in code.split(prefix).skip(1) {
        names.insert(first_word(rest));
        let mut depth = 0;
        for (at, letter) in rest.char_indices() {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            if depth <= 0 {
                break;
            }
            if depth == 1 && "{,".contains(letter) {
                names.insert(first_word(&rest[at + 1..]));
            }
        }
    }
    names.remove("");
    names
}

/// Returns the names that this code takes from inner crates, such as `core::resource`.
fn inner_names(code: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for inner in INNER_CRATES {
        // Some files import a crate under its short name.
        let alias = format!("tidemill_{inner} as {inner}");
        let is_renamed = code.contains(&alias) || code.contains(&format!("self as {inner}"));
        let prefix = if is_renamed { "" } else { "tidemill_" };
        let mut names = names_after(&format!("{prefix}{inner}::"), code);
        names.remove("self");
        found.extend(names.iter().map(|name| format!("{inner}::{name}")));
    }
    found
}

/// Some modules of the gateway are parts of the router in `rest`, and use its state and errors.
fn part_of(module: &str) -> &str {
    match module {
        "oih" | "pages" | "strangers" => "rest",
        other => other,
    }
}

#[test]
fn names_are_found_in_lists_and_in_paths() {
    let code = "use crate::{\n a, b::{self, c},\n d::E,\n};\nlet x = crate::f::g(h, i);";
    assert_eq!(names_after("crate::", code), ["a", "b", "d", "f"].into());
}

/// Names that `lib.rs` exports do not count: `Node` has the state of all modules, and they all use it.
#[test]
fn modules_of_the_server_import_each_other_in_no_circle() {
    for package in PARTS_OF_THE_SERVER {
        let sources = sources(package);
        let mut imports = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (path, code) in &sources {
            let module = part_of(first_word(path));
            let to_root = "super::".repeat(path.split('/').count());
            let names = &names_after("crate::", code) | &names_after(&to_root, code);
            let others = names
                .into_iter()
                .map(part_of)
                .filter(|name| *name != module);
            imports.entry(module).or_default().extend(others);
        }
        assert!(imports.len() > 1, "{package} has modules");
        // A module is in no circle if it imports none of the remaining ones, or if none of them imports it.
        for _ in 0..imports.len() {
            let before = imports.clone();
            imports.retain(|module, names| {
                names.retain(|name| before.contains_key(name));
                !names.is_empty() && before.values().any(|names| names.contains(module))
            });
        }
        assert!(
            imports.is_empty(),
            "move the shared code into a module below these of {package}: {imports:?}"
        );
    }
}

/// A public request passes the checks of tenants and permissions. A look into the node does not.
#[test]
fn rest_sends_public_requests_apart_from_listed_exceptions() {
    let (mut names, mut with_node) = (BTreeSet::new(), Vec::new());
    for (path, code) in sources("gateway") {
        if ["rest", "oih"].contains(&first_word(&path)) {
            names.extend(inner_names(&code));
            if code
                .replace(char::is_whitespace, "")
                .contains("gateway.node")
            {
                with_node.push(path);
            }
        }
    }
    let may_use_node = [
        // Logins and the check of a token have no public method.
        "oih/session.rs",
        "oih/tokens.rs",
        // Reads the level of the cluster.
        "rest/flows.rs",
        // Translates between the names and the ids of accounts.
        "rest/owners.rs",
    ];
    assert_eq!(with_node, may_use_node, "send a public request instead");
    let allowed = [
        // Logins and permissions.
        "access::LOGIN_MS",
        "access::Lifetime",
        "access::Refusal",
        "access::check",
        "access::check_password",
        "access::check_somewhere",
        "access::log_in",
        // Of these, REST uses only constants, types, and functions without state.
        "core::resource",
        "leader::checks",
        "leader::route",
        "leader::status",
        "leader::turns",
        "rows::journal",
    ];
    assert_eq!(
        Vec::from_iter(names),
        allowed,
        "send a public request instead"
    );
}

/// A rule in the command line would be missing in the console, in REST and in the SDKs.
#[test]
fn command_line_uses_only_listed_parts_of_the_server() {
    let sources = sources("tidemill");
    let names: BTreeSet<_> = sources
        .iter()
        .flat_map(|(_, code)| inner_names(code))
        .collect();
    let allowed = [
        // These commands run on the machine of a node, before anybody has a token.
        "access::admin",
        "access::creation",
        "access::secrets",
        // Reads and compares files of resources with the server's own rules.
        "core::resource",
    ];
    assert_eq!(Vec::from_iter(names), allowed, "ask the server instead");
}
