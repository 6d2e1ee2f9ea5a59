//! People paste the commands that messages suggest, so a name in them must pass `shell_word`. Reads only sources.

use tidemill_tests::workspace::root;

use super::imports::sources;

/// These placeholders are ids or numbers everywhere, and `word` is a result of `shell_word`.
const HARMLESS: [&str; 5] = ["execution", "id", "node", "version", "word"];

/// The other placeholders that need no quotes, with their files.
const CHECKED: &[(&str, &str)] = &[
    // The server makes these ids, numbers and options.
    ("core/src/catalog/authors.rs", "revision"),
    ("core/src/catalog/deploy.rs", "remedy"),
    ("core/src/partition/alerts/text.rs", "flow_id"),
    ("core/src/partition/alerts/text.rs", "options"),
    ("core/src/rejection.rs", "deployment"),
    ("core/src/rejection.rs", "kind"),
    ("tidemill/src/commands/agent/invite.rs", ""),
    ("tidemill/src/commands/backup/restore.rs", ""),
    ("tidemill/src/commands/cluster/add.rs", ""),
    ("tidemill/src/commands/execution.rs", "0"),
    ("tidemill/src/commands/flow/start.rs", "last"),
    ("tidemill/src/commands/flow/start.rs", "newest"),
    // These names are checked, and have only harmless characters.
    ("core/src/catalog/resource/agent.rs", "name"),
    ("tidemill/src/commands/deploy.rs", "from"),
    // The operator chooses these addresses.
    ("replica/src/members.rs", "addresses"),
    ("tidemill/src/commands/agent/invite.rs", "addresses"),
    ("tidemill/src/commands/dev.rs", "endpoint"),
    // These are quoted before the text is made.
    ("tidemill/src/commands/code/push.rs", "name"),
    ("tidemill/src/commands/code/push.rs", "first"),
    ("tidemill/src/commands/code/secrets.rs", "flow"),
    ("tidemill/src/commands/code/secrets.rs", "secrets"),
    // This is the description of a token, not a command.
    ("core/src/catalog/resource/login.rs", ""),
];

/// Returns the placeholders of commands, except for each `{}` of a text that is followed by a call of `shell_word`.
fn placeholders(code: &str) -> Vec<String> {
    let code: String = code.split("\\\n").map(str::trim_start).collect();
    let mut found = Vec::new();
    for (at, program) in code.match_indices("tidemill ") {
        let rest = &code[at + program.len()..];
        if !rest.starts_with(|letter: char| letter.is_ascii_lowercase()) {
            continue;
        }
        let command = rest.split(['`', '"', '\n']).next().unwrap_or_default();
        let mut lines = rest.lines().take(4);
        let is_quoted = lines.any(|line| line.contains("shell_word("));
        let parts = command.split('{').skip(1);
        let names = parts.filter_map(|part| Some(part.split_once('}')?.0));
        let open = names.filter(|name| !(name.is_empty() && is_quoted));
        found.extend(open.map(str::to_owned));
    }
    found
}

#[test]
fn suggested_commands_quote_names() {
    assert_eq!(placeholders("`tidemill flow \\\n  get {name}`"), ["name"]);
    let mut unquoted = Vec::new();
    for entry in std::fs::read_dir(root().join("crates")).expect("the crates") {
        let package = entry.expect("a crate").file_name();
        let package = package.to_string_lossy();
        for (file, code) in sources(&package) {
            let file = format!("{package}/src/{file}");
            for name in placeholders(&code) {
                let place = (file.as_str(), name.as_str());
                if !HARMLESS.contains(&place.1) && !CHECKED.contains(&place) {
                    unquoted.push(format!("{file}: {{{name}}}"));
                }
            }
        }
    }
    assert!(unquoted.is_empty(), "use `shell_word` for {unquoted:#?}");
}
