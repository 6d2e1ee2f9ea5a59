//! `tidemill connection create` and `tidemill connection catalog`

use std::{fs::OpenOptions, io::Write as _, path::PathBuf};

use clap::{Args, builder::PossibleValuesParser};
use serde_json::json;
use tidemill_types::text::shell_word;

use crate::{context::Context, failure::Failure, table::Table};

macro_rules! catalog {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../../catalog/", $name, ".yaml")))),*]
    };
}

/// The connections for well-known APIs. Each file begins with comments such as `# API: Stripe`.
const CATALOG: &[(&str, &str)] = catalog!("airtable" "github" "hubspot" "jira" "microsoft-graph" "notion" "shopify" "slack" "stripe" "twilio");

/// Write the file of a connection for a well-known API, with its login, its limits and its traps.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill connection catalog
  tidemill connection create pay --from stripe
  tidemill connection create tickets --from jira --set site=acme --set mail=ada@acme.example

Read the file, set the variables with its secrets, and run `tidemill apply -f NAME.yaml`.")]
pub struct Create {
    /// Name of the connection.
    name: String,
    /// The API.
    #[arg(long, value_name = "API", value_parser = PossibleValuesParser::new(CATALOG.iter().map(|(name, _)| name)))]
    from: String,
    /// A value that differs for each customer. May be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    /// The file to write, instead of NAME.yaml. It must not exist.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl Create {
    pub fn run(self, context: &Context) -> Result<(), Failure> {
        let text = filled(&self.from, &self.name, &self.set).map_err(Failure::usage)?;
        let file = self
            .file
            .unwrap_or_else(|| format!("{}.yaml", self.name).into());
        let created = OpenOptions::new().write(true).create_new(true).open(&file);
        let written = created.and_then(|mut created| created.write_all(text.as_bytes()));
        let file = file.display();
        written
            .map_err(|error| Failure::failed("FILE", format!("cannot create {file}: {error}")))?;
        let text = format!(
            "Wrote {file}. Its comments say where to get the secrets. Then run: tidemill apply -f {}",
            shell_word(&file.to_string())
        );
        context
            .output
            .answer(json!({ "file": file.to_string() }), text)
    }
}

pub fn list(context: &Context) -> Result<(), Failure> {
    let rows = CATALOG.iter().map(|(name, text)| {
        let [api, checked] =
            ["API: ", "Checked: "].map(|key| comments(text, key).collect::<String>());
        let values: Vec<&str> = variables(text).map(|(name, _)| name).collect();
        (*name, api, values, checked)
    });
    context.output.either(
        || rows.clone().map(|(name, api, set, checked)| json!({ "name": name, "api": api, "set": set, "checked": checked })).collect(),
        || {
            let mut table = Table::new(&["--FROM", "API", "--SET", "CHECKED"], "");
            for (name, api, set, checked) in rows.clone() {
                table.row(vec![name.into(), api.into(), set.join(", ").into(), checked.into()]);
            }
            table
        },
    )
}

fn comments<'a>(text: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines()
        .filter_map(move |line| line.strip_prefix("# ")?.strip_prefix(key))
}

/// Returns the names of a file's variables, with their meanings.
fn variables(text: &str) -> impl Iterator<Item = (&str, &str)> {
    comments(text, "Set ").filter_map(|line| line.split_once(": "))
}

/// Returns the file of an API with a name and with these values.
fn filled(api: &str, name: &str, set: &[String]) -> Result<String, String> {
    let (_, template) = CATALOG
        .iter()
        .find(|(known, _)| *known == api)
        .ok_or("--from: no such API")?;
    let set: Vec<(&str, &str)> = set
        .iter()
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .collect();
    if let Some((unknown, _)) = set
        .iter()
        .find(|(given, _)| variables(template).all(|(known, _)| known != *given))
    {
        let known: Vec<&str> = variables(template).map(|(name, _)| name).collect();
        return Err(format!(
            "--set {unknown}: {api} has only these values: {}",
            known.join(", ")
        ));
    }
    let mut text = template.replace(
        &format!("\nname: {api}\n"),
        &format!("\nname: {}\n", json!(name)),
    );
    let mut missing = Vec::new();
    for (variable, meaning) in variables(template) {
        match set
            .iter()
            .find(|(given, value)| *given == variable && !value.is_empty())
        {
            // The variables stand in double quotes, where YAML has the escapes of JSON.
            Some((_, value)) => {
                let quoted = json!(value).to_string();
                text = text.replace(&format!("{{{variable}}}"), &quoted[1..quoted.len() - 1]);
            }
            None => missing.push(format!("\n  --set {variable}=…  {meaning}")),
        }
    }
    match missing.is_empty() {
        true => Ok(text),
        false => Err(format!("{api} needs more values:{}", missing.concat())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use tidemill_sdk::api::Resource;

    use super::*;

    /// Replaces `{env: NAME}`, as `tidemill apply` does.
    fn with_secrets(value: &mut Value) {
        match value {
            Value::Object(members) if members.contains_key("env") => *value = "secret".into(),
            Value::Object(members) => members.values_mut().for_each(with_secrets),
            _ => {}
        }
    }

    #[test]
    fn each_file_is_a_valid_connection_with_a_source_and_a_date() {
        for (api, template) in CATALOG {
            let set: Vec<String> = variables(template)
                .map(|(name, _)| format!("{name}=acme"))
                .collect();
            let text = filled(api, "mine", &set).expect("all values are set");
            let (_, mut value) = tidemill_flow::read_values(&text).expect("YAML").remove(0);
            with_secrets(&mut value);
            let resource: Resource = tidemill_proto::json::from_json(&value).expect(api);
            assert_eq!(
                (
                    &*resource.name,
                    tidemill_core::resource::validate(&resource)
                ),
                ("mine", Vec::new())
            );
            for key in ["API: ", "Source: https://", "Checked: 20"] {
                assert!(comments(template, key).next().is_some(), "{api}: {key}");
            }
        }
    }

    #[test]
    fn missing_and_unknown_values_are_named() {
        let missing = filled("shopify", "a", &["shop=acme".into()]).expect_err("two are missing");
        assert!(
            missing.contains("--set client=") && !missing.contains("--set shop="),
            "{missing}"
        );
        let unknown = filled("shopify", "a", &["shpo=acme".into()]).expect_err("a typo");
        assert!(unknown.ends_with("shop, version, client"), "{unknown}");
    }
}
