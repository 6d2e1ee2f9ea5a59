//! Checks that docs/limits.md is complete. It must list each constant of the limits file with its value and meaning,
//! and with a test that reaches the limit. This test must exist. It must also list everything that callers share.

use std::{collections::BTreeSet, fmt::Write as _, path::Path};

use tidemill_tests::workspace::{files, root};

/// Content of the last column if no test reaches the limit.
const NOT_REACHED: &str = "not reached by a test";

/// The crates that need no scan: the one that implements shares, and the command line, which has only one caller.
const SKIPPED: [&str; 2] = ["shares/", "tidemill/"];

/// The files that may use a plain semaphore, and why. It serves in the order of arrival, so one caller can use it up: whatever
/// callers share needs `tidemill_shares`.
const SEMAPHORES: &[(&str, &str)] = &[
    (
        "backup/src/storage/folder/threads.rs",
        "only the node itself and other nodes use the archive, and a command has one caller",
    ),
    (
        "leader/src/turns/debts.rs",
        "each account and each tenant has its own",
    ),
    (
        "leader/src/actor.rs",
        "tenants have got their shares of this room before, in `admission.rs`",
    ),
    (
        "mail/src/sockets.rs",
        "each connection has a semaphore of its own",
    ),
    (
        "oih-components/src/packages.rs",
        "each component waits for at most one installation",
    ),
    (
        "replica/src/network/accept.rs",
        "addresses have shares of the same places; this only delays `accept` while none is free",
    ),
    (
        "replica/src/network/session.rs",
        "counts the requests of this node to one other node",
    ),
    (
        "steps/src/http_steps.rs",
        "the leaders have shared the steps out before; only the few beyond the node's credits wait here",
    ),
    (
        "steps/src/work/attach.rs",
        "counts the messages of one other node, which a leader answers in milliseconds",
    ),
];

/// The files that create places for several callers, with the beginning of each row that they need in "What callers share".
const SHARED: &[(&str, &str)] = &[
    (
        "core/src/partition/work/tenant_places.rs",
        "steps of a node that call APIs",
    ),
    ("access/src/password.rs", "passwords of strangers"),
    ("access/src/password.rs", "passwords of people"),
    ("files/src/pool.rs", "connections to file stores"),
    ("files/src/pool.rs", "sockets of a connection"),
    ("gateway/src/calls.rs", "open gRPC streams"),
    (
        "gateway/src/calls/anonymous.rs",
        "gRPC calls without a valid token",
    ),
    ("gateway/src/calls/incoming.rs", "gRPC calls whose request"),
    ("gateway/src/calls/incoming.rs", "large messages"),
    ("gateway/src/calls/ongoing.rs", "gRPC calls with one answer"),
    ("gateway/src/http/grpc_web.rs", "calls of the console"),
    ("gateway/src/lib.rs", "lists that a node reads"),
    ("gateway/src/lib.rs", "expressions, documents and schedules"),
    ("gateway/src/lib.rs", "calls that wait for executions"),
    ("gateway/src/lib.rs", "waiting calls that read"),
    ("gateway/src/lib.rs", "messages over 4 KiB that wait"),
    ("gateway/src/lib.rs", "starts over 4 KiB"),
    ("gateway/src/lib.rs", "tests of connections"),
    ("gateway/src/lib.rs", "pushes of code"),
    (
        "gateway/src/oauth.rs",
        "browsers that authorize a connection",
    ),
    ("gateway/src/oidc.rs", "logins that wait for the provider"),
    ("gateway/src/rest.rs", "REST requests with a token"),
    ("gateway/src/strangers.rs", "REST requests without a token"),
    (
        "gateway/src/webhook/permits.rs",
        "bodies of webhook requests",
    ),
    (
        "gateway/src/webhook/permits.rs",
        "webhook requests that start",
    ),
    (
        "gateway/src/webhook/permits.rs",
        "webhook requests whose flow",
    ),
    ("http/src/resolver.rs", "names of hosts"),
    ("http/src/room.rs", "large answers of APIs"),
    ("http/src/room.rs", "connections to APIs that stay open"),
    ("leader/src/actor.rs", "its large commands"),
    ("leader/src/turns.rs", "lists that a node reads"),
    ("mail/src/sockets.rs", "sockets of a connection"),
    ("oih-components/src/host.rs", "processes of components"),
    (
        "oih-components/src/packages.rs",
        "installations of the packages",
    ),
    ("replica/src/network/accept.rs", "connections to a port"),
    ("http-step/src/memory.rs", "requests of `http` steps"),
    ("http-step/src/plans.rs", "threads for slow expressions"),
    ("sql/src/large.rs", "results of `sql` steps"),
    ("steps/src/oauth/renew.rs", "renewals of the tokens"),
    ("steps/src/oauth/renew.rs", "threads for `login.token`"),
    (
        "steps/src/work/agent/requests.rs",
        "tests, logins and requests for tokens",
    ),
    ("steps/src/work/added.rs", "the credentials and settings"),
    ("steps/src/work/hub.rs", "sessions of workers"),
    ("steps/src/work/link.rs", "completions and renewals"),
    (
        "files/src/bucket/parsers.rs",
        "threads that parse answers of buckets",
    ),
    ("table/src/read.rs", "packed tables"),
    ("table/src/threads.rs", "threads that read and write tables"),
];

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A constant in the limits file.
#[derive(Debug)]
struct Limit {
    name: String,
    value: String,
    meaning: String,
}

