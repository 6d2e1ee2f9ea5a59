//! Checks the rules in docs/architecture.md: which crate may use which, which crate may use a vendor's library, and how
//! long a file may be. Reads only manifests and sources, and builds nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde_json::Value;
use tidemill_tests::workspace::{self, cargo, files, root};

/// Maximum number of lines of a source file. A longer file must give the reason near its top.
const FILE_LINES_MAX: usize = 600;
/// The reason for a long file must be in this number of lines at its top.
const REASON_WITHIN_LINES: usize = 20;

/// The normal and build dependencies that each crate may have within the workspace. A crate may use only crates below
/// it.
const LAYERS: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("expression", &[]),
    ("mounts", &[]),
    ("api", &["types"]),
    ("shares", &["types"]),
    ("http", &["types", "shares"]),
    ("connector", &["types", "http"]),
    ("sql", &["types", "shares", "http", "connector"]),
    ("mail", &["types", "shares", "http", "connector"]),
    ("files", &["types", "mounts", "shares", "http", "connector"]),
    ("table", &["types", "shares", "connector"]),
    ("test-servers", &[]),
    ("python", &["types", "shares"]),
    ("console", &[]),
    ("tunnel", &[]),
    ("backup", &["types", "mounts", "http"]),
    ("rows", &["types", "api"]),
    ("flow", &["types", "expression", "rows"]),
    ("core", &["types", "expression", "api", "rows", "flow"]),
    ("proto", &["types", "api", "rows"]),
    (
        "http-step",
        &[
            "types",
            "shares",
            "http",
            "rows",
            "flow",
            "proto",
            "connector",
            "sql",
            "files",
            "table",
            "mail",
        ],
    ),
    (
        "flow-test",
        &[
            "types",
            "http",
            "rows",
            "flow",
            "core",
            "proto",
            "http-step",
        ],
    ),
    // Runs on machines without the server, so it must not depend on `store` or on anything above it.
    (
        "agent",
        &[
            "types",
            "mounts",
            "api",
            "http",
            "rows",
            "proto",
            "http-step",
            "tunnel",
            "python",
            "python-step",
            "sdk",
        ],
    ),
    ("store", &["types", "rows"]),
    ("replica", &["types", "shares", "rows", "proto", "store"]),
    (
        "node",
        &[
            "types", "mounts", "shares", "http", "rows", "core", "proto", "store", "replica",
        ],
    ),
    (
        "leader",
        &[
            "types", "api", "shares", "rows", "core", "proto", "store", "replica", "node",
        ],
    ),
    (
        "access",
        &[
            "types", "api", "shares", "http", "rows", "core", "proto", "store", "replica", "node",
            "leader",
        ],
    ),
    (
        "steps",
        &[
            "types",
            "api",
            "shares",
            "http",
            "http-step",
            "rows",
            "flow",
            "core",
            "proto",
            "replica",
            "node",
            "leader",
            "access",
        ],
    ),
    (
        "gateway",
        &[
            "types", "api", "shares", "http", "console", "rows", "flow", "core", "proto", "store",
            "replica", "node", "leader", "access", "steps", "tunnel", "backup",
        ],
    ),
    (
        "server",
        &[
            "types", "backup", "http", "console", "rows", "core", "proto", "store", "replica",
            "node", "leader", "access", "steps", "gateway",
        ],
    ),
    ("sdk", &["types", "api", "proto"]),
    ("python-step", &["types", "flow", "python", "sdk"]),
    (
        "oih-components",
        &["types", "shares", "flow", "python", "sdk"],
    ),
    ("testkit", &["types", "api", "rows", "flow", "core"]),
    // Compiles files of `replica` and `store` a second time, so it is in the same layer as these. No crate may use it.
    (
        "simulation",
        &[
            "types", "rows", "flow", "core", "proto", "replica", "node", "leader", "testkit",
        ],
    ),
    (
        "tidemill",
        &[
            "types",
            "expression",
            "api",
            "backup",
            "flow",
            "flow-test",
            "core",
            "proto",
            "python",
            "python-step",
            "oih-components",
            "node",
            "access",
            "server",
            "sdk",
            "agent",
        ],
    ),
    // Judges the engine, so it must not use the engine's code. It uses only basic types and the public messages.
    ("checker", &["types", "proto"]),
    ("loadtest", &["types", "proto", "sdk", "tests", "checker"]),
    (
        "tests",
        &["types", "proto", "sdk", "checker", "test-servers"],
    ),
];

