"""Starts processes for the host: one for each workflow, and from these one for each run. See also convert.py.

Started as `python runner.py MODULE,MODULE:NAME… SANDBOX READABLE…` with a Unix socket as standard input. This first process imports
the modules, and forks a workflow process whenever the host asks for one. That process loads a file, and forks a process
for each run. Forks begin within a millisecond, and share the memory of everything that was loaded before.

To ask for a process, the host sends the name of its new folder, and three descriptors:

- its socket. The host speaks directly with each process, so none of them handles the data of another one.
- the pipe for everything that it prints.
- its leash. There, the parent writes the id of the process, and when it has ended, the reason.

These processes run users' code, which can change everything here. So they enforce nothing on each other. What they cannot
take back is set before the code is loaded: limits, the folder in which they may write, and that orphans among their
descendants become their children (PR_SET_CHILD_SUBREAPER). The host kills, counts and deletes (watch.rs, sandbox/keeper.rs).

A frame has the length of the rest and the length of the head (4 bytes each, big-endian), the head as JSON, and a body.
"""

import atexit
import gc
import os
import resource
import signal
import stat
import struct
import warnings

# Packages such as gevent replace these functions in their modules when a workflow imports them.
from os import fork
from select import POLLIN, poll
from socket import recv_fds, send_fds, socket as Socket, socketpair

try:
    import ctypes

    LIBC = ctypes.CDLL(None, use_errno=True) if sys.platform == "linux" else None
except (ImportError, OSError):
    # Some people's own builds of Python have no ctypes.
    LIBC = None

SET_DEATH_SIGNAL, SET_CHILD_SUBREAPER, SET_NO_NEW_PRIVILEGES = 1, 36, 38
# Landlock: three system calls, the flag that asks for its version, the type of a rule for a path, and the scopes for
# abstract sockets and signals.
CREATE_RULESET, ADD_RULE, RESTRICT_SELF, VERSION, PATH_BENEATH, SCOPES = 444, 445, 446, 1, 1, 3
# Its rights: to execute and read files and folders; to write, remove or create files, to move them to other folders, and to
# truncate them. Older versions do not know the last two.
READ, WRITE, REMOVE_AND_CREATE, REFER, TRUNCATE = 0b1101, 1 << 1, 0x1FF0, 1 << 13, 1 << 14
# The rights that exist for files, not only for folders: to execute, write, read and truncate.
OF_FILES = 0b111 | TRUNCATE
MIB = 1024 * 1024
UNLIMITED = resource.RLIM_INFINITY
# Additional memory to report that a run had too little.
REPORT_BYTES = 64 * MIB
# Length of the name of a process's folder.
NAME_BYTES = 16
# The folder with the files of a loaded file, beside the folders of its runs.
OWN = "files"


def main():
    if sys.version_info < (3, 9):
        sys.exit(f"Python 3.9 or later is needed, but this is {sys.version.split()[0]}")
    modules, sandbox, *readable = sys.argv[1:]
    confines = sandbox.startswith("files")
    if confines and not LIBC:
        sys.exit("Python has no module ctypes, which separates runs: install libffi-dev, and build Python again")
    control, host = Socket(fileno=os.dup(0)), Socket(fileno=os.dup(1))
    discard(0, 1)
    if "signals" in sandbox:
        host.close()
    else:
        ask_for_signals(host)
        sandbox = "files, signals" if sandbox == "files" else sandbox
    prctl(SET_CHILD_SUBREAPER, 1)
    prctl(SET_NO_NEW_PRIVILEGES, 1)
    # When numerical libraries are imported, they start a thread for each core. Forks do not have these threads, but
    # their stacks would still count as memory of each run.
    for name in ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS"):
        os.environ.setdefault(name, "1")
    mmap.mmap = SharedMemoryMap
    if confines:
        provide_multiprocessing()
    send(control, {"is_clean": preload(modules), "process": os.getpid()})
    share_memory()
    serve(control, os.getcwd(), lambda *place: serve_workflow(*place, host, sandbox, readable if confines else None), OWN)


