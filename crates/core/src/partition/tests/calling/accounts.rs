//! Tests of the account for which a call acts.

use super::*;

#[test]
fn call_keeps_the_time_of_its_account_when_the_flow_is_started_again() {
    let document = calling("flow: child", "");
    let mut pair = Pair::new(&document, CHILD);
    pair.caller.scope.actor = "user:bob".into();
    pair.caller.arm_again(pair.parent, &document);
    let armed_at = pair.caller.now;
    pair.advance(1_000);
    pair.caller.start(pair.parent, json!(1));
    pair.exchange_except(Some(CallKind::Find));

    pair.caller.scope.actor = "user:ada".into();
    pair.caller.arm_again(pair.parent, &document);
    pair.caller.fail_over();
    pair.advance(0);
    pair.advance(5_000);
    let finds = pair.exchange_except(Some(CallKind::Find));
    assert_eq!(&*finds[0].account, "user:bob");
    assert_eq!(finds[0].started_at, Some(armed_at));
}

#[test]
fn answer_cannot_take_the_request_id_of_a_redrive_by_the_caller() {
    let node = "id: a, componentId: wait, function: message, waitFor: {form: {ok: boolean}}";
    let child = format!("name: child\ngraph: {{nodes: [{{{node}}}]}}");
    let mut pair = Pair::new(&calling("flow: child", ""), &child);
    pair.start(json!(1));
    let step = StepId {
        execution: pair.children()[0],
        step: 0,
    };
    let mut answer = |request_id: &str| {
        let command = AnswerStep::open(step, r#"{"ok":true}"#.into(), request_id.into());
        pair.called.ask(PartitionCommand::Answer(command))
    };
    let reply = answer("call/1");
    assert!(matches!(reply, Err(Rejection::Invalid { .. })), "{reply:?}");
    answer("mine").expect("an answer");
}
