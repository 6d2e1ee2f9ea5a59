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
fn call_reaches_a_private_flow_only_if_all_starters_own_it() {
    for (co_starter, is_private, started) in [
        ("user:bob", false, 1),
        ("user:bob", true, 0),
        ("user:eve", true, 1),
        ("", false, 1),
        ("", true, 0),
    ] {
        let parent = calling("flow: child", "retry: {maxAttempts: 1}");
        let mut pair = Pair::new(&parent, CHILD);
        let documents = tidemill_flow::parse(&parent).expect("a valid document");
        let armed = pair.caller.ask(PartitionCommand::Arm(ArmFlow {
            tenant: TenantId::DEFAULT,
            flow: pair.parent,
            name: "parent".into(),
            version: 1,
            document: Bytes::from(tidemill_flow::canonical_json(&documents[0])),
            content_hash: Hash([1; 32]),
            activation: pair.caller.activation + 1,
            without_workers: true,
            owners: Default::default(),
            started_by: "user:ada".into(),
            co_starters: vec![co_starter.into()],
            environment: Default::default(),
        }));
        armed.expect("armed");
        pair.called.send(PartitionCommand::ChangeOwners {
            flow: pair.names["child"],
            tenant: TenantId::DEFAULT,
            name: "child".into(),
            owners: tidemill_rows::table::FlowOwners {
                accounts: vec!["user:ada".into(), "user:eve".into()],
                is_private,
                revision: 2,
            },
            environment: Default::default(),
        });
        pair.start(json!(1));
        assert_eq!(pair.children().len(), started, "{co_starter} {is_private}");
    }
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
