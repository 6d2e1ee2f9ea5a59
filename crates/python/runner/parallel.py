"""Lets `multiprocessing` work without /dev/shm, shared anonymous memory and Unix sockets, which the sandbox refuses."""

import errno
import mmap
import os
import sys

# Room for a semaphore of the C library, whatever the machine is.
SEMAPHORE_BYTES = 64
# The size of the memory that is shared at once. It has room for 1,024 semaphores.
SEMAPHORES_BYTES = 64 * 1024
# Lets the C library replace what is at an address. The module `mmap` does not name this flag.
MAP_FIXED = 0x10


class SharedMemoryMap(mmap.mmap):
    """Does the same as `mmap.mmap`, but keeps shared anonymous memory in a file, where the host can count it."""

    def __new__(cls, fileno, length, flags=mmap.MAP_SHARED, *rest, **named):
        try:
            return super().__new__(cls, fileno, length, flags, *rest, **named)
        except PermissionError:
            if fileno != -1:
                raise
        with nameless_file(length) as file:
            return super().__new__(cls, file.fileno(), length, flags & ~mmap.MAP_ANONYMOUS, *rest, **named)


def nameless_file(length):
    """Opens a new file in the folder of the run. It has this many zeros, and is gone when it is closed."""
    path = shared_file(os.urandom(8).hex())
    file = open(path, "xb+", buffering=0)
    os.unlink(path)
    file.truncate(length)
    return file


class Semaphores:
    """Creates the semaphores of locks and queues in memory that a process shares with those that it forks."""

    def __init__(self, lock):
        self.lock, self.memory, self.free, self.process = lock, [], [], 0
        # The original has this number too.
        self.SEM_VALUE_MAX = lock.SEM_VALUE_MAX

    def __call__(self, kind, value, most, name, unlink):
        """Does the same as `_multiprocessing.SemLock`, which would create a file in /dev/shm."""
        if not unlink:
            raise OSError(errno.ENOSYS, "the sandbox has only semaphores for forked processes")
        if self.process != os.getpid():
            # The process that has forked this one may use the rest.
            self.process, self.free = os.getpid(), []
        if not self.free:
            memory = SharedMemoryMap(-1, SEMAPHORES_BYTES)
            self.memory.append(memory)
            begin = address_of(memory)
            self.free = list(range(begin, begin + SEMAPHORES_BYTES, SEMAPHORE_BYTES))
        address = self.free.pop()
        if LIBC.sem_init(ctypes.c_void_p(address), 1, ctypes.c_uint(value)):
            raise OSError(ctypes.get_errno(), "cannot create a semaphore")
        return self.lock._rebuild(address, kind, most, None)

    def separate(self):
        """Copies the semaphores that were created when the file was loaded. Otherwise, a run that was killed while it had
        a lock would block all later ones."""
        protection, flags = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED | MAP_FIXED
        replace = LIBC.mmap
        replace.restype = ctypes.c_void_p
        for memory in self.memory:
            content, address = memory[:], address_of(memory)
            size = ctypes.c_size_t(len(content))
            with nameless_file(len(content)) as file:
                mapped = replace(ctypes.c_void_p(address), size, protection, flags, file.fileno(), ctypes.c_long(0))
                if mapped != address:
                    raise OSError(ctypes.get_errno(), "cannot copy semaphores")
            memory[:] = content


def address_of(memory):
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


def provide_multiprocessing():
    """Replaces the parts of `multiprocessing` that need what the sandbox refuses."""
    try:
        import _multiprocessing
        import _posixshmem
        from multiprocessing import connection, context, heap
    except ImportError:
        # Some people's own builds of Python lack a part.
        return
    # Other ways to start a process need Unix sockets, or cannot import the user's file.
    contexts = context._concrete_contexts
    contexts["spawn"] = contexts["forkserver"] = contexts["fork"]
    context._default_context._default_context = contexts["fork"]
    connection.default_family = "AF_INET"
    heap.Arena._dir_candidates = []
    _posixshmem.shm_open = lambda name, flags, mode=0o600: os.open(shared_file(name), flags | os.O_CLOEXEC, mode)
    _posixshmem.shm_unlink = lambda name: os.unlink(shared_file(name))
    if hasattr(LIBC, "gnu_get_libc_version"):
        # Other C libraries crash when such a semaphore is closed.
        _multiprocessing.SemLock = Semaphores(_multiprocessing.SemLock)
    # This package, which scikit-learn uses, then calls functions one after the other. Its processes are not forks.
    os.environ["JOBLIB_MULTIPROCESSING"] = "0"


def shared_file(name):
    """Returns the file in the folder of the run that replaces one in /dev/shm."""
    return os.path.join(os.environ.get("TMPDIR", "."), "shared-" + name.strip("/"))


def separate_multiprocessing():
    """Gives a run its own semaphores, its own key for connections between its processes, and its own folder."""
    semaphores = getattr(sys.modules.get("_multiprocessing"), "SemLock", None)
    if isinstance(semaphores, Semaphores):
        semaphores.separate()
    if "multiprocessing.process" in sys.modules:
        process = sys.modules["multiprocessing.process"].current_process()
        process.authkey = os.urandom(32)
        process._config.pop("tempdir", None)
