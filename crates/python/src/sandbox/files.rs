//! The files that a confined program can read and change, and the ports on which it can listen.

use std::path::{Path, PathBuf};

use landlock::{
    ABI, Access as _, AccessFs, AccessNet, LandlockStatus, NetPort, Ruleset, RulesetAttr as _,
    RulesetCreated, RulesetCreatedAttr as _, RulesetStatus, Scope, path_beneath_rules,
};

use super::Program;

/// The places where programs are installed. Operators also keep keys and data there, such as in `/usr/local/etc`.
const PREFIXES: [&str; 3] = ["/", "/usr", "/usr/local"];
/// The folders that programs read in each of these places.
const INSTALLED: [&str; 9] = [
    "bin", "include", "lib", "lib32", "lib64", "libexec", "libx32", "sbin", "share",
];
/// Other system files and folders that programs read.
const SYSTEM: [&str; 5] = [
    "/nix/store",
    "/dev/zero",
    "/dev/random",
    "/dev/urandom",
    // Often the target of the link /etc/resolv.conf.
    "/run/systemd/resolve",
];
/// The places with the settings of the system. openSUSE keeps the defaults for `/etc` in `/usr/etc`.
const SETTINGS: [&str; 2] = ["/etc", "/usr/etc"];
/// Files and folders that programs read in each of these places. They also contain secrets, such as `/etc/ssl/private`, or the
/// token for a registry in `/usr/etc/npmrc`.
const ETC: [&str; 23] = [
    "ca-certificates",
    "crypto-policies",
    "fonts",
    "gai.conf",
    "group",
    "host.conf",
    "hosts",
    "ld.so.cache",
    "localtime",
    "mime.types",
    "nsswitch.conf",
    "passwd",
    "pki/ca-trust",
    "pki/tls/cert.pem",
    "pki/tls/certs",
    "pki/tls/openssl.cnf",
    "protocols",
    "resolv.conf",
    "services",
    "ssl/ca-bundle.pem",
    "ssl/cert.pem",
    "ssl/certs",
    "ssl/openssl.cnf",
];
/// The newest version of Landlock that this code knows. Older kernels enforce a part of it.
const NEWEST: ABI = ABI::V9;
/// With this number, the kernel chooses a free port. Code that could choose would take the ports of other servers while these
/// restart, and get the tokens of their clients.
const ANY_PORT: u16 = 0;

/// Returns the files and folders that a program may read, besides those that it may change.
pub(super) fn readable(program: &Program) -> Vec<PathBuf> {
    // A package may have replaced the program in its environment by a link, and a rule would follow that.
    let is_covered = program
        .reads
        .iter()
        .any(|read| program.path.starts_with(read));
    let itself = (!is_covered).then_some(&program.path);
    let own = itself.into_iter().chain(&program.reads).cloned();
    of_system().chain(own).collect()
}

/// Returns the files and folders that every program may read.
fn of_system() -> impl Iterator<Item = PathBuf> {
    let installed = |prefix| INSTALLED.map(|name| Path::new(prefix).join(name));
    let installed = PREFIXES.into_iter().flat_map(installed);
    let etc = |place| ETC.map(|name| Path::new(place).join(name));
    let etc = SETTINGS.into_iter().flat_map(etc);
    installed.chain(SYSTEM.map(PathBuf::from)).chain(etc)
}

/// Returns the folder of the system that contains `path`, if there is one. All code can read the files in it.
#[must_use]
pub fn system_folder_of(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let mut folders = of_system().filter_map(|folder| folder.canonicalize().ok());
    folders.find(|folder| path.starts_with(folder))
}

/// Takes all other files from this process and from everything that it starts. From Linux 6.7 on, also the choice of a TCP
/// port, and from 6.12 on, signals to other processes. Returns whether this kernel limits signals.
///
/// # Errors
/// The reason why the kernel enforces nothing.
pub(super) fn confine(program: &Program) -> Result<bool, String> {
    let all = AccessFs::from_all(NEWEST);
    let read = AccessFs::from_read(NEWEST);
    // `bind` would create a file without asking the keeper, who cannot see the address (`gate.rs`).
    let write = all & !AccessFs::MakeSock;
    let reads = readable(program);
    let nothing = Path::new("/dev/null");
    let writes = program.writes.iter().map(PathBuf::as_path);
    let status = Ruleset::default()
        .handle_access(all)
        .and_then(|rules| rules.handle_access(AccessNet::BindTcp))
        .and_then(|rules| rules.scope(Scope::from_all(NEWEST)))
        .and_then(Ruleset::create)
        .and_then(|rules| rules.add_rules(path_beneath_rules(reads, read)))
        .and_then(|rules| rules.add_rules(path_beneath_rules(writes.chain([nothing]), write)))
        .and_then(|rules| rules.add_rule(NetPort::new(ANY_PORT, AccessNet::BindTcp)))
        .and_then(RulesetCreated::restrict_self)
        .map_err(|error| error.to_string())?;
    let has_scopes = matches!(
        status.landlock,
        LandlockStatus::Available { effective_abi, .. } if effective_abi >= ABI::V6
    );
    match status.ruleset {
        RulesetStatus::NotEnforced => Err("the kernel does not offer Landlock".to_owned()),
        _ => Ok(has_scopes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_in_a_readable_folder_gets_no_rule_of_its_own() {
        let has_rule = |path: &str| {
            let program = Program {
                path: path.into(),
                reads: vec!["/data/environment".into()],
                ..Program::default()
            };
            readable(&program).contains(&program.path)
        };
        assert!(has_rule("/opt/uv") && !has_rule("/data/environment/bin/python"));
    }

    #[test]
    fn only_listed_settings_of_the_system_are_readable() {
        for place in ["/etc", "/usr/etc"] {
            let is_readable = |name: &str| {
                let file = Path::new(place).join(name);
                of_system().any(|read| file.starts_with(read))
            };
            assert!(is_readable("nsswitch.conf"), "{place}");
            assert!(!is_readable("npmrc"), "{place}");
            assert!(!is_readable("ssl/private/server.key"), "{place}");
        }
    }

    #[test]
    fn only_places_of_programs_belong_to_the_system() {
        let folder = tempfile::tempdir().expect("a folder");
        let link = folder.path().join("link");
        std::os::unix::fs::symlink("/usr/bin", &link).expect("a link");
        assert_eq!(system_folder_of(&link), Some("/usr/bin".into()));
        for path in [folder.path(), Path::new("/usr"), Path::new("/etc")] {
            assert_eq!(system_folder_of(path), None);
        }
    }
}
