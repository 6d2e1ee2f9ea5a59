//! Finds nodes that take valid certificates for expired ones.
//!
//! A node whose clock is that far ahead accepts no new connection with the others, so it may have no clock to compare its own
//! with. This command still has a second clock: that of the machine on which it runs.

use tidemill_sdk::api::{ClusterProblem, GetStatusResponse};

use super::Report;

const REMEDY: &str = "check both clocks, and correct the wrong one, before you change any certificate (docs/operations.md, \"Clocks\")";

impl Report<'_> {
    /// Names the clock as a possible cause if a node reports an expired certificate that is valid by the clock of this machine.
    pub(super) fn doubt_clock(
        &self,
        status: &GetStatusResponse,
        problem: ClusterProblem,
    ) -> ClusterProblem {
        let owner = match problem.name.as_str() {
            "certificate_ended" => Some(status),
            "certificate_rejected" => self.answers.nodes.values().find(|other| {
                // `replica/untrusted.rs` makes this text.
                let words = format!("of node {} (certificate expired)", other.node_id);
                problem.text.contains(&words)
            }),
            _ => None,
        };
        let days = owner.and_then(|owner| self.days_left(owner));
        // On the last day, clocks that differ by seconds can disagree about the end.
        let Some(days) = days.filter(|days| *days > 0) else {
            return problem;
        };
        ClusterProblem {
            text: format!(
                "its clock may be ahead: {}, but that certificate has {days} days left by the clock of this machine",
                problem.text
            ),
            remedy: REMEDY.to_owned(),
            ..problem
        }
    }
}