fn limits() -> Vec<Limit> {
    let mut limits = Vec::new();
    let mut meaning: Vec<String> = Vec::new();
    let source = read("crates/types/src/limits.rs");
    for line in source.lines() {
        if let Some(text) = line.strip_prefix("/// ") {
            meaning.push(text.to_owned());
        } else if let Some(declared) = line.strip_prefix("pub const ") {
            let (name, rest) = declared.split_once(": ").expect("a name and its type");
            let (_, value) = rest.split_once(" = ").expect("a value on the same line");
            let value = value.trim_end_matches(';');
            let is_number = value
                .bytes()
                .all(|b| b.is_ascii_digit() || b"_ *".contains(&b));
            limits.push(Limit {
                name: name.to_owned(),
                value: if is_number {
                    value.replace('_', "")
                } else {
                    value.to_owned()
                },
                meaning: std::mem::take(&mut meaning).join(" "),
            });
        }
    }
    limits
}

/// Returns the cells of all rows: name, value, meaning and test.
fn rows() -> Vec<Vec<String>> {
    let text = read("docs/limits.md");
    text.lines()
        .filter(|line| line.starts_with("| `"))
        .map(|line| {
            let cells = line.trim_matches('|').split(" | ");
            cells.map(|cell| cell.trim().to_owned()).collect()
        })
        .collect()
}

#[test]
fn limits_table_matches_the_source() {
    let (limits, rows) = (limits(), rows());
    assert!(limits.len() > 100, "the source was read");
    let expected: Vec<_> = limits
        .iter()
        .map(|limit| {
            let name = format!("`{}`", limit.name);
            [name, limit.value.clone(), limit.meaning.clone()]
        })
        .collect();
    let found: Vec<_> = rows.iter().map(|row| &row[..3]).collect();
    let mut wrong = String::new();
    for row in &expected {
        if !found.contains(&row.as_slice()) {
            let _ = writeln!(wrong, "| {} | {NOT_REACHED} |", row.join(" | "));
        }
    }
    assert!(
        wrong.is_empty(),
        "rows that are missing or different in docs/limits.md:\n{wrong}"
    );
    let unknown: Vec<_> = found
        .iter()
        .filter(|row| !expected.iter().any(|one| one.as_slice() == **row))
        .collect();
    assert!(unknown.is_empty(), "not in the source: {unknown:?}");
    assert_eq!(
        found.len(),
        expected.len(),
        "docs/limits.md has a duplicate row"
    );
}

