//! Loads a small file in each language, so that the operator learns what is missing before the first flow needs it.

use tidemill_python::{Code, Environments, Failure, Host, Language};
use tidemill_types::limits::PYTHON_MEMORY_MIB_DEFAULT;

const TRIALS: [(&str, &str); 2] = [
    ("trial.py", "def workflow(settings):\n    return None\n"),
    ("trial.js", "export default () => null\n"),
];

/// Returns what can run on this machine, for people. One language is enough.
pub async fn try_languages(host: &Host, environments: &Environments) -> Result<String, Failure> {
    let python = load(host, environments, TRIALS[0]);
    let node = load(host, environments, TRIALS[1]);
    let (runtimes, sandbox) = match tokio::join!(python, node) {
        (Ok((python, sandbox)), Ok((node, _))) => (format!("{python}, {node}"), sandbox),
        (Ok(python), Err(failure)) => {
            tracing::info!(reason = failure.message, "JavaScript cannot run here");
            python
        }
        (Err(failure), Ok(node)) => {
            tracing::warn!(reason = failure.message, "Python code cannot run here");
            node
        }
        (Err(mut failure), Err(of_node)) => {
            failure.message += &format!(". JavaScript cannot run either: {}", of_node.message);
            return Err(failure);
        }
    };
    tracing::info!(runtimes, sandbox, "code can run");
    if sandbox.starts_with("none") {
        tracing::warn!(
            sandbox,
            "nothing confines code here: it can read all files that this worker can read"
        );
    }
    Ok(format!("{runtimes}; sandbox: {sandbox}"))
}

/// Returns the runtime that has loaded a file, and the description of its sandbox.
async fn load(
    host: &Host,
    environments: &Environments,
    (file, source): (&str, &str),
) -> Result<(String, String), Failure> {
    let language = Language::of(file);
    let environment = environments.get(language, "", "", "").await?;
    let code = Code {
        id: "trial".to_owned(),
        group: String::new(),
        is_production: true,
        file: file.to_owned(),
        source: source.into(),
    };
    let loaded = host
        .load(&environment, &code, PYTHON_MEMORY_MIB_DEFAULT)
        .await?;
    let runtime = format!("{} {}", language.runtime(), loaded.version);
    Ok((runtime, loaded.sandbox))
}
