//! How runs end, and what they leave behind.

use std::sync::Mutex;

use futures::future::join_all;
use rustix::process::{Signal, kill_process};
use serde_json::json;
use tidemill_types::limits::STEP_LOG_BYTES_MAX;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_fail_has_its_code_and_does_not_harm_others() {
    let workshop = Workshop::new();
    let code = code(
        r#"
import ctypes, os, signal, subprocess, sys, time

def workflow(_request, settings):
    print("begin")
    exec(_request["do"])
    return "fine"
"#,
    );
    for (action, expected, message) in [
        ("time.sleep(1000)", "PYTHON_TIMEOUT", "longer than 2s"),
        ("while True: pass", "PYTHON_TIMEOUT", "longer than 2s"),
        ("bytearray(1 << 30)", "PYTHON_MEMORY", "more than 512 MiB"),
        ("ctypes.string_at(0)", "PYTHON_SIGNAL", "SIGSEGV"),
        ("os.abort()", "PYTHON_SIGNAL", "SIGABRT"),
        ("os._exit(7)", "PYTHON_SIGNAL", "exit status 7"),
        (
            "os.kill(os.getpid(), signal.SIGTERM)",
            "PYTHON_LOST",
            "SIGTERM",
        ),
        ("sys.exit(3)", "PYTHON_EXIT", "SystemExit: 3"),
        (
            "raise KeyError('email')",
            "PYTHON_EXCEPTION",
            "KeyError: 'email'",
        ),
        (
            "(lambda f: f(f))(lambda f: f(f))",
            "PYTHON_EXCEPTION",
            "RecursionError",
        ),
    ] {
        let mut call = request(json!({"do": action}));
        if expected == "PYTHON_TIMEOUT" {
            call.time = Duration::from_secs(2);
        }
        let report = workshop.call(&code, call).await;
        let (code, text) = failure(&report);
        assert_eq!(code, expected, "{action}: {text}");
        assert!(text.contains(message), "{action}: {text}");
        assert_eq!(report.log, "begin\n", "{action}");
        assert!(report.memory_mib > 0, "{action}");
    }
    // A process that forks answers once.
    let fork = json!({"do": "if os.fork(): os.wait()"});
    assert_eq!(data(&workshop.run(&code, fork).await), "fine");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_has_few_open_files_and_cannot_allow_itself_more() {
    let workshop = Workshop::new();
    let code = code(
        r#"
import os, resource

def workflow(_request, settings):
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
        return "raised"
    except (ValueError, PermissionError):
        pass
    files = []
    try:
        while len(files) < 4096:
            files.append(os.dup(0))
    except OSError:
        pass
    for file in files:
        os.close(file)
    return 200 < len(files) < 256
"#,
    );
    let answer = data(&workshop.run(&code, Value::Null).await);
    assert_eq!(answer, true);
}

#[tokio::test(flavor = "multi_thread")]
async fn run_leaves_half_of_the_queued_signals_to_the_node() {
    use rustix::process::{Resource, getrlimit};

    let workshop = Workshop::new();
    // Using them up would disturb the other tests, which have the same user.
    let code = code(
        r"
import resource

def workflow(_request, settings):
    limits = resource.getrlimit(resource.RLIMIT_SIGPENDING)
    return [None if limit == resource.RLIM_INFINITY else limit for limit in limits]
",
    );
    let half = getrlimit(Resource::Sigpending).current.map(|most| most / 2);
    let answer = data(&workshop.run(&code, Value::Null).await);
    assert_eq!(answer, json!([half, half]));
}

#[tokio::test(flavor = "multi_thread")]
async fn eight_runs_at_once_do_not_notice_that_one_is_killed() {
    let workshop = Workshop::new();
    let code = code(
        r#"
import os, subprocess, time

def workflow(_request, settings):
    child = subprocess.Popen(["sleep", "1000"])
    print(f"{os.getpid()} {child.pid}\n", end="")
    while not os.path.exists(_request["release"]):
        time.sleep(0.01)
    return os.getpid()
"#,
    );
    let release = workshop.environment.folder.join("release");
    let call = || request(json!({"release": release}));
    let printed = Mutex::new(String::new());
    let processes = || -> Vec<Value> {
        let printed = printed.lock().expect("no panic");
        let words = printed.split_whitespace();
        words.map(|word| word.parse().expect("a number")).collect()
    };
    let output = |text: &str| printed.lock().expect("no panic").push_str(text);
    let wait = async |count: usize| {
        while processes().len() < count || !printed.lock().expect("no panic").ends_with('\n') {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let killed = workshop
        .host
        .call(&workshop.environment, &code, call(), &output);
    tokio::select! {
        _ = killed => panic!("nobody has released it"),
        () = wait(2) => {}
    }
    let killed = processes();
    let others = join_all((0..8).map(|_| {
        workshop
            .host
            .call(&workshop.environment, &code, call(), &output)
    }));
    let release_all = async {
        wait(2 + 16).await;
        for process in &killed {
            wait_for_end(process).await;
        }
        std::fs::write(&release, "").expect("a file");
    };
    let (reports, ()) = tokio::join!(others, release_all);
    let mut finished: Vec<Value> = reports.iter().map(data).collect();
    finished.sort_by_key(Value::as_u64);
    finished.dedup();
    assert_eq!(finished.len(), 8);
    // They have left a program behind, and nobody waited for its end.
    for process in processes() {
        wait_for_end(&process).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn program_with_its_own_session_ends_with_its_run_and_not_with_another() {
    let workshop = Workshop::new();
    let code = code(
        r#"
import os, subprocess, time

def workflow(_request, settings):
    command = ["sh", "-c", "sleep 1000 & echo $!"]
    shell = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
    program = int(shell.stdout.readline())
    shell.wait()
    open(_request["begun"], "w").close()
    while not os.path.exists(_request["release"]):
        time.sleep(0.01)
    # The shell has ended, so the program is a child of the run now.
    return [program, os.waitpid(program, os.WNOHANG) == (0, 0)]
"#,
    );
    let (workshop, code) = (&workshop, &code);
    let path = |name: &str| workshop.environment.folder.join(name);
    let run = |name: &str| {
        let begun = path(&format!("{name} has begun"));
        let request = json!({"begun": begun, "release": path(name)});
        async move { data(&workshop.run(code, request).await) }
    };
    let mut second = std::pin::pin!(run("second"));
    let first = async {
        let release = async {
            for name in ["first has begun", "second has begun"] {
                while !path(name).exists() {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
            std::fs::write(path("first"), "").expect("a file");
        };
        let (first, ()) = tokio::join!(run("first"), release);
        wait_for_end(&first[0]).await;
    };
    tokio::select! {
        _ = &mut second => panic!("nobody has released it"),
        () = first => {}
    }
    std::fs::write(path("second"), "").expect("a file");
    let second = second.await;
    assert_eq!(
        second[1],
        json!(true),
        "the program of a live run must live"
    );
    wait_for_end(&second[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_have_no_state_in_common() {
    let workshop = Workshop::new();
    let code = code(
        r#"
import os, random, tempfile

SEEN = []

def workflow(_request, settings):
    SEEN.append(1)
    left = os.listdir()
    open("file", "w").close()
    os.makedirs("a/b")
    open(os.path.join(tempfile.gettempdir(), "other"), "w").close()
    return [len(SEEN), left, random.random(), os.getcwd()]
"#,
    );
    let first = data(&workshop.run(&code, json!({})).await);
    let second = data(&workshop.run(&code, json!({})).await);
    for run in [&first, &second] {
        assert_eq!((&run[0], &run[1]), (&json!(1), &json!([])));
    }
    assert_ne!(first[2], second[2], "random numbers");
    for run in [&first, &second] {
        let folder = run[3].as_str().expect("a path");
        while Path::new(folder).exists() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn run_ends_like_a_program_after_its_threads_and_exit_functions() {
    let workshop = Workshop::new();
    let code = code(
        r#"
import atexit, concurrent.futures, threading, time

def late(text, settings):
    time.sleep(0.1)
    settings[text] = True
    print(text)

def workflow(_request, settings):
    atexit.register(print, "exit")
    atexit.register(lambda: 1 / 0)
    threading.Thread(target=late, args=("thread", settings)).start()
    concurrent.futures.ThreadPoolExecutor().submit(late, "pool", settings)
    threading.Thread(target=time.sleep, args=(1000,), daemon=True).start()
    if _request["fails"]:
        raise KeyError("a")
    return "fine"
"#,
    );
    for fails in [false, true] {
        let report = workshop.run(&code, json!({"fails": fails})).await;
        assert_eq!(report.result.is_err(), fails);
        for text in ["thread\n", "pool\n", "ZeroDivisionError", "exit\n"] {
            assert!(report.log.contains(text), "{text}: {}", report.log);
        }
        let written: Vec<&str> = report.changed.keys().map(String::as_str).collect();
        assert_eq!(written.is_empty(), fails, "{written:?}");
        if !fails {
            assert_eq!(written, ["pool", "thread"]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_output_does_not_block_and_is_cut_in_the_middle() {
    let workshop = Workshop::new();
    let code = code(
        r#"
def workflow(settings):
    print("first")
    for _ in range(1600):
        print("x" * 65535)
    print("last")
"#,
    );
    let seen = Mutex::new(0);
    let output = |text: &str| *seen.lock().expect("no panic") += text.len();
    let call = request(Value::Null);
    let report = workshop
        .host
        .call(&workshop.environment, &code, call, &output);
    let report = report.await;
    assert_eq!(data(&report), Value::Null);
    let total = 6 + 1_600 * 65_536 + 5;
    assert_eq!(*seen.lock().expect("no panic"), total);
    assert!(report.log.len() < STEP_LOG_BYTES_MAX);
    assert!(report.log.starts_with("first\nx") && report.log.ends_with("x\nlast\n"));
    assert!(report.log.contains(" bytes left out …\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn workflows_of_an_environment_share_a_runner_that_ends_with_the_host() {
    let workshop = Workshop::new();
    let mut processes = Vec::new();
    for number in 0..2 {
        let code = code(&format!(
            "import os, json\nRUNNER = os.getppid()\n\
             def workflow(settings): return [RUNNER, os.getppid(), {number}]"
        ));
        processes.push(data(&workshop.run(&code, Value::Null).await));
    }
    assert_eq!(processes[0][0], processes[1][0]);
    assert_ne!(processes[0][1], processes[1][1]);
    drop(workshop);
    for process in processes {
        wait_for_end(&process[0]).await;
        wait_for_end(&process[1]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_is_loaded_again_after_its_process_was_killed() {
    let workshop = Workshop::new();
    let code = code("import os\nprint('loaded')\ndef workflow(settings): return os.getppid()");
    let first = workshop.run(&code, Value::Null).await;
    assert_eq!(first.log, "loaded\n");
    let process = data(&first);
    let same = workshop.run(&code, Value::Null).await;
    assert_eq!((data(&same), same.log.as_str()), (process.clone(), ""));
    kill_process(pid(&process), Signal::KILL).expect("the process exists");
    wait_for_end(&process).await;
    let other = workshop.run(&code, Value::Null).await;
    assert_ne!(data(&other), process);
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_is_loaded_again_if_its_process_was_stopped() {
    let workshop = Workshop::new();
    let code = code("import os\ndef workflow(settings): return os.getppid()");
    let process = data(&workshop.run(&code, Value::Null).await);
    kill_process(pid(&process), Signal::STOP).expect("the process exists");
    let mut call = request(Value::Null);
    call.time = Duration::from_millis(1);
    let report = workshop.call(&code, call).await;
    assert_eq!(failure(&report).0, "PYTHON_LOST");
    let other = workshop.run(&code, Value::Null).await;
    assert_ne!(data(&other), process);
    wait_for_end(&process).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_of_a_file_name_their_line() {
    let workshop = Workshop::new();
    for (source, message, line, module) in [
        ("\nx = = 1", "signup.py:2:5: invalid syntax", Some(2), None),
        (
            "import os\nimport httpx_",
            "signup.py:2: ModuleNotFoundError: ",
            Some(2),
            Some("httpx_"),
        ),
        (
            "import json.nothing",
            "signup.py:1: ModuleNotFoundError: ",
            Some(1),
            None,
        ),
        (
            "def f():\n  1/0\nf()",
            "signup.py:2: ZeroDivisionError: ",
            Some(2),
            None,
        ),
        (
            "raise SystemExit(1)",
            "signup.py:1: SystemExit: 1",
            Some(1),
            None,
        ),
        (
            "import os; os.abort()",
            "signup.py: the process has crashed",
            None,
            None,
        ),
        (
            "x = bytearray(1 << 40)",
            "signup.py:1: MemoryError",
            Some(1),
            None,
        ),
        ("x = 1", "signup.py: has no function `workflow(", None, None),
        (
            "workflow = 1",
            "signup.py: has no function `workflow(",
            None,
            None,
        ),
        (
            "def workflow(): pass",
            "signup.py: `workflow` must have",
            None,
            None,
        ),
        (
            "def workflow(a, b, c): pass",
            "signup.py: `workflow` must have",
            None,
            None,
        ),
    ] {
        let code = code(source);
        let loaded = workshop.host.load(&workshop.environment, &code, 512);
        let failure = loaded.await.expect_err(source);
        assert_eq!(failure.code, "PYTHON_LOAD", "{source}: {}", failure.message);
        assert!(
            failure.message.starts_with(message),
            "{source}: {}",
            failure.message
        );
        assert_eq!(failure.line, line, "{source}");
        assert_eq!(failure.module.as_deref(), module, "{source}");
        assert!(failure.is_fatal());
    }
}

#[tokio::test]
async fn runs_share_no_connections_pipes_or_positions_in_files() {
    let workshop = Workshop::confined();
    let code = code(
        r#"
import os, pathlib, socket

server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
server.accept()[0].sendall(b"the answer for another run")
pathlib.Path("lines").write_text("a b")
lines = open("lines", "rb", buffering=0)
lines.read(2)
reader, writer = os.pipe()
os.write(writer, b"of another run")

def workflow(settings):
    os.write(writer, b"own")
    return [client.recv(3).decode(), lines.read().decode(), os.read(reader, 99).decode()]
"#,
    );
    for is_first in [true, false] {
        let report = workshop.run(&code, Value::Null).await;
        assert_eq!(data(&report), json!(["", "b", "own"]));
        assert_eq!(report.log.contains("connect in `workflow`"), is_first);
    }
}

#[tokio::test]
async fn runs_share_no_udp_sockets_or_socket_pairs() {
    let workshop = Workshop::confined();
    let code = code(
        r#"
import asyncio, multiprocessing, socket

server, client = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
server.bind(("127.0.0.1", 0))
client.connect(server.getsockname())
peer = client.getpeername()
server.sendto(b"the answer for another run", client.getsockname())
near, far = multiprocessing.Pipe()
far.send("of another run")
loop = asyncio.new_event_loop()

def workflow(settings):
    has_peer = client.getpeername() == peer
    client.connect(client.getsockname())
    client.send(b"own")
    far.send("own")
    woken = loop.run_until_complete(loop.run_in_executor(None, lambda: "woken"))
    return [has_peer, client.recv(99).decode(), near.recv(), woken]
"#,
    );
    for _ in 0..2 {
        let report = workshop.run(&code, Value::Null).await;
        assert_eq!(data(&report), json!([true, "own", "own", "woken"]));
        assert!(!report.log.contains("connect in `workflow`"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn declared_encoding_turns_no_comment_into_code() {
    // In UTF-7, `+AAo-` is a line break.
    let code = code(
        "# encoding: utf-7
role = 'user'
# +AAo-role = 'admin'
def workflow(settings):
    return role
",
    );
    let report = Workshop::new().run(&code, Value::Null).await;
    assert_eq!(data(&report), "user");
}
