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
}

impl SecretText {
    /// Creates a secret from its text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            file: None,
        }
    }

    /// Returns the text of the secret. Call this only where the secret is used.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Returns the file from which the secret was read, unless it stands in the configuration.
    pub(super) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Reads `name = "secret"` or `name = { file = "/run/secrets/name" }`. The name may end with an environment.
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
        let (text, file) = match value {
            Value::String(text) => (text.clone(), None),
            Value::Table(table) => match (table.len(), table.get("file")) {
                (1, Some(Value::String(file))) => (read_file(name, file)?, Some(file.into())),
                _ => return Err(format!("{name}: must be a string or {{ file = \"PATH\" }}")),
            },
            _ => return Err(format!("{name}: must be a string or {{ file = \"PATH\" }}")),
        };
        // The message must not contain the secret.
        if text.trim().is_empty() {
            return Err(format!("{name}: the secret is empty"));
        }
        Ok(Self { text, file })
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
