//! `tidemill flow test`

mod record;

use std::path::{Path, PathBuf};

use clap::Args;
use tidemill_flow_test::{FileReport, Report, Suite, is_test_file, junit, read_file};
use tidemill_types::Timestamp;

use crate::{
    commands::execution::since,
    context::Context,
    failure::Failure,
    output::Output,
    table::{Style, printable},
};

/// Run the tests of flows. Needs no server, and waits for nothing.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  tidemill flow test orders.test.yaml
  tidemill flow test flows/ --junit results.xml
  tidemill flow test orders.test.yaml --name 'is busy'
  tidemill flow test orders.yaml --record exe_01k… > orders.test.yaml
  tidemill flow test orders.yaml --replay orders --since 1d")]
pub struct Test {
    /// Test files, or folders: all files below them whose names end in .test.yaml, .test.yml or .test.json. With --record
    /// or --replay: the file of the flow.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Only tests whose names contain this text.
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Also write the results to this file, in the XML format of JUnit.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Print a test that is written from this execution of a server.
    #[arg(long, value_name = "EXECUTION", conflicts_with_all = ["name", "junit", "replay"])]
    record: Option<String>,
    /// Run executions of this flow of a server against FILE, with their stored results, and list the differences.
    #[arg(long, value_name = "FLOW", conflicts_with = "name")]
    replay: Option<String>,
    /// With --replay: only executions that started at most this long ago, such as 1d, or since a moment.
    #[arg(long, value_name = "TIME", value_parser = since, requires = "replay")]
    since: Option<Timestamp>,
    /// With --replay: at most this number of executions, the newest ones; 0 runs all.
    #[arg(long, value_name = "COUNT", default_value_t = 100, requires = "replay")]
    limit: usize,
}

impl Test {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        if let Some(execution) = &self.record {
            return record::record(context, &self.files, execution).await;
        }
        if let Some(flow) = &self.replay {
            let report = record::replay(context, &self.files, flow, self.since, self.limit);
            return self.finish(&context.output, &[report.await?]);
        }
        let mut files = Vec::new();
        for path in &self.files {
            if path.is_dir() {
                add_tests_below(path, &mut files)?;
            } else {
                files.push(path.clone());
            }
        }
        let mut reports = Vec::new();
        for file in &files {
            reports.push(self.run_file(context, file).await?);
        }
        self.finish(&context.output, &reports)
    }

    async fn run_file(&self, context: &Context, file: &Path) -> Result<FileReport, Failure> {
        let output = &context.output;
        let mut report = FileReport {
            file: file.display().to_string(),
            ..FileReport::default()
        };
        match Suite::read(file, &read_file) {
            Ok(suite) => {
                let part = self.name.as_deref().unwrap_or_default();
                for test in suite.tests().iter().filter(|one| one.name.contains(part)) {
                    let outcome = suite.run(test, context.timeout).await;
                    show(output, &report.file, &outcome)?;
                    report.tests.push(outcome);
                }
            }
            Err(problems) => {
                for problem in problems.iter().filter(|_| !output.is_json()) {
                    output.line(printable(&problem.to_string()))?;
                }
                report.problems = problems;
            }
        }
        Ok(report)
    }

    /// Writes the results. Fails unless tests have run and all have passed.
    fn finish(&self, output: &Output, reports: &[FileReport]) -> Result<(), Failure> {
        if let Some(file) = &self.junit {
            std::fs::write(file, junit(reports)).map_err(|error| unusable(file, &error))?;
        }
        if output.is_json() {
            output.document(&reports.iter().map(FileReport::json).collect())?;
        }
        let tests: usize = reports.iter().map(|report| report.tests.len()).sum();
        let failures: usize = reports.iter().map(FileReport::failures).sum();
        let invalid = reports.iter().filter(|one| !one.problems.is_empty());
        let plural = if tests == 1 { "" } else { "s" };
        let failed = format!("{failures} of {tests} test{plural} failed");
        if let invalid @ 1.. = invalid.count() {
            let mut message = format!("{invalid} of the test files cannot run");
            if failures > 0 {
                message = format!("{message}, and {failed}");
            }
            return Err(Failure::invalid("INVALID_TEST", message, Vec::new()));
        }
        if failures > 0 {
            return Err(Failure::failed("TESTS_FAILED", failed));
        }
        if tests == 0 {
            let hint = match reports {
                _ if self.replay.is_some() => {
                    "no execution could be replayed: try an earlier --since"
                }
                [] => "in folders, the names of test files must end in .test.yaml",
                _ => "--name takes a part of the name of a test",
            };
            return Err(Failure::failed("NO_TESTS", "no test was found").hint(hint));
        }
        if !output.is_json() {
            output.line(
                match reports.iter().map(|one| one.skipped.len()).sum::<usize>() {
                    0 => format!("{tests} test{plural} passed"),
                    skipped => format!("{tests} test{plural} passed, {skipped} skipped"),
                },
            )?;
        }
        Ok(())
    }
}

fn show(output: &Output, file: &str, report: &Report) -> Result<(), Failure> {
    if output.is_json() {
        return Ok(());
    }
    let word = if report.has_passed() {
        Style::Green.paint("ok    ", output.color)
    } else {
        Style::Red.paint("FAILED", output.color)
    };
    let name = printable(&format!("{file}: {}", report.name));
    output.line(format!("{word}  {name}"))?;
    for line in report.explanation() {
        output.line(format!("        {}", printable(&line)))?;
    }
    Ok(())
}

/// Adds the test files below a folder, sorted by name. Skips hidden folders, and links to folders, which may form a circle.
fn add_tests_below(folder: &Path, files: &mut Vec<PathBuf>) -> Result<(), Failure> {
    let entries = std::fs::read_dir(folder).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut entries = entries.map_err(|error| unusable(folder, &error))?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if entry.file_type()?.is_dir() {
            if !is_hidden {
                add_tests_below(&entry.path(), files)?;
            }
        } else if is_test_file(&entry.path()) {
            files.push(entry.path());
        }
    }
    Ok(())
}

fn unusable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed("FILE", format!("{}: {error}", path.display()))
}