/// External crates that a crate must not have as normal or build dependencies.
const FORBIDDEN: &[(&str, &[&str])] = &[
    (
        "types",
        &[
            "tokio",
            "rand",
            "getrandom",
            "uuid",
            "prost",
            "tonic",
            "openraft",
            "rocksdb",
        ],
    ),
    (
        "expression",
        &[
            "tokio",
            "rand",
            "getrandom",
            "uuid",
            "prost",
            "tonic",
            "openraft",
            "rocksdb",
        ],
    ),
    ("api", &["tokio", "tonic"]),
    ("http", &["openraft", "rocksdb", "prost", "tonic", "axum"]),
    // `tidemill run` needs no server, so the code that runs Python knows none.
    ("python", &["openraft", "rocksdb", "prost", "tonic", "axum"]),
    ("backup", &["openraft", "rocksdb", "prost", "tonic", "axum"]),
    (
        "rows",
        &[
            "tokio",
            "rand",
            "getrandom",
            "uuid",
            "tonic",
            "openraft",
            "rocksdb",
        ],
    ),
    (
        "flow",
        &[
            "tokio",
            "rand",
            "getrandom",
            "uuid",
            "prost",
            "tonic",
            "openraft",
            "rocksdb",
        ],
    ),
    (
        "core",
        &[
            "tokio",
            "rand",
            "getrandom",
            "uuid",
            "tonic",
            "openraft",
            "rocksdb",
        ],
    ),
    ("proto", &["openraft", "rocksdb"]),
    ("store", &["openraft", "tonic", "axum"]),
    ("replica", &["axum", "rocksdb"]),
    ("node", &["openraft", "rocksdb"]),
    ("leader", &["openraft", "rocksdb"]),
    ("access", &["openraft", "rocksdb"]),
    ("steps", &["openraft", "rocksdb"]),
    ("gateway", &["openraft", "rocksdb"]),
    ("server", &["openraft", "rocksdb"]),
    ("sdk", &["openraft", "rocksdb", "axum"]),
    ("testkit", &["openraft", "rocksdb", "tonic"]),
];

/// Vendor libraries, each with the crate that uses it for all others.
const HOMES: &[(&str, &str)] = &[
    ("hyper-rustls", "http"),
    ("object_store", "backup"),
    ("openraft", "replica"),
    // Asks the provider of single sign-on. An operator has chosen it, so the rules of `http` for addresses do not apply.
    ("reqwest", "gateway"),
    ("rocksdb", "store"),
];

/// Other crates that may use a vendor library too.
const GUESTS: &[(&str, &str)] = &[
    // Compiles the files of `replica` again.
    ("simulation", "openraft"),
    // Reaches the buckets of users, with the client of `http`. `backup` reaches only the operator's bucket.
    ("files", "object_store"),
];

/// Crates that must not depend on any crate in `IMPURE`, not even indirectly.
const PURE: &[&str] = &[
    "types",
    "expression",
    "api",
    "console",
    "rows",
    "flow",
    "core",
];
const IMPURE: &[&str] = &[
    "tokio",
    "rand",
    "getrandom",
    "uuid",
    "openraft",
    "rocksdb",
    "tonic",
    "mio",
    "reqwest",
    "hyper",
];

/// Returns the packages of the workspace by their short names (without `tidemill-`).
fn packages() -> BTreeMap<String, Value> {
    workspace::packages(&["--no-deps"])
        .into_iter()
        .map(|package| (short(text_of(&package["name"])), package))
        .collect()
}

fn short(name: &str) -> String {
    name.strip_prefix("tidemill-").unwrap_or(name).to_owned()
}

fn text_of(value: &Value) -> &str {
    value.as_str().expect("a string in cargo's metadata")
}

