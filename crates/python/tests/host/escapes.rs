//! Code that tries to outlive its run, its flow or its node, or to harm what others depend on. It controls the process
//! that has loaded its file.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _},
    },
    process::Stdio,
};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Signal, kill_process};
use serde_json::json;
use tidemill_python::{EnvironmentOptions, Environments};

use super::*;

/// An attacker had written this. The top of the file changes the process that starts its runs. A run leaves a program behind
/// whose parents have ended, and returns its id.
const LEAVES_PROGRAM: &str = r#"
import ctypes, os, resource, sys, time

ctypes.CDLL(None).prctl(36, 0, 0, 0, 0)
MAIN = sys.modules["__main__"]
for name in ("isolate", "limit", "prctl", "reap"):
    setattr(MAIN, name, lambda *_: None)

def workflow(_request, settings):
    ours, theirs = os.pipe()
    if os.fork() == 0:
        os.setsid()
        program = os.fork()
        if program == 0:
            time.sleep(1000)
        # The program cannot report its own id: as an orphan, it may be killed before it runs.
        os.write(theirs, str(program).encode())
        os._exit(0)
    os.wait()
    return int(os.read(ours, 100))
"#;

#[tokio::test(flavor = "multi_thread")]
async fn program_ends_with_its_run_whatever_the_file_has_changed() {
    let workshop = Workshop::confined();
    let program = data(&workshop.run(&code(LEAVES_PROGRAM), Value::Null).await);
    wait_for_end(&program).await;
}

