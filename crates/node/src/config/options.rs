//! Finds options by their keys and by their environment variables, also if these are misspelled.

use super::{Config, table::FIELDS};

/// One option of the configuration.
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec {
    /// The key in the file, with its section.
    pub key: &'static str,
    /// The default, as written in the file. Empty if there is none.
    pub default: &'static str,
    /// The help, if the option shares its field with others.
    pub(super) own_help: &'static str,
}

impl OptionSpec {
    /// Returns the environment variable that sets the option: `TIDEMILL_RAFT_HEARTBEAT` for `raft.heartbeat`.
    #[must_use]
    pub fn variable(&self) -> String {
        let name = match self.key {
            // These lack their section.
            "cluster.join" | "access.first_admin_token_file" | "telemetry.otlp_endpoint" => {
                self.key.rsplit('.').next().unwrap_or_default()
            }
            key => key.strip_prefix("listen.").unwrap_or(key),
        };
        VARIABLE_PREFIX.to_owned() + &in_capitals(name)
    }
}

fn in_capitals(key: &str) -> String {
    key.replace('.', "_").to_ascii_uppercase()
}

/// Returns all options that have a single value. Only the file can set the others, which `LISTS` names.
pub fn options() -> impl Iterator<Item = &'static OptionSpec> {
    FIELDS.iter().flat_map(|(_, options)| *options)
}

/// Returns what an option means, with its variable and its default, for the help of the command line.
///
/// # Panics
/// There is no such option.
#[must_use]
pub fn help(key: &str) -> String {
    let mut fields = FIELDS.iter().flat_map(|(help, options)| {
        let help = |option: &'static OptionSpec| match option.own_help {
            "" => (option, *help),
            own => (option, own),
        };
        options.iter().map(help)
    });
    let found = fields.find(|(option, _)| option.key == key);
    let (option, help) = found.expect("an option with this key");
    let default = match option.default {
        "" => String::new(),
        default => format!(" [default: {default}]"),
    };
    let help = help.trim().trim_end_matches('.');
    format!("{help} [env: {}]{default}", option.variable())
}

/// The variables of all options begin like this.
const VARIABLE_PREFIX: &str = "TIDEMILL_";
/// Variables of the command line, which begin in the same way.
const CLIENT_VARIABLES: [&str; 6] = [
    "TIDEMILL_CA",
    "TIDEMILL_CONFIG",
    "TIDEMILL_CREATE_CLUSTER",
    "TIDEMILL_ENDPOINT",
    "TIDEMILL_TOKEN",
    "TIDEMILL_TOKEN_FILE",
];
/// A variable with more wrong letters than this does not count as misspelled.
const WRONG_LETTERS_MAX: usize = 2;

/// Keys of the file that hold a list or a table.
pub(super) const LISTS: &[&str] = &[
    "cluster.bootstrap",
    "webhook.secrets",
    "access.single_sign_on",
];
/// The keys that a member in `cluster.bootstrap` may have.
pub(super) const MEMBER_KEYS: &[&str] = &["id", "peer", "grpc", "http"];

/// The options whose values must be the same on all nodes: the leader of a partition uses its own, and the leaders move.
/// Also, any node may run a file step or create a link. `docs/operations.md` lists these options for operators.
const OF_CLUSTER: [&str; 15] = [
    "access.required",
    "listen.public_url",
    "raft.heartbeat",
    "raft.election_min",
    "raft.election_max",
    "journal.archive",
    "journal.keep",
    "limits.message",
    "limits.retention",
    "limits.ledger_retention",
    "limits.flows",
    "limits.flow_backlog",
    "limits.backlog",
    "limits.http_pause",
    "files.folders",
];

impl Config {
    /// Returns the options that must be the same on all nodes, with their values as in the file.
    #[must_use]
    pub fn of_cluster(&self) -> Vec<(String, String)> {
        let text = self.to_string();
        let options = text.lines().filter_map(|line| {
            // An option that is not set needs a value too. The nodes ignore a missing one, because older releases omit it.
            let unset = line
                .strip_prefix("# ")
                .and_then(|rest| rest.strip_suffix(" is not set"));
            unset
                .map(|key| (key, "not set"))
                .or_else(|| line.split_once(" = "))
        });
        let options = options.filter(|(key, _)| OF_CLUSTER.contains(key));
        options
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }
}

/// Returns the option with this key.
#[must_use]
pub fn find(key: &str) -> Option<&'static OptionSpec> {
    options().find(|option| option.key == key)
}

/// Returns all keys that a file may have.
pub(super) fn keys() -> impl Iterator<Item = &'static str> {
    options()
        .map(|option| option.key)
        .chain(LISTS.iter().copied())
}

/// Returns the known key that is most similar to an unknown one, if any is similar enough.
pub(super) fn nearest<'a>(unknown: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    known
        .map(|key| {
            // Compares the names without their sections too, to find a key that is in the wrong section.
            let name = |key: &str| key.rsplit('.').next().unwrap_or_default().to_owned();
            let distance = distance(unknown, key).min(distance(&name(unknown), &name(key)) + 1);
            (distance, key)
        })
        .min()
        .filter(|(distance, key)| *distance <= 1 + key.len() / 3)
        .map(|(_, key)| key)
}

/// Returns whether a variable that sets no option looks as if it should set one.
pub(super) fn is_unknown_variable(name: &str) -> bool {
    name.starts_with(VARIABLE_PREFIX) && !CLIENT_VARIABLES.contains(&name)
}

/// Returns the variable that was meant by a misspelled one. Returns `None` for variables that may belong to something
/// else, such as a script, Kubernetes or the signature of a webhook. So it is stricter than [`nearest`].
pub(super) fn meant_variable(unknown: &str) -> Option<String> {
    let unknown = unknown.strip_prefix(VARIABLE_PREFIX)?.to_ascii_uppercase();
    let similar = options().filter_map(|option| {
        let variable = option.variable();
        let name = variable.strip_prefix(VARIABLE_PREFIX)?;
        // Some variables lack the section of their key: `listen.grpc` is `TIDEMILL_GRPC`.
        let with_section = in_capitals(option.key);
        let wrong = distance(&unknown, name).min(distance(&unknown, &with_section));
        (wrong <= WRONG_LETTERS_MAX.min(name.len() / 4)).then_some((wrong, variable))
    });
    similar.min().map(|(_, variable)| variable)
}

/// Returns the Levenshtein distance between two texts.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_the_cluster_are_those_in_the_printed_configuration() {
        let config = Config::dev("data");
        let of_cluster = config.of_cluster();
        assert_eq!(of_cluster.len(), OF_CLUSTER.len());
        let message = ("limits.message".to_owned(), "\"4MiB\"".to_owned());
        assert!(of_cluster.contains(&message), "{of_cluster:?}");
    }

    #[test]
    fn folders_and_public_url_are_compared_even_if_they_are_not_set() {
        let has = |config: &Config, key: &str, value: &str| {
            let option = (key.to_owned(), value.to_owned());
            config.of_cluster().contains(&option)
        };
        let mut config = Config::dev("data");
        assert!(has(&config, "files.folders", "\"\""));
        assert!(has(&config, "listen.public_url", "not set"));

        config.folders = vec!["/srv/exchange".into()];
        config.public_url = Some("https://a.example".to_owned());
        assert!(has(&config, "files.folders", "\"/srv/exchange\""));
        assert!(has(&config, "listen.public_url", "\"https://a.example\""));
    }
}
