//! Tests the notifications for callers that wait for the end of an execution.

use super::*;

impl Bench {
    fn start_notified(&mut self, flow: FlowId, data: Value, notify_end: NotifyEnd) -> ExecutionId {
        let request_id = format!("told{}", self.entropy);
        let PartitionCommand::Start(start) = self.start_command(flow, data, &request_id) else {
            unreachable!("it starts")
        };
        match self.ask(PartitionCommand::Start(StartExecution {
            notify_end,
            ..start
        })) {
            Ok(PartitionReply::Started { execution, .. }) => execution,
            other => panic!("not started: {other:?}"),
        }
    }
}

#[test]
fn notification_matches_the_stored_execution() {
    let mut bench = Bench::with_worker(4);
    bench.partition.config.steps_kept_max = STEPS_KEPT_MAX;
    let flow = bench.arm(&chain(2));
    let silent = bench.start(flow, json!(1));
    let row = bench.start_notified(flow, json!(2), NotifyEnd::Row);
    let all = bench.start_notified(flow, json!(3), NotifyEnd::RowAndOutput);
    bench.echo_all();
    assert_eq!(bench.state(silent), ExecutionState::Succeeded);
    assert!(bench.not_notified.is_empty());
    let [first, second] = bench.notified.as_slice() else {
        panic!("expected two notifications: {:?}", bench.notified)
    };
    assert_eq!((first.execution, first.output.len()), (row, 0));
    assert_eq!(first.row, bench.execution(row));
    assert_eq!(second.row, bench.execution(all));
    let output: Vec<Value> = second.output.iter().map(value).collect();
    assert_eq!((second.execution, output), (all, vec![json!(3)]));
}

#[test]
fn notification_is_omitted_when_the_execution_leaves_memory() {
    let mut bench = Bench::new();
    let flow = bench.arm(
        "name: waits\ngraph: {nodes: [{id: w, componentId: wait, function: delay, fields: {duration: 1h}}], edges: []}",
    );
    let id = bench.start_notified(flow, json!(1), NotifyEnd::RowAndOutput);
    assert!(bench.notified.is_empty());
    assert_eq!(bench.not_notified, [id]);
    bench.advance(3_600_000);
    assert_eq!(bench.state(id), ExecutionState::Succeeded);
    assert!(bench.notified.is_empty());
    assert_eq!(bench.not_notified, [id], "reported only once");
}

#[test]
fn notification_is_omitted_when_the_output_is_not_in_memory() {
    let mut bench = Bench::with_config(PartitionConfig {
        messages_kept_bytes_max: 8,
        ..PartitionConfig::default()
    });
    bench.partition.config.steps_kept_max = STEPS_KEPT_MAX;
    bench.worker(1, 1);
    let flow = bench.arm(&chain(1));
    let id = bench.start_notified(flow, json!("longer than that"), NotifyEnd::RowAndOutput);
    bench.echo_all();
    assert!(bench.notified.is_empty());
    assert_eq!(bench.not_notified, [id]);
    // Without the output, the notification needs no message and is sent.
    let id = bench.start_notified(flow, json!("longer than that"), NotifyEnd::Row);
    bench.echo_all();
    assert_eq!(bench.notified[0].execution, id);
}
