//! Code in the sandbox: what attackers have tried, what harmless code does, and the list of system calls.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use serde_json::json;

use super::*;

/// The system calls that code on x86-64 may use. For those that do nothing or always fail, the reason follows.
#[cfg(target_arch = "x86_64")]
const CALLS: &str = include_str!("calls.txt");

/// Runs a file in the sandbox, and returns its result.
async fn result(workshop: &Workshop, file: &str, data: Value) -> Value {
    let report = workshop.run(&code(file), data).await;
    if let Err(failure) = &report.result {
        panic!("{}\n{}\n{}", failure.message, failure.traceback, report.log);
    }
    print!("{}", report.log);
    self::data(&report)
}

/// An attacker had made a copy of Python that runs as the user of the node, and opened the way to it.
#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_make_programs_that_run_as_the_node() {
    let file = r#"
import os, shutil

def workflow(_request, settings):
    refused = 0
    shutil.copy("/bin/sh", "sh")
    os.chmod("sh", 0o4755)
    with open("sh") as file:
        os.fchmod(file.fileno(), 0o6755)
    for bits in (0o4000, 0o2000):
        for create in (
            lambda: os.open("new", os.O_CREAT | os.O_WRONLY, 0o755 | bits),
            lambda: os.open(".", os.O_TMPFILE | os.O_RDWR, 0o755 | bits),
            lambda: os.mkfifo("pipe", 0o755 | bits),
            lambda: os.mknod("node", 0o100755 | bits),
        ):
            try:
                create()
            except PermissionError:
                refused += 1
    os.close(os.open("script", os.O_CREAT | os.O_WRONLY, 0o755))
    return [refused, oct(os.stat("sh").st_mode), oct(os.stat("script").st_mode), os.listdir()]
"#;
    let mut result = result(&Workshop::confined(), file, Value::Null).await;
    result[3]
        .as_array_mut()
        .expect("names")
        .sort_by_key(Value::to_string);
    let expected = json!([8, "0o100644", "0o100755", ["script", "sh"]]);
    assert_eq!(result, expected);
}

/// All folders of packages have this bit under `fsGroup` of Kubernetes.
#[tokio::test(flavor = "multi_thread")]
async fn code_copies_a_folder_with_the_setgid_bit_but_cannot_set_such_bits() {
    let workshop = Workshop::confined();
    let original = workshop.environment.folder.join("templates");
    fs::create_dir(&original).expect("a folder");
    fs::set_permissions(&original, Permissions::from_mode(0o2755)).expect("changed");
    let file = r#"
import os, subprocess

def workflow(request, settings):
    subprocess.run(["cp", "-r", request["original"], "copy"], check=True)
    os.mkdir("folder", 0o6755)
    return [os.stat(name).st_mode & 0o6000 for name in ("copy", "folder")]
"#;
    let bits = result(&workshop, file, json!({"original": original})).await;
    assert_eq!(bits, json!([0, 0]));
}

/// An attacker had taken the port of a killed node, and got the tokens of its workers.
#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_choose_its_port_if_the_kernel_can_forbid_that() {
    use landlock::{AccessNet, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _};

    let file = r#"
import socket

def workflow(_request, settings):
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
    try:
        socket.create_server(address).close()
    except PermissionError:
        return True
    return False
"#;
    let rules = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    let can_forbid = rules.handle_access(AccessNet::BindTcp).is_ok();
    let is_refused = result(&Workshop::confined(), file, Value::Null).await;
    assert_eq!(is_refused, can_forbid);
}

/// An attacker had kept gigabytes in pipes, and in the sockets of threads with their own tables of files.
#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_keep_memory_where_nobody_counts_it() {
    let file = r#"
import ctypes, errno, socket

