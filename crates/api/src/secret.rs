//! Debug output of the messages that contain secrets. The generated one would print them into logs and errors.

use std::fmt;

use crate::v1::{
    CreateAdminResponse, CreateTokenResponse, PollLoginRequest, SetPasswordRequest,
    StartLoginResponse, Task, TaskCredentials, TaskSettings, Token, User, token::Owner,
};

/// Prints only the names of these messages.
macro_rules! only_name {
    ($($name:ident),*) => {
        $(impl fmt::Debug for crate::v1::$name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        })*
    };
}

only_name!(
    AgentAnswer,
    AgentCredentials,
    AgentHeader,
    AgentRequest,
    InviteMachineResponse,
    JoinAgentRequest,
    MachineInvitation,
    MachineToken
);

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            display_name,
            grants,
            disabled,
            password_hash: _,
            identity,
            password_permissions,
            password_limit_known,
        } = self;
        f.debug_struct("User")
            .field("display_name", display_name)
            .field("grants", grants)
            .field("disabled", disabled)
            .field("identity", identity)
            .field("password_permissions", password_permissions)
            .field("password_limit_known", password_limit_known)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for SetPasswordRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            user,
            password: _,
            request_id,
            hash: _,
            expected_revision,
            login,
        } = self;
        f.debug_struct("SetPasswordRequest")
            .field("user", user)
            .field("request_id", request_id)
            .field("expected_revision", expected_revision)
            .field("login", login)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            description,
            permissions,
            expires_at,
            hash: _,
            last_four,
            temporary,
            idle_ms,
            last_used_at,
            invitation,
            owner,
        } = self;
        f.debug_struct("Token")
            .field("owner", owner)
            .field("description", description)
            .field("permissions", permissions)
            .field("expires_at", expires_at)
            .field("last_four", last_four)
            .field("temporary", temporary)
            .field("idle_ms", idle_ms)
            .field("last_used_at", last_used_at)
            .field("invitation", invitation)
            .finish_non_exhaustive()
    }
}

// `prost_build` leaves out the debug output of everything in `Token`.
impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = match self {
            Self::User(name) => ("User", name),
            Self::ServiceAccount(name) => ("ServiceAccount", name),
        };
        f.debug_tuple(kind).field(name).finish()
    }
}

impl fmt::Debug for CreateTokenResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            resource,
            text: _,
            url: _,
        } = self;
        f.debug_struct("CreateTokenResponse")
            .field("resource", resource)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for CreateAdminResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { text: _ } = self;
        f.debug_struct("CreateAdminResponse")
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for StartLoginResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            token: _,
            code,
            url,
            expires_at,
            poll_ms,
        } = self;
        f.debug_struct("StartLoginResponse")
            .field("code", code)
            .field("url", url)
            .field("expires_at", expires_at)
            .field("poll_ms", poll_ms)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            id,
            component,
            function,
            flow_id,
            flow_version,
            node,
            input,
            input_nodes,
            fields,
            node_settings,
            node_state,
            attempt,
            idempotency_key,
            lease_deadline,
            lease_ms,
            trace,
            targets,
            rebounds,
            may_have_run,
            credentials,
            settings,
            account,
            environment,
            callback_url: _,
            checkpoints,
        } = self;
        f.debug_struct("Task")
            .field("id", id)
            .field("component", component)
            .field("function", function)
            .field("flow_id", flow_id)
            .field("flow_version", flow_version)
            .field("node", node)
            .field("input", input)
            .field("input_nodes", input_nodes)
            .field("fields", fields)
            .field("node_settings", node_settings)
            .field("node_state", node_state)
            .field("attempt", attempt)
            .field("idempotency_key", idempotency_key)
            .field("lease_deadline", lease_deadline)
            .field("lease_ms", lease_ms)
            .field("trace", trace)
            .field("targets", targets)
            .field("rebounds", rebounds)
            .field("may_have_run", may_have_run)
            .field("credentials", credentials)
            .field("settings", settings)
            .field("account", account)
            .field("environment", environment)
            .field("checkpoints", checkpoints)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for TaskCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            connection,
            base_url,
            headers: _,
            query: _,
            username: _,
            password: _,
            secrets: _,
        } = self;
        f.debug_struct("TaskCredentials")
            .field("connection", connection)
            .field("base_url", base_url)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for TaskSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            values: _,
            secrets,
            changes,
        } = self;
        f.debug_struct("TaskSettings")
            .field("secrets", secrets)
            .field("changes", changes)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for PollLoginRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { token: _ } = self;
        f.debug_struct("PollLoginRequest").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{CodeSetting, Resource, resource::Spec};

    #[test]
    fn debug_output_does_not_contain_secrets() {
        let token = Token {
            hash: vec![0xfe; 32].into(),
            last_four: "1234".into(),
            ..Token::default()
        };
        let resource = Resource {
            spec: Some(Spec::Token(token)),
            ..Resource::default()
        };
        let answer = CreateTokenResponse {
            resource: Some(resource),
            text: "tdms_secret".into(),
            url: "https://a/tdms_secret".into(),
        };
        let login = StartLoginResponse {
            token: answer.text.clone(),
            ..StartLoginResponse::default()
        };
        let poll = PollLoginRequest {
            token: answer.text.clone(),
        };
        let admin = CreateAdminResponse {
            text: answer.text.clone(),
        };
        let user = User {
            password_hash: vec![0xfe; 32].into(),
            ..User::default()
        };
        let password = SetPasswordRequest {
            password: "correct horse".into(),
            hash: user.password_hash.clone(),
            ..SetPasswordRequest::default()
        };
        let credentials = TaskCredentials {
            headers: [("authorization".into(), "Bearer tdms_secret".into())].into(),
            password: password.password.clone(),
            ..TaskCredentials::default()
        };
        let settings = TaskSettings {
            values: br#"{"crm": "tdms_secret"}"#.to_vec().into(),
            ..TaskSettings::default()
        };
        let setting = CodeSetting {
            secret: Some("tdms_secret".into()),
            ..CodeSetting::default()
        };
        let task = Task {
            callback_url: "https://a/answer/tdms_secret".into(),
            ..Task::default()
        };
        let shown = format!(
            "{answer:?} {admin:?} {user:?} {password:?} {login:?} {poll:?} {credentials:?} {settings:?} {setting:?} {task:?}"
        );
        assert!(shown.contains("1234"), "{shown}");
        for secret in ["\\xfe", "254", "tdms", "horse"] {
            assert!(!shown.contains(secret), "{shown}");
        }
    }
}
