//! Secrets of the configuration. They are kept in memory and never printed.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use tidemill_types::{environment, limits::WEBHOOK_NAME_CHARS_MAX};
use toml::Value;

/// Maximum size of a secret's file. A larger file is probably the wrong one.
const FILE_BYTES_MAX: usize = 64 * 1024;

/// A secret. It is printed as `***`.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText {
    text: String,
    file: Option<PathBuf>,
    /// Names of the tenants that may use a webhook secret. `None` means all tenants.
    tenants: Option<Vec<String>>,
}

impl SecretText {
    /// Creates a secret from its text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            file: None,
            tenants: None,
        }
    }

    /// Returns the text of the secret. Call this only where the secret is used.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Returns whether flows of this tenant may use the secret. `None` is a tenant whose name the node does not know yet.
    #[must_use]
    pub fn is_for(&self, tenant: Option<&str>) -> bool {
        let tenants = self.tenants.as_ref();
        tenants.is_none_or(|names| names.iter().any(|name| Some(name.as_str()) == tenant))
    }

    /// Writes a line of `[webhook.secrets]`, without the secret.
    pub(super) fn write(&self, f: &mut fmt::Formatter<'_>, name: &str) -> fmt::Result {
        write!(f, "webhook.secrets.{name:?} = ")?;
        match &self.tenants {
            None => writeln!(f, "\"{self}\""),
            Some(tenants) => writeln!(f, "{{ text = \"{self}\", tenants = {tenants:?} }}"),
        }
    }

    /// Returns the file from which the secret was read, unless it stands in the configuration.
    pub(super) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Reads `name = "secret"` or `name = { file = "/run/secrets/name" }`. The name may end with an environment.
    /// The table may have `text` instead of `file`, and `tenants`.
    pub(super) fn read(name: &str, value: &Value) -> Result<Self, String> {
        let plain = environment::split(name).map_or(name, |(plain, _)| plain);
        let is_name = !plain.is_empty()
            && plain.len() <= WEBHOOK_NAME_CHARS_MAX
            && plain
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'));
        if !is_name {
            return Err(format!(
                "{name:?} is not a valid name: use letters, digits, `-`, `_` and `.`, at most {WEBHOOK_NAME_CHARS_MAX}"
            ));
        }
        let tenants = value.get("tenants").map(|list| read_tenants(name, list));
        let tenants = tenants.transpose()?;
        // A mistyped `tenants` must be an error. Otherwise, all tenants could use the secret.
        let keys = 1 + usize::from(tenants.is_some());
        let table = value.as_table().filter(|table| table.len() == keys);
        let field = |key: &str| table.and_then(|table| table.get(key)?.as_str());
        let (text, file) = match (value.as_str().or_else(|| field("text")), field("file")) {
            (Some(text), _) => (text.to_owned(), None),
            (None, Some(file)) => (read_file(name, file)?, Some(file.into())),
            (None, None) => {
                return Err(format!(
                    "{name}: must be a string or a table with either `file` or `text`, and optionally `tenants`, such as {{ file = \"PATH\", tenants = [\"acme\"] }}"
                ));
            }
        };
        // The message must not contain the secret.
        if text.trim().is_empty() {
            return Err(format!("{name}: the secret is empty"));
        }
        Ok(Self {
            text,
            file,
            tenants,
        })
    }
}

/// Where the root keys of a node come from. The text has one or more keys, separated by commas or line feeds. The first
/// one encrypts, the others only decrypt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// The keys themselves.
    Text(SecretText),
    /// A file with the keys.
    File(PathBuf),
    /// A shell command that prints the keys, such as a client of a key management service.
    Command(String),
    /// A file in the data directory. The node creates it, so only a development server may use this: on a cluster, each
    /// node would have another key.
    Own,
}

