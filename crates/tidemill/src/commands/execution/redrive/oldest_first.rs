//! Reads a search for executions from old to new, although the server lists them from new to old.
//!
//! The search first goes back in time, and keeps only the instant at which each page ends. Then it reads the spans
//! between these instants again, the oldest one first. Spans do not overlap, so no execution is returned twice. The
//! tokens of pages would not do: a page reaches further back once some of its executions no longer match.

use std::mem;

use tidemill_proto::convert::{timestamp, timestamp_from};
use tidemill_sdk::api::{Execution, ListExecutionsRequest, ListExecutionsResponse};
use tidemill_types::Timestamp;

/// The position of a search. It holds about one page of executions, and one instant for each further page.
pub(super) struct OldestFirst {
    /// The next request, without the end of its span.
    request: ListExecutionsRequest,
    /// The ends of the unread spans. The last one belongs to the current span. The newest span has no end.
    ends: Vec<Timestamp>,
    /// The executions of the current span so far. A span has several pages only if they share a millisecond.
    found: Vec<Execution>,
    /// The id of the newest execution when the search began. Newer ones could keep the search from ever ending.
    newest: Option<String>,
    is_done: bool,
}

impl OldestFirst {
    /// Begins a search. The request must not have a `to`.
    pub fn new(request: ListExecutionsRequest) -> Self {
        Self {
            request,
            ends: Vec::new(),
            found: Vec::new(),
            newest: None,
            is_done: false,
        }
    }

    /// Returns `None` at the end of the search.
    pub fn next_request(&self) -> Option<ListExecutionsRequest> {
        (!self.is_done).then(|| ListExecutionsRequest {
            to: self.ends.last().copied().map(timestamp),
            ..self.request.clone()
        })
    }

    /// Takes the answer to the last request, and returns the next executions, oldest first. There may be none yet.
    pub fn add(&mut self, answer: ListExecutionsResponse) -> Vec<Execution> {
        if self.newest.is_none() {
            self.newest = answer.executions.first().map(|one| one.id.clone());
        }
        self.found.extend(answer.executions);
        let from = self.request.from.as_ref().map(timestamp_from);
        let middle = answer.examined_to.as_ref().map(timestamp_from);
        let middle =
            middle.filter(|at| Some(*at) > from && self.ends.last().is_none_or(|end| at < end));
        let page = self.request.page.get_or_insert_default();
        page.token = answer.next_token;
        if !page.token.is_empty() {
            if let Some(middle) = middle {
                page.token.clear();
                self.found.clear();
                self.ends.push(middle);
            }
            return Vec::new();
        }
        let mut found = mem::take(&mut self.found);
        let count = found.len();
        found.retain(|one| Some(&one.id) <= self.newest.as_ref());
        found.reverse();
        // The server sorts by id, and the ids of one millisecond are in random order.
        found.sort_by(|one, other| place_of(one).cmp(&place_of(other)));
        self.request.from = self.ends.pop().map(timestamp);
        self.is_done = self.request.from.is_none() || found.len() < count;
        found
    }
}

/// Returns the place of an execution in the order of starts. The items of a list can have the same time, and their request ids
/// differ only in the number at the end.
fn place_of(execution: &Execution) -> (Option<Timestamp>, usize, &str) {
    let call = execution.request_id.strip_prefix("call/").unwrap_or("");
    let started_at = execution.started_at.as_ref().map(timestamp_from);
    (started_at, call.len(), call)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = 3;

    /// Lists like the server. The executions are numbers, and ten of them share a millisecond.
    fn list(failed: &[i64], request: ListExecutionsRequest) -> ListExecutionsResponse {
        let first = |at| timestamp_from(&at).as_millis() * 10;
        let token = request.page.unwrap_or_default().token;
        let end = request.to.map_or(i64::MAX, first);
        let span = request.from.map_or(0, first)..end.min(token.parse().unwrap_or(i64::MAX));
        let found = failed.iter().rev().filter(|one| span.contains(*one));
        let found: Vec<i64> = found.copied().take(PAGE).collect();
        let rest = found.get(PAGE - 1);
        let execution = |one: &i64| Execution {
            id: format!("{one:06}"),
            ..Execution::default()
        };
        ListExecutionsResponse {
            executions: found.iter().map(execution).collect(),
            next_token: rest.map(i64::to_string).unwrap_or_default(),
            examined_to: rest.map(|rest| timestamp(Timestamp::from_millis(rest / 10 + 1))),
        }
    }

    #[test]
    fn each_execution_is_returned_once_and_oldest_first_while_others_fail() {
        let all: Vec<i64> = (10..18).chain((20..400).step_by(7)).collect();
        let (mut failed, mut returned) = (all.clone(), Vec::new());
        let mut search = OldestFirst::new(ListExecutionsRequest::default());
        while let Some(request) = search.next_request() {
            let found = search.add(list(&failed, request));
            assert!(found.len() <= 10, "{found:?}");
            for execution in found {
                let number: i64 = execution.id.parse().expect("a number");
                returned.push(number);
                // Half of them fail again, and new ones fail all the time.
                failed.retain(|one| *one != number || number % 2 == 0);
                failed.push(1000 + number);
            }
        }
        assert_eq!(returned, all);
    }

    #[test]
    fn items_with_the_same_time_are_returned_in_the_order_of_their_list() {
        let item = |number: u32| Execution {
            request_id: format!("call/exe_1/0/5/7/{number}"),
            ..Execution::default()
        };
        let answer = ListExecutionsResponse {
            executions: [9, 11, 2, 10].map(item).into(),
            ..ListExecutionsResponse::default()
        };
        let found = OldestFirst::new(ListExecutionsRequest::default()).add(answer);
        assert_eq!(found, [2, 9, 10, 11].map(item));
    }
}
