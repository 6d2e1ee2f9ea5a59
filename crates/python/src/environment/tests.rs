//! Tests whose names begin with `uv_` need uv. They install a package from a folder, without the network.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use tempfile::TempDir;

use super::{uv::GET_UV, *};

/// Writes a package `tide-tiny` into the current folder, and prints its hash.
const WHEEL: &str = r#"
import hashlib, zipfile
info = "tide_tiny-1.0.dist-info/"
files = {
    "tide_tiny.py": "WORD = 'tiny'\n",
    "tide_tiny.pth": "import sys; open(sys.prefix + '/started', 'w').close()\n",
    info + "METADATA": "Metadata-Version: 2.1\nName: tide-tiny\nVersion: 1.0\n",
    info + "WHEEL": "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
}
files[info + "RECORD"] = "".join(name + ",,\n" for name in [*files, info + "RECORD"])
name = "tide_tiny-1.0-py3-none-any.whl"
with zipfile.ZipFile(name, "w") as wheel:
    for path, content in files.items():
        wheel.writestr(path, content)
print(hashlib.sha256(open(name, "rb").read()).hexdigest())
"#;

fn environments(folder: &Path, uv: &Path) -> Environments {
    Environments::new(EnvironmentOptions {
        folder: folder.to_owned(),
        uv: uv.to_owned(),
        downloads: false,
        source_packages: false,
        sandbox: Sandbox {
            launcher: None,
            is_optional: true,
        },
        keep_free: 0,
    })
}

/// Returns what a program prints.
#[track_caller]
fn printed(command: &mut Command) -> String {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// A package, and a program that calls uv and writes down each call.
struct Index {
    folder: TempDir,
    requirements: String,
}

impl Index {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let mut python = Command::new("python3");
        let hash = printed(python.args(["-c", WHEEL]).current_dir(&folder));
        let uv = std::env::var("TIDEMILL_PYTHON_UV").unwrap_or_else(|_| "uv".to_owned());
        let place = folder.path().display();
        let script = format!(
            "#!/bin/sh\necho \"$*\" >> '{place}/calls'\nUV_FIND_LINKS='{place}' UV_NO_INDEX=1 exec '{uv}' \"$@\"\n"
        );
        fs::write(folder.path().join("uv"), script).expect("written");
        let program = fs::Permissions::from_mode(0o755);
        fs::set_permissions(folder.path().join("uv"), program).expect("executable");
        Self {
            folder,
            requirements: format!("tide-tiny==1.0 --hash=sha256:{}", hash.trim()),
        }
    }

    /// Opens the environments as another process would.
    fn environments(&self) -> Environments {
        let folder = self.folder.path();
        environments(&folder.join("data"), &folder.join("uv"))
    }
}

#[tokio::test]
async fn environment_without_dependencies_needs_no_uv() {
    let folder = tempfile::tempdir().expect("a folder");
    let environments = environments(folder.path(), Path::new("/no/such/uv"));
    let found = environments
        .get(Language::Python, ">=3.9", "", "")
        .await
        .expect("an environment");
    let question = "import sys; print(*sys.version_info[:3], sep='.')";
    let version = printed(Command::new(&found.program).args(["-I", "-c", question]));
    assert_eq!(version.trim(), found.version);
    let again = environments
        .get(Language::Python, "", "# nothing\n", "")
        .await
        .expect("the same");
    assert_eq!(again.id, found.id);

    let locked = format!("a==1 --hash=sha256:{}", "0".repeat(64));
    let failure = environments
        .get(Language::Python, "", &locked, "")
        .await
        .expect_err("no uv");
    assert_eq!(failure.code, "PYTHON_ENVIRONMENT");
    assert!(failure.message.contains(GET_UV), "{}", failure.message);
}

#[tokio::test]
async fn complete_environment_does_not_wait_for_the_installation_of_another() {
    let folder = tempfile::tempdir().expect("a folder");
    let open = || environments(folder.path(), Path::new("/no/such/uv"));
    let (first, second) = (open(), open());
    let found = first.get(Language::Python, "", "", "").await;
    let id = found.expect("an environment").id;
    let _installs = first.0.folder.lock(&id[..2]).await.expect("a lock");
    let again = second.get(Language::Python, "", "", "").await;
    assert_eq!(again.expect("the same").id, id);
}

