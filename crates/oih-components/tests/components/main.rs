//! Runs small components in the real Node and the real sandbox. Each trap was seen in a component of the hub.

mod contract;
mod packages;
mod processes;
mod traps;

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;
use tidemill_oih_components::{Host, Options, find, try_function};
use tidemill_python::Sandbox;
use tidemill_sdk::{
    MessageJson as _,
    api::{Completion, Task, completion::Outcome},
    worker::run_handler,
};

/// Much longer than any test needs.
const PATIENCE: Duration = Duration::from_secs(120);

/// A folder with components, and one for the host.
struct Site(TempDir);

impl Site {
    /// Creates the component `a`. Each function has a name and the body of an `async function (msg, cfg, snapshot)`.
    fn new(functions: &[(&str, &str)]) -> Self {
        let site = Self(tempfile::tempdir().expect("a folder"));
        site.add("a", functions);
        site
    }

    fn add(&self, component: &str, functions: &[(&str, &str)]) {
        let mut actions = json!({});
        for (name, body) in functions {
            actions[name] = json!({ "main": format!("./lib/{name}.js") });
            let source = format!(
                "exports.process = async function (msg, cfg, snapshot, headers, token) {{ {body} }};"
            );
            self.write(&format!("all/{component}/lib/{name}.js"), &source);
        }
        self.write(
            &format!("all/{component}/component.json"),
            &json!({ "actions": actions }).to_string(),
        );
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
        fs::write(path, text).expect("a file");
    }

    fn options(&self) -> Options {
        Options {
            folder: self.path("host"),
            node: "node".into(),
            sandbox: Sandbox {
                launcher: Some(env!("CARGO_BIN_EXE_components-launcher").into()),
                is_optional: false,
            },
            processes: 4,
            memory_mib: 256,
            time_limit: PATIENCE,
            idle: PATIENCE,
            keep_free: 0,
        }
    }

    async fn host_with(&self, options: Options) -> Arc<Host> {
        let components = find(&[self.path("all")]).expect("components");
        Host::new(components, options)
            .await
            .expect("Node is installed")
    }

    async fn host(&self) -> Arc<Host> {
        self.host_with(self.options()).await
    }
}

/// Runs a function of the component `a`, as `--try` does.
async fn run(host: &Arc<Host>, function: &str, input: Value) -> Value {
    let input = input.to_string();
    try_function(host, "a", function, input.as_bytes())
        .await
        .expect("valid input")
}

/// Runs one function once.
async fn once(body: &str, input: Value) -> Value {
    let site = Site::new(&[("f", body)]);
    run(&site.host().await, "f", input).await
}

/// Returns the data of all messages of a step that has succeeded.
#[track_caller]
fn data(result: &Value) -> Value {
    assert!(result["error"].is_null(), "{result:#}");
    let messages = result["messages"].as_array().expect("a list");
    messages
        .iter()
        .map(|message| message["data"].clone())
        .collect()
}

fn log(result: &Value) -> &str {
    result["log"].as_str().expect("a text")
}

fn task(component: &str, function: &str, flow: &str) -> Task {
    Task {
        component: component.to_owned(),
        function: function.to_owned(),
        flow_id: flow.to_owned(),
        ..Task::default()
    }
}

async fn complete(host: Arc<Host>, task: Task) -> Completion {
    run_handler(task, |task| host.run(task)).await
}

/// Returns the data of the first message.
#[track_caller]
fn first(completion: &Completion) -> Value {
    let Some(Outcome::Success(success)) = &completion.outcome else {
        panic!("{completion:?}");
    };
    let message = success.messages[0].message.as_ref().expect("a message");
    message.json().expect("JSON")
}

async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, wait).await.expect(what);
}