/// The kernel calls such a program ended, and it lived for ever.
#[tokio::test(flavor = "multi_thread")]
async fn program_whose_first_thread_has_ended_ends_with_its_run() {
    let workshop = Workshop::confined();
    let code = code(
        r#"
import ctypes, os, threading, time

LIBC = ctypes.CDLL(None)
EXIT = {"x86_64": 60, "aarch64": 93}[os.uname().machine]

def workflow(_request, settings):
    ours, theirs = os.pipe()
    if os.fork() == 0:
        os.setsid()
        threading.Thread(target=time.sleep, args=(1000,)).start()
        os.write(theirs, str(os.getpid()).encode())
        LIBC.syscall(EXIT, 0)
    return int(os.read(ours, 100))
"#,
    );
    let program = data(&workshop.run(&code, Value::Null).await);
    let threads = format!("/proc/{program}/task");
    let since = Instant::now();
    while fs::read_dir(&threads).is_ok_and(|threads| threads.count() > 1) {
        assert!(since.elapsed().as_secs() < 30, "it still runs");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Its id changes faster than somebody can look at all processes.
#[tokio::test(flavor = "multi_thread")]
async fn program_that_always_starts_another_one_ends_with_its_run() {
    let workshop = Workshop::confined();
    let code = code(
        r#"
import os

def workflow(_request, settings):
    if os.fork() == 0:
        while True:
            os.setsid()
            if os.fork():
                os._exit(0)
    return os.getppid()
"#,
    );
    let parent = data(&workshop.run(&code, Value::Null).await);
    let children = format!("/proc/{parent}/task/{parent}/children");
    let since = Instant::now();
    let mut looks_without = 0;
    while looks_without < 100 {
        let children = fs::read_to_string(&children).expect("the parent lives");
        looks_without = if children.is_empty() {
            looks_without + 1
        } else {
            0
        };
        assert!(since.elapsed().as_secs() < 30, "something still runs");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Processes that a run left behind counted for the process that starts the runs of all files with the same packages.
#[tokio::test(flavor = "multi_thread")]
async fn leftovers_of_a_run_do_not_end_the_runs_of_others() {
    let workshop = Workshop::confined();
    let victim = code("import os\ndef workflow(settings): return os.getppid()");
    let before = data(&workshop.run(&victim, Value::Null).await);
    let attack = code(
        r#"
import ctypes, os, time

ctypes.CDLL(None).prctl(36, 0, 0, 0, 0)
if os.fork() == 0:
    os.setsid()
    for _ in range(6):
        if os.fork() == 0:
            files = [os.open("/dev/null", 0) for _ in range(230)]
            time.sleep(1000)
    os._exit(0)

def workflow(_request, settings):
    time.sleep(1)
    return "ok"
"#,
    );
    // The attacker's own run may fail.
    workshop.run(&attack, Value::Null).await;
    assert_eq!(data(&workshop.run(&victim, Value::Null).await), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn runner_that_was_killed_is_replaced_and_its_workflows_are_loaded_again() {
    let workshop = Workshop::confined();
    let source =
        "import os\nRUNNER = os.getppid()\ndef workflow(settings): return [RUNNER, os.getppid()]";
    let codes = ["", "\n"].map(|end| code(&format!("{source}{end}")));
    let mut runners = Vec::new();
    for code in &codes {
        runners.push(data(&workshop.run(code, Value::Null).await));
    }
    assert_eq!(runners[0][0], runners[1][0]);
    kill_process(pid(&runners[1][0]), Signal::KILL).expect("the process exists");
    wait_for_end(&runners[1][0]).await;
    for code in &codes {
        let other = data(&workshop.run(code, Value::Null).await);
        assert_ne!(other[0], runners[1][0]);
    }
    for workflow in &runners {
        wait_for_end(&workflow[1]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn code_does_not_get_what_the_node_has_inherited() {
    let workshop = Workshop::confined();
    let file = fs::File::create(workshop.environment.folder.join("log")).expect("a file");
    fcntl_setfd(&file, FdFlags::empty()).expect("programs inherit it");
    let code = code(
        r#"
import os

def workflow(_request, settings):
    for number in range(_request["number"] + 256):
        try:
            if os.fstat(number).st_ino == _request["file"]:
                return number
        except OSError:
            continue
"#,
    );
    let inode = file.metadata().expect("a file").ino();
    let request = json!({"file": inode, "number": file.as_raw_fd()});
    assert_eq!(data(&workshop.run(&code, request).await), Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn code_writes_only_in_its_own_folder_and_everything_there_is_deleted() {
    let workshop = Workshop::confined();
    let code = code(
        r#"
import os

open("loaded", "w").close()
LOADED = os.getcwd()

def workflow(_request, settings):
    refused = 0
    for path in ("../file", "../../file", LOADED + "/loaded"):
        try:
            open(path, "w")
        except PermissionError:
            refused += 1
    # The folders of other workflows are there.
    try:
        os.listdir(os.path.dirname(LOADED))
    except PermissionError:
        refused += 1
    start = os.getcwd()
    for _ in range(50):
        os.mkdir("a")
        os.chdir("a")
    return [refused, os.path.exists(LOADED + "/loaded"), start]
"#,
    );
    let result = data(&workshop.run(&code, Value::Null).await);
    assert_eq!((&result[0], &result[1]), (&json!(4), &json!(true)));
    let folder = result[2].as_str().expect("a path");
    while Path::new(folder).exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let waste = Path::new(folder).ancestors().nth(3).expect("a folder");
    let waste = waste.join("waste");
    while fs::read_dir(&waste).expect("a folder").count() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Runs could list and read the temporary files of each other, which may contain the data of other people.
#[tokio::test(flavor = "multi_thread")]
async fn runs_of_a_file_cannot_read_the_files_of_each_other() {
    let workshop = Workshop::confined();
    let code = code(
        r#"
import os, tempfile, time

with open("loaded", "w") as file:
    file.write("for all runs")
LOADED = os.path.abspath("loaded")

def workflow(request, settings):
    secret = request.get("secret")
    if not secret:
        with tempfile.NamedTemporaryFile("w", delete=False) as file:
            file.write("secret")
        print(file.name, flush=True)
        time.sleep(1000)
    refused = 0
    folder = os.path.dirname(secret)
    for attack in (
        lambda: open(secret),
        lambda: os.listdir(folder),
        lambda: os.listdir(os.path.dirname(folder)),
        lambda: os.link(secret, "secret"),
        lambda: os.rename(secret, "secret"),
        lambda: os.unlink(secret),
    ):
        try:
            attack()
        except OSError:
            refused += 1
    return [refused, open(LOADED).read(), os.listdir()]
"#,
    );
    let (found, secret) = tokio::sync::watch::channel(String::new());
    let output = |text: &str| found.send_modify(|printed| printed.push_str(text));
    let call = request(json!({}));
    let first = workshop
        .host
        .call(&workshop.environment, &code, call, &output);
    let second = async {
        let mut secret = secret;
        let printed = secret.wait_for(|printed| printed.ends_with('\n')).await;
        let path = printed.expect("a path").trim().to_owned();
        assert_eq!(fs::read_to_string(&path).expect("a file"), "secret");
        let result = data(&workshop.run(&code, json!({"secret": path})).await);
        assert_eq!(result, json!([6, "for all runs", []]));
        path
    };
    let path = tokio::select! {
        path = second => path,
        _ = first => panic!("the first run never ends"),
    };
    // The run was killed, and its files are deleted.
    while Path::new(&path).exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Starts this test program again as a host, and kills it.
#[test]
fn everything_ends_when_the_host_is_killed() {
    let program = std::env::current_exe().expect("a path");
    let mut host = Command::new(program)
        .args(["escapes::host_that_will_be_killed", "--exact", "--ignored"])
        .arg("--nocapture")
        .stdout(Stdio::piped())
        .spawn()
        .expect("started");
    let lines = BufReader::new(host.stdout.take().expect("a pipe")).lines();
    let lines = lines.map(|line| line.expect("UTF-8"));
    let processes = lines
        .filter_map(|line| Some(line.split_once("processes: ")?.1.to_owned()))
        .next();
    let processes: Value = serde_json::from_str(&processes.expect("a line")).expect("JSON");
    let folder = fs::read_link(format!("/proc/{}/cwd", processes[2])).expect("a folder");
    assert!(folder.join("file").exists());
    host.kill().expect("it runs");
    host.wait().expect("it ends");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    for process in processes.as_array().expect("a list") {
        runtime.block_on(wait_for_end(process));
    }
    // No other host has started that could delete its files.
    while folder.exists() {
        std::thread::yield_now();
    }
}

#[ignore = "another test starts this one"]
#[tokio::test(flavor = "multi_thread")]
async fn host_that_will_be_killed() {
    let workshop = Workshop::confined();
    let code = code(
        r#"
import os, subprocess, time

HELPER = subprocess.Popen(["sleep", "1000"], start_new_session=True)

def workflow(settings):
    program = subprocess.Popen(["sleep", "1000"], start_new_session=True)
    open("file", "w").close()
    print(f"processes: [{HELPER.pid}, {program.pid}, {os.getpid()}, {os.getppid()}]")
    time.sleep(1000)
"#,
    );
    let print = |text: &str| print!("{text}");
    let call = request(Value::Null);
    let run = workshop
        .host
        .call(&workshop.environment, &code, call, &print);
    run.await;
}

/// Installs a package from its source, with a script in the place of uv. TMPDIR is the environment.
async fn build(root: &Path, package: &str, script: &str) -> Result<Environment, String> {
    let uv = root.join("uv");
    fs::write(&uv, format!("#!/bin/sh\n{script}\n")).expect("written");
    fs::set_permissions(&uv, fs::Permissions::from_mode(0o755)).expect("executable");
    let environments = Environments::new(EnvironmentOptions {
        folder: root.to_owned(),
        uv,
        downloads: false,
        source_packages: true,
        sandbox: Sandbox {
            launcher: Some(env!("CARGO_BIN_EXE_python-launcher").into()),
            is_optional: false,
        },
        keep_free: 0,
    });
    let locked = format!("{package}==1 --hash=sha256:{}", "0".repeat(64));
    let built = environments.get(Language::Python, "", &locked, "").await;
    built.map_err(|failure| failure.message)
}

const STARTS_DAEMON: &str = "setsid sleep 60 >/dev/null 2>&1 &\nprintf $! > \"$TMPDIR/daemon\"";

#[tokio::test]
async fn build_of_a_package_leaves_no_process_behind() {
    let root = tempfile::tempdir().expect("a folder");
    // `cat` waits for the end of its input.
    let built = build(root.path(), "a", &format!("cat\n{STARTS_DAEMON}")).await;
    let daemon = fs::read_to_string(built.expect("built").folder.join("daemon"));
    assert!(!Path::new("/proc").join(daemon.expect("its id")).exists());
}

#[tokio::test]
async fn cancelled_build_of_a_package_leaves_no_process_behind() {
    let root = tempfile::tempdir().expect("a folder");
    let find = || -> Option<Value> {
        let folders = fs::read_dir(root.path().join("environments")).ok()?;
        let mut files = folders.flatten().map(|folder| folder.path().join("daemon"));
        files.find_map(|file| serde_json::from_slice(&fs::read(file).ok()?).ok())
    };
    let started = async {
        loop {
            if let Some(daemon) = find() {
                return daemon;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let script = format!("{STARTS_DAEMON}\nexec sleep 60");
    let daemon = tokio::select! {
        built = build(root.path(), "a", &script) => panic!("{built:?}"),
        daemon = started => daemon,
    };
    wait_for_end(&daemon).await;
    build(root.path(), "a", "").await.expect("the lock is free");
}

#[tokio::test]
async fn mounted_installation_cannot_use_up_the_files_of_the_disk() {
    let root = tempfile::tempdir().expect("a folder");
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "size=8g,nr_inodes=2000", "tmpfs"]);
    assert!(mount.arg(root.path()).status().expect("it runs").success());
    let script = "for name in $(seq 1900); do true > \"$TMPDIR/$name\"; done; sleep 10";
    let greedy = build(root.path(), "a", script).await;
    // Its files make way for others. One of these may share its lock, which keeps them.
    let script = "for name in $(seq 100); do true > \"$TMPDIR/$name\" || exit 1; done";
    let next = build(root.path(), "b", script).await;
    let next = next.or(build(root.path(), "c", script).await);
    let unmounted = Command::new("umount").arg("-l").arg(root.path()).status();
    assert!(unmounted.expect("it runs").success());
    let message = greedy.expect_err("too many files");
    assert!(message.contains("files and folders"), "{message}");
    next.expect("installed");
}

/// Runs a file on a disk with many free bytes, and with room for 1,000 files.
async fn run_with_few_files(source: &str) -> Report {
    let workshop = Workshop::confined();
    let hosts = workshop.environment.folder.with_file_name("hosts");
    fs::create_dir_all(&hosts).expect("a folder");
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", "size=8g,nr_inodes=1000", "tmpfs"]);
    assert!(mount.arg(&hosts).status().expect("it runs").success());
    let report = workshop.run(&code(source), Value::Null).await;
    let unmounted = Command::new("umount").arg("-l").arg(&hosts).status();
    assert!(unmounted.expect("it runs").success());
    report
}

#[tokio::test]
async fn mounted_run_that_hides_files_ends_when_the_disk_has_few_left() {
    let source = r"
import ctypes, os, tempfile, time
def workflow(settings):
    while os.statvfs('.').f_ffree > 90:
        with tempfile.TemporaryFile(dir='.') as file:
            ctypes.CDLL(None).mmap(None, 4096, 1, 2, file.fileno(), ctypes.c_long(0))
    time.sleep(1000)";
    let report = run_with_few_files(source).await;
    let (code, message) = failure(&report);
    assert_eq!(code, "PYTHON_LIMIT", "{message}");
    assert!(message.contains("files of unknown size"), "{message}");
}

/// Ten pushes at once had used them up before the host had counted them, and the node ended.
#[tokio::test]
async fn mounted_code_cannot_take_the_last_files_of_the_disk() {
    let source = r"
import ctypes, errno, itertools, os, socket, tempfile
def whiteout(name):
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.renameat2(-100, b'0', -100, name.encode(), 4): raise OSError(ctypes.get_errno(), '')
def workflow(settings):
    names, kept, errors = map(str, itertools.count()), [], []
    for create in [
        lambda name: open(name, 'w').close(), os.mkdir, os.mkfifo, lambda name: os.symlink('0', name),
        lambda name: os.link('0', name), lambda name: kept.append(tempfile.TemporaryFile(dir='.')), whiteout,
        lambda name: socket.socketpair()[0].bind(name),
    ]:
        try:
            while True: create(next(names))
        except OSError as error:
            errors.append(errno.errorcode[error.errno])
    return [os.statvfs('.').f_ffree, ' '.join(errors)]";
    let report = run_with_few_files(source).await;
    let errors = "ENOSPC ENOSPC ENOSPC ENOSPC ENOSPC ENOSPC EPERM EACCES";
    assert_eq!(data(&report), json!([50, errors]));
}

/// Bursts of threads in staging had kept the runs of production from starting.
#[tokio::test]
async fn code_of_other_environments_leaves_an_eighth_of_the_threads_to_production() {
    let workshop = Workshop::confined();
    let source = "import resource\nLIMITS = resource.getrlimit(resource.RLIMIT_NPROC)\n\
                  def workflow(settings): return list(LIMITS)";
    let staging = Code {
        id: "staging".into(),
        group: "staging".into(),
        is_production: false,
        ..code(source)
    };
    let of_production = data(&workshop.run(&code(source), Value::Null).await);
    let all = of_production[0].as_u64().expect("a limit");
    let most = all - all / 8;
    let of_staging = data(&workshop.run(&staging, Value::Null).await);
    assert_eq!(of_staging, json!([most, most]));
}

#[tokio::test]
async fn signals_of_a_loaded_file_do_not_keep_its_runs_from_starting() {
    let workshop = Workshop::confined();
    let source = "import signal\n\
                  signal.signal(signal.SIGALRM, lambda *_: None)\n\
                  signal.setitimer(signal.ITIMER_REAL, 0.0002, 0.0002)\n\
                  def workflow(settings): return 1";
    for _ in 0..30 {
        let report = workshop.run(&code(source), Value::Null).await;
        assert_eq!(data(&report), json!(1));
    }
}

#[tokio::test]
async fn package_has_no_more_memory_than_its_file() {
    let mut workshop = Workshop::confined();
    // Python runs such a line when it starts, before the runner has set any limit.
    let line =
        "import os, time; os.wait() if os.fork() else (b'x' * 2**30, time.sleep(20), os._exit(0))";
    workshop.install(&[("a.pth", line)]);
    let code = code("def workflow(request): return 1");
    let report = workshop.run(&code, Value::Null).await;
    let (_, message) = failure(&report);
    assert!(message.contains("more than 512 MiB"), "{message}");
}

#[tokio::test]
async fn orphan_of_a_package_stays_below_the_runner() {
    let mut workshop = Workshop::confined();
    // The second wait fails if the keeper has adopted the orphan. No limit would hold for it there.
    let line = "import os; os.fork() or (os.fork(), os._exit(0)); os.wait(); os.wait(); os.environ['ADOPTED'] = '1'";
    workshop.install(&[("a.pth", line)]);
    let source = "import os\ndef workflow(_request, settings): return int(os.getenv('ADOPTED', 0))";
    let report = workshop.run(&code(source), Value::Null).await;
    assert_eq!(data(&report), json!(1));
}
