//! Tests panics in executions that have already begun.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use tidemill_core::Culprit;
use tidemill_types::{ExecutionId, FlowId};

use super::{
    super::AskError,
    counters::{Add, PARTITION},
    fake::{Fixture, settled},
};

#[tokio::test]
async fn flow_is_barred_and_named_when_its_executions_keep_causing_panics() {
    let fixture = Fixture::leader();
    assert_eq!(fixture.handle.recent_panic(Duration::MAX), None);
    let culprits = (0..2).map(|n| Culprit::Execution(ExecutionId([n; 16])));
    *fixture.state.culprits.lock().expect("not poisoned") = culprits.collect();
    assert_eq!(fixture.handle.ask(Add::one("due")).await, Ok(1));
    settled(|| fixture.state.ticks.load(SeqCst) > 0).await;

    let barred = fixture.handle.ask(Add::one("culprit")).await;
    assert!(
        matches!(&barred, Err(AskError::Unavailable(why)) if why.contains("met a bug")),
        "{barred:?}"
    );
    assert_eq!(fixture.handle.ask(Add::one("a")).await, Ok(1));

    let flow = FlowId::new(0, PARTITION, u64::from(b'c'));
    let named = fixture.handle.recent_panic(Duration::MAX);
    assert_eq!(named, Some(format!("flow {flow} of tenant 0")));
    assert_eq!(fixture.handle.recent_panic(Duration::ZERO), None);
}