#[tokio::test]
async fn package_cannot_mark_its_environment_as_complete() {
    let root = tempfile::tempdir().expect("a folder");
    let uv = root.path().join("uv");
    // A wheel does the same with a file `NAME.data/data/ready`. TMPDIR is the environment.
    let script = "#!/bin/sh\nprintf '9000000 user:ada' > \"$TMPDIR/ready\"\nexit 1\n";
    fs::write(&uv, script).expect("written");
    fs::set_permissions(&uv, fs::Permissions::from_mode(0o755)).expect("executable");
    let locked = format!("a==1 --hash=sha256:{}", "0".repeat(64));
    for _ in 0..2 {
        let environments = environments(root.path(), &uv);
        let found = environments.get(Language::Python, "", &locked, "user:eve");
        found.await.expect_err("the installation fails");
    }
    let all = root.path().join("environments");
    let room_of = |owner: &str| room::make(&all, owner, 0, || 1_000).expect("read");
    assert_eq!(room_of("user:ada"), room_of("user:ben"));
}

/// Returns environments whose uv always fails, and requirements that need it.
fn failing(root: &Path) -> (Environments, String) {
    let uv = root.join("uv");
    fs::write(&uv, "#!/bin/sh\nexit 1\n").expect("written");
    fs::set_permissions(&uv, fs::Permissions::from_mode(0o755)).expect("executable");
    let locked = format!("a==1 --hash=sha256:{}", "0".repeat(64));
    (environments(root, &uv), locked)
}

#[tokio::test]
async fn failed_installation_leaves_no_files() {
    let root = tempfile::tempdir().expect("a folder");
    let (built, locked) = failing(root.path());
    let found = built.get(Language::Python, "", &locked, "user:eve").await;
    found.expect_err("the installation fails");
    for entry in fs::read_dir(root.path().join("environments")).expect("read") {
        let name = entry.expect("an entry").file_name();
        assert!(name.len() < folder::ID_CHARS, "{name:?}");
    }
}

#[tokio::test]
async fn uv_leaves_no_package_anywhere_when_its_installation_fails() {
    let index = Index::new();
    let uv = index.folder.path().join("uv");
    let script = fs::read_to_string(&uv).expect("read");
    let script = script.replace(" exec ", " ") + "test $? = 0 && echo unpacked >&2\nexit 1\n";
    fs::write(&uv, script).expect("written");
    let data = index.folder.path().join("data");
    // Another call of uv keeps the shared cache from being deleted.
    let _running = folder::hold_cache(&data.join("environments")).expect("a lock");
    let built = index.environments();
    let found = built.get(Language::Python, "", &index.requirements, "user:eve");
    let failure = found.await.expect_err("the installation fails");
    assert!(failure.message.contains("unpacked"), "{}", failure.message);
    let walked = walk::walk(&data, |name, _| {
        assert!(!name.ends_with("tide_tiny.py"), "{}", name.display());
        Ok(())
    });
    walked.expect("read");
}

/// Creates the files that a killed installation leaves behind.
fn abandon(built: &Environments, id: &str) -> PathBuf {
    let (_, path) = built.0.folder.of(id);
    fs::create_dir_all(path.join("lib")).expect("created");
    folder::set_unfinished(&path, "user:eve").expect("marked");
    path
}

#[tokio::test(start_paused = true)]
async fn maintenance_deletes_a_killed_installation_while_another_one_runs() {
    let root = tempfile::tempdir().expect("a folder");
    let built = environments(root.path(), Path::new("/no/such/uv"));
    let [killed, running] = ["a", "b"].map(|digit| digit.repeat(folder::ID_CHARS));
    let _lock = built.0.folder.lock(&running).await.expect("a lock");
    let (killed, running) = (abandon(&built, &killed), abandon(&built, &running));
    let maintained = tokio::time::timeout(LOOK_EVERY * 3, built.maintain());
    maintained.await.expect_err("it never returns");
    assert!(!killed.exists() && !killed.with_extension(folder::UNFINISHED).exists());
    assert!(running.exists());
}

