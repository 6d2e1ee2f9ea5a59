//! `tidemill describe`

use clap::Args;
use serde_json::Value;
use tidemill_flow::to_yaml;
use tidemill_proto::json::to_json;
use tidemill_sdk::api::{
    ConnectionStatus, Flow, GetFlowRequest, GetResourceRequest, Resource, resource::Spec,
};

use super::{FLOW, diff::hide_server_fields, kind};
use crate::{
    context::Context,
    failure::Failure,
    table::printable,
    views::{self, short_time},
};

/// Print a flow or a resource as YAML. You can edit the text and give it to `tidemill apply`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill describe role deployer
  tidemill describe user ada > ada.yaml && $EDITOR ada.yaml && tidemill apply -f ada.yaml")]
pub struct Describe {
    /// The kind of resource.
    #[arg(value_parser = kind())]
    kind: String,
    /// Name of the resource.
    name: String,
}

impl Describe {
    pub fn of(kind: &str, name: String) -> Self {
        let kind = kind.to_owned();
        Self { kind, name }
    }

    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { kind, name } = self;
        if kind == FLOW {
            let answer = context.send(GetFlowRequest { flow: name }).await?;
            let flow = answer.flow.unwrap_or_default();
            if context.output.is_json() {
                return context.output.document(&views::flow(&flow));
            }
            return context.output.line(describe_flow(&flow)?);
        }
        let name = context.resource_name(&kind, name);
        let answer = context.send(GetResourceRequest { kind, name }).await?;
        let resource = answer.resource.unwrap_or_default();
        if context.output.is_json() {
            return context.output.document(&to_json(&resource));
        }
        context.output.line(describe(resource)?)
    }
}

fn describe(mut resource: Resource) -> Result<String, Failure> {
    let limit = match &mut resource.spec {
        Some(Spec::User(user)) => std::mem::take(&mut user.password_permissions),
        _ => Vec::new(),
    };
    if let Some(spec) = &mut resource.spec {
        hide_server_fields(spec);
    }
    // It changes all the time, so it does not belong into a document for `apply`.
    let status = match &mut resource.spec {
        Some(Spec::Connection(connection)) => connection.status.take(),
        _ => None,
    };
    let secrets = match resource.sealed.as_slice() {
        [] => String::new(),
        sealed => format!("; stored secrets stay: {}", sealed.join(", ")),
    };
    let history = match resource.revision {
        0 => "built in".to_owned(),
        revision => {
            let changed = short_time(resource.updated_at.as_ref());
            format!(
                "revision {revision}, changed {changed} by {}{secrets}",
                resource.updated_by
            )
        }
    };
    let document = to_json(&Resource {
        name: resource.name,
        labels: resource.labels,
        spec: resource.spec,
        ..Resource::default()
    });
    let mut comments = vec![history];
    comments.extend(status.as_ref().map(describe_status));
    if !limit.is_empty() {
        comments.push(format!(
            "logins with the password have at most the permissions {}; for more, send a new invitation",
            limit.join(", ")
        ));
    }
    Ok(yaml(&comments, &document))
}

fn describe_status(status: &ConnectionStatus) -> String {
    let until = match short_time(status.expires_at.as_ref()).as_str() {
        "" => String::new(),
        until => format!(", tokens valid until {until}"),
    };
    let problem = match status.problem.as_str() {
        "" => String::new(),
        problem => format!(": {problem}"),
    };
    format!("{}{until}{problem}", status.state)
}

fn describe_flow(flow: &Flow) -> Result<String, Failure> {
    let changed = short_time(flow.updated_at.as_ref());
    let history = format!("revision {}, changed {changed}", flow.draft_revision);
    let document = serde_json::from_str(&flow.document)
        .map_err(|error| Failure::failed("DOCUMENT", error.to_string()))?;
    Ok(yaml(&[history], &document))
}

fn yaml(comments: &[String], document: &Value) -> String {
    let comments = comments.iter();
    let comments = comments.map(|text| format!("# {}\n", printable(text)));
    comments.collect::<String>() + to_yaml(document).trim_end()
}

#[cfg(test)]
mod tests {
    use tidemill_sdk::api::Environment;

    use super::*;

    #[test]
    fn description_of_a_flow_is_its_draft() {
        let flow = Flow {
            draft_revision: 2,
            document: r#"{"graph":{"nodes":[{"id":"a"}]},"name":"orders"}"#.to_owned(),
            ..Flow::default()
        };
        assert_eq!(
            describe_flow(&flow).unwrap(),
            "# revision 2, changed \ngraph:\n  nodes:\n  - id: a\nname: orders"
        );
    }

    #[test]
    fn comment_stays_one_valid_line_of_yaml() {
        for letter in ['\r', '\u{85}', '\u{2028}', '\u{2029}', '\u{ffff}'] {
            let text = yaml(
                &[format!("a{letter}b")],
                &serde_json::json!({ "name": "c" }),
            );
            assert_eq!(text, "# a\u{fffd}b\nname: c");
        }
    }

    #[test]
    fn description_is_a_document_for_apply() {
        let resource = Resource {
            name: "staging".to_owned(),
            revision: 3,
            updated_by: "user:ada\n".to_owned(),
            spec: Some(Spec::Environment(Environment {
                description: "Tests: all".to_owned(),
            })),
            ..Resource::default()
        };
        assert_eq!(
            describe(resource).unwrap(),
            "# revision 3, changed  by user:ada\u{fffd}\nname: staging\nenvironment:\n  description: 'Tests: all'"
        );
    }
}
