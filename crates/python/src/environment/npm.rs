//! Finds Node.js, and calls npm, which resolves, downloads and installs packages.
//!
//! npm runs in the sandbox, runs no script of a package, and can write only the folder with the packages. Its cache is in
//! that folder too, so nothing that one account installs can reach another one.

use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde_json::{Map, Value, json};
use tidemill_types::limits::{
    PYTHON_BUILD_MS_MAX, PYTHON_BUILD_WRITTEN_BYTES_MAX, PYTHON_LOAD_MS_MAX,
};
use tokio::{fs, task::spawn_blocking};

use super::{
    EnvironmentOptions, delete, failure,
    interpreter::{Interpreter, show},
    lock_of, npm_lock, npm_optional,
    program::{self, Stopped},
    programs,
    specifiers::{Version, version},
    uv::{base, find_program},
};
use crate::{
    Failure,
    sandbox::{
        CERTIFICATES_OF_NODE, Confined, Program, WITHOUT_PROGRAMS, certificates_of_node,
        node_prefix, node_reads,
    },
};

/// The oldest version that the runner supports.
const OLDEST: Version = [26, 0, 0];
const GET_NODE: &str = "JavaScript needs `node` on the PATH: version 26 or later";
/// The unit that Tidemill brings forbids the executable memory that Node.js needs.
const NO_JIT: &str = "Under systemd, it needs `MemoryDenyWriteExecute=no`";
/// Prints the version, and the program itself instead of a link or the script of a version manager.
const QUESTION: &str = "process.versions.node + '\\n' + process.execPath";
/// The places of npm in the folder in which Node.js is installed. Debian has the second one.
const PLACES: [&str; 2] = ["lib/node_modules/npm", "share/nodejs/npm"];
/// The program in the folder of npm.
const PROGRAM: &str = "bin/npm-cli.js";
const LOCK: &str = "package-lock.json";
/// Contains the temporary files of npm.
const CACHE: &str = "cache";
/// Options for each call of npm, also for components. They take precedence over all settings of npm on the machine.
pub const NPM_OPTIONS: [&str; 17] = [
    "--ignore-scripts",
    "--no-bin-links",
    "--no-global",
    "--package-lock",
    "--lockfile-version=3",
    // The author and the nodes may have different mirrors of the registry.
    "--omit-lockfile-registry-resolved",
    "--install-strategy=hoisted",
    "--include=optional",
    "--save",
    "--no-dry-run",
    "--no-audit",
    "--no-fund",
    "--no-update-notifier",
    "--no-color",
    "--no-progress",
    "--loglevel=error",
    "--logs-max=0",
];
/// Pushed code gets the peers of its packages.
const PEERS: [&str; 2] = ["--no-legacy-peer-deps", "--include=peer"];

/// Finds the Node.js of this machine.
pub(super) async fn find_node() -> Result<Interpreter, Failure> {
    let answer = ask(Path::new("node"), QUESTION).await;
    let answer = answer.map_err(|stopped| match stopped {
        Stopped::Missing(error) if error.kind() == io::ErrorKind::NotFound => {
            failure(format!("there is no Node.js on this machine. {GET_NODE}"))
        }
        stopped => failure(format!(
            "`node` does not work on this machine. {NO_JIT}. It says: {stopped}"
        )),
    })?;
    let found = answer.trim().split_once('\n');
    let found = found.and_then(|(number, path)| Some((version(number)?, PathBuf::from(path))));
    let Some((version, path)) = found.filter(|(_, path)| path.is_absolute()) else {
        return Err(failure(format!(
            "`node` is another program on this machine. {GET_NODE}"
        )));
    };
    if version < OLDEST {
        let version = show(version);
        return Err(failure(format!(
            "this machine has Node.js {version}. {GET_NODE}"
        )));
    }
    let mut reads = node_reads(&path);
    reads.push(path.clone());
    Ok(Interpreter {
        reads,
        path,
        version,
    })
}