def preload(modules):
    """Imports what files have in common. Returns whether that works, and leaves no thread and no open or new file."""

    def files():
        # A new open file has taken one of these numbers.
        free = [os.dup(0) for _ in range(16)]
        for descriptor in free:
            os.close(descriptor)
        return free, os.listdir(folder)

    folder = os.getcwd()
    before = files()
    try:
        for module in filter(None, modules.split(",")):
            name, *parts = module.split(":")
            __import__(name, fromlist=parts)
    except BaseException:
        return False
    threading = sys.modules.get("threading")
    return (threading is None or threading.active_count() == 1) and files() == before


def serve_workflow(connection, folder, host, sandbox, readable):
    """Loads a file, and then starts runs until the host closes the socket."""
    confines = readable is not None
    # Other files may belong to other people. Their runs have files with secrets, and trust what is in their folders.
    isolate(folder if confines else None, readable)
    own = os.path.join(folder, OWN)
    enter(own)
    shared = around(folder, readable) + [own] if confines else None
    head, source = receive(connection)
    file, limits, process = head["file"], head["limits"], os.getpid()
    memory = head["memory_mib"] * MIB
    limit(resource.RLIMIT_DATA, memory, memory + REPORT_BYTES)
    try:
        # With bytes, Python would obey a declared encoding such as UTF-7, in which a comment can be code.
        source = bytes(source).decode("utf-8-sig")
        workflow = Workflow(source, file)
        if head["is_strict"]:
            check_imports(source, file)
            workflow.check_parameters()
        loaded = {
            "error": None,
            "takes_request": workflow.takes_request,
            "version": sys.version.split()[0],
            "sandbox": sandbox,
        }
    except BaseException as error:
        limit(resource.RLIMIT_DATA, memory + REPORT_BYTES, memory + REPORT_BYTES)
        workflow, loaded = None, {"error": failure_of(error, file, limits, confines, "PYTHON_LOAD")}
    if os.getpid() != process:
        # The file has forked when it was loaded. Only the original process answers.
        return
    limit(resource.RLIMIT_DATA, memory + REPORT_BYTES, memory + REPORT_BYTES)
    # All runs ask for signals through the same socket of the host.
    opened = kinds_of(set(range(3, limits["files"])) - {connection.fileno(), host.fileno()})
    watching = open_selectors() if opened else []
    if workflow and "connection" in opened.values():
        print(f"{file}: runs cannot use the connections that the top of the file has left open: connect in `workflow`")
    flush()
    if workflow:
        discard(1, 2)
        share_memory()
    send(connection, loaded)
    if workflow:
        serve(connection, folder, lambda *place: serve_run(*place, shared, opened, watching, workflow, file, limits))


def serve_run(connection, folder, readable, opened, watching, workflow, file, limits):
    """Calls the workflow once, and sends its result."""
    # Other runs of the file may have the data of other people.
    # If a thread of the top has closed a descriptor since, the socket of this run may have its number.
    separate(opened.keys() - {connection.fileno()})
    for selector in watching:
        separate_selector(selector)
    isolate(folder if readable else None, readable)
    head, body = receive(connection)
    separate_multiprocessing()
    process, memory, parts = os.getpid(), head["memory_mib"] * MIB, []
    if "numpy.random" in sys.modules:
        # Otherwise, all runs get the same numbers. Python's own `random` takes care of this.
        sys.modules["numpy.random"].seed()
    # The kernel counts epoll watches, and descriptors that are on their way through sockets, for each user. So a process
    # with many open files could use up those of the server.
    limit(resource.RLIMIT_NOFILE, limits["files"], limits["files"])
    limit(resource.RLIMIT_DATA, memory, memory + REPORT_BYTES)
    try:
        done, parts = run(connection, workflow, head, body, limits)
    except BaseException as error:
        limit(resource.RLIMIT_DATA, memory + REPORT_BYTES, memory + REPORT_BYTES)
        done = {"error": failure_of(error, file, limits, readable is not None)}
        if isinstance(error, MemoryError):
            message = f"the run needs more than {head['memory_mib']:,} MiB of memory"
            done["error"].update(code="PYTHON_MEMORY", message=message)
        elif isinstance(error, SystemExit):
            done["error"]["code"] = "PYTHON_EXIT"
    if os.getpid() != process:
        # The workflow has forked. Only the original process answers.
        return
    finish(connection, done, parts)


