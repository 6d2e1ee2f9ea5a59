//! `tidemill get`

use std::slice::from_ref;

use clap::Args;
use serde_json::Value;
use tidemill_proto::json::to_json;
use tidemill_sdk::api::{GetFlowRequest, GetResourceRequest, Resource};

use super::{FLOW, all, kind};
use crate::{
    commands::flow::list,
    context::Context,
    failure::Failure,
    table::Table,
    views::{self, short_time},
};

/// List the flows or the resources of one kind, or show one of them.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill get role                                          also shows the built-in roles
  tidemill get user ada
  tidemill get token --output json | jq -r '.[].name'")]
pub struct Get {
    /// The kind of resource.
    #[arg(value_parser = kind())]
    kind: String,
    /// Name of the resource; lists all if it is missing.
    name: Option<String>,
}

impl Get {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { kind, name } = self;
        if kind == FLOW {
            return flows(name, context).await;
        }
        if let Some(name) = name {
            let name = context.resource_name(&kind, name);
            let answer = context.send(GetResourceRequest { kind, name }).await?;
            let resource = answer.resource.unwrap_or_default();
            return context
                .output
                .either(|| to_json(&resource), || table(from_ref(&resource)));
        }
        let resources = all(&context.client().await?, &kind).await?;
        context.output.either(
            || resources.iter().map(to_json).collect(),
            || table(&resources),
        )
    }
}

/// Shows one flow, or all of them.
async fn flows(name: Option<String>, context: &Context) -> Result<(), Failure> {
    let Some(flow) = name else {
        return list::List::all().run(context).await;
    };
    let answer = context.send(GetFlowRequest { flow }).await?;
    let flow = answer.flow.unwrap_or_default();
    context
        .output
        .either(|| views::flow(&flow), || list::table(from_ref(&flow)))
}

fn table(resources: &[Resource]) -> Table {
    let header = ["NAME", "REVISION", "CHANGED", "BY", "DESCRIPTION"];
    let mut table = Table::new(&header, "None.");
    for resource in resources {
        let revision = match resource.revision {
            0 => "built in".to_owned(),
            revision => revision.to_string(),
        };
        table.row(vec![
            resource.name.as_str().into(),
            revision.into(),
            short_time(resource.updated_at.as_ref()).into(),
            resource.updated_by.as_str().into(),
            description(&to_json(resource)).into(),
        ]);
    }
    table
}

/// Returns the text for people that most kinds have.
fn description(resource: &Value) -> String {
    let fields = resource.as_object().into_iter().flatten();
    let mut specs = fields.filter(|(field, _)| *field != "labels");
    let text = specs.find_map(|(_, spec)| {
        let text = spec.get("description").or_else(|| spec.get("displayName"));
        text?.as_str()
    });
    text.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn description_is_that_of_the_spec() {
        let described = |spec| {
            let labels = json!({ "description": "a label" });
            description(&json!({ "name": "a", "labels": labels, "kind": spec }))
        };
        assert_eq!(described(json!({ "description": "d" })), "d");
        assert_eq!(described(json!({ "displayName": "Ada" })), "Ada");
        assert_eq!(described(json!({})), "");
    }
}