/// Returns the value of an expression, as Node.js prints it.
async fn ask(node: &Path, question: &str) -> Result<String, Stopped> {
    let mut command = Command::new(node);
    command.args(["-p", question]).stdin(Stdio::null());
    // These name code that it would run, and certificates that it would read for nothing.
    command
        .env_remove("NODE_OPTIONS")
        .env_remove(CERTIFICATES_OF_NODE);
    program::output(Confined::without_sandbox(command), PYTHON_LOAD_MS_MAX).await
}

/// Chooses the version of each package that a file needs, and writes them beside the file. Existing choices stay.
pub(super) async fn lock(
    options: &EnvironmentOptions,
    node: &Interpreter,
    file: &Path,
    dependencies: &[String],
) -> Result<String, Failure> {
    let mut declared = Map::new();
    for text in dependencies {
        let (name, versions) = npm_lock::dependency(text).map_err(failure)?;
        if declared.insert(name.to_owned(), versions.into()).is_some() {
            return Err(failure(format!("dependencies: {name} is there twice")));
        }
    }
    let declared = Value::from(declared);
    let beside = lock_of(file);
    let old = match fs::read_to_string(&beside).await {
        Ok(old) => npm_lock::check(&old).map_err(|reason| {
            failure(format!(
                "{}: {reason}. Delete the file to lock them again",
                beside.display()
            ))
        })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(error) => return Err(at(&beside)(error)),
    };
    if npm_lock::declared(&old) == declared {
        return Ok(old);
    }
    let parent = std::path::absolute(&options.folder).map_err(at(&options.folder))?;
    fs::create_dir_all(&parent).await.map_err(at(&parent))?;
    let temporary = tempfile::tempdir_in(&parent).map_err(at(&parent))?;
    let folder = temporary.path();
    prepare(folder, &declared, &old).await.map_err(at(folder))?;
    let npm = command(options, node, folder, &["install", "--package-lock-only"])?;
    run(
        options,
        npm,
        PYTHON_BUILD_WRITTEN_BYTES_MAX,
        Stdio::null(),
        "resolve the dependencies",
    )
    .await?;
    let locked = fs::read_to_string(folder.join(LOCK))
        .await
        .map_err(at(folder))?;
    let locked = npm_lock::check(&locked).map_err(failure)?;
    fs::write(&beside, &locked).await.map_err(at(&beside))?;
    Ok(locked)
}

/// Creates the folder of an environment, and installs exactly the packages of a checked lock.
pub(super) async fn install(
    options: &EnvironmentOptions,
    node: &Interpreter,
    folder: &Path,
    lock: &str,
    bytes_max: u64,
    held: Stdio,
) -> Result<(), Failure> {
    fs::create_dir_all(folder).await.map_err(at(folder))?;
    if lock.is_empty() {
        return Ok(());
    }
    let declared = npm_lock::declared(lock);
    prepare(folder, &declared, lock).await.map_err(at(folder))?;
    let npm = command(options, node, folder, &["ci"])?;
    run(options, npm, bytes_max, held, "install the packages").await?;
    delete(&folder.join(CACHE)).await.map_err(at(folder))?;
    let finished = finish_npm_installation(&node.path, folder, lock).await;
    finished.map_err(|failure| Failure {
        message: format!("cannot install the packages: {}", failure.message),
        ..failure
    })
}

/// Checks the packages that npm has installed from a lock, and makes their programs executable. `node` is the path of Node.js.
///
/// # Errors
/// npm has skipped an optional package that fits this machine, or the folder cannot be changed.
pub async fn finish_npm_installation(
    node: &Path,
    folder: &Path,
    lock: &str,
) -> Result<(), Failure> {
    check_complete(node, folder, lock).await?;
    programs::make_executable(folder).await.map_err(at(folder))
}

