//! `tidemill whoami`

use std::collections::BTreeMap;

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::WhoAmIRequest;

use crate::{
    commands::flow::owners::BEFORE_ID,
    context::Context,
    failure::Failure,
    table::details,
    views::{short_time, time},
};

/// Show your account, your permissions, and when your token expires.
#[derive(Args, Debug)]
pub struct Whoami {}

impl Whoami {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let caller = context.send(WhoAmIRequest {}).await?;
        let expires_at = caller.expires_at.as_ref();
        let output = &context.output;
        let login = context.logins().find().map(|_| "tidemill login".to_owned());
        let token_from = context.given_token().or(login);
        let environments = caller.environments.iter();
        let environments: BTreeMap<_, _> = environments
            .map(|one| (&one.environment, &one.permissions))
            .collect();
        let as_owner = (!caller.subject.is_empty())
            .then(|| format!("{}{BEFORE_ID}{}", caller.principal, caller.subject));
        if output.is_json() {
            return output.document(&json!({
                "principal": caller.principal,
                "as_owner": as_owner,
                "tenant": caller.tenant,
                "permissions": caller.permissions,
                "environments": environments,
                "withheld": caller.withheld,
                "expires_at": expires_at.map(|at| time(Some(at))),
                "token_from": token_from,
            }));
        }
        let withheld = match caller.withheld.join(", ") {
            none if none.is_empty() => none,
            names => format!(
                "{names} (your account has them: ask somebody who has them for a new invitation or token)"
            ),
        };
        let mut lines = vec![
            ("account", caller.principal.into()),
            ("tenant", caller.tenant.into()),
            ("token from", token_from.unwrap_or_default().into()),
            ("token expires (UTC)", short_time(expires_at).into()),
            ("permissions", caller.permissions.join(", ").into()),
        ];
        if let Some(as_owner) = as_owner {
            lines.insert(1, ("as an owner", as_owner.into()));
        }
        for (name, permissions) in environments {
            lines.push((
                "only in",
                format!("{name}: {}", permissions.join(", ")).into(),
            ));
        }
        if !withheld.is_empty() {
            lines.push(("not with this login", withheld.into()));
        }
        output.line(details(&lines, output.color))
    }
}