def finish(connection, done, parts=()):
    """Sends the last frame of a run."""
    run_exit_functions()
    flush()
    usages = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    done["cpu_ms"] = sum(cpu_ms(usage) for usage in usages)
    done["memory_mib"] = max(memory_mib(usage) for usage in usages)
    send(connection, done, parts)


def run_exit_functions():
    """Calls what was registered with `atexit`, as any Python program does at its end. Many clients send their last data
    then."""
    try:
        atexit._run_exitfuncs()
    except BaseException:
        # Python 3.9 has printed this exception already, and later versions raise none.
        pass


def steps_of(connection, head, body, limits):
    """Returns the durable steps of a run. Their checkpoints are the end of the body."""
    recorded, end = {}, len(body)
    for name, size in reversed(head["checkpoints"]):
        recorded[name] = bytes(body[end - size : end])
        end -= size

    def save(name, value):
        send(connection, {"checkpoint": name}, [value])
        receive(connection)

    def stop(done):
        finish(connection, done)
        os._exit(0)

    return Steps(head["idempotency_key"], recorded, limits["result_bytes"], save if head["can_store"] else None, stop)


def run(connection, workflow, head, body, limits):
    """Returns the answer of a workflow: the head of the frame, and the parts of its body."""
    settings, before, request = head["settings"], texts_of(head["settings"]), None
    if workflow.takes_request:
        attachments, end = {}, head["data"]
        for name, size in head["attachments"]:
            attachments[name] = bytes(body[end : end + size])
            end += size
        request = request_of(head["headers"], json.loads(bytes(body[: head["data"]])), attachments, head["declared"])
    status, headers, result = 200, {}, workflow.call(request, settings, lambda: steps_of(connection, head, body, limits))
    if workflow.takes_request:
        status, headers, result = answer_of(result, limits)
    data, attachments = payload_of(result, headers, limits)
    changed, removed = changes_of(settings, before, head["secrets"], limits)
    done = {
        "error": None,
        "status": status,
        "headers": headers,
        "data": len(data),
        "attachments": [[name, len(content)] for name, content in attachments.items()],
        "changed": changed,
        "removed": removed,
    }
    return done, [data, *attachments.values()]


def serve(control, work, begin, inner=None):
    """Forks a process whenever the host asks for one, with a folder in `work`, and reports its end. Returns when the host
    closes the socket."""
    leashes = {}
    # The end of a child writes a byte to this pipe.
    wakes = os.pipe()
    for descriptor in wakes:
        os.set_blocking(descriptor, False)
    # Service managers may send these signals to all processes, but only the host decides when to end.
    ignored = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in ignored}
    handlers[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wakes[1], warn_on_full_buffer=False)
    poller = poll()
    poller.register(control, POLLIN)
    poller.register(wakes[0], POLLIN)
    while True:
        for descriptor, _ in poller.poll():
            if descriptor == wakes[0]:
                os.read(descriptor, 4096)
                continue
            name, descriptors, *_ = recv_fds(control, NAME_BYTES, 3)
            if not name:
                return
            if len(descriptors) < 3:
                # There are too many open files. The host notices that the leash is closed.
                for descriptor in descriptors:
                    os.close(descriptor)
                continue
            for descriptor in descriptors:
                os.set_inheritable(descriptor, False)
            connection, output, leash = descriptors
            connection, leash = Socket(fileno=connection), Socket(fileno=leash)
            folder = os.path.join(work, name.decode())
            process = start(folder, inner)
            if process == 0:
                signal.set_wakeup_fd(-1)
                for number, handler in handlers.items():
                    signal.signal(number, signal.SIG_DFL if handler is None else handler)
                for descriptor in wakes:
                    os.close(descriptor)
                for other in (control, leash, *(leash for leash, _ in leashes.values())):
                    other.close()
                live(connection, output, folder, begin)
            connection.close()
            os.close(output)
            if process:
                leashes[process] = leash, folder
                report(leash, struct.pack(">I", process))
            else:
                leash.close()
        reap(leashes)


