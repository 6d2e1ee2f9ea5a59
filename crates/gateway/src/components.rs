//! `ListComponents`: lists the functions that steps can run, and the workers that serve them.
//!
//! Each gateway reports its workers to the leaders of all partitions, so every leader knows all workers. But each
//! leader knows only the tasks and the pending steps of its own partition.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemill_core::{
    Partition,
    command::{Components, PartitionCommand, PartitionReply},
};
use tidemill_flow::Builtin;
use tidemill_leader::checks::CheckResult;
use tidemill_proto::v1::{
    ComponentFunction, ConnectedWorker, ListComponentsRequest, ListComponentsResponse,
    ServedFunction,
};
use tidemill_types::{
    environment,
    limits::{FUNCTIONS_LISTED_MAX, WORKERS_LISTED_MAX},
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{
    Caller, GatewayState, Handle, Leader,
    call::stale,
    gather::{OfPartition, ask_all, ask_leader},
    parts,
};

/// How long to wait for missing workers. After a change of leader, the gateways must first report theirs.
const SERVED_WAIT: Duration = Duration::from_secs(3);
const SERVED_PAUSE: Duration = Duration::from_millis(200);

impl Handle for ListComponentsRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(self, caller: &Caller) -> Result<ListComponentsResponse, Status> {
        if let Some(partition) = self.partition {
            return ask_leader(caller, partition, &self).await;
        }
        let catalog = stale(&caller.gateway.node.catalog, &caller.scope);
        catalog.environment("environment", &self.environment)?;
        let of = |request: &Self, partition| Self {
            partition: Some(partition),
            ..request.clone()
        };
        Ok(merge(ask_all(caller, of, &self).await))
    }
}

impl OfPartition for ListComponentsRequest {
    async fn serve(&self, leader: Leader<'_, Partition>) -> CheckResult<ListComponentsResponse> {
        let scope = leader.scope.clone();
        let environment = environment::stored(&self.environment).into();
        let command = PartitionCommand::ListComponents { scope, environment };
        let PartitionReply::Components(Components { functions, workers }) =
            leader.ask(command).await?
        else {
            unreachable!("unexpected reply to a list of components");
        };
        let functions = functions
            .into_iter()
            .map(|((component, function), served)| ServedFunction {
                component: component.to_string(),
                function: function.to_string(),
                built_in: false,
                workers: u32::try_from(served.workers).unwrap_or(u32::MAX),
                pending: served.pending as u64,
            });
        let workers = workers.into_iter().map(|worker| {
            let serves = worker.serves.into_iter();
            ConnectedWorker {
                name: worker.name.to_string(),
                serves: serves
                    .map(|(component, function)| ComponentFunction {
                        component: component.to_string(),
                        function: function.to_string(),
                    })
                    .collect(),
                tasks: worker.tasks as u64,
                instance: worker.instance,
            }
        });
        Ok(ListComponentsResponse {
            functions: functions.collect(),
            workers: workers.collect(),
            missing_partitions: Vec::new(),
        })
    }
}

/// Returns the functions of an environment as soon as `is_enough` accepts them, or after [`SERVED_WAIT`].
pub async fn served_soon(
    caller: &Caller,
    environment: &str,
    is_enough: impl Fn(&[ServedFunction]) -> bool,
) -> Result<Vec<ServedFunction>, Status> {
    let deadline = Instant::now() + SERVED_WAIT;
    loop {
        let functions = parts::served(caller, environment).await?.functions;
        if is_enough(&functions) || Instant::now() >= deadline {
            return Ok(functions);
        }
        sleep(SERVED_PAUSE).await;
    }
}

