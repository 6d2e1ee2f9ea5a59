//! `tidemill flow owners`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::{ChangeFlowOwnersRequest, FlowOwner, GetFlowRequest, Resource};
use tidemill_types::account;

use super::RequestId;
use crate::{
    commands::resource::delete::alerts_of, context::Context, failure::Failure, table::printable,
    views::owners,
};

const TENANT: &str = "tenant";

/// Stands between the name of an owner and the id that confirms the person.
pub const BEFORE_ID: &str = ",id=";

/// Show who owns a flow, or change it. Only its owners see a flow, so it is private without the owner `tenant`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow owners orders                                   show the owners
  tidemill flow owners orders --add user:ada --remove tenant    make the flow private
  tidemill flow owners orders --add tenant                      show it to the whole tenant again")]
pub struct Owners {
    /// Id or name of the flow.
    flow: String,
    /// Add an owner: user:NAME, service:NAME or tenant.
    #[arg(long, value_parser = owner, value_name = "OWNER")]
    add: Vec<FlowOwner>,
    /// Remove an owner.
    #[arg(long, value_parser = owner, value_name = "OWNER")]
    remove: Vec<FlowOwner>,
    #[command(flatten)]
    request: RequestId,
}

/// Parses an owner, such as `user:ada` or `user:ada,id=4711`.
pub fn owner(text: &str) -> Result<FlowOwner, String> {
    // The first one counts, so that nobody gains from a name that contains the id of a colleague.
    let (text, confirmation) = text.split_once(BEFORE_ID).unwrap_or((text, ""));
    let (kind, name) = match account(text) {
        Some((kind, name)) if !name.is_empty() => (kind, name),
        None if text == TENANT => (TENANT, ""),
        _ => return Err("must be user:NAME, service:NAME or tenant".to_owned()),
    };
    Ok(FlowOwner {
        r#type: kind.to_owned(),
        name: name.to_owned(),
        confirmation: confirmation.to_owned(),
    })
}

impl Owners {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self {
            flow,
            add,
            remove,
            request,
        } = self;
        let (client, removes) = (context.client().await?, !remove.is_empty());
        let found = if add.is_empty() && remove.is_empty() {
            let request = GetFlowRequest { flow: flow.clone() };
            let answer = client.send(request).await?;
            answer.flow.unwrap_or_default().owners
        } else {
            let request = ChangeFlowOwnersRequest {
                flow: flow.clone(),
                add,
                remove,
                request_id: request.request_id,
            };
            client.send(request).await?.owners
        };
        let owners = owners(&found);
        let shown = if owners.is_empty() {
            "no owners that you can see".to_owned()
        } else {
            owners.join(", ")
        };
        let text = printable(&format!("{flow}: {shown}"));
        context
            .output
            .answer(json!({ "flow": flow, "owners": owners }), text)?;
        if removes && !owners.iter().any(|owner| owner == TENANT) {
            let is_stranger = |alert: &Resource| !owners.contains(&alert.updated_by);
            // The owners are changed, so a failure of this search must not fail the command.
            let alerts = alerts_of(&client, is_stranger).await.unwrap_or_default();
            if !alerts.is_empty() {
                context.output.note(printable(&format!(
                    "Warning: these alerts can neither watch nor start this flow until one of its owners applies them: {}",
                    alerts.join(", ")
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_is_an_account_or_the_tenant() {
        for text in ["user:ada", "service:a:b", "tenant"] {
            let owner = owner(text).expect(text);
            assert_eq!(owners(&[owner]), [text]);
        }
        let ada = owner("user:ada,id=1,id=2").expect("an owner");
        assert_eq!((&*ada.name, &*ada.confirmation), ("ada", "1,id=2"));
        for wrong in ["", "ada", "user:", "role:admin", "tenant:acme"] {
            assert!(owner(wrong).is_err(), "{wrong}");
        }
    }
}