def start(folder, inner):
    """Forks a process with a new folder, which contains the folder `inner` if that is given. Returns its id, and 0 in
    the new process. Returns `None` if that fails, and the host then does not blame the code."""
    try:
        make_folder(folder)
        if inner:
            make_folder(os.path.join(folder, inner))
        with warnings.catch_warnings():
            # Python 3.12 and later warn if the workflow has started threads.
            warnings.simplefilter("ignore")
            return fork()
    except OSError:
        # There are too many processes, or the disk is full.
        return None


def make_folder(path):
    """The call waits for the keeper (`gate.rs`), so the end of a child can interrupt it."""
    while True:
        try:
            return os.mkdir(path, 0o700)
        except InterruptedError:
            pass


def live(connection, output, folder, begin):
    """Does the work of a new process, and ends it."""
    status = 1
    try:
        os.setsid()
        prctl(SET_DEATH_SIGNAL, signal.SIGKILL)
        prctl(SET_CHILD_SUBREAPER, 1)
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.close(output)
        enter(folder)
        begin(connection, folder)
        status = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(status)


def enter(folder):
    """Makes a folder the place for everything that this process writes."""
    os.chdir(folder)
    os.environ.update(HOME=folder, TMPDIR=folder)
    if "tempfile" in sys.modules:
        sys.modules["tempfile"].tempdir = None


def reap(leashes):
    """Reports the ends of processes. Orphans end here too, and nobody waits for them."""
    while True:
        try:
            process, status, usage = os.wait4(-1, os.WNOHANG)
        except ChildProcessError:
            return
        if not process:
            return
        if process in leashes:
            leash, folder = leashes.pop(process)
            report(leash, struct.pack(">iII", os.waitstatus_to_exitcode(status), cpu_ms(usage), memory_mib(usage)))
            leash.close()
            try:
                os.rmdir(folder)
            except OSError:
                # The host deletes it with its content.
                pass


def report(leash, message):
    try:
        leash.send(message)
    except OSError:
        # The host is no longer interested.
        pass


def ask_for_signals(host):
    """Replaces the functions that send signals. Kernels before Linux 6.12 cannot limit whom a process signals. So the
    sandbox refuses all signals there, and the host sends them to what the asking process has started."""

    def ask(target, number):
        answer, other = socketpair()
        try:
            with answer:
                with other:
                    send_fds(host, [struct.pack("=ii", target, number)], [other.fileno()])
                (code,) = struct.unpack("=i", read(answer, 4))
        except (ConnectionError, EOFError):
            # The host has ended. Nobody can end anything now, but the kernel ends the forks of this process with it.
            os._exit(1)
        if code:
            raise OSError(code, os.strerror(code))

    os.kill = lambda process, number: ask(process or -os.getpgrp(), number)
    os.killpg = lambda group, number: ask(-(group or os.getpgrp()), number)


def receive(connection):
    """Returns head and body of a frame."""
    size, head_size = struct.unpack(">II", read(connection, 8))
    rest = memoryview(read(connection, size - 4))
    return json.loads(bytes(rest[:head_size])), rest[head_size:]