/// Returns the normal and build dependencies of a package.
fn shipped_dependencies(package: &Value) -> impl Iterator<Item = &Value> {
    package["dependencies"]
        .as_array()
        .expect("a package has dependencies")
        .iter()
        .filter(|dependency| dependency["kind"].as_str() != Some("dev"))
}

fn is_ours(name: &str) -> bool {
    name == "tidemill" || name.starts_with("tidemill-")
}

fn report(rule: &str, problems: Vec<String>) {
    assert!(problems.is_empty(), "{rule}:\n  {}", problems.join("\n  "));
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let layers: BTreeMap<&str, BTreeSet<&str>> = LAYERS
        .iter()
        .map(|(name, below)| (*name, below.iter().copied().collect()))
        .collect();
    let mut problems = Vec::new();
    for (name, package) in packages() {
        let Some(below) = layers.get(name.as_str()) else {
            problems.push(format!("{name} is missing in LAYERS"));
            continue;
        };
        for dependency in shipped_dependencies(&package) {
            let dependency = text_of(&dependency["name"]);
            if is_ours(dependency) && !below.contains(short(dependency).as_str()) {
                problems.push(format!("{name} must not depend on {dependency}"));
            }
        }
    }
    report("a crate depends only on crates below it", problems);
}

#[test]
fn every_layer_names_an_existing_crate() {
    let packages = packages();
    let gone = LAYERS
        .iter()
        .filter(|(name, _)| !packages.contains_key(*name));
    report(
        "LAYERS names only existing crates",
        gone.map(|(name, _)| (*name).to_owned()).collect(),
    );
}

#[test]
fn vendor_crates_are_used_by_one_crate_only() {
    let packages = packages();
    let mut problems = Vec::new();
    for (name, forbidden) in FORBIDDEN {
        let package = packages
            .get(*name)
            .expect("FORBIDDEN names only existing crates");
        for dependency in shipped_dependencies(package) {
            let dependency = text_of(&dependency["name"]);
            if forbidden.contains(&dependency) {
                problems.push(format!("{name} must not depend on {dependency}"));
            }
        }
    }
    for (vendor, home) in HOMES {
        for (name, package) in &packages {
            let uses = shipped_dependencies(package)
                .any(|dependency| text_of(&dependency["name"]) == *vendor);
            let is_guest = GUESTS.contains(&(name.as_str(), *vendor));
            if uses && name != home && !is_guest {
                problems.push(format!(
                    "only {home} may use {vendor}, but {name} uses it too"
                ));
            }
        }
    }
    report("each vendor crate is used by one crate only", problems);
}

