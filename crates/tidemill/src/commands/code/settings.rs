//! `tidemill code settings`

use std::{
    collections::BTreeMap,
    io::{IsTerminal as _, stdin},
};

use clap::Args;
use serde_json::{Map, Value, json};
use tidemill_sdk::api::{
    ChangeCodeSettingsRequest, CodeSetting, EffectiveSetting, GetCodeSettingsRequest,
};
use tidemill_types::limits::CODE_SETTINGS_BYTES_MAX;

use super::setting;
use crate::{
    context::Context,
    failure::Failure,
    input,
    settings::{assignment, read_file},
    table::Table,
};

/// Maximum length of a value in the table. JSON output has the whole value.
const SHOWN_CHARS_MAX: usize = 80;

/// Show and change the settings of pushed code. The next run has them; the code itself does not change.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill code settings signup                          show them
  tidemill code settings signup region=eu limit=100      VALUE is JSON, or else a text
  tidemill code settings signup --secret token           asks for the secret
  tidemill code settings signup --secret token < file

Code can write its settings, too. The next run finds what it has written, until you change the same setting.")]
pub struct Settings {
    /// Id or name of the flow.
    name: String,
    /// Settings to change. A secret stays one if its new value is a text.
    #[arg(value_parser = assignment, value_name = "NAME=VALUE")]
    set: Vec<(String, Value)>,
    /// File with settings to change, in TOML or JSON.
    #[arg(long, value_name = "FILE")]
    file: Option<String>,
    /// Set a secret. Nobody can read it, but the code gets it. Asks for the text, or reads stdin.
    #[arg(long = "secret", value_name = "NAME")]
    secrets: Vec<String>,
    /// Remove a setting.
    #[arg(long, value_name = "NAME")]
    remove: Vec<String>,
    /// Show the settings of this flow node, if several run code. Changes always apply to all of them.
    #[arg(long, value_name = "ID")]
    node: Option<String>,
}

impl Settings {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let mut values = match &self.file {
            Some(file) => read_file(file)?,
            None => Map::new(),
        };
        values.extend(self.set);
        let secrets = ask(&self.secrets)?;
        let client = context.client().await?;
        let list = GetCodeSettingsRequest {
            flow: self.name.clone(),
            node: self.node.unwrap_or_default(),
        };
        if !(values.is_empty() && secrets.is_empty() && self.remove.is_empty()) {
            // A wrong or missing `--node` must fail the command before it changes anything.
            client.send(list.clone()).await?;
            let request = ChangeCodeSettingsRequest {
                flow: self.name.clone(),
                set: values.iter().map(setting).chain(secrets).collect(),
                remove: self.remove.clone(),
                ..ChangeCodeSettingsRequest::default()
            };
            client.send(request).await?;
        }
        let settings = client.send(list).await?.settings;
        context
            .output
            .either(|| settings.iter().map(json).collect(), || table(&settings))?;
        if let Some(setting) = settings.iter().find(|one| self.remove.contains(&one.name)) {
            let message = format!("a run has written {}, so it is still there", setting.name);
            let hint = format!("set it to another value, such as {}=null", setting.name);
            return Err(Failure::failed("WRITTEN_BY_RUN", message).hint(hint));
        }
        Ok(())
    }
}

/// Returns the secrets with these names, from the terminal or from stdin.
fn ask(names: &[String]) -> Result<BTreeMap<String, CodeSetting>, Failure> {
    let is_terminal = stdin().is_terminal();
    if names.len() > 1 && !is_terminal {
        let message = "stdin can contain only one secret: repeat the command for the others";
        return Err(Failure::usage(message));
    }
    let secret = |name: &String| -> Result<CodeSetting, Failure> {
        let secret = if is_terminal {
            input::hidden(&format!("{name}: "))?
        } else {
            let bytes = input::read("-", CODE_SETTINGS_BYTES_MAX)?;
            // The error itself would contain the secret.
            let text = String::from_utf8(bytes);
            let text = text.map_err(|_| Failure::usage("the secret on stdin is not UTF-8 text"))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        };
        if secret.is_empty() {
            return Err(Failure::usage(format!("the secret {name} is empty")));
        }
        Ok(CodeSetting {
            secret: Some(secret),
            ..CodeSetting::default()
        })
    };
    names
        .iter()
        .map(|name| secret(name).map(|setting| (name.clone(), setting)))
        .collect()
}

/// Returns who has set a setting.
fn by(setting: &EffectiveSetting) -> &'static str {
    if setting.set_by_run { "run" } else { "person" }
}

fn json(setting: &EffectiveSetting) -> Value {
    let (name, by) = (&setting.name, by(setting));
    match serde_json::from_str::<Value>(&setting.value) {
        Ok(value) => json!({ "name": name, "value": value, "set_by": by }),
        Err(_) if setting.is_secret => json!({ "name": name, "secret": true, "set_by": by }),
        Err(_) => json!({ "name": name, "removed": true, "set_by": by }),
    }
}

fn table(settings: &[EffectiveSetting]) -> Table {
    let empty = "No settings. Add one with: tidemill code settings FLOW NAME=VALUE";
    let mut table = Table::new(&["NAME", "VALUE", "SET BY"], empty);
    for setting in settings {
        let value = match setting.value.as_str() {
            "" if setting.is_secret => "(secret)".to_owned(),
            "" => "(removed)".to_owned(),
            value => short(value),
        };
        table.row(vec![
            setting.name.as_str().into(),
            value.into(),
            by(setting).into(),
        ]);
    }
    table
}

/// Shortens a long text.
fn short(text: &str) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_are_shortened_between_characters() {
        assert_eq!(short("ü"), "ü");
        assert_eq!(short(&"ü".repeat(81)), format!("{}…", "ü".repeat(80)));
    }
}
