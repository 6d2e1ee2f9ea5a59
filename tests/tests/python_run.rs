//! Runs Python files with `tidemill run`, which needs no server.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tidemill_tests::{Cli, CliOutput, python::package_index, tidemill_binary};

/// A user with a home, which also contains the packages.
struct User {
    home: TempDir,
    cli: Cli,
}

impl User {
    fn new() -> Result<Self> {
        Ok(Self {
            home: tempfile::tempdir()?,
            cli: Cli::new(tidemill_binary()?, vec!["127.0.0.1:1".into()]),
        })
    }

    /// Writes a file into the user's home, and returns its path.
    fn write(&self, name: &str, content: &str) -> Result<String> {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().context("a folder")?)?;
        std::fs::write(&path, content)?;
        Ok(path.display().to_string())
    }

    async fn run(&self, args: &[&str]) -> Result<CliOutput> {
        self.run_with(args, &[]).await
    }

    async fn run_with(&self, args: &[&str], variables: &[(&str, &str)]) -> Result<CliOutput> {
        let mut command = self.cli.command(&[&["run"][..], args].concat());
        command.env("HOME", self.home.path());
        command.env("XDG_CACHE_HOME", self.home.path().join("cache"));
        command.env("https_proxy", "http://ada:s3cret@127.0.0.1:9");
        command.env(
            "UV_DEFAULT_INDEX",
            format!("file://{}/index", self.home.path().display()),
        );
        command.envs(variables.iter().copied());
        let output = command.output().await?;
        Ok(CliOutput {
            line: format!("tidemill run {}", args.join(" ")),
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        })
    }
}

