//! Finds the packages that a runner imports before it forks the process of a file. Files with the same ones share their memory.
//!
//! Only the imports at the very beginning of a file count. Any other statement may change what a later import does, as
//! `os.environ["LOGURU_LEVEL"] = "INFO"` does.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Maximum number of imports that count.
const IMPORTS_MAX: usize = 100;
/// Maximum length of one of them, in the form for the runner.
const IMPORT_BYTES_MAX: usize = 1_000;
/// Maximum number of `.pth` files that a message names.
const NAMES_MAX: usize = 10;

/// Returns the argument for the runner, such as `pandas,google.cloud:storage:bigquery`. Reads the disk.
///
/// It names only installed packages, so that files share a runner even if they need other parts of the standard library.
pub(super) fn packages(environment: &Path, source: &str) -> String {
    let Some(folder) = site_packages(environment) else {
        return String::new();
    };
    let mut imports = first_imports(source);
    imports.retain(|import| {
        let package = folder.join(import.split(['.', ':']).next().unwrap_or_default());
        package.is_dir() || package.with_extension("py").is_file()
    });
    imports.join(",")
}

/// Returns the names of the `.pth` files, which Python runs before the runner, such as `a.pth, b.pth`. Reads the disk.
pub(super) fn start_files(environment: &Path) -> String {
    let entries = site_packages(environment).and_then(|folder| fs::read_dir(folder).ok());
    let mut names = Vec::new();
    for entry in entries.into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|end| end == "pth") {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    names.truncate(NAMES_MAX);
    names.join(", ")
}

fn site_packages(environment: &Path) -> Option<PathBuf> {
    let versions = fs::read_dir(environment.join("lib")).ok()?;
    Some(versions.flatten().next()?.path().join("site-packages"))
}

/// Returns the imports before the first statement that is none, or that has an unusual form.
fn first_imports(source: &str) -> Vec<String> {
    let lines = without_docstring(source).lines();
    let mut lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim_end());
    let mut imports = Vec::new();
    while let Some(line) = lines.find(|line| !line.is_empty()) {
        let mut statement = line.to_owned();
        let mut is_open = line.contains('(') && !line.contains(')');
        while is_open && let Some(line) = lines.next() {
            statement.extend([" ", line]);
            is_open = !line.contains(')');
        }
        match imported_by(&statement) {
            Some(more) if imports.len() + more.len() <= IMPORTS_MAX => imports.extend(more),
            _ => break,
        }
    }
    imports
}

/// Returns the rest of a file after its docstring, or all of it.
fn without_docstring(source: &str) -> &str {
    let mut rest = source.trim_start_matches('\u{feff}').trim_start();
    while rest.starts_with('#') {
        rest = rest.split_once('\n').unwrap_or_default().1.trim_start();
    }
    let after = |quotes| Some(rest.strip_prefix(quotes)?.split_once(quotes)?.1);
    after("\"\"\"").or_else(|| after("'''")).unwrap_or(rest)
}

/// Returns what a statement imports: `a.b` for `import a.b as c`, and `a:b:c` for `from a import b, c`.
fn imported_by(statement: &str) -> Option<Vec<String>> {
    let imports = if let Some(modules) = statement.strip_prefix("import ") {
        names(modules)?
    } else {
        let (module, parts) = statement.strip_prefix("from ")?.split_once(" import ")?;
        let parts = parts.trim_matches([' ', '(', ')', ',']);
        vec![names(&format!("{module},{parts}"))?.join(":")]
    };
    let fits = imports.iter().all(|one| one.len() <= IMPORT_BYTES_MAX);
    fits.then_some(imports)
}

/// Returns `a` and `b` for `a as c, b`.
fn names(list: &str) -> Option<Vec<String>> {
    let is_name = |word: &str| {
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"_.*".contains(&byte);
        // Importing `__main__` runs a program.
        word.bytes().all(is_letter) && !word.starts_with('.') && !word.contains("__main__")
    };
    let name = |item: &str| match item.split_whitespace().collect::<Vec<_>>()[..] {
        [name] if is_name(name) => Some(name.to_owned()),
        [name, "as", other] if is_name(name) && is_name(other) => Some(name.to_owned()),
        _ => None,
    };
    list.split(',').map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_count_until_the_first_other_statement() {
        let begin = "# /// script\n\n'''Text\nimport no\n'''\nimport a.b as c, d  # e\n\n\
                     from f import (\n    g as h,  # (i)\n    j,\n)\nfrom k import *\n";
        for other in [
            "os.environ['A'] = 'b'",
            "import os; os.chdir('a')",
            "import a as b; c()",
            "from a import (b); c(d)",
            "try:\n    import b",
            "print(\n1)",
            "from . import a",
            "import a.__main__",
            "import a, \\\n b",
        ] {
            let found = first_imports(&format!("{begin}{other}\nimport late\n"));
            assert_eq!(found, ["a.b", "d", "f:g:j", "k:*"], "{other}");
        }
    }

    #[test]
    fn only_installed_packages_are_named() {
        let environment = tempfile::tempdir().expect("a folder");
        let source = "import json, a.b\nfrom c import d";
        assert_eq!(packages(environment.path(), source), "");
        let folder = environment.path().join("lib/python3.11/site-packages");
        fs::create_dir_all(folder.join("a")).expect("created");
        fs::write(folder.join("c.py"), "").expect("written");
        assert_eq!(packages(environment.path(), source), "a.b,c:d");
    }
}