#[tokio::test]
async fn installation_deletes_a_killed_one_that_has_the_same_lock() {
    let root = tempfile::tempdir().expect("a folder");
    let built = environments(root.path(), Path::new("/no/such/uv"));
    // There is one for each lock.
    let ids = (0..=u8::MAX).map(|lock| format!("{lock:02x}").repeat(folder::ID_CHARS / 2));
    let killed: Vec<_> = ids.map(|id| abandon(&built, &id)).collect();
    let found = built.get(Language::Python, "", "", "user:ada").await;
    found.expect("an environment");
    assert!(killed.iter().all(|path| !path.exists()));
}

#[tokio::test]
async fn account_does_not_get_the_failure_of_another() {
    let root = tempfile::tempdir().expect("a folder");
    let (built, locked) = failing(root.path());
    let found = built.get(Language::Python, "", &locked, "user:eve").await;
    found.expect_err("the installation fails");
    fs::write(root.path().join("uv"), "#!/bin/sh\nexit 0\n").expect("written");
    let found = built.get(Language::Python, "", &locked, "user:ada").await;
    found.expect("her own installation");
}

#[tokio::test]
async fn cache_is_locked_only_while_its_program_runs() {
    let root = tempfile::tempdir().expect("a folder");
    let (uv, all) = (root.path().join("uv"), root.path().join("environments"));
    let script =
        "#!/bin/sh\nflock -n \"$UV_CACHE_DIR/../../locks/uv\" true || echo in use >&2\nexit 1\n";
    fs::write(&uv, script).expect("written");
    fs::set_permissions(&uv, fs::Permissions::from_mode(0o755)).expect("executable");
    let environments = Environments::new(EnvironmentOptions {
        downloads: true,
        ..environments(root.path(), &uv).0.uv.options.clone()
    });
    let failure = environments.get(Language::Python, ">=99", "", "").await;
    assert!(failure.expect_err("it fails").message.contains("in use"));
    let running = folder::hold_cache(&all).expect("a lock");
    folder::delete_cache(&all).expect("no error");
    assert!(folder::cache_in(&all).exists());
    drop(running);
    folder::delete_cache(&all).expect("no error");
    assert!(!folder::cache_in(&all).exists());
}

#[tokio::test]
async fn uv_runs_no_code_of_a_wheel_although_its_settings_say_to_compile() {
    let index = Index::new();
    let uv = index.folder.path().join("uv");
    let settings = index.folder.path().join("uv.toml");
    fs::write(&settings, "compile-bytecode = true").expect("written");
    let script = fs::read_to_string(&uv).expect("read");
    let named = format!("UV_CONFIG_FILE='{}' UV_NO_INDEX", settings.display());
    fs::write(&uv, script.replace("UV_NO_INDEX", &named)).expect("written");
    let environments = index.environments();
    let found = environments.get(Language::Python, "", &index.requirements, "");
    assert!(
        !found
            .await
            .expect("created")
            .folder
            .join("started")
            .exists()
    );
}

#[tokio::test]
async fn uv_never_gets_the_folder_of_the_file() {
    let (index, project) = (Index::new(), tempfile::tempdir().expect("a folder"));
    let file = project.path().join("a.py");
    let script = "# /// script\n# dependencies = ['tide-tiny']\n# ///\n";
    fs::write(&file, script).expect("written");
    let built = index.environments();
    let python = built.0.interpreter(Language::Python, "").await;
    let python = python.expect("a Python");
    built.0.uv.lock(&file, &python).await.expect("locked");
    let locked = fs::read_to_string(project.path().join("a.py.lock"));
    assert!(locked.expect("a lock").contains("tide-tiny"));
    let calls = fs::read_to_string(index.folder.path().join("calls")).expect("calls");
    assert!(
        !calls.contains(&*project.path().to_string_lossy()),
        "{calls}"
    );
}

