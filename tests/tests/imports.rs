//! Checks what the manifests do not show: the imports inside crates, and who may bypass a caller's scope. Reads only sources.

use std::collections::{BTreeMap, BTreeSet};

use tidemill_tests::workspace::{files, root};

/// These were one crate, in which 87 files imported each other in a circle.
const PARTS_OF_THE_SERVER: [&str; 6] = ["node", "leader", "access", "steps", "gateway", "server"];

/// The crates that decide, store, or know the state of a node.
const INNER_CRATES: [&str; 9] = [
    "core", "rows", "store", "replica", "leader", "access", "steps", "node", "server",
];

/// The files that read the rows of all tenants, in the crates of a node. Handlers of requests must read rows through their `Leader`.
const SYSTEM_READERS: &[&str] = &[
    // Every node needs the accounts and tokens of all tenants.
    "access/src/rows.rs",
    // The keys of all tenants are replaced together.
    "access/src/secrets/rows.rs",
    // Makes the rows of one tenant from them.
    "gateway/src/call.rs",
    // Counts the schedules that a restore has paused.
    "gateway/src/health/paused.rs",
    // Names the executions that a leader has set aside.
    "gateway/src/health/stored.rs",
    // The hash chain of the journal contains the records of all tenants.
    "gateway/src/journal/heads.rs",
    "gateway/src/journal/read.rs",
    "gateway/src/journal.rs",
    // Opens the rows for everybody else.
    "leader/src/actor/log.rs",
    // Checks a whole backup.
    "server/src/backup/drill.rs",
    // Finds the keys that the secrets of a restored backup need.
    "server/src/backup/restore.rs",
    // A copied cluster cancels the running executions of all tenants.
    "server/src/boot/copied.rs",
    // A restore is recorded for all tenants.
    "server/src/boot/restored.rs",
    // Shares the disk between tenants.
    "server/src/boot/space.rs",
    // Reads the accounts before the first request.
    "server/src/boot/membership.rs",
    // Archives the journal.
    "server/src/journal.rs",
    // Starts and stops the flows of all tenants.
    "steps/src/activator.rs",
    "steps/src/activator/repair.rs",
    // Makes the rows of one tenant from them, to find the flow that a step calls.
    "steps/src/calls.rs",
    // The leader of the catalog renews the tokens of all tenants' connections.
    "steps/src/oauth/rows.rs",
    // Makes the rows of one tenant from them, to find the environment of a worker.
    "steps/src/work/environment.rs",
];

/// Returns the files of a crate by their paths below `src`, without comments and tests.
pub(super) fn sources(package: &str) -> Vec<(String, String)> {
    let folder = root().join("crates").join(package).join("src");
    let read = files(&[".rs"]).into_iter().filter_map(|path| {
        let name = path.strip_prefix(&folder).ok()?.display().to_string();
        let text = std::fs::read_to_string(&path).expect("a source file is UTF-8");
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        let code: Vec<_> = lines
            .filter(|line| !line.trim().starts_with("//"))
            .collect();
        let is_test = name.ends_with("tests.rs") || name.contains("tests/");
        (!is_test).then(|| (name, code.join("\n")))
    });
    read.collect()
}

/// Returns the files of a crate whose code contains one of these texts.
fn files_with(package: &str, texts: &[&str]) -> Vec<String> {
    let mut sources = sources(package);
    sources.retain(|(_, code)| texts.iter().any(|text| code.contains(text)));
    sources.into_iter().map(|(path, _)| path).collect()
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
        assert!(
            is_renamed || !code.contains(&format!("tidemill_{inner} as ")),
            "import tidemill_{inner} under its own name, or as {inner}"
        );
        let prefix = if is_renamed { "" } else { "tidemill_" };
        let mut names = names_after(&format!("{prefix}{inner}::"), code);
        names.remove("self");
        found.extend(names.iter().map(|name| format!("{inner}::{name}")));
    }
    found
}

/// Returns the module of each name that `lib.rs` exports.
fn exports(sources: &[(String, String)]) -> BTreeMap<&str, &str> {
    let modules: BTreeSet<_> = sources.iter().map(|(path, _)| first_word(path)).collect();
    let (_, lib) = sources
        .iter()
        .find(|(path, _)| path == "lib.rs")
        .expect("a library");
    let mut exports = BTreeMap::new();
    for module in &modules {
        for before in [' ', ':', '{'] {
            let names = names_after(&format!("{before}{module}::"), lib);
            exports.extend(names.difference(&modules).map(|name| (*name, *module)));
        }
    }
    exports.remove("self");
    exports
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

/// The test ignores the exports of `node.rs`. That file holds the state of all modules, so they all use it.
#[test]
fn modules_of_the_server_import_each_other_in_no_circle() {
    for package in PARTS_OF_THE_SERVER {
        let sources = sources(package);
        let exports = exports(&sources);
        let mut imports = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (path, code) in &sources {
            let module = part_of(first_word(path));
            let to_root = "super::".repeat(path.split('/').count());
            let names = &names_after("crate::", code) | &names_after(&to_root, code);
            let others = names
                .into_iter()
                .filter(|name| exports.get(name) != Some(&"node"))
                .map(|name| part_of(exports.get(name).unwrap_or(&name)))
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
            let code = code.replace(char::is_whitespace, "");
            if ["gateway.node", ".node.", "callers.access"]
                .iter()
                .any(|way| code.contains(way))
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
        // Gives each account its share of the places.
        "rest.rs",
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
        "node::clock",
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
        // Starts a node, and works with its configuration, certificates and backups.
        "node::clock",
        "node::config",
        "node::tls",
        "server::Config",
        "server::OpenPort",
        "server::Overrides",
        "server::Running",
        "server::backup",
        "server::check_files",
        "server::check_secrets_key",
        "server::run",
        "server::set_commit",
    ];
    assert_eq!(Vec::from_iter(names), allowed, "ask the server instead");
}

#[test]
fn only_listed_files_read_the_rows_of_all_tenants() {
    let ways = [
        ".system()",
        "snapshot_of(",
        "rows_of_all_tenants(",
        "StoreRows(",
    ];
    let mut readers = BTreeSet::new();
    let folders = std::fs::read_dir(root().join("crates")).expect("the folder exists");
    let packages =
        folders.map(|folder| folder.expect("a folder").file_name().display().to_string());
    for package in packages.filter(|package| package != "simulation") {
        let paths = files_with(&package, &ways).into_iter();
        readers.extend(paths.map(|path| format!("{package}/src/{path}")));
    }
    assert_eq!(
        readers,
        SYSTEM_READERS.iter().map(ToString::to_string).collect()
    );
}

#[test]
fn only_listed_parts_of_requests_get_more_permissions_than_their_caller() {
    let ways = [
        "permissions: Permissions::",
        ".permissions = Permissions::",
        "scope.permissions = ",
        ".permissions.and(",
        "Scope::open()",
    ];
    // The page for answers gives a stranger a scope without any permission.
    assert_eq!(
        files_with("gateway", &ways),
        ["pages/answer.rs", "parts.rs"]
    );
}
