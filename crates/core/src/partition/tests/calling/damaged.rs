//! Tests of calls of a flow whose stored version is unusable.

use super::*;

#[test]
fn step_fails_when_the_called_flow_no_longer_compiles() {
    let mut pair = Pair::new(&calling("flow: child", ""), CHILD);
    pair.called.outdate(pair.names["child"]);
    let id = pair.start(json!(1));
    let error = pair.error(id);
    assert_eq!(error.code, "SUBFLOW_REJECTED");
    assert!(error.message.contains("does not compile"), "{error:?}");
    pair.assert_nothing_is_open();
}