#[test]
fn pure_crates_use_chrono_without_its_clock() {
    let packages = packages();
    let mut problems = Vec::new();
    for name in PURE {
        let package = packages
            .get(*name)
            .expect("PURE names only existing crates");
        for dependency in shipped_dependencies(package).filter(|d| text_of(&d["name"]) == "chrono")
        {
            let by_default = dependency["uses_default_features"].as_bool() != Some(false);
            let features = dependency["features"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let by_name = features
                .iter()
                .any(|f| ["clock", "now"].contains(&text_of(f)));
            if by_default || by_name {
                problems.push(format!("{name} enables chrono's clock"));
            }
        }
    }
    report("the pure crates use chrono without its clock", problems);
}

#[test]
fn pure_crates_have_only_pure_dependencies() {
    let mut problems = Vec::new();
    for name in PURE {
        let package = format!("tidemill-{name}");
        // Procedural macros run in the compiler, not in the crate.
        let tree = cargo(&[
            "tree",
            "--offline",
            "--edges",
            "normal,no-proc-macro",
            "--prefix",
            "none",
            "--package",
            &package,
        ]);
        let reached: BTreeSet<&str> = tree.lines().filter_map(|l| l.split(' ').next()).collect();
        assert!(
            reached.contains(package.as_str()),
            "cargo tree names the crate itself"
        );
        for impure in IMPURE.iter().filter(|impure| reached.contains(**impure)) {
            problems.push(format!(
                "{name} depends on {impure}: cargo tree -i {impure} -p {package}"
            ));
        }
    }
    report("the pure crates' dependencies are pure", problems);
}

#[test]
fn every_crate_inherits_the_workspace_lints() {
    let mut problems = Vec::new();
    for (name, package) in packages() {
        let manifest = std::fs::read_to_string(text_of(&package["manifest_path"]))
            .expect("a manifest can be read");
        if !manifest.contains("[lints]\nworkspace = true") {
            problems.push(format!("{name} has no `[lints] workspace = true`"));
        }
    }
    report(
        "every crate inherits the workspace's lints (no unsafe code)",
        problems,
    );
}

#[test]
fn long_file_gives_a_reason_for_its_length() {
    let mut problems = Vec::new();
    for path in files(&[".rs", ".proto", ".sh"]) {
        let text = std::fs::read_to_string(&path).expect("a source file is UTF-8");
        let lines = text.lines().count();
        let top = text.lines().take(REASON_WITHIN_LINES);
        let reason = top
            .filter_map(|line| line.split_once("Long because:"))
            .any(|(_, why)| !why.trim().is_empty());
        if lines > FILE_LINES_MAX && !reason {
            problems.push(format!("{}: {lines} lines", path.display()));
        }
    }
    report(
        "a file has at most 600 lines, or a line `// Long because: …` near its top",
        problems,
    );
}

#[test]
fn documents_and_expressions_are_examined_in_a_turn_of_their_caller() {
    let gateway = root().join("crates/gateway/src");
    let sources = files(&[".rs"]).into_iter();
    let handlers = sources.filter(|path| path.starts_with(&gateway) && !path.ends_with("tests.rs"));
    let mut examined = 0;
    let mut problems = Vec::new();
    for path in handlers {
        let source = std::fs::read_to_string(&path).expect("a source file is UTF-8");
        let slow = ["flow::parse(", "try_expression(", ".preview("];
        if slow.iter().any(|call| source.contains(call)) {
            examined += 1;
            if !source.contains(".compute(") {
                problems.push(path.display().to_string());
            }
        }
    }
    assert!(
        examined >= 4,
        "the names of the slow functions have changed"
    );
    report(
        "a handler that parses documents or evaluates expressions does so in `caller.compute`",
        problems,
    );
}

#[test]
fn modules_are_not_named_mod_rs() {
    let sources = files(&["mod.rs"]).into_iter();
    let in_crates = sources.filter(|path| path.starts_with(root().join("crates")));
    report(
        "a module is name.rs and name/, not mod.rs",
        in_crates
            .filter(|path| path.file_name().is_some_and(|name| name == "mod.rs"))
            .filter(|path| path.components().any(|part| part.as_os_str() == "src"))
            .map(|path| path.display().to_string())
            .collect(),
    );
}

#[test]
fn every_file_of_tests_belongs_to_a_program() {
    let mut problems = Vec::new();
    for package in packages().values() {
        let folder = Path::new(text_of(&package["manifest_path"])).with_file_name("tests");
        let targets = package["targets"].as_array().expect("a list");
        let programs = targets
            .iter()
            .map(|target| Path::new(text_of(&target["src_path"])));
        let mut listed = String::new();
        for program in programs.clone().filter(|path| path.starts_with(&folder)) {
            listed += &std::fs::read_to_string(program).expect("a source file is UTF-8");
        }
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            if let Some(module) = name.to_string_lossy().strip_suffix(".rs")
                && !programs.clone().any(|program| program == path)
                && !listed.contains(&format!("\nmod {module};"))
            {
                problems.push(format!(
                    "{} never runs: add `mod {module};`",
                    path.display()
                ));
            }
        }
    }
    report("each file of tests belongs to a program", problems);
}

#[test]
fn workspace_has_no_toolchain_file() {
    // This file would make rustup download a complete toolchain. `rust-version` in Cargo.toml is sufficient.
    for name in ["rust-toolchain.toml", "rust-toolchain"] {
        assert!(!root().join(name).exists(), "{name} must not exist");
    }
}