impl KeySource {
    /// Writes the option in the format of the file.
    pub(super) fn write(f: &mut fmt::Formatter<'_>, source: &Option<Self>) -> fmt::Result {
        match source {
            None => writeln!(
                f,
                "# secrets.key, secrets.key_file and secrets.key_command are not set"
            ),
            Some(Self::Text(key)) => writeln!(f, "secrets.key = \"{key}\""),
            Some(Self::File(file)) => {
                writeln!(f, "secrets.key_file = {:?}", file.display().to_string())
            }
            // The command may contain the key, or a token for the service that has it.
            Some(Self::Command(_)) => writeln!(f, "secrets.key_command = \"***\""),
            Some(Self::Own) => writeln!(f, "# the node has its own key for secrets"),
        }
    }
}

/// Reads the tenants of a secret. They need not exist, because a node starts before they are created.
fn read_tenants(name: &str, list: &Value) -> Result<Vec<String>, String> {
    let tenant = |value: &Value| {
        let text = value
            .as_str()
            .filter(|text| !text.is_empty() && text.trim() == *text);
        text.map(str::to_owned)
    };
    let list = list.as_array().filter(|list| !list.is_empty());
    let tenants: Option<Vec<String>> = list.and_then(|list| list.iter().map(tenant).collect());
    tenants.ok_or_else(|| {
        format!("{name}: tenants must be a list of one or more names, such as [\"acme\"]: omit it to allow all tenants")
    })
}

fn read_file(name: &str, file: &str) -> Result<String, String> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| format!("{name}: cannot read {file}: {error}"))?;
    if text.len() > FILE_BYTES_MAX {
        return Err(format!(
            "{name}: {file} has {} bytes, at most {FILE_BYTES_MAX} are allowed",
            text.len()
        ));
    }
    // Most editors add a line feed at the end of a file. It is not part of the secret.
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl fmt::Display for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Overrides};

    fn read(value: &str) -> Result<SecretText, String> {
        let table: toml::Table = format!("a = {value}").parse().expect("TOML");
        SecretText::read("a", &table["a"])
    }

    #[test]
    fn secret_with_tenants_is_only_for_these_tenants() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "hidden").expect("written");
        let of_file = format!(
            "{{ file = '{}', tenants = ['acme'] }}",
            file.path().display()
        );
        for (value, expected) in [
            ("'hidden'", [true, true, true]),
            ("{ text = 'hidden' }", [true, true, true]),
            (of_file.as_str(), [true, false, false]),
            (
                "{ text = 'hidden', tenants = ['default', 'acme'] }",
                [true, true, false],
            ),
        ] {
            let secret = read(value).expect("allowed");
            assert_eq!(secret.expose(), "hidden");
            let allowed = [Some("acme"), Some("default"), None].map(|name| secret.is_for(name));
            assert_eq!(allowed, expected, "{value}");
        }
    }

    #[test]
    fn invalid_tenants_are_rejected_without_showing_the_secret() {
        for (field, expected) in [
            ("tenants = []", "a: tenants must be a list"),
            ("tenants = 'acme'", "a: tenants must be a list"),
            ("tenants = ['acme', 7]", "a: tenants must be a list"),
            ("tenants = ['']", "a: tenants must be a list"),
            ("tenants = ['acme ']", "a: tenants must be a list"),
            ("tenant = ['acme']", "optionally `tenants`"),
            ("file = 'x'", "either `file` or `text`"),
        ] {
            let error = read(&format!("{{ text = 'hidden', {field} }}")).expect_err(field);
            assert!(
                error.contains(expected) && !error.contains("hidden"),
                "{error}"
            );
        }
    }

    #[test]
    fn printed_configuration_names_the_tenants_of_a_secret() {
        let text = "cluster_name = 'c'\nnode_id = 1\n[webhook.secrets]\na = { text = 'x', tenants = ['acme'] }";
        let config = Config::parse(text, "node.toml", &Overrides::default());
        let shown = config.expect("allowed").to_string();
        let line = r#"webhook.secrets."a" = { text = "***", tenants = ["acme"] }"#;
        assert!(shown.contains(line), "{shown}");
    }
}
