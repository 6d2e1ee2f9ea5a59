"""The worker: runs the user's functions for the steps of flows."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import TypeVar

from ._calls import environment_of
from ._ending import Duration, seconds_of
from ._errors import ProgramError
from ._function import Function
from ._host import PROTOCOL, Host
from ._limits import CLEANUP_SECONDS
from ._program import find_program

F = TypeVar("F", bound=Callable[..., object])


class Worker:
    """Runs your functions for the steps of flows.

    `endpoints` are the gRPC addresses of nodes, such as `http://127.0.0.1:7450`. These and the next four options
    default to the variables of the command line: `TIDEMILL_ENDPOINT`, `TIDEMILL_TOKEN`, `TIDEMILL_TOKEN_FILE`,
    `TIDEMILL_CA` and `TIDEMILL_ENVIRONMENT`. The worker runs at most `concurrency` tasks at once. If it dies, other
    workers get its tasks after the `lease`. When it stops, it waits for its tasks until `drain_timeout`.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca: str | os.PathLike[str] | None = None,
        environment: str | None = None,
        name: str | None = None,
        concurrency: int = 16,
        lease: Duration = 30,
        drain_timeout: Duration = 30,
        confirm_deliveries: bool = False,
        keep_running: bool = False,
    ) -> None:
        if not isinstance(concurrency, int) or not 1 <= concurrency <= 10_000:
            raise ValueError("`concurrency` must be an integer from 1 to 10,000")
        if not 1 <= seconds_of(lease) <= 3600:
            raise ValueError("`lease` must be 1 to 3,600 seconds")
        if not 0 <= seconds_of(drain_timeout) <= 86_400:
            raise ValueError("`drain_timeout` must be 0 to 86,400 seconds")
        if token is not None and token_file is not None:
            raise ValueError("set only one of `token` and `token_file`")
        if endpoints is not None and not isinstance(endpoints, str):
            endpoints = ",".join(endpoints)
        options = {
            "TIDEMILL_ENDPOINT": endpoints,
            "TIDEMILL_TOKEN": token,
            "TIDEMILL_TOKEN_FILE": token_file,
            "TIDEMILL_CA": ca,
            "TIDEMILL_ENVIRONMENT": environment_of(environment),
        }
        # Everybody on the machine can see the arguments of a process, so the host gets variables.
        self._variables = {key: os.fspath(value) for key, value in options.items() if value is not None}
        self._name = name
        self._settings = {
            "concurrency": concurrency,
            "lease_ms": round(seconds_of(lease) * 1000),
            "drain_ms": round(seconds_of(drain_timeout) * 1000),
            "confirm_deliveries": bool(confirm_deliveries),
            "keep_running": bool(keep_running),
        }
        self._functions: dict[tuple[str, str], Callable[..., object]] = {}
        self._host: Host | None = None
        self._is_stopping = False

    def function(self, component: str, function: str) -> Callable[[F], F]:
        """Returns a decorator that serves a function of a component. With `""`, it serves all that have no other.

        A parameter of the type `Task` gets the task. One other parameter gets the data of the message, converted to its
        type. The result becomes the message to the next steps, unless it is `None`.
        """

        def register(handler: F) -> F:
            if self._host:
                raise RuntimeError("the worker runs already: add all functions before it starts")
            if (component, function) in self._functions:
                raise ValueError(f"the worker already has a function for {component}/{function}")
            self._functions[component, function] = handler
            return handler

        return register

    def run(self) -> None:
        """Serves tasks until Ctrl-C, SIGTERM or `stop`, and finishes the running ones. A second signal ends at once.

        Raises `ProgramError` if the program `tidemill` is missing or ends. A server that is down is no error: the
        worker reports it on stderr and keeps trying.
        """
        with _on_signals(self.stop):
            asyncio.run(self.serve())

    async def serve(self) -> None:
        """Does the same as `run` in a loop of yours, but handles no signals. If it is cancelled, it ends at once."""
        await self._serve(os.environ | self._variables)

    def stop(self) -> None:
        """Asks the worker to take no more tasks, and to end after those that it has. Any thread may call this."""
        self._is_stopping = True
        if host := self._host:
            with contextlib.suppress(RuntimeError):  # The loop may just have ended.
                host.loop.call_soon_threadsafe(host.stop)

    async def _serve(self, variables: dict[str, str]) -> None:
        if self._host:
            raise RuntimeError("the worker runs already")
        if not self._functions:
            raise ValueError("the worker has no functions: add one with @worker.function(component, function)")
        if "TIDEMILL_TOKEN" in self._variables:
            variables.pop("TIDEMILL_TOKEN_FILE", None)  # The host would prefer it.
        # Only now all types exist that the hints can name.
        functions = {key: Function(function) for key, function in self._functions.items()}
        name = self._name or f"{socket.gethostname()[:100]}-{os.getpid()}"
        host = Host(functions, {**self._settings, "name": name, "functions": list(functions)})
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                process = _start_host(theirs, variables)
            transport = None
            try:
                transport, _ = await host.loop.create_connection(lambda: host, sock=ours)
                self._host = host
                if self._is_stopping:
                    host.stop()
                await host.closed.wait()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    await asyncio.to_thread(process.wait, CLEANUP_SECONDS)
            finally:
                self._host, self._is_stopping = None, False
                process.kill()
                process.wait()
                if transport:
                    transport.abort()
                await host.abandon()
        if (code := process.returncode) < 0:
            raise ProgramError(f"`tidemill worker host` was ended by signal {-code}")
        if code > 0:
            raise ProgramError(f"`tidemill worker host` has failed with exit code {code}; its reason is on stderr")


def _start_host(connection: socket.socket, variables: dict[str, str]) -> subprocess.Popen[bytes]:
    command = [find_program(), "worker", "host", f"--protocol={PROTOCOL}"]
    try:
        # In a session of its own, the host does not get the Ctrl-C of the terminal.
        return subprocess.Popen(
            command, stdin=connection.fileno(), stdout=subprocess.DEVNULL, env=variables, start_new_session=True
        )
    except OSError as error:
        raise ProgramError(f"cannot start {command[0]}: {error}") from None


@contextlib.contextmanager
def _on_signals(stop: Callable[[], None]) -> Iterator[None]:
    """Calls `stop` at the first signal, and leaves the second one to the earlier handlers.

    The handlers of asyncio would not run while a function blocks the loop, and would also fire for its forks.
    """
    is_main = threading.current_thread() is threading.main_thread()
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM) if is_main}
    owner = os.getpid()

    def restore() -> None:
        for number, handler in before.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    def handle(number: int, _: FrameType | None) -> None:
        restore()
        if os.getpid() == owner:
            stop()
        else:
            signal.raise_signal(number)

    for number in before:
        signal.signal(number, handle)
    try:
        yield
    finally:
        restore()