def workflow(numbers, settings):
    libc = ctypes.CDLL(None, use_errno=True)
    def error(*arguments):
        return libc.syscall(*arguments) == -1 and errno.errorcode[ctypes.get_errno()]
    with socket.socket() as tcp:
        zero_copy = error(numbers["setsockopt"], tcp.fileno(), socket.SOL_SOCKET, 60, bytes(4), 4)
    # CLONE_THREAD alone would be invalid too, but that is another error.
    thread = error(numbers["clone"], 0x10000, 0, 0, 0, 0)
    return [error(numbers["vmsplice"], -1, 0, 0, 0), error(numbers["close_range"], 1000, 1001, 2), thread, zero_copy]
"#;
    let numbers = json!({"vmsplice": libc::SYS_vmsplice, "close_range": libc::SYS_close_range, "clone": libc::SYS_clone, "setsockopt": libc::SYS_setsockopt});
    let result = result(&Workshop::confined(), file, numbers).await;
    assert_eq!(result, json!(["ENOSYS", "EPERM", "EPERM", "EPERM"]));
}

/// With an empty socket, both calls would keep the lock of the pipe, and the thread of the host that reads it would hang.
#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_lock_the_pipe_for_its_output() {
    let file = r#"
import ctypes, errno, socket

def workflow(_request, settings):
    libc = ctypes.CDLL(None, use_errno=True)
    def error(result):
        return result == -1 and errno.errorcode[ctypes.get_errno()]
    ours, theirs = socket.socketpair()
    with open("file", "wb+", buffering=0) as file:
        file.write(b"text")
        file.seek(0)
        theirs.sendfile(file)
    source, size = ours.fileno(), ctypes.c_size_t(1)
    errors = [error(libc.splice(source, None, 1, None, size, 0)), error(libc.sendfile(1, source, None, size))]
    return [*errors, ours.recv(4).decode()]
"#;
    let result = result(&Workshop::confined(), file, Value::Null).await;
    assert_eq!(result, json!(["EINVAL", "EINVAL", "text"]));
}

/// A thread of the host would hang when it reads a message with such a socket, because the kernel closes the socket then.
#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_make_a_socket_whose_closing_waits() {
    let file = r#"
import socket, struct

def workflow(_request, settings):
    with socket.socket() as tcp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 1000))
        return struct.unpack("ii", tcp.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, 8))
