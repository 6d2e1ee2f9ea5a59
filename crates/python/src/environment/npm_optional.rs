//! Finds optional packages that npm has skipped although they fit this machine.
//!
//! npm reports success if it cannot download an optional package, such as the binary of esbuild. An environment never
//! changes once it is complete, so the code would fail on this machine for ever.

use std::{collections::HashSet, path::Path};

use serde_json::Value;

use super::npm_lock::NEEDS;

/// Makes Node.js print the values that npm compares with [`PLATFORM`], such as `linux x64 glibc`.
pub(super) const QUESTION: &str = "[process.platform, process.arch, process.platform != 'linux' ? 'none' : \
                                   process.report.getReport().header.glibcVersionRuntime ? 'glibc' : 'musl'].join(' ')";
/// The keys of a package that restrict it to some machines.
const PLATFORM: [&str; 3] = ["os", "cpu", "libc"];
/// These keys mark a package that npm does not download. The last two come from a package with its own lock.
const UNCHECKED: [&str; 3] = ["inBundle", "dev", "extraneous"];

/// Returns the name of a locked package that should be in the folder, but is not. `platform` answers [`QUESTION`].
///
/// In doubt, a package may be missing: a false alarm would stop the code on all machines.
pub(super) fn skipped(folder: &Path, lock: &str, platform: &str) -> Option<String> {
    let lock: Value = serde_json::from_str(lock).ok()?;
    let packages = lock["packages"].as_object()?.iter();
    let (mut omitted, mut missing): (Vec<_>, Vec<_>) = packages
        .filter(|(_, package)| UNCHECKED.iter().all(|key| package[*key] != true))
        .filter(|(place, _)| !folder.join(place).exists())
        .filter_map(|(place, package)| Some((place.rsplit_once("node_modules/")?.1, package)))
        .partition(|(_, package)| !fits(package, platform));
    // npm also omits the packages that require one for other machines, and then the dependencies of all of these.
    let mut next = 0;
    while let Some(&(name, _)) = omitted.get(next) {
        omitted.extend(missing.extract_if(.., |(_, package)| {
            package["dependencies"].get(name).is_some()
                || package["peerDependencies"].get(name).is_some()
        }));
        next += 1;
    }
    while let Some((_, package)) = omitted.pop() {
        let needs: HashSet<&str> = NEEDS
            .iter()
            .filter_map(|key| package[*key].as_object())
            .flat_map(|needs| needs.keys().map(String::as_str))
            .collect();
        omitted.extend(missing.extract_if(.., |(name, _)| needs.contains(*name)));
    }
    missing.first().map(|(name, _)| (*name).to_owned())
}

/// Returns whether a package is certainly for this machine. Rare forms such as `!win32` count as no.
fn fits(package: &Value, platform: &str) -> bool {
    let mut conditions = PLATFORM.iter().zip(platform.split_whitespace());
    conditions.all(|(key, own)| match &package[*key] {
        Value::Null => true,
        Value::Array(allowed) => allowed.iter().any(|one| one.as_str() == Some(own)),
        one => one.as_str() == Some(own),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_packages_for_other_machines_may_be_missing() {
        let lock = json!({"packages": {
            "": {},
            "node_modules/tool": {"optionalDependencies": {"@t/gnu": "1", "musl": "1", "wrapper": "1"}},
            "node_modules/@t/gnu": {"os": ["linux"], "cpu": ["x64"], "libc": ["glibc"]},
            "node_modules/musl": {"os": ["linux"], "libc": ["musl"]},
            "node_modules/wrapper": {"dependencies": {"wasm": "1"}},
            "node_modules/wasm": {"cpu": ["wasm32"], "dependencies": {"runtime": "1"}},
            "node_modules/wasm/node_modules/runtime": {},
            "node_modules/tool/node_modules/linter": {"dev": true},
        }});
        let folder = tempfile::tempdir().expect("a folder");
        let find = || skipped(folder.path(), &lock.to_string(), "linux x64 glibc\n");
        let install = |name: &str| {
            let place = folder.path().join("node_modules").join(name);
            std::fs::create_dir_all(place).expect("created");
        };
        install("@t/gnu");
        assert_eq!(find().as_deref(), Some("tool"));
        install("tool");
        assert_eq!(find(), None);
        std::fs::remove_dir(folder.path().join("node_modules/@t/gnu")).expect("removed");
        assert_eq!(find().as_deref(), Some("@t/gnu"));
    }
}
