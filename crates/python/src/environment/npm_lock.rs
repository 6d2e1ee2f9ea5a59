//! The locked packages of JavaScript code, in the format of `package-lock.json`.
//!
//! They come from a flow, so people of other tenants may have written them. Addresses, paths and links could make npm read
//! files or start git. So npm never gets the original text, but a new one that contains only what this module knows.

use std::collections::HashSet;

use serde_json::{Map, Value, json};
use tidemill_types::limits::PYTHON_REQUIREMENTS_BYTES_MAX;

/// Begins the place of each package, and separates it from the package that contains it.
const MODULES: &str = "node_modules/";
/// The keys of a package that name others with their versions.
pub(super) const NEEDS: [&str; 3] = ["dependencies", "optionalDependencies", "peerDependencies"];
/// The keys that only decide whether a package is installed.
const CONDITIONS: [&str; 8] = [
    "optional",
    "peer",
    "peerDependenciesMeta",
    "inBundle",
    "bundleDependencies",
    "os",
    "cpu",
    "libc",
];
const ONLY_REGISTRY: &str = "only packages of the registry are allowed, no git, files or addresses";

/// Reads a dependency such as `zod@^4.1` or `@scope/name`. Returns its name and its versions.
///
/// # Errors
/// The text is no allowed dependency. The error names the allowed form.
pub(crate) fn dependency(text: &str) -> Result<(&str, &str), String> {
    let at = text.match_indices('@').find(|(at, _)| *at > 0);
    let (name, versions) = at.map_or((text, "*"), |(at, _)| (&text[..at], &text[at + 1..]));
    if is_name(name) && is_of_registry(versions) {
        return Ok((name, versions));
    }
    Err(format!(
        "dependencies: write NAME or NAME@VERSIONS, such as \"zod@^4.1\"; {ONLY_REGISTRY}"
    ))
}

/// Checks a lock, and returns the parts that npm needs. An empty text stays empty.
///
/// # Errors
/// The reason, with the package.
pub(super) fn check(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let lock: Value = serde_json::from_str(text)
        .map_err(|error| format!("the locked packages are no JSON: {error}"))?;
    let packages = lock["packages"]
        .as_object()
        .filter(|all| all.contains_key(""));
    let packages = packages.ok_or("the locked packages need the format 3 of package-lock.json")?;
    let mut checked = Map::new();
    for (place, package) in packages {
        let package = keep(place, package).map_err(|reason| {
            // Only the name is shown, because addresses may contain passwords.
            let name = place.rsplit(MODULES).next().filter(|name| is_name(name));
            format!(
                "the locked package {}: {reason}",
                name.unwrap_or("without a name")
            )
        })?;
        checked.insert(place.clone(), package.into());
    }
    check_names(&checked)?;
    let checked = format!("{:#}\n", json!({"lockfileVersion": 3, "packages": checked}));
    if checked.len() > PYTHON_REQUIREMENTS_BYTES_MAX {
        return Err(format!(
            "the locked packages have {} bytes, at most {PYTHON_REQUIREMENTS_BYTES_MAX} are allowed",
            checked.len()
        ));
    }
    Ok(checked)
}

/// Returns the dependencies of the file for which a lock was made.
pub(super) fn declared(lock: &str) -> Value {
    let lock: Value = serde_json::from_str(lock).unwrap_or_default();
    lock["packages"][""]["dependencies"].clone()
}

/// Rejects a package that is installed under another name, unless an alias such as `npm:string-width@^4` asks for that.
fn check_names(packages: &Map<String, Value>) -> Result<(), String> {
    // npm lets an alias satisfy everything else that needs this name, so one declaration anywhere is enough.
    let aliases: HashSet<(&str, &str)> = packages
        .values()
        .flat_map(|package| NEEDS.map(|key| package[key].as_object()))
        .flatten()
        .flatten()
        .filter_map(|(name, versions)| Some((name.as_str(), aliased(versions)?)))
        .collect();
    let of_file = packages.get("").map(|file| &file[NEEDS[0]]);
    for (place, package) in packages {
        let Some(path) = place.strip_prefix(MODULES) else {
            continue;
        };
        let name = path.rsplit("/node_modules/").next().unwrap_or(path);
        let installed = package["name"].as_str().unwrap_or(name);
        // The lock could invent an alias of another package, so only the file decides about its own dependencies.
        let is_declared = match of_file.and_then(|needs| needs.get(path)) {
            Some(versions) => installed == aliased(versions).unwrap_or(name),
            None => installed == name || aliases.contains(&(name, installed)),
        };
        if !is_declared {
            return Err(format!(
                "the locked package {name}: it would install {installed}, which is not the declared package"
            ));
        }
    }
    Ok(())
}

