//! `tidemill code archive`

use std::io::{IsTerminal as _, stdin};

use clap::Args;
use serde_json::json;
use tidemill_node::clock;
use tidemill_sdk::api::{
    ApplyResourceRequest, CodeSettings, Resource, StopFlowRequest, resource::Spec,
};
use tidemill_types::environment::DEFAULT;

use super::{document, flow, is_code, settings_of, stored};
use crate::{context::Context, failure::Failure, input, table::printable};

/// Length of a date at the beginning of a time.
const DATE_CHARS: usize = "2027-01-01".len();

/// Stop pushed code for ever, and delete its settings. Its versions stay readable.
#[derive(Args, Debug)]
#[command(after_help = "\
To stop code for a while, use `tidemill flow stop`. To delete everything, use `tidemill flow delete`.")]
pub struct Archive {
    /// Id or name of the flow.
    name: String,
    /// Do not ask. Necessary without a terminal.
    #[arg(long)]
    yes: bool,
}

impl Archive {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let client = context.client().await?;
        let found = flow(&client, &self.name).await?;
        let flow = found.flow.unwrap_or_default();
        let draft = document(&flow.document)?;
        if !is_code(&draft) {
            let message = format!("{} runs no pushed code", flow.name);
            return Err(Failure::failed("NO_CODE", message).hint("use `tidemill flow stop`"));
        }
        if !flow.environment.is_empty() {
            let message = "a flow can only be archived in all environments together";
            let hint = format!(
                "to remove it from one, run `tidemill flow delete {}`",
                tidemill_types::text::shell_word(&flow.name)
            );
            return Err(Failure::usage(message).hint(hint));
        }
        let has_others = flow
            .deployments
            .iter()
            .any(|one| one.environment != DEFAULT);
        if context.environment == DEFAULT && has_others {
            let message = "a flow can only be archived in all environments together";
            let hint = "`tidemill flow stop` stops it only in default; to archive it in all, leave out --environment and TIDEMILL_ENVIRONMENT";
            return Err(Failure::usage(message).hint(hint));
        }
        let stored = stored(&client, &flow.name).await?;
        let settings = settings_of(stored.clone()).settings;
        let retention_ms = draft.retention.map_or(found.retention_ms, |own| own.ms);
        // No execution is kept for longer, apart from those that still run.
        let until = clock::now().plus_millis(retention_ms).to_string();
        let day = &until[..DATE_CHARS];
        let name = printable(&flow.name);
        if !self.yes {
            if !stdin().is_terminal() {
                let message = format!("{name} can never run again after this command");
                return Err(Failure::usage(message).hint("add --yes if you want this"));
            }
            eprint!(
                "{name} will never run again, and its {} settings will be deleted.\n\
                 These stay: {} versions with their code, executions until {day}, and the journal.\n\
                 Archive it? [y/N] ",
                settings.len(),
                flow.latest_version
            );
            if !["y", "yes"].contains(&input::line()?.trim().to_lowercase().as_str()) {
                return Err(Failure::failed("NOT_CONFIRMED", "nothing was changed"));
            }
        }
        let request = StopFlowRequest {
            flow: flow.id.clone(),
            ..StopFlowRequest::default()
        };
        client.send(request).await?;
        let archived = CodeSettings {
            archived: true,
            ..CodeSettings::default()
        };
        let request = ApplyResourceRequest {
            resource: Some(Resource {
                spec: Some(Spec::Code(archived)),
                ..stored
            }),
            ..ApplyResourceRequest::default()
        };
        client.send(request).await?;
        let text = format!("{name}: archived. Its executions are kept until {day}");
        let json = json!({
            "name": flow.name,
            "executions_until": until,
            "removed_settings": settings.into_keys().collect::<Vec<_>>(),
        });
        context.output.answer(json, text)
    }
}