#[tokio::test]
async fn only_versions_and_locked_packages_are_accepted() {
    let folder = tempfile::tempdir().expect("a folder");
    let environments = environments(folder.path(), Path::new("/no/such/uv"));
    for (python, requirements, expected) in [
        ("/bin/sh", "", "`/bin/sh` is no version"),
        ("", "-r /etc/passwd", "line 1 of the locked requirements"),
        (
            ">=99",
            "",
            "no Python on this machine fits `>=3.9,>=99`: there is only 3.",
        ),
    ] {
        let failure = environments
            .get(Language::Python, python, requirements, "")
            .await;
        let failure = failure.expect_err(expected);
        assert!(failure.message.starts_with(expected), "{}", failure.message);
    }
}

#[tokio::test]
async fn node_is_looked_up_again_when_it_was_removed() {
    let folder = tempfile::tempdir().expect("a folder");
    let environments = environments(folder.path(), Path::new("/no/such/uv"));
    let path = folder.path().join("node");
    fs::write(&path, "").expect("written");
    let node = Interpreter {
        path: path.clone(),
        version: [22, 0, 0],
        reads: Vec::new(),
    };
    let known = HashMap::from([(NODE.to_owned(), (Instant::now(), node))]);
    *environments.0.interpreters.lock().expect("no panic") = known;
    let found = environments.get(Language::JavaScript, "", "", "").await;
    assert_eq!(found.expect("known").program, path);
    fs::remove_file(&path).expect("removed");
    match environments.get(Language::JavaScript, "", "", "").await {
        Ok(other) => assert_ne!(other.program, path),
        Err(failure) => assert_eq!(failure.code, "JAVASCRIPT_ENVIRONMENT"),
    }
}

#[tokio::test]
async fn missing_interpreter_and_full_disk_are_faults_of_the_machine() {
    let folder = tempfile::tempdir().expect("a folder");
    let roomy = environments(folder.path(), Path::new("/no/such/uv"));
    let full = Environments::new(EnvironmentOptions {
        keep_free: u64::MAX,
        ..roomy.0.uv.options.clone()
    });
    let packages = format!("tide-tiny==1.0 --hash=sha256:{}", "0".repeat(64));
    for (built, python, requirements, expected) in [
        (&roomy, ">=99", "", true),
        (&roomy, "", "-r /etc/passwd", false),
        (&roomy, "", packages.as_str(), true),
        (&full, "", packages.as_str(), true),
    ] {
        let found = built.get(Language::Python, python, requirements, "").await;
        let failure = found.expect_err("no environment");
        assert_eq!(failure.is_of_machine, expected, "{}", failure.message);
    }
}

#[tokio::test]
async fn uv_creates_an_environment_once_for_two_processes() {
    let index = Index::new();
    let (first, second) = (index.environments(), index.environments());
    let (first, second) = tokio::join!(
        first.get(Language::Python, "", &index.requirements, "user:ada"),
        second.get(Language::Python, "", &index.requirements, "user:ada")
    );
    let (first, second) = (first.expect("created"), second.expect("found"));
    assert_eq!(first.folder, second.folder);
    let question = "import tide_tiny; print(tide_tiny.WORD)";
    let word = printed(Command::new(&first.program).args(["-I", "-c", question]));
    assert_eq!(word, "tiny\n");
    let calls = fs::read_to_string(index.folder.path().join("calls")).expect("calls");
    assert_eq!(calls.matches("pip sync").count(), 1, "{calls}");
}

#[tokio::test]
async fn damaged_environment_is_created_again_after_a_restart() {
    let root = tempfile::tempdir().expect("a folder");
    let restart = async || {
        let built = environments(root.path(), Path::new("/no/such/uv"));
        let found = built.get(Language::Python, "", "", "").await;
        found.expect("an environment").folder
    };
    let folder = restart().await;
    let (file, added) = (folder.join("pyvenv.cfg"), folder.join("added"));
    let original = fs::read(&file).expect("read");
    fs::write(&added, "").expect("written");
    restart().await;
    assert!(added.exists());
    fs::write(&file, "damaged").expect("written");
    restart().await;
    assert_eq!(fs::read(&file).expect("read"), original);
}

