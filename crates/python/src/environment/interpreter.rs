//! Finds the interpreters of this machine.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    process::Command,
};

use tidemill_types::limits::PYTHON_LOAD_MS_MAX;

use super::{
    program,
    specifiers::{Specifiers, Version, version},
};
use crate::sandbox::{Confined, OPENSSL_PARTS};

/// The oldest version that the runner supports.
const OLDEST: Version = [3, 9, 0];
/// The programs to try, in this order. Many packages support the newest Python only months after its release.
const NAMES: [&str; 7] = [
    "python3",
    "python3.9",
    "python3.10",
    "python3.11",
    "python3.12",
    "python3.13",
    "python3.14",
];
/// Prints the version, the program itself instead of a link or a virtual environment, and the folders with its library.
const QUESTION: &str = "
import os, sys
print(*sys.version_info[:3], sep='.')
print(os.path.realpath(getattr(sys, '_base_executable', None) or sys.executable))
print(sys.base_prefix)
print(sys.base_exec_prefix)
";
/// The folders of a Python installation that programs need. Others may belong to somebody: the prefix can be a home.
const PARTS: [&str; 6] = ["bin", "include", "lib", "lib64", "libexec", "share"];

/// A program that runs Python or JavaScript.
#[derive(Clone, Debug)]
pub(super) struct Interpreter {
    pub(super) path: PathBuf,
    pub(super) version: Version,
    /// Files and folders that it reads.
    pub(super) reads: Vec<PathBuf>,
}

impl Interpreter {
    /// Finds the first one on `PATH` that fits. Otherwise, returns the versions of the others.
    pub(super) async fn find(specifiers: &Specifiers) -> Result<Self, Vec<String>> {
        let mut others = Vec::new();
        for name in NAMES {
            let Some(found) = Self::ask(name.as_ref()).await else {
                continue;
            };
            if found.version >= OLDEST && specifiers.allow(found.version) {
                return Ok(found);
            }
            let version = show(found.version);
            if !others.contains(&version) {
                others.push(version);
            }
        }
        Err(others)
    }

    /// Runs a program and asks it which Python it is.
    pub(super) async fn ask(program: &OsStr) -> Option<Self> {
        let mut command = Command::new(program);
        // `-S`: if it is in a virtual environment, that one may contain packages whose code would run now.
        command.args(["-I", "-S", "-X", "utf8", "-c", QUESTION]);
        command.stdin(std::process::Stdio::null());
        let command = Confined::without_sandbox(command);
        let answer = program::output(command, PYTHON_LOAD_MS_MAX).await.ok()?;
        Self::read(&answer)
    }

    fn read(answer: &str) -> Option<Self> {
        let mut lines = answer.lines();
        let version = version(lines.next()?)?;
        let path = PathBuf::from(lines.next()?);
        let mut reads = vec![path.clone()];
        for prefix in lines.map(Path::new) {
            for part in PARTS.into_iter().chain(OPENSSL_PARTS) {
                let part = prefix.join(part);
                if !reads.contains(&part) {
                    reads.push(part);
                }
            }
        }
        path.is_absolute().then_some(Self {
            path,
            version,
            reads,
        })
    }
}

/// Returns a version as text.
pub(super) fn show([major, minor, micro]: Version) -> String {
    format!("{major}.{minor}.{micro}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn interpreter_of_this_machine_is_found() {
        let any = Specifiers::parse("").expect("valid");
        let found = Interpreter::find(&any).await.expect("Python 3.9 or later");
        assert!(found.path.is_file(), "{found:?}");
        assert!(found.version >= OLDEST, "{found:?}");
        let none = Specifiers::parse("<3.9").expect("valid");
        let others = Interpreter::find(&none).await.expect_err("none");
        assert!(others.contains(&show(found.version)), "{others:?}");
    }

    #[test]
    fn answer_of_another_program_is_ignored() {
        for answer in ["", "3.11\n", "3.11.7\n", "3.11.7\npython3\n/usr\n/usr\n"] {
            assert!(Interpreter::read(answer).is_none(), "{answer}");
        }
        let answer = "3.11.7\n/usr/bin/python3.11\n/usr\n/usr\n";
        let found = Interpreter::read(answer).expect("valid");
        assert_eq!(found.reads.len(), 1 + PARTS.len() + OPENSSL_PARTS.len());
        let key = Path::new("/usr/ssl/private/server.key");
        assert!(!found.reads.iter().any(|part| key.starts_with(part)));
    }
}
