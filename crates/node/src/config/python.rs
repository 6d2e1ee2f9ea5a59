//! The section `[python]`: whether and how this node runs the Python code of flows.

use std::{fmt, path::PathBuf};

use tidemill_types::limits::WORKER_CREDITS_MAX;

use super::{
    read::Reader,
    values::{Single, flag, number, path},
};

/// How a node runs the Python code of flows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PythonOptions {
    /// The program that installs packages.
    pub uv: PathBuf,
    /// Maximum number of runs at once.
    pub concurrency: u32,
    /// Whether uv may download versions of Python.
    pub downloads: bool,
    /// Whether packages may run code of their own when they are installed.
    pub source_packages: bool,
    /// Whether code may run on a machine that cannot confine it.
    pub insecure_no_sandbox: bool,
}

impl PythonOptions {
    /// Reads the section. It has no effect if the node runs no Python code, but is checked anyway.
    pub(super) fn read(r: &mut Reader<'_>) -> Option<Option<Self>> {
        let is_enabled = flag().read(r, &["python.enabled"]);
        let uv = path().read(r, &["python.uv"]);
        let concurrency = concurrency().read(r, &["python.concurrency"]);
        let [downloads, source_packages, insecure_no_sandbox] =
            FLAGS.map(|key| flag().read(r, &[key]));
        let options = Self {
            uv: uv?,
            concurrency: concurrency?,
            downloads: downloads?,
            source_packages: source_packages?,
            insecure_no_sandbox: insecure_no_sandbox?,
        };
        Some(is_enabled?.then_some(options))
    }

    /// Writes the section in the format of the file.
    pub(super) fn write(f: &mut fmt::Formatter<'_>, options: &Option<Self>) -> fmt::Result {
        flag().write(f, &options.is_some(), &["python.enabled"])?;
        let Some(options) = options else {
            let without = ["python.uv", "python.concurrency"].into_iter().chain(FLAGS);
            let without: Vec<&str> = without.collect();
            return writeln!(f, "# so these have no effect: {}", without.join(", "));
        };
        path().write(f, &options.uv, &["python.uv"])?;
        concurrency().write(f, &options.concurrency, &["python.concurrency"])?;
        let flags = [
            options.downloads,
            options.source_packages,
            options.insecure_no_sandbox,
        ];
        let mut flags = FLAGS.iter().zip(flags);
        flags.try_for_each(|(key, value)| flag().write(f, &value, &[*key]))
    }
}

const FLAGS: [&str; 3] = [
    "python.downloads",
    "python.source_packages",
    "python.insecure_no_sandbox",
];

fn concurrency() -> Single<u32> {
    number(1..=WORKER_CREDITS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Overrides};

    fn parse(section: &str) -> Result<Config, String> {
        let text = format!("cluster_name = \"c\"\nnode_id = 1\n{section}");
        let config = Config::parse(&text, "node.toml", &Overrides::default());
        config.map_err(|error| error.to_string())
    }

    #[test]
    fn node_runs_python_only_if_it_is_enabled() {
        assert_eq!(parse("").expect("valid").python, None);
        let config = parse("[python]\nenabled = true\ndownloads = true").expect("valid");
        let options = PythonOptions {
            uv: "uv".into(),
            concurrency: 64,
            downloads: true,
            source_packages: false,
            insecure_no_sandbox: false,
        };
        assert_eq!(config.python, Some(options));
        let again = config.to_string();
        let again = Config::parse(&again, "", &Overrides::default()).expect("valid");
        assert_eq!(again.python, config.python);
    }

    #[test]
    fn allowed_folders_contain_no_program_that_runs_code() {
        for (section, is_valid) in [
            ("[python]\nenabled = true\nuv = '/share/uv'", false),
            ("[python]\nenabled = true\nuv = '/shared/uv'", true),
            ("[python]\nuv = '/share/uv'", true),
            ("[components]\nfolder = '/c'\nnode = '/share/node'", false),
        ] {
            let config = parse(&format!("[files]\nfolders = '/share'\n{section}"));
            let checked = config.expect("valid").check_folders(None);
            assert_eq!(checked.is_ok(), is_valid, "{section}");
        }
    }

    #[test]
    fn wrong_values_are_reported_even_if_the_section_has_no_effect() {
        for (line, problem) in [
            (
                "enabled = \"yes\"",
                "python.enabled: \"yes\" is not allowed",
            ),
            (
                "concurrency = 0",
                "python.concurrency: \"0\" is not allowed",
            ),
            ("concurency = 5", "did you mean \"python.concurrency\"?"),
        ] {
            let error = parse(&format!("[python]\n{line}")).expect_err(line);
            assert!(error.contains(problem), "{error}");
        }
    }
}
