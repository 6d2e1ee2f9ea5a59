//! Code that tries to take the whole machine: when its file is loaded, as for a check, and in a run.

use std::fs;

use serde_json::json;

use super::*;

/// Few enough that a test of a broken limit does not harm the machine.
const MEMORY_MIB: u64 = 256;
/// For attacks on other limits, which must not reach this one first: 512 processes need about 300 MiB.
const AMPLE_MEMORY_MIB: u64 = 2048;

/// Lets a function `attack` run within a run, and when another file is loaded. Checks that both are killed for this reason,
/// that others do not notice it, and that nothing is left.
async fn assert_ended(attack: &str, expected: &str, reason: &str) {
    assert_ended_in(Workshop::new(), attack, expected, reason).await;
}

async fn assert_ended_in(workshop: Workshop, attack: &str, expected: &str, reason: &str) {
    let folder = fs::canonicalize(workshop.environment.folder.join("..")).expect("a folder");
    let file = format!(
        "import os, subprocess, sys, threading, time\n\
         def attack():\n{attack}\n\
         def workflow(settings):\n    if settings: attack()\n    return 'fine'\n"
    );
    let memory_mib = match expected {
        "PYTHON_MEMORY" => MEMORY_MIB,
        _ => AMPLE_MEMORY_MIB,
    };
    let run = code(&file);
    let mut call = request(Value::Null);
    call.memory_mib = memory_mib;
    call.settings.insert("attacks".into(), true.into());
    let report = workshop.call(&run, call).await;
    let (failure, message) = failure(&report);
    assert_eq!(failure, expected, "{message}");
    assert!(message.contains(reason), "{message}");
    // The process that has loaded the file lives on.
    assert_eq!(data(&workshop.run(&run, Value::Null).await), "fine");

    let load = code(&format!("{file}attack()\n"));
    let loaded = workshop.host.load(&workshop.environment, &load, memory_mib);
    let failure = loaded.await.expect_err("it attacks when it is loaded");
    assert_eq!(failure.code, "PYTHON_LOAD", "{}", failure.message);
    assert!(failure.message.contains(reason), "{}", failure.message);
    assert_eq!(data(&workshop.run(&run, Value::Null).await), "fine");

    drop(workshop);
    wait_until_empty(&folder).await;
}