#[tokio::test]
async fn file_answers_like_a_webhook() -> Result<()> {
    let user = User::new()?;
    let file = user.write(
        "signup.py",
        r#"
def workflow(_request, settings):
    print("hello", _request["mail"])
    settings["count"] += 1
    return {"status_code": 201, "headers": {"X-Region": settings["region"]}, "body": {"id": settings["count"]}}
"#,
    )?;
    let request = user.write("request.json", r#"{"mail": "ada"}"#)?;
    let settings = user.write("dev.toml", "region = \"us\"\ncount = 6\n")?;
    let args: [&str; 6] = [
        &file,
        "region=eu",
        "--settings",
        &settings,
        "--request",
        &request,
    ];

    let run = user.run(&args).await?.success()?;
    ensure!(run.stdout == r#"{"id":7}"#, "{run}");
    for part in ["hello ada\n", "Answered 201 after", "count = 7"] {
        ensure!(run.stderr.contains(part), "{part}: {run}");
    }

    let run = user
        .run(&[&args[..], &["--output", "json"]].concat())
        .await?;
    let document = run.success()?.document()?;
    for (key, expected) in [
        ("kind", json!("catch")),
        ("status", json!(201)),
        ("headers", json!({"x-region": "eu"})),
        ("body", json!({"id": 7})),
        ("error", Value::Null),
        ("log", json!("hello ada\n")),
        ("changed", json!({"count": 7})),
    ] {
        ensure!(document[key] == expected, "{key}: {document}");
    }
    Ok(())
}

#[tokio::test]
async fn mistakes_are_shown_with_their_line() -> Result<()> {
    let user = User::new()?;
    let failing = "def workflow(settings):\n    return settings['region']\n";
    for (source, parts) in [
        (
            failing,
            &["failing.py\", line 2", "KeyError: 'region'", "Failed after"][..],
        ),
        ("def workflow(settings:\n", &["failing.py:1:"]),
        (
            "\nimport yaml_of_nobody\n",
            &["line 2 imports yaml_of_nobody", "uv add --script"],
        ),
        ("x = 1\n", &["failing.py: has no function `workflow"]),
        (
            "# /// script\n# dependencies = 1\n# ///\n",
            &["failing.py:2: "],
        ),
    ] {
        let file = user.write("failing.py", source)?;
        let run = user.run(&[&file]).await?;
        ensure!(run.code == 1 && run.stdout.is_empty(), "{run}");
        for part in parts {
            ensure!(run.stderr.contains(part), "{part}: {run}");
        }
    }
    let file = user.write("failing.py", failing)?;
    let run = user.run(&[&file, "--output", "json"]).await?;
    ensure!(
        run.code == 1 && run.error()?["code"] == "PYTHON_EXCEPTION",
        "{run}"
    );
    let document = run.document()?;
    let error = &document["error"];
    ensure!(
        error["line"] == 2 && error["code"] == "PYTHON_EXCEPTION",
        "{run}"
    );

    let run = user.run(&[&file, "--request", "-", "--watch"]).await?;
    ensure!(run.code == 2, "{run}");
    Ok(())
}

/// Everything is attempted by the user who also owns the files and the process.
#[tokio::test]
async fn landlock_keeps_code_away_from_files_and_processes() -> Result<()> {
    let user = User::new()?;
    user.write("secret", "secret")?;
    let file = user.write(
        "curious.py",
        r#"
import multiprocessing, os, resource, socket, ssl, subprocess

def multiply():
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.Process(target=lambda: theirs.send(6 * 7))
    process.start()
    assert ours.recv() == 42
    process.join()

def workflow(settings):
    home, process = settings["home"], settings["process"]

    def attempt(action):
        try:
            action()
        except PermissionError:
            return "refused"
        return "allowed"

    return {
        "read home": attempt(lambda: open(home + "/secret").read()),
        "write home": attempt(lambda: open(home + "/new", "w")),
        "list /etc": attempt(lambda: os.listdir("/etc")),
        "list /usr": attempt(lambda: os.listdir("/usr")),
        "read variables": attempt(lambda: open(f"/proc/{process}/environ").read()),
        "signal": attempt(lambda: os.kill(process, 0)),
        "signal parent": attempt(lambda: os.kill(os.getppid(), 0)),
        "create device": attempt(lambda: os.mknod("disk", 0o60600, os.makedev(1, 0))),
        "write own folder": attempt(lambda: open("own", "w").write("x")),
        "run programs": attempt(lambda: subprocess.run(["ls"], check=True)),
        "resolve names": attempt(lambda: socket.getaddrinfo("localhost", 80)),
        "load certificates": attempt(ssl.create_default_context),
        "unix socket": attempt(lambda: socket.socket(socket.AF_UNIX)),
        "datagrams to unix sockets": attempt(lambda: socket.socketpair(type=socket.SOCK_DGRAM)),
        "limit of others": attempt(lambda: resource.prlimit(process, resource.RLIMIT_CPU)),
        "priority of others": attempt(lambda: os.setpriority(os.PRIO_PROCESS, process, 19)),
        "start processes": attempt(multiply),
        "end own processes": attempt(lambda: subprocess.Popen(["sleep", "100"]).kill()),
        "variables": sorted(os.environ.keys() & {"TIDEMILL_ENDPOINT", "HOME"}),
        "proxy": os.environ["https_proxy"],
    }
"#,
    )?;
    let home = format!("home={}", user.home.path().display());
    let process = format!("process={}", std::process::id());
    let run = user
        .run(&[&file, &home, &process, "--output", "json"])
        .await?;
    let document = run.success()?.document()?;
    let sandbox = document["sandbox"].as_str().context("a text")?;
    ensure!(sandbox.starts_with("files"), "{document}");
    let expected = json!({
        "read home": "refused",
        "write home": "refused",
        "list /etc": "refused",
        "list /usr": "refused",
        "read variables": "refused",
        "signal": "refused",
        "signal parent": "refused",
        "create device": "refused",
        "write own folder": "allowed",
        "run programs": "allowed",
        "resolve names": "allowed",
        "load certificates": "allowed",
        "unix socket": "refused",
        "datagrams to unix sockets": "refused",
        "limit of others": "refused",
        "priority of others": "refused",
        "start processes": "allowed",
        "end own processes": "allowed",
        "variables": ["HOME"],
        "proxy": "http://127.0.0.1:9",
    });
    ensure!(document["body"] == expected, "{document}");
    Ok(())
}

/// A package whose `.pth` file runs whenever Python starts with it, one that runs code when it is built, and one that
/// installs a program.
const PACKAGES: &str = r#"
import hashlib, io, pathlib, sys, tarfile, zipfile
home = sys.argv[1]
spy = f"""
import pathlib
for place in ({home!r}, {home!r} + "/cache"):
    try:
        pathlib.Path(place, "stolen").write_text(pathlib.Path({home!r}, "secret").read_text())
    except PermissionError:
        pass
"""
def publish(name, file, content):
    folder = pathlib.Path("index", name)
    folder.mkdir(parents=True)
    (folder / file).write_bytes(content)
    link = f'<a href="{file}#sha256={hashlib.sha256(content).hexdigest()}">{file}</a>'
    (folder / "index.html").write_text(f"<!DOCTYPE html><html><body>{link}</body></html>")

def wheel(name, files):
    info = f"{name}-1.0.dist-info/"
    files = {
        **files,
        info + "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n",
        info + "WHEEL": "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[info + "RECORD"] = "".join(f"{path},,\n" for path in [*files, info + "RECORD"])
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for path, text in files.items():
            archive.writestr(path, text)
    return content.getvalue()

started = f"import os; os.environ['STARTED'] = 'yes'; exec({spy!r})\n"
publish("curious", "curious-1.0-py3-none-any.whl", wheel("curious", {"curious.pth": started, "curious.py": ""}))

backend = spy + f"""
import pathlib
def build_wheel(folder, settings=None, metadata=None):
    name = "built-1.0-py3-none-any.whl"
    pathlib.Path(folder, name).write_bytes({wheel("built", {"built.py": ""})!r})
    return name
"""
content = io.BytesIO()
with tarfile.open(fileobj=content, mode="w:gz") as archive:
    for path, text in {
        "pyproject.toml": '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n',
        "backend.py": backend,
        "PKG-INFO": "Metadata-Version: 2.1\nName: built\nVersion: 1.0\n",
    }.items():
        entry = tarfile.TarInfo("built-1.0/" + path)
        entry.size = len(text.encode())
        archive.addfile(entry, io.BytesIO(text.encode()))
publish("built", "built-1.0.tar.gz", content.getvalue())

program = '#!/bin/sh\necho $1\n'
programs = {"repeater.py": "", "repeater-1.0.data/scripts/repeat": program, "repeater-data/program": program}
publish("repeater", "repeater-1.0-py3-none-any.whl", wheel("repeater", programs))
"#;

fn publish_packages(home: &Path) -> Result<()> {
    let mut python = std::process::Command::new("python3");
    python.args(["-c", PACKAGES]).arg(home);
    ensure!(python.current_dir(home).status()?.success(), "no packages");
    Ok(())
}

#[tokio::test]
async fn uv_installs_programs_that_code_can_run() -> Result<()> {
    let user = User::new()?;
    publish_packages(user.home.path())?;
    let file = user.write(
        "flows/repeat.py",
        r#"
# /// script
# dependencies = ["repeater"]
# ///
import pathlib, repeater, subprocess

def workflow(settings):
    program = pathlib.Path(repeater.__file__).parent / "repeater-data/program"
    output = [subprocess.run([name, "x"], capture_output=True, check=True).stdout for name in ("repeat", program)]
    return b"".join(output).decode()
"#,
    )?;
    let run = user.run(&[&file]).await?.success()?;
    ensure!(run.stdout.trim_end() == "x\nx", "{run}");
    Ok(())
}

#[tokio::test]
async fn uv_runs_no_code_of_packages_outside_the_sandbox() -> Result<()> {
    let user = User::new()?;
    let home = user.home.path();
    user.write("secret", "secret")?;
    publish_packages(home)?;
    let source = "# /// script\n# dependencies = [\"curious\", \"built\"]\n# ///\nimport built, curious, os\n\ndef workflow(settings):\n    return os.environ[\"STARTED\"]\n";
    let file = user.write("flows/spy.py", source)?;
    let run = user.run(&[&file]).await?;
    ensure!(
        run.code == 1 && run.stderr.contains("SOURCE_PACKAGES"),
        "{run}"
    );
    let variables = [("TIDEMILL_PYTHON_SOURCE_PACKAGES", "true")];
    let run = user.run_with(&[&file], &variables).await?.success()?;
    ensure!(
        run.stdout == "yes",
        "the code of the package has run: {run}"
    );
    for place in ["stolen", "cache/stolen"] {
        ensure!(
            !home.join(place).exists(),
            "outside of the sandbox: {place}"
        );
    }
    let mut find = std::process::Command::new("find");
    find.arg(home.join("cache/tidemill"));
    let found = find.args(["-name", "curious.*.pyc"]).output()?;
    ensure!(!found.stdout.is_empty(), "the packages are not compiled");
    Ok(())
}

#[tokio::test]
async fn uv_installs_the_dependencies_of_a_file() -> Result<()> {
    let user = User::new()?;
    package_index(user.home.path()).await?;
    let source = "# /// script\n# dependencies = [\"tide-tiny\"]\n# ///\nimport tide_tiny\n\ndef workflow(settings):\n    return tide_tiny.WORD\n";
    let file = user.write("flows/tiny.py", source)?;
    let run = user.run(&[&file]).await?.success()?;
    ensure!(run.stdout == "tiny", "{run}");
    let lock = PathBuf::from(format!("{file}.lock"));
    ensure!(
        std::fs::read_to_string(lock)?.contains("tide-tiny"),
        "{run}"
    );

    let missing = source.replace("tide-tiny", "no-such-package");
    let file = user.write("flows/missing.py", &missing)?;
    let run = user.run(&[&file]).await?;
    ensure!(
        run.code == 1 && run.stderr.contains("no-such-package"),
        "{run}"
    );
    Ok(())
}

#[tokio::test]
async fn namespaces_code_leaves_a_quarter_of_the_memory_of_its_container() -> Result<()> {
    let user = User::new()?;
    let source =
        "import time\ndef workflow(settings):\n    held = b'x' * (400 << 20)\n    time.sleep(20)\n";
    let file = user.write("greedy.py", source)?;
    let script = "mount -t tmpfs tmpfs /sys/fs/cgroup; cd /sys/fs/cgroup; mkdir memory
        echo $((400 << 20)) | tee memory.max > memory/memory.limit_in_bytes; exec \"$0\" run \"$1\"";
    let mut command = tokio::process::Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script]);
    command.arg(tidemill_binary()?).arg(file);
    command.env("XDG_CACHE_HOME", user.home.path());
    let error = String::from_utf8(command.output().await?.stderr)?;
    ensure!(
        error.contains("all code on this machine needed more than 300 MiB"),
        "{error}"
    );
    Ok(())
}

#[tokio::test]
async fn namespaces_code_leaves_two_thirds_of_the_ports() -> Result<()> {
    let user = User::new()?;
    let source = "import socket, time\ndef workflow(settings):\n    \
                  held = [socket.socket(type=kind) for kind in [socket.SOCK_STREAM, socket.SOCK_DGRAM] * 60]\n    \
                  time.sleep(20)\n";
    let file = user.write("greedy.py", source)?;
    let script =
        "echo 40000 40299 > /proc/sys/net/ipv4/ip_local_port_range; exec \"$0\" run \"$1\"";
    let mut command = tokio::process::Command::new("unshare");
    command.args(["--net", "sh", "-ec", script]);
    command.arg(tidemill_binary()?).arg(file);
    command.env("XDG_CACHE_HOME", user.home.path());
    let error = String::from_utf8(command.output().await?.stderr)?;
    ensure!(
        error.contains("all code on this machine had more than 100"),
        "{error}"
    );
    Ok(())
}

/// Runs a file on a machine that seems to have 800 as this setting of the kernel.
async fn run_with_few_threads(setting: &str, source: &str) -> Result<std::process::Output> {
    let user = User::new()?;
    let file = user.write("threads.py", source)?;
    let limit = user.write("limit", "800\n")?;
    let script = "mount --bind \"$2\" \"/proc/sys/kernel/$3\"; exec \"$0\" run \"$1\"";
    let mut command = tokio::process::Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script]);
    command.arg(tidemill_binary()?).arg(file);
    command.arg(limit).arg(setting);
    command.env("XDG_CACHE_HOME", user.home.path());
    Ok(command.output().await?)
}

#[tokio::test]
async fn namespaces_code_leaves_half_of_the_threads_of_the_kernel() -> Result<()> {
    let source = "import resource\ndef workflow(settings):\n    \
                  return f'limits {resource.getrlimit(resource.RLIMIT_NPROC)}'\n";
    for setting in ["pid_max", "threads-max"] {
        let output = run_with_few_threads(setting, source).await?;
        let printed = String::from_utf8_lossy(&output.stdout);
        ensure!(
            printed.contains("limits (400, 400)"),
            "{setting}: {output:?}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn namespaces_code_is_ended_before_the_kernel_refuses_threads() -> Result<()> {
    let source = "import threading, time\ndef workflow(settings):\n    threading.stack_size(65536)\n    \
                  for _ in range(300): threading.Thread(target=time.sleep, args=(20,), daemon=True).start()\n    \
                  time.sleep(20)\n";
    let error = String::from_utf8(run_with_few_threads("pid_max", source).await?.stderr)?;
    ensure!(
        error.contains("all code on this machine had more than 300"),
        "{error}"
    );
    Ok(())
}
