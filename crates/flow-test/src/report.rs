//! The outcomes of tests, for people and as JSON.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{Difference, FileProblem};

/// Number of differences that people see. One mistake in a mapping can cause thousands.
const DIFFERENCES_SHOWN: usize = 20;
/// Number of steps that people see. Those that have failed are chosen first.
const STEPS_SHOWN: usize = 20;

/// The outcome of one test.
#[derive(Clone, Debug)]
pub struct Report {
    pub name: String,
    /// Empty if the test has passed.
    pub differences: Vec<Difference>,
    /// A line for each of the most important steps, in their order.
    pub steps: Vec<String>,
    /// Real time.
    pub took: Duration,
}

impl Report {
    /// `steps` has a line for each step, and whether the step has failed.
    pub(crate) fn new(
        name: String,
        differences: Vec<Difference>,
        steps: Vec<(String, bool)>,
        took: Duration,
    ) -> Self {
        let more = steps.len().saturating_sub(STEPS_SHOWN);
        let mut chosen: Vec<_> = steps.into_iter().enumerate().collect();
        chosen.sort_by_key(|(_, (_, has_failed))| !has_failed);
        chosen.truncate(STEPS_SHOWN);
        chosen.sort_unstable();
        let mut steps: Vec<String> = chosen.into_iter().map(|(_, (line, _))| line).collect();
        steps.extend((more > 0).then(|| format!("and {more} more")));
        Self {
            name,
            differences,
            steps,
            took,
        }
    }

    pub fn has_passed(&self) -> bool {
        self.differences.is_empty()
    }

    /// Returns the lines that explain a failure.
    pub fn explanation(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for difference in self.differences.iter().take(DIFFERENCES_SHOWN) {
            lines.push(difference.place.clone());
            lines.push(format!("  expected  {}", difference.expected));
            lines.push(format!("  got       {}", difference.actual));
        }
        if let more @ 1.. = self.differences.len().saturating_sub(DIFFERENCES_SHOWN) {
            lines.push(format!("and {more} more differences"));
        }
        if !self.has_passed() && !self.steps.is_empty() {
            lines.push("what ran".to_owned());
            lines.extend(self.steps.iter().map(|line| format!("  {line}")));
        }
        lines
    }

    fn json(&self) -> Value {
        let differences = self.differences.iter().map(
            |one| json!({ "place": one.place, "expected": one.expected, "actual": one.actual }),
        );
        json!({
            "name": self.name,
            "passed": self.has_passed(),
            "differences": differences.collect::<Value>(),
            "steps": self.steps,
        })
    }
}

/// The outcome of a test file.
#[derive(Clone, Debug, Default)]
pub struct FileReport {
    pub file: String,
    /// If there are any, no test of the file has run.
    pub problems: Vec<FileProblem>,
    pub tests: Vec<Report>,
    /// The executions that could not be replayed, each with the reason.
    pub skipped: Vec<(String, String)>,
}

impl FileReport {
    /// Returns the number of tests that have failed.
    pub fn failures(&self) -> usize {
        self.tests.iter().filter(|test| !test.has_passed()).count()
    }

    pub fn json(&self) -> Value {
        let problems = self.problems.iter().map(|FileProblem { file, problem }| {
            json!({
                "file": file,
                "pointer": problem.pointer,
                "code": problem.code,
                "message": problem.message,
            })
        });
        let skipped = self.skipped.iter();
        let skipped = skipped.map(|(name, reason)| json!({ "name": name, "reason": reason }));
        json!({
            "file": self.file,
            "passed": self.problems.is_empty() && self.failures() == 0,
            "problems": problems.collect::<Value>(),
            "tests": self.tests.iter().map(Report::json).collect::<Value>(),
        "skipped": skipped.collect::<Value>(),
        })
    }
}