/// Waits until no process works in this folder or below it.
pub(crate) async fn wait_until_empty(folder: &Path) {
    let since = Instant::now();
    loop {
        let processes = fs::read_dir("/proc").expect("a list of processes");
        let places = processes
            .flatten()
            .map(|process| process.path().join("cwd"));
        let mut places = places.filter_map(|place| fs::read_link(place).ok());
        if !places.any(|place| place.starts_with(folder)) {
            return;
        }
        assert!(since.elapsed().as_secs() < 30, "some processes still run");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

// The processes close their files, because these have a limit too.

#[tokio::test(flavor = "multi_thread")]
async fn fork_bomb_is_killed() {
    let attack = "    for _ in range(10):\n        if os.fork() == 0: os.closerange(0, 256)\n    \
                  time.sleep(1000)";
    let reason = "more than 512 processes and threads";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fork_bomb_with_sessions_of_its_own_is_killed() {
    let attack = "    for _ in range(10):\n        if os.fork() == 0:\n            \
                  os.closerange(0, 256)\n            os.setsid()\n    time.sleep(1000)";
    let reason = "more than 512 processes and threads";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_with_too_many_threads_is_killed() {
    let attack = "    threading.stack_size(65536)\n    for _ in range(1000):\n        \
                  threading.Thread(target=time.sleep, args=(1000,), daemon=True).start()\n    \
                  time.sleep(1000)";
    let reason = "more than 512 processes and threads";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_with_too_many_open_files_are_killed() {
    // Each process stays below its own limit, which the watch could otherwise see first.
    let attack = "    for _ in range(7):\n        if os.fork() == 0: break\n    \
                  for _ in range(200): os.dup(0)\n    time.sleep(1000)";
    let reason = "more than 1024 open files";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_share_the_memory_of_their_run() {
    let attack = "    for _ in range(3):\n        if os.fork() == 0: break\n    \
                  filled = b'x' * (150 << 20)\n    time.sleep(1000)";
    let reason = "more than 256 MiB of memory";
    assert_ended(attack, "PYTHON_MEMORY", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_counts_after_the_first_thread_of_a_process_has_ended() {
    let attack = "    import ctypes\n    \
                  def fill():\n        \
                      time.sleep(0.5)\n        \
                      filled = b'x' * (150 << 20)\n        time.sleep(1000)\n    \
                  for _ in range(3):\n        if os.fork() == 0:\n            \
                      threading.Thread(target=fill).start()\n            \
                      ctypes.CDLL(None).syscall(EXIT, 0)\n    time.sleep(1000)";
    let attack = attack.replace("EXIT", &libc::SYS_exit.to_string());
    assert_ended(&attack, "PYTHON_MEMORY", "more than 256 MiB of memory").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn page_tables_count_as_memory() {
    // Without huge pages, so that each byte needs a table on any machine.
    let attack = "    import mmap\n    \
                  wide = mmap.mmap(-1, 100_000 << 21, mmap.MAP_PRIVATE, mmap.PROT_READ)\n    \
                  wide.madvise(mmap.MADV_NOHUGEPAGE)\n    wide[::1 << 21]\n    time.sleep(1000)";
    assert_ended(attack, "PYTHON_MEMORY", "more than 256 MiB of memory").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_memory_counts_after_it_has_left_the_process() {
    let attack = "    import mmap\n    kept = [mmap.mmap(-1, 16 << 20) for _ in range(70)]\n    \
                  for shared in kept:\n        shared[::4096] = b'x' * 4096\n        \
                  shared.madvise(mmap.MADV_DONTNEED)\n    time.sleep(1000)";
    let reason = "wrote more than 1024 MiB to the disk";
    assert_ended_in(Workshop::confined(), attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buffers_of_sockets_cannot_be_enlarged() {
    // It goes on to the endless output only if the size has not changed.
    let attack = "    import socket\n    one, _ = socket.socketpair()\n    \
                  option = socket.SOL_SOCKET, socket.SO_SNDBUF\n    size = one.getsockopt(*option)\n    \
                  one.setsockopt(*option, 4 * size)\n    assert one.getsockopt(*option) == size\n    \
                  while True: print('x' * 65535)";
    assert_ended_in(
        Workshop::confined(),
        attack,
        "PYTHON_LIMIT",
        "printed more than",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_cannot_use_up_the_epoll_watches_of_the_node() {
    // A watch outlives the number of its file.
    let attack = "    import select\n    polls = [select.epoll() for _ in range(50)]\n    \
                  for event in [os.eventfd(0) for _ in range(50)]:\n        for number in range(200, 210):\n            \
                  os.dup2(event, number)\n            for poll in polls: poll.register(number, select.EPOLLIN)\n    time.sleep(1000)";
    assert_ended(attack, "PYTHON_LIMIT", "16384 watches of epoll").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_output_is_ended() {
    let attack = "    while True: print('x' * 65535)";
    let reason = "printed more than 256 MiB";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_cannot_fill_the_disk() {
    let attack = "    for number in range(1100):\n        with open(str(number), 'wb') as file: \
                  file.write(b'x' * (1 << 20))\n    time.sleep(1000)";
    let reason = "wrote more than 1024 MiB to the disk";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_files_count_whoever_has_written_them() {
    let attack = "    import signal, tempfile\n    signal.signal(signal.SIGCHLD, signal.SIG_IGN)\n    \
                  kept = [tempfile.TemporaryFile(dir='.') for _ in range(55)]\n    for file in kept:\n        \
                  if os.fork() == 0: os.write(file.fileno(), b'x' * (20 << 20)); os._exit(0)\n        \
                  try: os.wait()\n        except ChildProcessError: pass\n    time.sleep(1000)";
    let reason = "wrote more than 1024 MiB to the disk";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_with_many_files_ends_when_the_disk_is_nearly_full() {
    let workshop = Workshop::with(false, env!("CARGO_BIN_EXE_python-unconfined"), u64::MAX);
    let file = "import time\n\
                def workflow(request, settings):\n    \
                    with open('file', 'wb') as file:\n        \
                        for _ in range(request['mib']): file.write(b'x' * (1 << 20))\n    \
                    time.sleep(request['seconds'])";
    let few = json!({"mib": 10, "seconds": 0});
    assert_eq!(data(&workshop.run(&code(file), few).await), Value::Null);
    let many = json!({"mib": 20, "seconds": 1000});
    let report = workshop.run(&code(file), many).await;
    let (code, message) = failure(&report);
    assert_eq!(code, "PYTHON_LIMIT", "{message}");
    let reason = "wrote more than 16 MiB to the disk, which is nearly full";
    assert!(message.contains(reason), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn loaded_files_cannot_fill_the_disk_together() {
    // Hosts in one process share a limit if they leave the same space free, so no other test has this number.
    let workshop = Workshop::with(false, env!("CARGO_BIN_EXE_python-unconfined"), u64::MAX - 1);
    let file = |group: &str, number: u32, open: &str, mib: u32| Code {
        group: group.into(),
        ..code(&format!(
            "import os, tempfile  # {number}\nFOLDER = os.getcwd()\nFILE = {open}\n\
             FILE.write(b'x' * ({mib} << 20)); FILE.flush()\n\
             def workflow(settings): return [os.getppid(), FOLDER]"
        ))
    };
    let innocent = file("default", 0, "open('file', 'wb')", 1);
    let before = data(&workshop.run(&innocent, Value::Null).await);
    let largest = file("staging", 1, "open('file', 'wb')", 15);
    let ended = data(&workshop.run(&largest, Value::Null).await);
    for number in 2..6 {
        let other = file("staging", number, "tempfile.TemporaryFile(dir='.')", 13);
        let loaded = workshop
            .host
            .load(&workshop.environment, &other, MEMORY_MIB);
        loaded.await.expect("it is not the largest");
    }
    wait_for_end(&ended[0]).await;
    let folder = Path::new(ended[1].as_str().expect("a path"));
    let since = Instant::now();
    while folder.exists() {
        assert!(since.elapsed().as_secs() < 30, "the folder stays");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(data(&workshop.run(&innocent, Value::Null).await), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn run_that_hides_files_ends_when_the_disk_is_nearly_full() {
    for hide in [
        "pair = socket.socketpair(); socket.send_fds(pair[0], [b'x'], [file.fileno()])",
        "ctypes.CDLL(None).mmap(None, 4096, 1, 2, file.fileno(), ctypes.c_long(0))",
    ] {
        let attack = format!(
            "    import ctypes, socket, tempfile\n    \
             with tempfile.TemporaryFile(dir='.') as file: {hide}\n    time.sleep(1000)"
        );
        let workshop = Workshop::with(false, env!("CARGO_BIN_EXE_python-unconfined"), u64::MAX);
        assert_ended_in(workshop, &attack, "PYTHON_LIMIT", "files of unknown size").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn loaded_file_that_hides_files_ends_when_the_disk_is_nearly_full() {
    let workshop = Workshop::with(false, env!("CARGO_BIN_EXE_python-unconfined"), u64::MAX - 2);
    let innocent = code("import os\ndef workflow(settings): return os.getppid()");
    let before = data(&workshop.run(&innocent, Value::Null).await);
    let map = "ctypes.CDLL(None).mmap(None, 4096, 1, 2, file.fileno(), ctypes.c_long(0))";
    let send = "socket.send_fds(PAIR[0], [b'x'], [file.fileno()])";
    // The watch moves a folder with the last name away.
    for (folder, hide) in [("own", map), ("own", send), ("../run-own", map)] {
        // It waits for the test, because it would be ended for another reason while it is loaded.
        let file = format!(
            "import ctypes, os, socket, tempfile, threading, time\n\
             FOLDER, PAIR = os.getcwd(), socket.socketpair()\n\
             def hide():\n    \
                 while not os.path.exists('go'): time.sleep(0.05)\n    \
                 os.mkdir('own')\n    \
                 with tempfile.TemporaryFile(dir='own') as file:\n        \
                     os.rename('own', '{folder}')\n        \
                     while os.path.exists('../run-own'): time.sleep(0.05)\n        \
                     {hide}\n\
             threading.Thread(target=hide, daemon=True).start()\n\
             def workflow(settings): return [os.getppid(), FOLDER]"
        );
        let hiding = code(&file);
        let loaded = data(&workshop.run(&hiding, Value::Null).await);
        let path = Path::new(loaded[1].as_str().expect("a path"));
        fs::write(path.join("go"), "").expect("written");
        wait_for_end(&loaded[0]).await;
        let log = workshop.run(&hiding, Value::Null).await.log;
        assert!(log.contains("kept files of unknown size"), "{log}");
    }
    assert_eq!(data(&workshop.run(&innocent, Value::Null).await), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn run_cannot_use_up_the_files_of_the_disk() {
    // Each file waits for the keeper. On a busy machine, a single thread could reach the time limit first.
    let attack = "    def create(first):\n        \
                      for number in range(first, 51000, 8): os.close(os.open(str(number), os.O_CREAT))\n    \
                  for first in range(8): threading.Thread(target=create, args=(first,)).start()\n    \
                  time.sleep(1000)";
    let reason = "more than 50000 files and folders";
    assert_ended(attack, "PYTHON_LIMIT", reason).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_that_a_file_starts_when_it_is_loaded_end_with_the_host() {
    let workshop = Workshop::new();
    let folder = fs::canonicalize(workshop.environment.folder.join("..")).expect("a folder");
    let file = "import subprocess\n\
                CHILD = subprocess.Popen(['sleep', '1000'], start_new_session=True)\n\
                def workflow(settings): return CHILD.pid";
    let child = data(&workshop.run(&code(file), Value::Null).await);
    assert!(Path::new(&format!("/proc/{child}")).exists());
    drop(workshop);
    wait_for_end(&child).await;
    wait_until_empty(&folder).await;
}

/// It had no limit at all, and took a core from everybody for 10 minutes after each run.
#[tokio::test(flavor = "multi_thread")]
async fn thread_that_works_between_runs_is_ended() {
    let workshop = Workshop::new();
    let file = "import os, threading\n\
                def work():\n    while True: pass\n\
                threading.Thread(target=work, daemon=True).start()\n\
                def workflow(settings): return os.getppid()";
    let code = code(file);
    let worker = data(&workshop.run(&code, Value::Null).await);
    wait_for_end(&worker).await;
    let next = workshop.run(&code, Value::Null).await;
    assert_ne!(data(&next), worker);
    let reason = "signup.py is loaded again: what its top has started used the processor";
    assert!(next.log.starts_with(reason), "{}", next.log);
}

#[tokio::test(flavor = "multi_thread")]
async fn moderate_numbers_of_processes_and_threads_work() {
    let workshop = Workshop::new();
    let file = "import multiprocessing, subprocess, threading\n\
                def workflow(settings):\n    \
                    threads = [threading.Thread(target=subprocess.run, args=(['sleep', '0.3'],)) for _ in range(40)]\n    \
                    others = [multiprocessing.Process(target=print, args=('child',)) for _ in range(20)]\n    \
                    for one in threads + others: one.start()\n    \
                    for one in threads + others: one.join()\n    \
                    return [other.exitcode for other in others]";
    let mut call = request(Value::Null);
    call.memory_mib = 1024;
    let report = workshop.call(&code(file), call).await;
    assert_eq!(data(&report), Value::from(vec![0; 20]));
    assert_eq!(report.log.matches("child").count(), 20);
}