def read(connection, size):
    content = bytearray(size)
    rest = memoryview(content)
    while rest:
        count = connection.recv_into(rest)
        if not count:
            raise EOFError("the host has closed the socket")
        rest = rest[count:]
    return content


def send(connection, head, parts=()):
    head = json.dumps(head).encode()
    size = 4 + len(head) + sum(map(len, parts))
    frame = struct.pack(">II", size, len(head)) + head
    for part in parts:
        # Small parts are sent together. Large ones are not copied.
        if len(frame) + len(part) <= 65536:
            frame += part
        else:
            connection.sendall(frame)
            frame = part
    connection.sendall(frame)


def limit(kind, soft, hard):
    """Sets a limit of this process, but never raises its hard limit, which needs privileges."""
    _, most = resource.getrlimit(kind)
    if most != UNLIMITED:
        hard = most if hard == UNLIMITED else min(hard, most)
    if hard != UNLIMITED:
        soft = hard if soft == UNLIMITED else min(soft, hard)
    resource.setrlimit(kind, (soft, hard))


def discard(*descriptors):
    """Connects descriptors with /dev/null."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        os.dup2(nothing, descriptor)
    os.close(nothing)


def flush():
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except Exception:
            # The workflow has closed or replaced it.
            continue


def share_memory():
    """Removes garbage, and keeps the collector away from the rest, so that forks do not copy it."""
    gc.collect()
    gc.freeze()


def isolate(folder, readable=None):
    """Keeps this process from ending, stopping or reading its parent and its siblings. Linux can do this since 6.12. With a
    folder, it can write nowhere else. With a list of paths, it can read only these and its folder."""
    if not LIBC:
        return
    version = LIBC.syscall(CREATE_RULESET, None, ctypes.c_size_t(0), VERSION)
    changes = WRITE | REMOVE_AND_CREATE | (REFER if version >= 2 else 0) | (TRUNCATE if version >= 3 else 0)
    reads = 0 if readable is None else READ
    limited = changes | reads if folder else 0
    rules = struct.pack("=3Q", limited, 0, SCOPES if version >= 6 else 0)
    if version < 1 or not any(rules):
        return
    descriptor = LIBC.syscall(CREATE_RULESET, rules, ctypes.c_size_t(len(rules)), 0)
    allowed = {**dict.fromkeys(readable or (), reads), os.devnull: limited, folder: limited} if folder else {}
    for path, rights in allowed.items():
        try:
            file = os.open(path, os.O_PATH | os.O_CLOEXEC)
        except OSError:
            # Not every system has all of them.
            continue
        rights &= limited if stat.S_ISDIR(os.fstat(file).st_mode) else OF_FILES
        if rights and LIBC.syscall(ADD_RULE, descriptor, PATH_BENEATH, struct.pack("=Qi", rights, file), 0):
            raise OSError(ctypes.get_errno(), f"cannot limit a process to {path}")
        os.close(file)
    if LIBC.syscall(RESTRICT_SELF, descriptor, 0):
        raise OSError(ctypes.get_errno(), "cannot limit a process")
    os.close(descriptor)


def around(folder, paths):
    """Returns a few folders that contain these paths, but not the folder. A process that may read only these paths gains
    nothing from larger folders, and a run begins sooner with a short list."""
    found = set()
    for path in map(os.path.realpath, paths):
        common = os.path.commonpath([path, folder])
        found.add(os.path.join(common, os.path.relpath(path, common).partition(os.sep)[0]))
    return sorted(found)


def prctl(option, value):
    if LIBC:
        LIBC.prctl(option, ctypes.c_ulong(value), 0, 0, 0)


def cpu_ms(usage):
    return round((usage.ru_utime + usage.ru_stime) * 1000)


def memory_mib(usage):
    # Linux counts in KiB.
    return -(-usage.ru_maxrss // 1024)


if __name__ == "__main__":
    main()