#[test]
fn tests_in_the_limits_table_exist() {
    let mut wrong = Vec::new();
    for row in rows() {
        let reached = &row[3];
        if reached == NOT_REACHED {
            continue;
        }
        // The format is: `name` in path
        let named = reached
            .strip_prefix('`')
            .and_then(|rest| rest.split_once("` in "));
        let Some((test, path)) = named else {
            wrong.push(format!("{}: {reached}", row[0]));
            continue;
        };
        // The name must belong to a test: the function must directly follow a test attribute.
        let source = read(path);
        let is_test = source.split("test]").skip(1).chain(
            // `#[tokio::test(…)]` with arguments does not contain `test]`.
            source.split("test(").skip(1),
        );
        let function = format!("fn {test}(");
        if !is_test.into_iter().any(|after| {
            let first = after.find("fn ").map(|at| &after[at..]);
            first.is_some_and(|first| first.starts_with(&function))
        }) {
            wrong.push(format!("{}: no test {test} in {path}", row[0]));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Returns the files outside of [`SKIPPED`] whose code, without its tests, contains one of these texts.
fn files_with(texts: &[&str]) -> BTreeSet<String> {
    let crates = root().join("crates");
    let named = files(&[".rs"]).into_iter().filter_map(|path| {
        let name = path.strip_prefix(&crates).ok()?.display().to_string();
        let is_test = name.ends_with("tests.rs") || name.contains("/tests/");
        let is_skipped = SKIPPED.iter().any(|one| name.starts_with(one));
        (name.contains("/src/") && !is_skipped && !is_test).then_some((name, path))
    });
    let found = named.filter(|(_, path)| {
        let source = std::fs::read_to_string(path).expect("a source file is UTF-8");
        let code = source.split("#[cfg(test)]\nmod tests {").next();
        texts
            .iter()
            .any(|text| code.is_some_and(|code| code.contains(text)))
    });
    found.map(|(name, _)| name).collect()
}

fn files_of(list: &[(&str, &str)]) -> BTreeSet<String> {
    list.iter().map(|(file, _)| (*file).to_owned()).collect()
}

#[test]
fn only_listed_files_serve_callers_in_the_order_of_arrival() {
    assert_eq!(
        files_with(&["Semaphore::new(", "Semaphore::const_new("]),
        files_of(SEMAPHORES)
    );
}

#[test]
fn table_of_what_callers_share_is_complete() {
    let mut places = files_with(&[
        "Shares::new(",
        "Shares::grouped(",
        "Shares::tiered(",
        "Shares::of_tiers(",
        "Shares::of_flows(",
        "Shares::of_processors(",
        "Addresses::new(",
        "Queue::new(",
        " places(",
        "(places(",
    ]);
    // Their semaphores and counters have a row too.
    places.extend(
        [
            "files/src/pool.rs",
            "leader/src/actor.rs",
            "mail/src/sockets.rs",
            "oih-components/src/packages.rs",
        ]
        .map(str::to_owned),
    );
    assert_eq!(places, files_of(SHARED));
    let text = read("docs/limits.md");
    let (_, section) = text
        .split_once("## What callers share")
        .expect("the section");
    let section = section.split("\n#").next().expect("its text");
    let rows: Vec<_> = section
        .lines()
        .filter(|line| line.starts_with("| "))
        .skip(1)
        .collect();
    for (file, begins) in SHARED {
        let begins = format!("| {begins}");
        let is_listed = rows.iter().any(|row| row.starts_with(&begins));
        assert!(is_listed, "{file}: docs/limits.md has no row {begins:?}");
    }
    let mut path = "";
    for row in rows {
        let shown = row.trim_end_matches(" |").rsplit(" | ").next();
        let shown = shown.expect("the last cell");
        let Some((test, place)) = shown
            .strip_prefix('`')
            .and_then(|rest| rest.split_once("` in "))
        else {
            assert!([NOT_REACHED, "the same"].contains(&shown), "{row}");
            continue;
        };
        if place != "the same file" {
            path = place;
        }
        let is_there = read(path).contains(&format!("fn {test}("));
        assert!(is_there, "no test {test} in {path}");
    }
}
