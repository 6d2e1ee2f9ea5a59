//! Checks the files in `cluster/monitoring` against the metrics of the server, and their queries with promtool.

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;
use tidemill_node::metrics::Metrics;

const RULES: &str = "cluster/monitoring/alerts.yml";
const TESTS: &str = "cluster/monitoring/alerts.test.yml";
const DASHBOARD: &str = "cluster/monitoring/dashboard.json";
const DASHBOARD_TESTS: &str = "cluster/monitoring/dashboard.test.yml";
const SCRAPING: &str = "cluster/monitoring/prometheus.yml";
const GUIDE: &str = "docs/operations.md";

fn path(file: &str) -> PathBuf {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..");
    root.join(file)
}

fn read(file: &str) -> String {
    std::fs::read_to_string(path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Runs promtool on a file, and panics with its output if it fails.
fn promtool(args: &[&str], file: &Path) {
    let output = match Command::new("promtool").args(args).arg(file).output() {
        Ok(output) => output,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            panic!("promtool is missing; install it with: .ci/deps.sh test")
        }
        Err(error) => panic!("promtool: {error}"),
    };
    let (out, error) = (&output.stdout, &output.stderr);
    assert!(
        output.status.success(),
        "{}:\n{}{}",
        file.display(),
        String::from_utf8_lossy(out),
        String::from_utf8_lossy(error)
    );
}

/// Returns the names of all series that the server can have.
fn series() -> BTreeSet<String> {
    let text = Metrics::new().render();
    let declared = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let mut names = BTreeSet::new();
    for (name, kind) in declared {
        if kind == "histogram" {
            names.extend(["bucket", "sum", "count"].map(|part| format!("{name}_{part}")));
        } else {
            names.insert(name.to_owned());
        }
    }
    names
}

/// Returns the words of a text that have the form of a metric's name.
fn metrics_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let is_metric = |word: &&str| word.starts_with("tidemill_") || word.starts_with("process_");
    words.filter(is_metric).collect()
}

#[test]
fn monitoring_uses_only_metrics_that_exist() {
    let series = series();
    for file in [RULES, TESTS, DASHBOARD, DASHBOARD_TESTS, GUIDE] {
        let text = read(file);
        let metrics = metrics_in(&text);
        assert!(!metrics.is_empty(), "{file} names no metric");
        let unknown: Vec<_> = metrics
            .into_iter()
            .filter(|metric| !series.contains(*metric))
            // The guide names histograms as a whole.
            .filter(|metric| file != GUIDE || !series.contains(&format!("{metric}_count")))
            .collect();
        assert!(unknown.is_empty(), "{file}: no such metrics: {unknown:?}");
    }
}

#[test]
fn every_alert_has_a_section_in_the_guide_and_a_test() {
    let (rules, tests, guide) = (read(RULES), read(TESTS), read(GUIDE));
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 10, "the rules were read");
    for alert in alerts {
        let name = alert.lines().next().unwrap_or_default().trim();
        let section = format!("\n### {name}\n");
        assert!(guide.contains(&section), "{GUIDE} has no section {name}");
        let link = format!("/{GUIDE}#{}\n", name.to_lowercase());
        assert!(alert.contains(&link), "{name} does not link to its section");
        let fires = format!("alertname=\"{name}\"");
        assert!(tests.contains(&fires), "{TESTS} has no test of {name}");
    }
}

#[test]
fn general_alert_leaves_out_exactly_the_problems_with_their_own_rule() {
    let rules = read(RULES);
    let named = |matcher: &str| -> BTreeSet<String> {
        let rests = rules.split(matcher).skip(1);
        let lists = rests.filter_map(|rest| rest.split('"').nth(1));
        let names = lists.flat_map(|list| list.split('|'));
        names.map(str::to_owned).collect()
    };
    assert_eq!(named("problem!~"), named("problem="));
}

#[test]
fn rules_keep_clusters_apart() {
    for line in read(RULES).lines() {
        let line = line.replace("by (cluster", "").replace("on (cluster", "");
        let mixing = [" by (", " on (", "sum(", "max(", "min(", "count(", "avg("];
        let mixes = mixing.iter().any(|text| line.contains(text));
        assert!(!mixes, "the label `cluster` is lost in: {line}");
    }
}

#[test]
fn panels_of_the_dashboard_have_queries_and_distinct_ids() {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let ids: BTreeSet<_> = panels.iter().map(|panel| panel["id"].as_u64()).collect();
    assert_eq!(ids.len(), panels.len(), "two panels have the same id");
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        let targets = panel["targets"].as_array().map_or(&[][..], Vec::as_slice);
        let has_query =
            |target: &Value| target["expr"].as_str().is_some_and(|text| !text.is_empty());
        let is_complete = !targets.is_empty() && targets.iter().all(has_query);
        assert!(is_complete, "{} has no query", panel["title"]);
    }
}

#[test]
fn promtool_accepts_the_rules_and_their_tests() {
    for (args, file) in [
        (&["check", "rules"][..], RULES),
        (&["test", "rules"], TESTS),
        (&["check", "config", "--syntax-only"], SCRAPING),
    ] {
        promtool(args, &path(file));
    }
}

#[test]
fn panels_count_the_first_events_of_a_counter() {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).expect("JSON");
    let mut tests = read(DASHBOARD_TESTS);
    for panel in dashboard["panels"].as_array().expect("panels") {
        let title = panel["title"].as_str().expect("a title");
        for target in panel["targets"].as_array().into_iter().flatten() {
            let id = target["refId"].as_str().expect("a refId");
            // A string of JSON is also one of YAML.
            tests = tests.replace(&format!("<{title}: {id}>"), &target["expr"].to_string());
        }
    }
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("dashboard.test.yml");
    std::fs::write(&file, tests).expect("the tests are written");
    promtool(&["test", "rules"], &file);
}
