//! Tests that an attempt uses the shares of its flow in the HTTP client.

use std::path::PathBuf;

use tidemill_http::{Client, current_flow};
use tidemill_proto::v1::Task;
use tidemill_types::{FlowId, PartitionId};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{ConnectorSite, Reach, Settings, Token};

/// Fails each attempt with the id of the flow that a client would see.
#[derive(Default)]
struct Probe(CancellationToken);

impl Site for Probe {
    type Found = Connection;
    type Transport = Client;

    fn connection(found: &Connection) -> (&Connection, Timestamp) {
        (found, Timestamp(0))
    }

    fn settings(&self) -> Settings {
        unreachable!("the attempt fails earlier")
    }

    fn finishing(&self) -> &CancellationToken {
        &self.0
    }

    fn shutdown(&self) -> &CancellationToken {
        &self.0
    }

    async fn reach(&self, _: &ServedStep) -> Result<Reach<Connection>, ErrorRow> {
        Err(fatal("PROBE", current_flow().to_string()))
    }

    async fn renew(
        &self,
        _: &ServedStep,
        _: &Connection,
        _: u64,
    ) -> Result<Option<Token>, ErrorRow> {
        Ok(None)
    }
}

impl ConnectorSite for Probe {
    fn folders(&self) -> Arc<[PathBuf]> {
        Arc::default()
    }

    async fn reach_second(
        &self,
        step: &ServedStep,
        _: &str,
    ) -> Result<Reach<Connection>, ErrorRow> {
        self.reach(step).await
    }
}

#[tokio::test]
async fn attempt_passes_its_flow_to_the_client() {
    let flow = FlowId::new(1, PartitionId(1), 7).to_string();
    for (component, function, fields) in [
        ("http", "request", r#"{"url": "https://api.example"}"#),
        ("file", "read", r#"{"path": "a.csv"}"#),
    ] {
        let mut step = step_of(ServedTask::default());
        step.task = Task {
            flow_id: flow.clone(),
            component: component.into(),
            function: function.into(),
            fields: fields.into(),
            ..Task::default()
        };
        let (attempts, site) = (Attempts::default(), Probe::default());
        let (Ended::Failed(error), _) = attempts.run_any(&site, &mut step).await else {
            panic!("{component} has not asked for its client");
        };
        assert_eq!(error.message, flow, "{component}");
    }
}

#[tokio::test]
async fn page_needs_memory_for_its_parsed_place() {
    let cursor = vec![json!({"": {"": 0}}); 1_000];
    let place = json!({"next": {"next": {"body": cursor}}});
    let mut step = step_of(ServedTask {
        place: place.to_string().into(),
        ..ServedTask::default()
    });
    step.task.fields = r#"{"url": "https://api.example"}"#.into();
    let (attempts, site) = (Attempts::default(), Probe::default());
    let half = tidemill_types::limits::ATTEMPTS_BYTES_MAX / 2;
    let held = [7, 8].map(|tenant| {
        let tier = tidemill_types::sharing::Tier::production(tidemill_types::TenantId(tenant));
        attempts.memory.reserve(tier, step.flow(), "shop", half)
    });
    assert!(held.iter().all(Option::is_some));
    let (ended, _) = attempts.run(&site, &mut step).await;
    assert!(matches!(ended, Ended::NotBegun(pause) if pause == memory::PAUSE));
}

#[tokio::test]
async fn node_without_pages_rejects_any_place() {
    let post = r#"{"method": "POST", "url": "https://api.example"}"#;
    for (component, function, fields, code) in [
        ("http", "request", post, "HTTP_FIELD_INVALID"),
        ("file", "read", r#"{"path": "a.csv"}"#, "PLACE_INVALID"),
    ] {
        for place in [r#"{"next": {"page": 2, "next": "/users"}}"#, "{}", "x"] {
            let mut step = step_of(ServedTask {
                place: place.into(),
                ..ServedTask::default()
            });
            step.task.component = component.into();
            step.task.function = function.into();
            step.task.fields = fields.into();
            let (attempts, site) = (Attempts::default(), Probe::default());
            let (Ended::Failed(error), None) = attempts.run_any(&site, &mut step).await else {
                panic!("{component} has accepted {place}");
            };
            assert_eq!((&*error.code, error.fatal), (code, true), "{place}");
        }
    }
}