/// Returns the name of the package that an alias installs.
fn aliased(versions: &Value) -> Option<&str> {
    let (name, _) = dependency(versions.as_str()?.strip_prefix("npm:")?).ok()?;
    Some(name)
}

/// Returns the known parts of a package. The empty place is that of the file itself.
fn keep(place: &str, package: &Value) -> Result<Map<String, Value>, &'static str> {
    let mut kept = Map::new();
    let mut take = |key: &str, is_valid: &dyn Fn(&Value) -> bool| match package.get(key) {
        Some(value) if !is_valid(value) => Err(ONLY_REGISTRY),
        Some(value) => Ok(kept.insert(key.to_owned(), value.clone()).is_none()),
        None => Ok(false),
    };
    let text =
        |is_valid: fn(&str) -> bool| move |value: &Value| value.as_str().is_some_and(is_valid);
    let are_needs = |needs: &Value| {
        let is_valid =
            |(name, versions): (&String, _)| is_name(name) && text(is_of_registry)(versions);
        needs
            .as_object()
            .is_some_and(|needs| needs.iter().all(is_valid))
    };
    if place.is_empty() {
        take(NEEDS[0], &are_needs)?;
        return Ok(kept);
    }
    let names = place.strip_prefix(MODULES).ok_or(ONLY_REGISTRY)?;
    let names: Vec<&str> = names.split("/node_modules/").collect();
    let is_elsewhere = ["resolved", "link"]
        .iter()
        .any(|key| package.get(key).is_some());
    take("name", &text(is_name))?;
    if is_elsewhere
        || !names.iter().all(|name| is_name(name))
        || !take("version", &text(is_version))?
    {
        return Err(ONLY_REGISTRY);
    }
    // The hash of the package around it covers a bundled one.
    let is_bundled = names.len() > 1 && package["inBundle"] == true;
    if !is_bundled && take("integrity", &text(is_hash)) != Ok(true) {
        return Err("it has no SHA-512 hash");
    }
    for key in NEEDS {
        take(key, &are_needs)?;
    }
    for key in CONDITIONS {
        take(key, &|_| true)?;
    }
    Ok(kept)
}

fn has_only(text: &str, others: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || others.contains(letter);
    text.chars().all(is_allowed)
}

fn is_name(text: &str) -> bool {
    let is_part = |part: &str| {
        (1..=214).contains(&part.len()) && !part.starts_with(['.', '-']) && has_only(part, "-._~")
    };
    match text.strip_prefix('@').and_then(|rest| rest.split_once('/')) {
        Some((scope, name)) => is_part(scope) && is_part(name),
        None => is_part(text),
    }
}

fn is_version(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_digit())
        && has_only(text, "-.+")
        && !is_file(text)
}

fn is_hash(text: &str) -> bool {
    let hash = text.strip_prefix("sha512-");
    hash.is_some_and(|hash| hash.len() == 88 && has_only(hash, "+/="))
}

/// Returns whether npm takes a text without any slash for the name of a file or a folder.
fn is_file(text: &str) -> bool {
    // npm accepts any character between `tar` and `gz`.
    let text = text.trim().to_ascii_lowercase();
    text.starts_with('.') || text.contains(".tar") || text.ends_with(".tgz")
}