"#;
    let result = result(&Workshop::confined(), file, Value::Null).await;
    assert_eq!(result, json!([0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_move_its_memory_to_the_swap_space() {
    // The kernel rejects this address, so only a call that does nothing succeeds.
    let file = r#"
import ctypes

def workflow(request, settings):
    return [ctypes.CDLL(None).madvise(ctypes.c_void_p(1), ctypes.c_size_t(1), advice) for advice in request["body"]]
"#;
    let advices = json!([libc::MADV_PAGEOUT, libc::MADV_DONTNEED]);
    let result = result(&Workshop::confined(), file, advices).await;
    assert_eq!(result, json!([0, -1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_narrow_the_range_of_its_ports() {
    let file = r#"
import socket

def workflow(option, settings):
    try:
        socket.socket().setsockopt(socket.IPPROTO_IP, option["number"], 0)
    except PermissionError:
        return "refused"
"#;
    let result = result(&Workshop::confined(), file, json!({"number": 51})).await;
    assert_eq!(result, "refused");
}

/// A run with hundreds of busy processes had taken the processor from the node.
#[tokio::test(flavor = "multi_thread")]
async fn run_with_many_busy_processes_gets_the_lowest_priority() {
    let file = r#"
import os, time

def priority(process=0):
    return os.getpriority(os.PRIO_PROCESS, process)

def workflow(_request, settings):
    first, processes, refused = priority(), [os.getpid()], 0
    for _ in range(60):
        process = os.fork()
        while process == 0:
            pass
        processes.append(process)
    while any(priority(process) < 19 for process in processes):
        time.sleep(0.01)
    for rise in (
        lambda: os.nice(-1),
        lambda: os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1)),
    ):
        try:
            rise()
        except PermissionError:
            refused += 1
    return [first, refused]
"#;
    let workshop = Workshop::confined();
    let of_node = rustix::process::getpriority_process(None).expect("a priority");
    let expected = json!([(of_node + 5).min(19), 2]);
    assert_eq!(result(&workshop, file, Value::Null).await, expected);
    // The next run begins as usual.
    assert_eq!(result(&workshop, file, Value::Null).await, expected);
}

/// An attacker had locked nodes out of their own folders.
#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_change_files_outside_of_its_folder() {
    let workshop = Workshop::confined();
    let folder = workshop.environment.folder.join("..").join("state");
    fs::create_dir(&folder).expect("a folder");
    let file = folder.join("log");
    fs::write(&file, "records").expect("written");
    let packages = workshop.environment.folder.join("lib");
    fs::create_dir(&packages).expect("a folder");
    let shared = packages.join("module.py");
    fs::write(&shared, "shared").expect("written");
    let paths = [&folder, &file, &packages, &shared];
    let paths = paths.map(|path| fs::canonicalize(path).expect("a path"));
    for path in &paths {
        let mode = if path.is_dir() { 0o700 } else { 0o600 };
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("changed");
    }
    let seen = || {
        paths.each_ref().map(|path| {
            let found = path.metadata().expect("still there");
            let times = (found.ctime(), found.ctime_nsec(), found.mtime_nsec());
            (found.mode(), found.len(), times)
        })
    };
    let before = seen();
    let attack = r#"
import ctypes, os

LIBC = ctypes.CDLL(None, use_errno=True)

def workflow(request, settings):
    done = []
    for path in request["body"]:
        for name, attack in {
            "chmod": lambda: os.chmod(path, 0),
            "fchmodat2": lambda: LIBC.syscall(452, -100, path.encode(), 0, 0),
            "chown": lambda: os.chown(path, 7450, 7450),
            "utime": lambda: os.utime(path, (1, 1)),
            "setxattr": lambda: os.setxattr(path, "user.x", b"1"),
            "truncate": lambda: os.truncate(path, 0),
            "open": lambda: os.close(os.open(path, os.O_RDONLY | os.O_TRUNC)),
            "fchmod": lambda: os.fchmod(os.open(path, os.O_RDONLY), 0),
        }.items():
            try:
                attack()
            except OSError:
                continue
            done.append(name)
    return sorted(set(done))
"#;
    let done = result(&workshop, attack, json!(paths)).await;
    assert_eq!(seen(), before);
    // These do nothing, because harmless code calls them too.
    let expected = json!(["chmod", "chown", "fchmod", "fchmodat2", "utime"]);
    assert_eq!(done, expected);
}

/// The node could not delete such a folder, and its content would stay for ever.
#[tokio::test(flavor = "multi_thread")]
async fn code_cannot_create_folders_that_the_node_cannot_delete() {
    let file = r#"
import os

def workflow(_request, settings):
    refused = 0
    for attack in (lambda: os.mkdir("hidden", 0o300), lambda: os.umask(0o400)):
        try:
            attack()
        except PermissionError:
            refused += 1
    return refused
"#;
    assert_eq!(result(&Workshop::confined(), file, Value::Null).await, 2);
}

/// The sandbox has neither /dev/shm nor Unix sockets, so all of this failed.
#[tokio::test(flavor = "multi_thread")]
async fn multiprocessing_works() {
    let file = r#"
import concurrent.futures, ctypes, multiprocessing, os
from multiprocessing import shared_memory

LOADED = multiprocessing.Lock()
COUNT = multiprocessing.Value("i", 0)

def double(number):
    return 2 * number

def count(value, lock):
    for _ in range(100):
        with lock:
            value.value += 1

def workflow(request, settings):
    if request["is_first"]:
        LOADED.acquire()
        os._exit(1)
    # The first run has ended with this lock.
    assert LOADED.acquire(timeout=10)
    with multiprocessing.Pool() as pool:
        assert pool.map(double, range(10)) == list(range(0, 20, 2))
    with concurrent.futures.ProcessPoolExecutor(2) as pool:
        assert list(pool.map(double, [1, 2])) == [2, 4]
    for method in ("fork", "spawn", "forkserver"):
        context = multiprocessing.get_context(method)
        value, lock, queue = context.Value("i", 0, lock=False), context.Lock(), context.Queue()
        others = [context.Process(target=count, args=(value, lock)) for _ in range(3)]
        others.append(context.Process(target=queue.put, args=("sent",)))
        for one in others:
            one.start()
        assert queue.get(timeout=10) == "sent"
        for one in others:
            one.join()
        assert value.value == 300
    with multiprocessing.Manager() as manager:
        shared = manager.dict(a=1)
        shared["b"] = 2
        assert dict(shared) == {"a": 1, "b": 2}
    memory = shared_memory.SharedMemory(create=True, size=10)
    memory.buf[0] = 7
    other = shared_memory.SharedMemory(memory.name)
    assert other.buf[0] == 7
    other.close()
    memory.close()
    memory.unlink()
    with COUNT.get_lock():
        COUNT.value += 1
    return "done"
"#;
    let workshop = Workshop::confined();
    let first = workshop.run(&code(file), json!({"is_first": true})).await;
    assert_eq!(failure(&first).0, "PYTHON_SIGNAL");
    let second = result(&workshop, file, json!({"is_first": false})).await;
    assert_eq!(second, "done");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_the_sandbox_say_what_is_allowed() {
    let workshop = Workshop::confined();
    for (action, expected) in [
        (
            "open('/tmp/report.csv', 'w')",
            "'/tmp/report.csv': the sandbox lets code write only in its own folder (use a relative path or `tempfile`)",
        ),
        (
            "socket.socket(socket.AF_UNIX)",
            "Operation not permitted: the sandbox has no Unix sockets",
        ),
    ] {
        let file = format!("import socket\ndef workflow(settings): {action}");
        let report = workshop.run(&code(&file), Value::Null).await;
        let (code, message) = failure(&report);
        assert_eq!(code, "PYTHON_EXCEPTION", "{message}");
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn git_works_without_the_settings_of_the_machine() {
    let file = r#"
import subprocess

def workflow(_request, settings):
    # Debian's git reads /etc/gitconfig.
    script = "PATH=/usr/bin:$PATH\n"
    script += "git init -q a && cd a && touch b && git add b && git -c user.name=c -c user.email=d commit -qm e && git ls-files"
    return subprocess.run(script, shell=True, stdout=-1, stderr=-2, text=True).stdout
"#;
    let printed = result(&Workshop::confined(), file, Value::Null).await;
    assert_eq!(printed, "b\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn harmless_code_works() {
    let file = r#"
import asyncio, concurrent.futures, fcntl, multiprocessing, os, pathlib, shutil, signal, socket
import sqlite3, ssl, subprocess, sys, tarfile, tempfile, threading, time, urllib.request, zipfile

def multiply(ours):
    ours.send(6 * 7)

async def wait():
    process = await asyncio.create_subprocess_exec("cat", stdin=-1, stdout=-1)
    output, _ = await process.communicate(b"text")
    server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
    reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
    assert await reader.read() == b""
    writer.close()
    return output, await asyncio.to_thread(time.sleep, 0.01)

def workflow(_request, settings):
    assert subprocess.run("echo a | tr a b; exit 3", shell=True, capture_output=True).stdout == b"b\n"
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.Process(target=multiply, args=(theirs,))
    process.start()
    assert ours.recv() == 42
    process.join()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        assert list(pool.map(abs, [-1, 2])) == [1, 2]
    assert asyncio.run(wait())[0] == b"text"
    ssl.create_default_context()
    assert socket.getaddrinfo("localhost", 80) and socket.if_nameindex()
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.01)
    signal.pause()

    with sqlite3.connect("rows.db") as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE t (n)")
        database.executemany("INSERT INTO t VALUES (?)", [(n,) for n in range(1000)])
        assert database.execute("SELECT sum(n) FROM t").fetchone() == (499500,)
    database.close()

    root = pathlib.Path("tree")
    (root / "inner").mkdir(parents=True)
    (root / "inner/file").write_text("text")
    (root / "inner/file").touch()
    (root / "link").symlink_to("inner/file")
    shutil.copytree(root, "copy", symlinks=True)
    shutil.copy2("copy/inner/file", "second")
    shutil.make_archive("packed", "gztar", "copy")
    with tarfile.open("packed.tar.gz") as archive:
        archive.extractall("unpacked")
    assert pathlib.Path("unpacked/link").read_text() == "text"
    with zipfile.ZipFile("packed.zip", "w") as archive:
        archive.write("second")
        archive.extractall("unzipped")
    subprocess.run("cp -a tree programs && tar cf a.tar tree && mkdir t && tar xf a.tar -C t && rm -r t && touch new "
                   "&& mv new newer && ls -l && chmod +x newer && cat newer", shell=True, check=True)
    with tempfile.TemporaryDirectory() as folder, tempfile.NamedTemporaryFile() as file:
        file.write(b"x" * 100_000)
        file.truncate(10)
        fcntl.flock(file, fcntl.LOCK_EX)
        shutil.move(shutil.copy(file.name, folder), "moved")
    shutil.rmtree("tree")
    with open(os.open("script", os.O_CREAT | os.O_WRONLY, 0o755), "w") as script:
        script.write('#!/bin/sh\necho done')
    assert subprocess.run("./script", capture_output=True, check=True).stdout == b"done\n"
    try:
        import numpy
    except ImportError:
        return "no numpy"
    numbers = numpy.random.default_rng(1).random((300, 300))
    assert numpy.allclose(numbers @ numpy.linalg.inv(numbers), numpy.eye(300))
    return "numpy"
"#;
    let result = result(&Workshop::confined(), file, Value::Null).await;
    assert!(result.is_string(), "{result}");
}

/// Tries each number that the kernel may know, in a process of its own, because some calls end or stop it.
#[cfg(target_arch = "x86_64")]
#[tokio::test(flavor = "multi_thread")]
async fn code_can_use_only_the_reviewed_system_calls() {
    let file = r#"
import ctypes, errno, os, select

LIBC = ctypes.CDLL(None, use_errno=True)
# uretprobe and uprobe. New kernels ask no filter, and end a process that is not being traced.
PROBES = (335, 336)

def call(number):
    """Returns the error of a call that cannot do anything useful with its arguments."""
    ctypes.set_errno(0)
    failed = LIBC.syscall(ctypes.c_long(number), *[ctypes.c_long(-1)] * 6) == -1
    return ctypes.get_errno() if failed else 0

def exists(number):
    """Returns whether the kernel answers something else than ENOSYS. Some calls end or stop the process."""
    ours, theirs = os.pipe()
    process = os.fork()
    if not process:
        os.write(theirs, bytes([call(number) == errno.ENOSYS]))
        os._exit(0)
    os.close(theirs)
    has_answer, _, _ = select.select([ours], [], [], 0.5)
    is_missing = has_answer and os.read(ours, 1) == b"\1"
    os.close(ours)
    os.kill(process, 9)
    os.waitpid(process, 0)
    return not is_missing

def workflow(_request, settings):
    # The second numbers of all calls, for programs with short pointers
    assert all(call(0x40000000 + number) == errno.ENOSYS for number in range(600))
    return [number for number in range(600) if number not in PROBES and exists(number)]
"#;
    let result = result(&Workshop::confined(), file, Value::Null).await;
    let reviewed = CALLS.lines().filter_map(|line| line.split(' ').next());
    let reviewed: Vec<&str> = reviewed.collect();
    let found = result.as_array().expect("a list").iter();
    let found: Vec<String> = found.map(|call| call.to_string()).collect();
    assert_eq!(found, reviewed, "compare with calls.txt");
}
