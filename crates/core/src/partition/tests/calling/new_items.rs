//! Tests of sub-flows that read with `new`.

use super::*;

#[test]
fn only_the_caller_redrives_the_step_that_reads_for_it() {
    for (fields, is_allowed) in [("flow: child", false), ("flow: child, wait: false", true)] {
        let mut pair = Pair::new(&calling(fields, ""), places::FLOW);
        pair.called.node_worker(2, 1, 9, &[]);
        let caller = pair.start(json!(1));
        pair.fail();
        let child = pair.children()[0];
        let reply = pair.called.ask(PartitionCommand::Redrive(RedriveExecution {
            scope: Scope::open(),
            execution: child,
            steps: Vec::new(),
            request_id: "by hand".into(),
        }));
        if is_allowed {
            assert_eq!(reply, Ok(PartitionReply::Redriven { steps: 1 }));
        } else {
            assert_eq!(reply, Err(Rejection::ReadsForCaller { step: 0, caller }));
            pair.redrive(caller);
            pair.exchange();
        }
        let rows = pair.called.take();
        pair.called.query(&rows, 1);
        // The item has been read, so its step must run whether the caller waits or not.
        pair.fail();
        pair.called.redrive(child, "the item");
        pair.finish(&[]);
        assert_eq!(pair.called.state(child), ExecutionState::Succeeded);
    }
}
