//! The Rust worker for `sdk/scenarios`, which tries the SDKs of all languages in the same way.

use std::{
    fs::{self, OpenOptions},
    io::Write as _,
    time::Duration,
};

use serde::Deserialize;
use serde_json::{Value, json};
use tidemill_sdk::{Outcome, TaskContext, TaskError, Worker};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Data {
    items: Vec<Value>,
    failures: u32,
    attempts: u32,
    file: String,
    steps: u32,
    pause_ms: u64,
    ms: u64,
}

impl Data {
    /// Appends a line to the file with one write.
    fn note(&self, line: &str) -> Result<(), TaskError> {
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.file)?;
        Ok(file.write_all(format!("{line}\n").as_bytes())?)
    }
}

async fn scenario(task: TaskContext) -> Result<Outcome, TaskError> {
    if task.function() == "echo" {
        return Ok(Outcome::json(task.data()?));
    }
    let data = &task.data::<Option<Data>>()?.unwrap_or_default();
    let attempt = task.attempt();
    let result = match task.function() {
        "split" => {
            return Ok(data
                .items
                .iter()
                .cloned()
                .fold(Outcome::none(), Outcome::and_json));
        }
        "flaky" if attempt <= data.failures => {
            return Err(TaskError::retryable("FLAKY", "not yet"));
        }
        "flaky" => json!({ "attempt": attempt }),
        "count" => {
            let count = task.node_state::<Option<u64>>()?.unwrap_or(0) + 1;
            return Ok(Outcome::json(json!({ "count": count })).set_state(&json!(count)));
        }
        "later" if task.rebounds() == 0 => return Ok(Outcome::rebound(Duration::from_millis(100))),
        "later" => json!({ "rebounds": task.rebounds() }),
        "hold" => {
            data.note(&format!("begun {attempt}"))?;
            while !fs::exists(format!("{}.go", data.file))? {
                if task.is_lease_lost() {
                    data.note(&format!("lost {attempt}"))?;
                    break;
                }
                sleep(Duration::from_millis(20)).await;
            }
            json!({ "attempt": attempt })
        }
        "steps" => {
            let mut sum = 0;
            for number in 1..=data.steps {
                let effect = |key| async move {
                    data.note(&format!("{number} {key}"))?;
                    sleep(Duration::from_millis(data.pause_ms)).await;
                    Ok(number)
                };
                sum += task.step("effect", effect).await?;
                data.note(&format!("done {number}"))?;
            }
            json!({ "sum": sum })
        }
        "sleep" => {
            task.step("before", |_| async { data.note("before") })
                .await?;
            task.sleep("pause", Duration::from_millis(data.ms)).await?;
            task.step("after", |_| async { data.note("after") }).await?;
            json!({ "attempt": attempt })
        }
        "retry" => {
            let work = |_| async {
                data.note("try")?;
                match fs::read_to_string(&data.file)?.lines().count() {
                    tries if tries > data.failures as usize => Ok(tries),
                    _ => Err(TaskError::retryable("FLAKY", "not yet")),
                }
            };
            let retry = task.retry(data.attempts).delay(Duration::from_millis(10));
            json!({ "tries": retry.step("try", work).await? })
        }
        "retries" => {
            let fail = |_| async {
                data.note("try")?;
                Err::<(), _>(TaskError::retryable("FLAKY", "never"))
            };
            let retry = task.retry(data.attempts).delay(Duration::from_millis(10));
            let step = |name| retry.step(name, fail);
            let _ = tokio::join!(step("a"), step("b"), step("c"));
            json!({})
        }
        _ => return Err(TaskError::fatal("NO_TOTAL", "the order has no total")),
    };
    Ok(Outcome::json(result))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let number =
        |name, default| std::env::var(name).map_or(Ok(default), |text| text.parse::<u32>());
    let mut stop = signal(SignalKind::terminate())?;
    Worker::builder(std::env::var("TIDEMILL_ENDPOINTS")?.split(','))
        .component("scenario", scenario)
        .lease(Duration::from_millis(
            number("SCENARIO_LEASE_MS", 30_000)?.into(),
        ))
        .concurrency(number("SCENARIO_CONCURRENCY", 16)?)
        .run_until(async {
            stop.recv().await;
        })
        .await?;
    Ok(())
}
