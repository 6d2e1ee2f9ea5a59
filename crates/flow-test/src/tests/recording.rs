use serde_json::{Value, json};
use tidemill_proto::v1::{
    Execution, ExecutionState, Message, Step, StepError, StepState, StepWait,
};

use super::*;
use crate::{Recorder, Stored};

fn recorder(flow: &str) -> Recorder {
    let recorder = Recorder::read(&["flow.yaml".into()], &|_| Ok(flow.to_owned()));
    recorder.unwrap_or_else(|problems| panic!("{problems:#?}"))
}

fn message(data: &Value) -> Message {
    Message {
        data: data.to_string().into(),
        ..Message::default()
    }
}

fn step(node: &str, input: &Value, output: &[Value]) -> Step {
    Step {
        node: node.to_owned(),
        state: StepState::Succeeded.into(),
        worker: "w".to_owned(),
        input: vec![message(input)],
        output: output.iter().map(message).collect(),
        outputs: output.len() as u32,
        ..Step::default()
    }
}

fn dead(step: Step, code: &str) -> Step {
    let error = StepError {
        code: code.to_owned(),
        ..StepError::default()
    };
    Step {
        state: StepState::Dead.into(),
        error: Some(error),
        ..step
    }
}

fn stored(state: ExecutionState, steps: Vec<Step>) -> Stored {
    let execution = Execution {
        state: state.into(),
        ..Execution::default()
    };
    Stored {
        execution,
        steps,
        ..Stored::default()
    }
}

#[tokio::test]
async fn results_follow_their_data_whatever_order_the_server_had() {
    let [one, two] = [json!(1), json!(2)];
    let mut execution = stored(
        ExecutionState::Failed,
        vec![
            step("a", &json!({}), &[one.clone(), two.clone()]),
            step("b", &two, &[json!(20)]),
            dead(step("b", &one, &[]), "BROKEN"),
        ],
    );
    execution.execution.error_code = "BROKEN".to_owned();
    execution.output = vec![message(&json!(20))];
    let flow = chain(&[WORKER, WORKER]);
    let recording = recorder(&flow).record(&execution).expect("a test");
    let suite = read(&flow, &recording.file.to_string());
    let suite = suite.expect("a valid file");
    let report = suite.run(&suite.tests()[0], TIME_MAX).await;
    assert_eq!(report.differences, []);

    let shorter = recorder(&chain(&[WORKER]));
    let recording = shorter.record(&execution).expect("a test");
    let report = shorter.replay(&recording, TIME_MAX).await;
    assert_eq!(
        report.expect("a test").differences[0].actual,
        "no such node"
    );
}

#[tokio::test]
async fn results_of_calls_are_recorded_unless_the_node_has_mapped_them() {
    let mut execution = stored(
        ExecutionState::Succeeded,
        vec![step("a", &json!({}), &[json!(5)])],
    );
    execution.output = vec![message(&json!(5))];
    let flow = chain(&["componentId: subflow, function: run, fields: {flow: g}"]);
    let recording = recorder(&flow).record(&execution).expect("a test");
    let report = recorder(&flow).replay(&recording, TIME_MAX).await;
    assert_eq!(report.expect("a test").differences, []);

    let mapped = recorder(&flow.replace("flow: g", "flow: g, output: 5"));
    assert_eq!(mapped.record(&execution).expect("a test").gaps.len(), 1);
}

#[tokio::test]
async fn answers_and_their_absence_are_recorded() {
    let wait = StepWait {
        answered_by: "user:ada".to_owned(),
        answered_at: Some(Default::default()),
        answer: "5".into(),
        ..StepWait::default()
    };
    let output = json!([5, "user:ada"]);
    let answered = Step {
        wait: Some(wait),
        ..step("a", &json!({}), &[])
    };
    let steps = vec![answered, dead(step("b", &output, &[]), "WAIT_TIMEOUT")];
    let mut execution = stored(ExecutionState::Failed, steps);
    execution.execution.error_code = "WAIT_TIMEOUT".to_owned();
    let first = format!("{WORKER}, waitFor: {{output: '{{% $response.[body, by] %}}'}}");
    let recorder = recorder(&chain(&[&first, &format!("{WORKER}, waitFor: {{}}")]));
    let recording = recorder.record(&execution).expect("a test");
    let report = recorder.replay(&recording, TIME_MAX).await;
    assert_eq!(report.expect("a test").differences, []);
}

#[test]
fn recording_says_what_the_server_has_not_stored() {
    let empty = json!({});
    let asked = |answer: Value| {
        let facts =
            json!({ "method": "GET", "url": "https://a.example", "status": 200, "answer": answer });
        let request = Message {
            metadata: facts.to_string().into(),
            ..Message::default()
        };
        Step {
            request: Some(request),
            ..step("b", &empty, &[])
        }
    };
    let mut with_file = step("a", &empty, &[json!(1)]);
    let attachments = &mut with_file.output[0].attachments;
    attachments.insert("scan".to_owned(), vec![0xff].into());
    let pages = format!("{HTTP}, fields: {{pages: {{next: '{{% $response.headers.next %}}'}}}}");
    for (node, step, gap) in [
        (HTTP, with_file, "\"scan\" is no text"),
        (
            HTTP,
            dead(step("a", &empty, &[]), "CONDITION_FAILED"),
            "what came back",
        ),
        (
            HTTP,
            asked("x".repeat(4096).into()),
            "only the first 4096 bytes",
        ),
        (&pages, asked(json!([])), "the headers of the answer"),
    ] {
        let execution = stored(ExecutionState::Succeeded, vec![step]);
        let recording = recorder(&chain(&[WORKER, node])).record(&execution);
        let gaps = recording.expect("a test").gaps;
        assert!(gaps.len() == 1 && gaps[0].contains(gap), "{gaps:?}");
    }
    for state in [ExecutionState::Running, ExecutionState::TimedOut] {
        let execution = stored(state, vec![step("a", &empty, &[])]);
        assert!(recorder(&chain(&[WORKER])).record(&execution).is_err());
    }
}
