//! Turns a task into the request for the runner, and finds its secrets.

use serde_json::{Map, Value, json};
use tidemill_sdk::{TaskContext, TaskError, api::TaskCredentials};
use tidemill_types::limits::{MESSAGE_BYTES_MAX, STEP_FAN_OUT_MAX};

/// A field or a header counts as secret if its name, in lower case, contains one of these.
const SECRET_WORDS: [&str; 6] = [
    "authorization",
    "credential",
    "token",
    "secret",
    "pass",
    "key",
];

pub(crate) fn request(task: &TaskContext, settings: Map<String, Value>) -> Vec<u8> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let input = task.messages().iter().map(|message| {
        json!({ "data": text(&message.data), "metadata": text(&message.metadata), "headers": message.headers })
    });
    let request = json!({
        "function": task.function(),
        "input": input.collect::<Value>(),
        "inputNodes": task.input_nodes(),
        "fields": task.fields(),
        "secret": task.credentials().map(secret),
        "settings": settings,
        "state": text(&task.task().node_state),
        "targets": task.targets(),
        "ids": {
            "flowId": task.task().flow_id,
            "stepId": task.node(),
            "flowExecId": task.id().split('/').next(),
            "messageId": task.idempotency_key(),
        },
        "messagesMax": STEP_FAN_OUT_MAX,
        "bytesMax": MESSAGE_BYTES_MAX,
    });
    request.to_string().into_bytes()
}

/// Fails if the step would get the secret of a connection with a `baseUrl`. Such a secret goes only to that address, but a
/// component sends it wherever it likes, often to an address from the flow's `fields`.
pub(crate) fn check_connection(task: &TaskContext) -> Result<(), TaskError> {
    match task.credentials() {
        Some(credentials) if !credentials.base_url.is_empty() && !secret(credentials).is_null() => {
            let message = format!(
                "the connection {:?} has a baseUrl, but a component could send its secret to any address: \
                 give the node a connection without a baseUrl",
                credentials.connection
            );
            Err(TaskError::fatal("CONNECTION_HAS_BASE_URL", message))
        }
        _ => Ok(()),
    }
}

/// Returns a connection with the names that the hub's secrets have.
fn secret(credentials: &TaskCredentials) -> Value {
    let TaskCredentials {
        username, password, ..
    } = credentials;
    if !username.is_empty() || !password.is_empty() {
        return json!({ "username": username, "passphrase": password, "password": password });
    }
    // Only `auth` gives the key. The connection's other headers, such as `accept`, must not replace a field named `key`.
    let mut headers = credentials.headers.iter();
    let header = headers
        .find(|&(name, value)| name == "authorization" || credentials.secrets.contains(value));
    let Some((name, value)) = credentials.query.iter().next().or(header) else {
        return Value::Null;
    };
    match value.strip_prefix("Bearer ") {
        Some(token) => json!({ "accessToken": token, "key": token }),
        None => json!({ "key": value, "headerName": name }),
    }
}

/// Returns the texts that the log must hide, sorted: first those of the connection, and then those of the flow.
pub(crate) fn secrets(task: &TaskContext, settings: &Map<String, Value>) -> [Vec<String>; 2] {
    let (mut of_connection, mut of_flow) = (Vec::new(), Vec::new());
    if let Some(credentials) = task.credentials() {
        collect(&secret(credentials), false, true, &mut of_connection);
        let headers = credentials
            .headers
            .iter()
            .filter(|(name, _)| is_secret(name));
        of_connection.extend(headers.map(|(_, value)| value.clone()));
        of_connection.extend_from_slice(&credentials.secrets);
    }
    for value in [task.fields(), &Value::from(settings.clone())] {
        collect(value, false, true, &mut of_flow);
    }
    [of_connection, of_flow].map(|mut found| {
        found.sort();
        found.dedup();
        found
    })
}

/// Adds everything below a secret name, however deep it is. With `parses`, this also looks into texts that are JSON, such as
/// the key file of a service account. The parser limits the depth, but not that of JSON in JSON, so this parses only once.
fn collect(value: &Value, is_below_secret: bool, parses: bool, found: &mut Vec<String>) {
    match value {
        Value::String(text) => {
            if is_below_secret {
                found.push(text.clone());
                let schemes = ["Bearer ", "Basic "].iter();
                let tokens = schemes.filter_map(|scheme| text.strip_prefix(scheme));
                found.extend(tokens.map(str::to_owned));
            }
            found.extend(password_in(text).map(str::to_owned));
            if parses && let Ok(inner) = serde_json::from_str(text) {
                collect(&inner, is_below_secret, false, found);
            }
        }
        Value::Number(number) if is_below_secret => found.push(number.to_string()),
        Value::Array(items) => {
            for item in items {
                collect(item, is_below_secret, parses, found);
            }
        }
        Value::Object(fields) => {
            // Lists of headers have the form `{key: "Authorization", value: "…"}`.
            let mut labels = ["name", "key"]
                .iter()
                .filter_map(|label| fields.get(*label)?.as_str());
            let has_secret_label = labels.any(is_secret);
            for (name, field) in fields {
                let is_hidden =
                    is_below_secret || is_secret(name) || (has_secret_label && name == "value");
                collect(field, is_hidden, parses, found);
            }
        }
        _ => {}
    }
}

/// Returns the password of an address such as `mongodb://user:password@host`. The name of its field rarely looks secret.
fn password_in(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("://")?;
    let (login, _) = rest.split(['/', ' ', '"']).next()?.rsplit_once('@')?;
    login.split_once(':').map(|(_, password)| password)
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| name.contains(word))
}
