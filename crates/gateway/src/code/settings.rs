//! `GetCodeSettings` and `ChangeCodeSettings`: the settings of a flow's Python code, as the next run gets them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::{Map, Value};
use tidemill_access::enforce_everywhere;
use tidemill_api::{
    Kind as _, Method as _,
    v1::{
        ChangeCodeSettingsRequest, ChangeCodeSettingsResponse, CodeSetting, CodeSettings,
        EffectiveSetting, GetCodeSettingsRequest, GetCodeSettingsResponse, GetFlowRequest,
        GetNodeStateRequest, GetResourceRequest,
    },
};
use tidemill_core::{Catalog, command::CatalogCommand};
use tidemill_flow::python::{Written, code_node};
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    route::Origin,
};
use tonic::Status;

use super::{if_found, seal_settings};
use crate::{
    Call, Caller, Found, GatewayState, Handle, Leader, answer, resource::require_settings,
};

impl Handle for GetCodeSettingsRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<GetCodeSettingsResponse, Status> {
        let flow = answer(caller, GetFlowRequest { flow: self.flow })
            .await?
            .flow;
        let flow = flow.unwrap_or_default();
        let draft = crate::documents::parse(&flow.document)?;
        let node = code_node(&draft, &self.node).map_err(|reason| invalid("node", reason))?;
        let request = GetResourceRequest {
            kind: CodeSettings::INFO.name.to_owned(),
            name: flow.name,
        };
        let stored = if_found(answer(caller, request).await)?.resource;
        let spec = stored.and_then(|stored| stored.spec);
        let code = spec.as_ref().and_then(CodeSettings::of).cloned();
        let mut written = Written::default();
        if !flow.id.is_empty()
            && caller
                .scope
                .has_in(GetNodeStateRequest::PERMISSION, &flow.environment)
        {
            let request = GetNodeStateRequest {
                flow: flow.id,
                node: draft.graph.nodes[node].id.clone(),
            };
            written = Written::read(&answer(caller, request).await?.state);
        }
        Ok(GetCodeSettingsResponse {
            settings: effective(&code.unwrap_or_default().settings, &written),
        })
    }
}

/// Returns the settings as the next run gets them.
fn effective(
    configured: &BTreeMap<String, CodeSetting>,
    written: &Written,
) -> Vec<EffectiveSetting> {
    let changes = configured.iter();
    let changes = changes.map(|(name, setting)| (name.clone(), setting.change));
    let changes: BTreeMap<String, u64> = changes.collect();
    let by_run = written.effective(Map::new(), &changes);
    let names: BTreeSet<&String> = configured.keys().chain(by_run.keys()).collect();
    let setting = |name: &String| {
        let set_by_run = written.is_set_by_run(name, &changes);
        let value = match configured.get(name) {
            Some(configured) if !set_by_run => configured.value.clone(),
            _ => by_run.get(name).map_or_else(String::new, Value::to_string),
        };
        EffectiveSetting {
            name: name.clone(),
            is_secret: !set_by_run && value.is_empty(),
            value,
            set_by_run,
        }
    };
    names.into_iter().map(setting).collect()
}

impl Call for ChangeCodeSettingsRequest {
    type Decider = Catalog;
    type Checked = ();

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        Checks::flow("flow", &self.flow)?;
        Checks::short_list("remove", &self.remove)?;
        let node = &caller.gateway.node;
        require_settings(node)?;
        // The secrets never leave the node that the client has called.
        if caller.origin == Origin::Client {
            seal_settings(caller, &self.flow, &mut self.set).await?;
        }
        Ok((&node.catalog, ()))
    }

    async fn serve(
        &self,
        _: &(),
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<ChangeCodeSettingsResponse> {
        let command = CatalogCommand::ChangeCodeSettings {
            scope: leader.scope.clone(),
            request: self.clone(),
        };
        leader.ask(command).await?;
        enforce_everywhere(&leader.gateway.node).await;
        Ok(ChangeCodeSettingsResponse {})
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_tell_who_has_set_them_and_show_no_secret() {
        let setting = |(name, value, change): (&str, &str, u64)| {
            let setting = CodeSetting {
                value: value.to_owned(),
                change,
                ..CodeSetting::default()
            };
            (name.to_owned(), setting)
        };
        let configured = [
            ("cursor", "0", 1),
            ("old", "true", 2),
            ("region", "\"eu\"", 3),
            ("token", "", 4),
        ];
        let state = json!({ "settings": {
            "cursor": { "change": 1, "value": 5 },
            "new": { "change": 0, "value": null },
            "old": { "change": 2, "removed": true },
            "region": { "change": 2, "value": "us" },
        }});
        let written = Written::read(state.to_string().as_bytes());
        let found = effective(&configured.map(setting).into(), &written);
        let found: Vec<_> = found
            .iter()
            .map(|one| (&*one.name, &*one.value, one.is_secret, one.set_by_run))
            .collect();
        let expected = [
            ("cursor", "5", false, true),
            ("new", "null", false, true),
            ("old", "", false, true),
            ("region", "\"eu\"", false, false),
            ("token", "", true, false),
        ];
        assert_eq!(found, expected);
    }
}
