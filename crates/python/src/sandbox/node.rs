//! Rules for Node.js and npm in the sandbox, which hold for pushed code and for components.

use std::path::{Path, PathBuf};

use super::OPENSSL_PARTS;

/// A script for `node -e` that runs npm, but lets it start no program. Despite `--ignore-scripts`, npm would start git and the
/// scripts of a repository if a package depends on one, and these could read the passwords for the registry.
pub const WITHOUT_PROGRAMS: &str = "require('child_process').ChildProcess.prototype.spawn = () => { \
                                    throw new Error('only packages of the registry are allowed, no git') }; \
                                    require(process.argv[1])";

/// Returns the folder in which Node.js is installed, such as `/usr`. Above other folders than `bin` may be private files.
#[must_use]
pub fn node_prefix(node: &Path) -> &Path {
    let folder = node.parent().unwrap_or(node);
    folder
        .parent()
        .filter(|_| folder.ends_with("bin"))
        .unwrap_or(folder)
}

/// Returns what Node.js reads of its installation.
#[must_use]
pub fn node_reads(node: &Path) -> Vec<PathBuf> {
    let parts = ["lib"].into_iter().chain(OPENSSL_PARTS);
    parts.map(|part| node_prefix(node).join(part)).collect()
}