/// Merges the answers of all partitions, beginning with partition 1. A partition that has not answered does not hide
/// what the others know.
fn merge(answers: Vec<Result<ListComponentsResponse, Status>>) -> ListComponentsResponse {
    let mut functions: BTreeMap<(String, String), ServedFunction> = BTreeMap::new();
    let mut workers: BTreeMap<u64, ConnectedWorker> = BTreeMap::new();
    let mut missing_partitions = Vec::new();
    for (partition, answer) in (1..).zip(answers) {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!(partition, %error, "the partition cannot list its components");
                missing_partitions.push(partition);
                continue;
            }
        };
        for function in answer.functions {
            let name = (function.component.clone(), function.function.clone());
            let known = functions.entry(name).or_insert_with(|| ServedFunction {
                workers: 0,
                pending: 0,
                ..function.clone()
            });
            known.workers = known.workers.max(function.workers);
            known.pending += function.pending;
        }
        for worker in answer.workers {
            let known = workers
                .entry(worker.instance)
                .or_insert_with(|| ConnectedWorker {
                    tasks: 0,
                    ..worker.clone()
                });
            known.tasks += worker.tasks;
        }
    }
    // Workers that serve a whole component serve each of its functions too.
    let whole: BTreeMap<String, u32> = functions
        .values()
        .filter(|served| served.function.is_empty())
        .map(|served| (served.component.clone(), served.workers))
        .collect();
    for served in functions.values_mut() {
        if !served.function.is_empty() {
            served.workers += whole.get(&served.component).copied().unwrap_or_default();
        }
    }
    // Every node serves the built-in functions, so they are there even if no step waits for them.
    let mut listed = Vec::new();
    let can_run = |one: &&Builtin| tidemill_steps::HAS_CONNECTORS || !one.is_connector();
    let built_in = Builtin::ALL.iter().filter(can_run);
    for (builtin, function) in
        built_in.flat_map(|one| one.functions().map(move |function| (one, function)))
    {
        let name = (builtin.component().to_owned(), function.to_owned());
        let waiting = functions.remove(&name);
        listed.push(ServedFunction {
            component: name.0,
            function: name.1,
            built_in: true,
            workers: 0,
            pending: waiting.map_or(0, |waiting| waiting.pending),
        });
    }
    listed.sort_by(|a, b| a.component.cmp(&b.component));
    listed.extend(functions.into_values().take(FUNCTIONS_LISTED_MAX));
    let mut workers: Vec<ConnectedWorker> = workers.into_values().collect();
    workers.sort_by(|a, b| (&a.name, a.instance).cmp(&(&b.name, b.instance)));
    workers.truncate(WORKERS_LISTED_MAX);
    ListComponentsResponse {
        functions: listed,
        workers,
        missing_partitions,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn function(component: &str, function: &str, workers: u32, pending: u64) -> ServedFunction {
        ServedFunction {
            component: component.to_owned(),
            function: function.to_owned(),
            workers,
            pending,
            built_in: false,
        }
    }

    #[test]
    fn partitions_add_their_steps_and_tasks_but_share_their_workers() {
        let worker = |instance, tasks| ConnectedWorker {
            name: format!("w{instance}"),
            instance,
            tasks,
            ..ConnectedWorker::default()
        };
        let first = ListComponentsResponse {
            functions: vec![
                function("crm", "", 2, 0),
                function("crm", "get", 1, 5),
                function("http", "request", 0, 3),
            ],
            workers: vec![worker(2, 3), worker(1, 0)],
            ..ListComponentsResponse::default()
        };
        let second = ListComponentsResponse {
            functions: vec![
                function("crm", "", 2, 0),
                function("erp", "put", 0, 7),
                function("http", "request", 0, 1),
            ],
            workers: vec![worker(1, 4)],
            ..ListComponentsResponse::default()
        };
        let silent = Err(Status::unavailable("no leader"));
        let merged = merge(vec![Ok(first), silent, Ok(second)]);
        let (built_in, functions): (Vec<_>, Vec<_>) = merged
            .functions
            .into_iter()
            .partition(|function| function.built_in);
        assert!(built_in.is_sorted_by_key(|served| &served.component));
        let http = built_in.iter().find(|served| served.component == "http");
        assert_eq!(http.map(|served| served.pending), Some(4));
        assert_eq!(
            functions,
            [
                function("crm", "", 2, 0),
                function("crm", "get", 3, 5),
                function("erp", "put", 0, 7),
            ]
        );
        assert_eq!(merged.workers, [worker(1, 4), worker(2, 3)]);
        assert_eq!(merged.missing_partitions, [2]);
    }
}
