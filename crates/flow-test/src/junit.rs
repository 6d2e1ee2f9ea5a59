//! Writes the outcomes of tests in the XML format of JUnit, which CI systems show.

use crate::{FileReport, Report};

/// Returns a document with one suite for each file. A file with problems has one case, with an error.
pub fn junit(files: &[FileReport]) -> String {
    let mut xml = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n".to_owned();
    for report in files {
        let file = escaped(&report.file);
        let errors = usize::from(!report.problems.is_empty());
        xml.push_str(&format!(
            "  <testsuite name=\"{file}\" tests=\"{}\" failures=\"{}\" errors=\"{errors}\">\n",
            report.tests.len() + report.skipped.len() + errors,
            report.failures(),
        ));
        if errors > 0 {
            let lines: Vec<String> = report.problems.iter().map(ToString::to_string).collect();
            xml.push_str(&format!(
                "    <testcase classname=\"{file}\" name=\"the file is valid\"><error message=\"{}\">{}</error></testcase>\n",
                escaped(&lines[0]),
                escaped(&lines.join("\n")),
            ));
        }
        for test in &report.tests {
            xml.push_str(&case(&file, test));
        }
        for (name, reason) in &report.skipped {
            xml.push_str(&format!(
                "    <testcase classname=\"{file}\" name=\"{}\"><skipped message=\"{}\"/></testcase>\n",
                escaped(name),
                escaped(reason),
            ));
        }
        xml.push_str("  </testsuite>\n");
    }
    xml + "</testsuites>\n"
}

fn case(file: &str, test: &Report) -> String {
    let failure = test.differences.first().map(|first| {
        let message = format!(
            "{}: expected {}, got {}",
            first.place, first.expected, first.actual
        );
        format!(
            "<failure message=\"{}\">{}</failure>",
            escaped(&message),
            escaped(&test.explanation().join("\n")),
        )
    });
    format!(
        "    <testcase classname=\"{file}\" name=\"{}\" time=\"{:.3}\">{}</testcase>\n",
        escaped(&test.name),
        test.took.as_secs_f64(),
        failure.unwrap_or_default(),
    )
}

fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\n' => escaped.push('\n'),
            // XML has no way to write these.
            '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}' => escaped.push('\u{fffd}'),
            other => escaped.push(other),
        }
    }
    escaped
}
