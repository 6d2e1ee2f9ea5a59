//! Runs the tests of Tidemill's own sample flows: those of the demo, the guides and the console.
//!
//! The tests in `samples/` name their flow as `FILE#TEXT`: the first block of that file with a graph and this text. So they
//! run what people read.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use tidemill_flow_test::{Report, Suite, is_test_file, read_file};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the blocks of YAML in a Markdown file, or the texts between backticks in any other file.
fn blocks(file: &str) -> Vec<String> {
    let text = std::fs::read_to_string(root().join(file)).expect("a file of the repository");
    if !file.ends_with(".md") {
        return text.split('`').map(str::to_owned).collect();
    }
    let blocks = text.split("```yaml\n").skip(1);
    let blocks = blocks.filter_map(|rest| rest.split("```").next());
    blocks.map(str::to_owned).collect()
}

/// Reads a file, or the block that `samples/FILE#TEXT` names.
fn file_or_block(path: &Path) -> io::Result<String> {
    let name = path.to_string_lossy();
    let name = name.rsplit_once("tests/samples/");
    let Some((file, text)) = name.and_then(|(_, name)| name.split_once('#')) else {
        return read_file(path);
    };
    let mut blocks = blocks(file).into_iter();
    let block = blocks.find(|block| block.contains("graph:") && block.contains(text));
    block.ok_or_else(|| io::Error::other("there is no such block"))
}

/// Returns the block of a guide whose first line is a comment with this name of a file.
fn named_block(guide: &str, path: &Path) -> io::Result<String> {
    let first_line = format!("# {}\n", path.display());
    let mut blocks = blocks(guide).into_iter();
    let block = blocks.find(|block| block.starts_with(&first_line));
    block.ok_or_else(|| io::Error::other("there is no such block"))
}

async fn run(path: &Path, source: &dyn Fn(&Path) -> io::Result<String>) -> Vec<Report> {
    let suite = Suite::read(path, source).unwrap_or_else(|problems| panic!("{problems:#?}"));
    let mut reports = Vec::new();
    for test in suite.tests() {
        reports.push(suite.run(test, Duration::from_secs(300)).await);
    }
    reports
}

async fn assert_passes(path: &Path, source: &dyn Fn(&Path) -> io::Result<String>) {
    for report in run(path, source).await {
        let (file, why) = (path.display(), report.explanation().join("\n"));
        assert!(report.has_passed(), "{file}: {}\n{why}", report.name);
    }
}

fn files(folder: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join(folder)).expect("a folder");
    let files: Vec<_> = entries.map(|one| one.expect("an entry").path()).collect();
    assert!(!files.is_empty());
    files
}

#[tokio::test]
async fn each_flow_of_the_demo_passes_its_tests() {
    for file in files("cluster/demo") {
        if file.extension().is_some_and(|ending| ending == "yaml") && !is_test_file(&file) {
            assert_passes(&file.with_extension("test.yaml"), &read_file).await;
        }
    }
}

#[tokio::test]
async fn flows_of_the_guides_and_the_console_pass_their_tests() {
    for file in files("crates/flow-test/tests/samples") {
        assert_passes(&file, &file_or_block).await;
    }
}

#[tokio::test]
async fn example_of_the_guide_passes_and_fails_as_the_guide_says() {
    const GUIDE: &str = "docs/testing.md";
    let file = Path::new("push-order.test.yaml");
    assert_passes(file, &|path| named_block(GUIDE, path)).await;

    let changed =
        |path: &Path| Ok(named_block(GUIDE, path)?.replace("\"/customers/", "\"/clients/"));
    let shown = run(file, &changed).await[0].explanation().join("\n");
    let guide = std::fs::read_to_string(root().join(GUIDE)).expect("the guide");
    assert!(guide.contains(&format!("```text\n{shown}\n```")), "{shown}");
}

#[tokio::test]
async fn larger_example_of_the_guide_passes_only_with_its_limit_for_each_customer() {
    const GUIDE: &str = "docs/testing.md";
    let file = Path::new("orders.test.yaml");
    assert_passes(file, &|path| named_block(GUIDE, path)).await;

    let without = |path: &Path| Ok(named_block(GUIDE, path)?.replace("concurrency:", "#"));
    let differences = run(file, &without).await.remove(0).differences;
    assert!(
        differences
            .iter()
            .any(|one| one.place == "order/push.atOnce")
    );
}