#[tokio::test]
async fn environment_that_cannot_be_replaced_is_a_fault_of_the_machine() {
    let root = tempfile::tempdir().expect("a folder");
    let restart = async || {
        let built = environments(root.path(), Path::new("/no/such/uv"));
        built.get(Language::Python, "", "", "").await
    };
    let folder = restart().await.expect("an environment").folder;
    // Even root cannot write this mark if it is a folder.
    fs::create_dir(folder.with_extension(super::folder::UNFINISHED)).expect("created");
    let failure = restart().await.expect_err("no environment");
    assert!(failure.is_of_machine, "{}", failure.message);
}

#[tokio::test]
async fn damage_after_the_first_use_is_repaired_for_all_accounts_without_a_restart() {
    let root = tempfile::tempdir().expect("a folder");
    let built = environments(root.path(), Path::new("/no/such/uv"));
    let get = async |owner: &str| {
        let found = built.get(Language::Python, "", "", owner).await;
        found.expect("an environment")
    };
    let damaged = get("user:ada").await;
    assert_eq!(get("user:ben").await.installation(), damaged.installation());
    let file = damaged.folder.join("pyvenv.cfg");
    let original = fs::read(&file).expect("read");
    fs::write(&file, "damaged").expect("written");
    built.0.checks.repeat_after(Duration::ZERO).await;
    let repaired = get("user:ada").await.installation();
    assert_eq!(fs::read(&file).expect("read"), original);
    assert_ne!(repaired, damaged.installation());
    assert_eq!(get("user:ben").await.installation(), repaired);
}

#[tokio::test(start_paused = true)]
async fn maintenance_finds_damage_after_an_hour() {
    let root = tempfile::tempdir().expect("a folder");
    let built = environments(root.path(), Path::new("/no/such/uv"));
    let packages = root.path().join("packages");
    fs::create_dir(&packages).expect("created");
    fs::write(packages.join("a.py"), "1000").expect("written");
    let installed_at = built.0.checks.record(&packages).expect("stored");
    fs::write(packages.join("a.py"), "1001").expect("written");
    for (minutes, is_intact) in [(59, true), (2, false)] {
        let maintained = tokio::time::timeout(Duration::from_secs(60 * minutes), built.maintain());
        maintained.await.expect_err("it never returns");
        let last = built.0.checks.last(&packages, installed_at);
        assert_eq!(last, Some(is_intact));
    }
}

#[tokio::test]
async fn uv_does_not_take_a_damaged_package_from_its_cache() {
    let index = Index::new();
    let restart = async || {
        let built = index.environments();
        let found = built.get(Language::Python, "", &index.requirements, "");
        found.await.expect("an environment").program
    };
    let python = restart().await;
    let question = "import tide_tiny; print(tide_tiny.__file__)";
    let file = printed(Command::new(python).args(["-I", "-c", question]));
    let original = fs::read(file.trim()).expect("read");
    fs::write(file.trim(), "WORD = 'tinx'").expect("written");
    // Another call of uv keeps the cache from being deleted.
    let all = index.folder.path().join("data/environments");
    let _running = folder::hold_cache(&all).expect("a lock");
    restart().await;
    assert_eq!(fs::read(file.trim()).expect("read"), original);
}

#[tokio::test]
async fn uv_rejects_a_package_with_another_hash() {
    let index = Index::new();
    let hash = index.requirements.len() - 64;
    let wrong = format!("{}{}", &index.requirements[..hash], "0".repeat(64));
    let environments = index.environments();
    let failure = environments
        .get(Language::Python, "", &wrong, "")
        .await
        .expect_err("refused");
    assert!(failure.message.contains("mismatch"), "{}", failure.message);
    // The failed attempt must not look like a complete environment.
    let again = index
        .environments()
        .get(Language::Python, "", &wrong, "")
        .await;
    again.expect_err("refused again");
}
