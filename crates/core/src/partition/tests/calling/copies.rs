//! Tests of called executions whose message a person has started anew.

use super::*;
use crate::partition::tests::copies::start_anew;

#[test]
fn redrive_of_the_caller_does_not_continue_a_replaced_execution() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    let id = pair.start(json!(1));
    pair.fail();
    let (flow, child) = (pair.names["child"], pair.children()[0]);
    let copy = start_anew(&mut pair.called, flow, child, "2").expect("a copy");
    pair.finish(&[json!("done")]);
    for _ in 0..2 {
        pair.redrive(id);
        pair.exchange();
        let error = pair.error(id);
        assert_eq!(error.code, "SUBFLOW_REJECTED");
        assert!(error.message.contains(&copy.to_string()), "{error:?}");
        assert!(pair.called.grants.is_empty());
    }
    assert_eq!(pair.children(), [child, copy]);
}