/// Fails if npm has skipped an optional package that fits this machine.
async fn check_complete(node: &Path, folder: &Path, lock: &str) -> Result<(), Failure> {
    let platform = ask(node, npm_optional::QUESTION).await;
    let platform = platform
        .map_err(|stopped| stopped.failure(format!("cannot check the packages: {stopped}")))?;
    let (folder, lock) = (folder.to_owned(), lock.to_owned());
    let skipped = spawn_blocking(move || npm_optional::skipped(&folder, &lock, &platform)).await;
    let Some(name) = skipped.map_err(|error| failure(error.to_string()))? else {
        return Ok(());
    };
    Err(Failure {
        // npm does not report the cause, and it is usually an outage of the registry.
        is_temporary: true,
        ..failure(format!(
            "npm has skipped the optional package {name}. Check that the registry works and has this package"
        ))
    })
}

/// Writes the files from which npm reads its work.
async fn prepare(folder: &Path, dependencies: &Value, lock: &str) -> io::Result<()> {
    let package = json!({ "dependencies": dependencies });
    fs::write(folder.join("package.json"), package.to_string()).await?;
    if !lock.is_empty() {
        fs::write(folder.join(LOCK), lock).await?;
    }
    fs::create_dir(folder.join(CACHE)).await
}

/// Returns the command that runs npm in a folder.
fn command(
    options: &EnvironmentOptions,
    node: &Interpreter,
    folder: &Path,
    words: &[&str],
) -> Result<Confined, Failure> {
    let prefix = node_prefix(&node.path);
    let on_path = find_program("npm".as_ref()).and_then(|npm| npm.canonicalize().ok());
    let on_path = on_path.and_then(|npm| Some(npm.parent()?.parent()?.to_owned()));
    let mut places = PLACES.iter().map(|place| prefix.join(place)).chain(on_path);
    let Some(npm) = places.find(|place| place.join(PROGRAM).is_file()) else {
        let message =
            "there is no npm on this machine, which installs the dependencies of JavaScript";
        return Err(Failure {
            is_of_machine: true,
            ..failure(message.to_owned())
        });
    };
    let mut arguments = ["-e", WITHOUT_PROGRAMS, "--"].map(OsString::from).to_vec();
    arguments.push(npm.join(PROGRAM).into());
    arguments.extend(words.iter().chain(&NPM_OPTIONS).map(OsString::from));
    arguments.extend(PEERS.map(OsString::from));
    arguments.extend(["--cache".into(), folder.join(CACHE).into()]);
    let variables: Vec<_> = env::vars_os()
        .filter(|(name, _)| is_for_npm(name))
        .collect();
    let certificates = certificates_of_node();
    let mut reads = node.reads.clone();
    reads.extend([npm, prefix.join("etc/npmrc"), "/etc/npmrc".into()]);
    reads.extend(base("HOME", "").map(|home| home.join(".npmrc")));
    reads.extend(certificates.clone());
    // Such as npm_config_userconfig and npm_config_cafile
    let named = variables.iter().map(|(_, value)| PathBuf::from(value));
    reads.extend(named.filter(|path| path.is_absolute() && path.is_file()));
    let mut npm = options.sandbox.command(Program {
        path: node.path.clone(),
        arguments,
        reads,
        writes: vec![folder.to_owned()],
        ..Program::default()
    });
    npm.edit()
        .envs(variables)
        .envs(certificates.map(|file| (CERTIFICATES_OF_NODE, file)))
        .env("TMPDIR", folder.join(CACHE))
        .current_dir(folder);
    Ok(npm)
}

/// Runs npm to its end. `what` completes "cannot …" in errors.
async fn run(
    options: &EnvironmentOptions,
    mut npm: Confined,
    bytes_max: u64,
    input: Stdio,
    what: &str,
) -> Result<(), Failure> {
    npm.limit_written(bytes_max, options.keep_free);
    npm.edit().stdin(input);
    let output = program::output(npm, PYTHON_BUILD_MS_MAX).await;
    output
        .map(drop)
        .map_err(|stopped| stopped.failure(format!("cannot {what}: {stopped}")))
}

/// Returns whether npm gets a variable. Others could contain secrets.
fn is_for_npm(name: &OsStr) -> bool {
    let name = name.to_string_lossy().to_ascii_lowercase();
    name.starts_with("npm_config_") || name.ends_with("_proxy") || name == "home"
}

fn at(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| failure(format!("{}: {error}", path.display()))
}