/// Returns whether a text is a range of versions, a tag, or another name for one of these: `npm:string-width@^4`.
fn is_of_registry(text: &str) -> bool {
    match text.strip_prefix("npm:") {
        Some(other) => !other.contains(':') && !is_file(other) && dependency(other).is_ok(),
        None => has_only(text, "-.+^~<>=|* ") && !is_file(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(place: &str, changes: Value) -> String {
        let hash = format!("sha512-{}==", "A".repeat(86));
        let mut package = json!({"version": "1.0.0", "integrity": hash});
        let keys = package.as_object_mut().expect("an object");
        keys.extend(changes.as_object().expect("an object").clone());
        keys.retain(|_, value| !value.is_null());
        json!({"packages": {"": {"dependencies": {"a": "^1"}, "workspaces": ["/"]}, place: package}}).to_string()
    }

    #[test]
    fn dependencies_come_only_from_the_registry() {
        for (text, expected) in [
            ("zod", ("zod", "*")),
            ("zod@>=4.1 <5", ("zod", ">=4.1 <5")),
            ("@a/b@latest", ("@a/b", "latest")),
            ("old@npm:@a/b@^1", ("old", "npm:@a/b@^1")),
        ] {
            assert_eq!(dependency(text), Ok(expected));
        }
        for text in [
            "",
            "@",
            "../a",
            "a/b",
            "--force",
            "a@b/c",
            "a@..",
            "a@~/b",
            "a@b.tgz",
            "a@b.tar-gz",
            "a@file:b",
            "a@github:b/c",
            "a@https://b/c",
            "a@git@b:c",
            "a@npm:b@file:c",
            "a@npm:b.tgz",
            "zod==4",
        ] {
            assert!(dependency(text).is_err(), "{text}");
        }
    }

    #[test]
    fn npm_gets_only_the_known_parts_of_a_lock() {
        let others = json!({"hasShrinkwrap": true, "bin": {"../x": "y"}, "os": ["linux"]});
        let checked = check(&lock("node_modules/@a/b/node_modules/c", others)).expect("valid");
        for key in ["hasShrinkwrap", "bin", "workspaces"] {
            assert!(!checked.contains(key), "{checked}");
        }
        assert!(
            checked.contains("linux") && checked.contains("sha512-"),
            "{checked}"
        );
        assert_eq!(declared(&checked), json!({"a": "^1"}));
        assert_eq!(check(&checked), Ok(checked));
    }

    #[test]
    fn lock_installs_another_package_only_for_an_alias() {
        let hash = format!("sha512-{}==", "A".repeat(86));
        let (top, nested) = ("node_modules/a", "node_modules/b/node_modules/a");
        let (plain, alias) = (json!({"a": "1"}), json!({"a": "npm:@c/d@1"}));
        let none = json!({});
        for (of_file, of_b, place, name, is_valid) in [
            (&plain, &none, top, "a", true),
            (&plain, &none, top, "@c/d", false),
            (&plain, &alias, top, "@c/d", false),
            (&plain, &alias, nested, "@c/d", true),
            (&alias, &plain, top, "@c/d", true),
            (&alias, &none, top, "a", false),
            (&alias, &none, top, "evil", false),
            (&none, &alias, top, "@c/d", true),
            (&none, &alias, top, "evil", false),
            (&none, &plain, nested, "@c/d", false),
        ] {
            let lock = json!({"packages": {
                "": {"dependencies": of_file},
                "node_modules/b": {"version": "1.0.0", "integrity": hash, "dependencies": of_b},
                place: {"name": name, "version": "1.0.0", "integrity": hash},
            }});
            assert_eq!(check(&lock.to_string()).is_ok(), is_valid, "{lock}");
        }
    }

    #[test]
    fn lock_with_other_sources_or_without_hashes_is_rejected() {
        let a = "node_modules/a";
        for (place, changes) in [
            (
                a,
                json!({"resolved": "https://ada:s3cret@example.com/a.tgz"}),
            ),
            (a, json!({"link": true})),
            (a, json!({"version": "file:/etc"})),
            (a, json!({"version": "1.tgz"})),
            (a, json!({"version": null})),
            (a, json!({"name": "../b"})),
            (a, json!({"integrity": null})),
            (a, json!({"integrity": "sha1-AAAA"})),
            (a, json!({"integrity": null, "inBundle": true})),
            (
                a,
                json!({"peerDependencies": {"b": "git+ssh://ada:s3cret@example.com/b"}}),
            ),
            ("../a", json!({})),
            ("node_modules/../../a", json!({})),
            ("node_modules/a/node_modules/..", json!({})),
        ] {
            let reason = check(&lock(place, changes.clone())).expect_err(&changes.to_string());
            assert!(!reason.contains("s3cret"), "{reason}");
        }
        for text in ["[]", "{}", "httpx==0.28.1", r#"{"packages": {"a": 1}}"#] {
            assert!(check(text).is_err(), "{text}");
        }
    }
}
