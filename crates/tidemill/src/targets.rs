//! Compares the ids that a command changes with the chosen environment. An id names its own environment, so the server
//! never learns which one the user has chosen.

use clap::{ArgMatches, parser::ValueSource};
use tidemill_sdk::{
    Client, ClientError, ErrorKind,
    api::{GetExecutionRequest, GetFlowRequest},
};
use tidemill_types::{ExecutionId, FlowId, environment};

use crate::{context::Context, failure::Failure};

/// The commands that can change something in the environment of an id, and their arguments that take ids. `flow delete` adds
/// the chosen environment to an id itself. `flow publish` and `flow owners` change only what all environments share.
const CHANGES: &[(&str, &[&str])] = &[
    ("code archive", &["name"]),
    ("code push", &["name"]),
    ("code settings", &["name"]),
    ("deploy", &["flows"]),
    ("execution answer", &["execution"]),
    ("execution cancel", &["execution"]),
    ("execution delete", &["executions", "flow"]),
    ("execution redrive", &["execution", "flow"]),
    ("execution start", &["flow"]),
    ("flow place", &["flow"]),
    ("flow start", &["flow"]),
    ("flow stop", &["flow"]),
    ("flow trigger", &["flow"]),
    ("flow try", &["flow"]),
    ("schedule backfill", &["flow"]),
    ("schedule pause", &["flow"]),
    ("schedule resume", &["flow"]),
    ("signal drop", &["flow"]),
    ("signal send", &["flow"]),
];

/// The flows and executions that a command changes by their ids.
#[derive(Debug, Default)]
pub struct Targets {
    ids: Vec<String>,
    /// Whether the environment comes from `--environment`. The variable is only a default for all commands of a shell.
    has_option: bool,
}

impl Targets {
    pub fn new(mut matches: &ArgMatches) -> Self {
        let has_option = matches.value_source("environment") == Some(ValueSource::CommandLine);
        let mut words = Vec::new();
        while let Some((word, inner)) = matches.subcommand() {
            words.push(word);
            matches = inner;
        }
        let command = words.join(" ");
        // `--to` replaces both the chosen environment and that of the id.
        if command == "deploy" && matches.contains_id("to") {
            return Self::default();
        }
        let ids = CHANGES
            .iter()
            .filter(|(name, _)| *name == command)
            .flat_map(|(_, arguments)| arguments.iter())
            .filter_map(|argument| matches.get_raw(argument))
            .flatten()
            .map(|text| text.to_string_lossy().into_owned())
            .filter(|text| text.parse::<FlowId>().is_ok() || text.parse::<ExecutionId>().is_ok())
            .collect();
        Self { ids, has_option }
    }

    /// Rejects an id of another environment than that of `--environment`. With `TIDEMILL_ENVIRONMENT`, it only prints a note.
    pub async fn check(&self, context: &Context) -> Result<(), Failure> {
        let chosen = &context.environment;
        if chosen.is_empty() || self.ids.is_empty() {
            return Ok(());
        }
        let client = context.client().await?;
        for id in &self.ids {
            let own = match environment_of(&client, id).await {
                Ok(Some(own)) if own != *chosen => own,
                Err(error) if self.has_option => {
                    return Err(Failure::from(error).hint(format!(
                        "nothing was changed, because the command cannot check that {id} belongs to {chosen}; an id needs no --environment"
                    )));
                }
                _ => continue,
            };
            let message = format!("{id} belongs to the environment {own}, not to {chosen}");
            if self.has_option {
                return Err(Failure::usage(message).hint(format!(
                    "nothing was changed; if you mean {own}, repeat the command with --environment {own}"
                )));
            }
            context.output.note(message);
        }
        Ok(())
    }
}

/// Returns the environment of a flow or an execution, or `None` if the execution does not exist. A missing flow is an error,
/// because commands can still change the executions of a deleted one.
async fn environment_of(client: &Client, id: &str) -> Result<Option<String>, ClientError> {
    let stored = if id.parse::<FlowId>().is_ok() {
        let flow = id.to_owned();
        let found = client.send(GetFlowRequest { flow }).await?;
        found.flow.unwrap_or_default().environment
    } else {
        let request = GetExecutionRequest {
            execution_id: id.to_owned(),
            ..GetExecutionRequest::default()
        };
        match client.send(request).await {
            Ok(found) => found.execution.unwrap_or_default().environment,
            Err(error) if error.kind == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        }
    };
    Ok(Some(environment::shown(&stored).to_owned()))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn listed_commands_and_arguments_exist() {
        let root = Cli::command();
        for (name, arguments) in CHANGES {
            let mut command = &root;
            for word in name.split(' ') {
                command = command.find_subcommand(word).expect(name);
            }
            for argument in *arguments {
                let mut known = command.get_arguments();
                let exists = known.any(|one| one.get_id().as_str() == *argument);
                assert!(exists, "{name}: {argument}");
            }
        }
    }
}
