//! Tests of the flows that a trial calls.

use super::*;

const SOURCE: &str = "name: child
graph:
  nodes:
    - {id: rows, componentId: sql, function: query, connection: db, fields: {sql: s, new: {by: [id], from: start}, items: true}}
";

impl Pair {
    /// Lets the called flow read a table with five rows. Returns the number of pages that it has read.
    fn read_pages(&mut self) -> usize {
        let mut pages = 0;
        self.exchange();
        while let Some(grant) = self.called.grants.pop() {
            self.called.query(&grant, 5);
            self.exchange();
            pages += 1;
        }
        pages
    }

    fn try_draft(&mut self, draft: &str) {
        self.called.node_worker(2, 1, 9, &[]);
        let tried = self.caller.try_flow(self.parent, draft, "", "trial");
        tried.expect("it starts");
    }
}

#[test]
fn items_that_a_called_flow_returns_to_a_trial_come_again() {
    let document = calling("flow: child", "");
    // The second draft reaches the source through the active version of its own flow.
    for draft in [&document, &calling("flow: parent", "")] {
        let mut pair = Pair::new(&document, SOURCE);
        pair.try_draft(draft);
        assert_eq!(pair.read_pages(), 1);
        let real = pair.start(json!(1));
        assert_eq!(pair.read_pages(), 2);
        assert_eq!(pair.caller.outputs(real, 0), [json!([1, 2, 3, 4, 5])]);
    }
}

#[test]
fn items_that_a_flow_between_the_trial_and_the_source_acts_on_do_not_come_again() {
    let acts = "}, {id: write, componentId: c, function: f}], \
                edges: [{source: call, target: write, config: {condition: 'false'}}]}";
    let mut pair = Pair::new(&calling("flow: child", "").replace("}]}", acts), SOURCE);
    pair.try_draft(&calling("flow: parent", ""));
    assert_eq!(pair.read_pages(), 2);
}

#[test]
fn called_flow_that_returns_nothing_to_a_trial_moves_its_place() {
    let mut pair = Pair::new(&calling("flow: child", ""), SOURCE);
    pair.try_draft(&calling("flow: child, wait: false", ""));
    assert_eq!(pair.read_pages(), 2);
    let real = pair.start(json!(1));
    pair.read_pages();
    assert_eq!(pair.caller.outputs(real, 0), [json!(null)]);
}

#[test]
fn called_flow_that_acts_on_its_items_handles_them_once() {
    let writes = "    - {id: write, componentId: c, function: f}
  edges: [{source: rows, target: write, config: {condition: 'false'}}]
";
    let document = calling("flow: child", "");
    let mut pair = Pair::new(&document, &[SOURCE, writes].concat());
    pair.try_draft(&document);
    assert_eq!(pair.read_pages(), 2);
    pair.start(json!(1));
    assert_eq!(
        pair.read_pages(),
        1,
        "only the empty page after the last row"
    );
}
