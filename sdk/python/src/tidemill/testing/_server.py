"""A real server for tests."""

import asyncio
import concurrent.futures
import contextlib
import os
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Mapping
from pathlib import Path

from .._client import Client
from .._errors import ProgramError
from .._json import encode
from .._program import find_program
from .._worker import Worker

# Generous, because the machines that run tests are often busy.
_PATIENCE_SECONDS = 120
_POLL_SECONDS = 0.02
# A shell starts the server, and stops it when its own input ends. So the server ends even if the tests are killed.
_GUARD = """
exec 3<&0
"$@" 3<&- &
server=$!
(read -r _ <&3; kill -KILL "$server") &
guard=$!
wait "$server"
kill "$guard"
"""


class Server(contextlib.ExitStack):
    """A `tidemill dev` on free ports, with its data in a temporary folder. Use it with `with`.

    The `TIDEMILL_…` variables of the tests do not reach it, except those for Python code. `variables` adds some.
    """

    url: str
    """The HTTP address, for clients and webhooks."""
    endpoint: str
    """The gRPC address, for workers and the command line."""
    client: Client
    folder: Path

    def __init__(self, variables: Mapping[str, str] | None = None) -> None:
        super().__init__()
        self._own = dict(variables or {})
        self._program = find_program()
        self._variables = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("TIDEMILL_") or name.startswith("TIDEMILL_PYTHON_")
        }

    def __enter__(self) -> "Server":
        try:
            self._start()
        except BaseException:
            self.close()
            raise
        return self

    def command(self, *arguments: str | os.PathLike[str], input: bytes = b"") -> str:
        """Runs the command line with this server, and returns its output. Raises `ProgramError` if it fails."""
        ended = subprocess.run(
            [self._program, *arguments], input=input, env=self._variables, capture_output=True, check=False
        )
        if ended.returncode:
            output = (ended.stdout + ended.stderr).decode(errors="replace")
            raise ProgramError(f"`tidemill {' '.join(map(str, arguments))}` has failed: {output}")
        return ended.stdout.decode()

    def apply(self, flows: os.PathLike[str] | str | Mapping[str, object]) -> None:
        """Publishes and starts flows: those of a `Path`, of a text in YAML, or one as a dict."""
        if isinstance(flows, os.PathLike):
            flows = Path(flows).read_text(encoding="utf-8")
        document = flows.encode() if isinstance(flows, str) else encode(flows)
        self.command("flow", "apply", "-", "--publish", "--start", "--without-workers", input=document)

    def serve(self, worker: Worker) -> None:
        """Runs a worker in a thread until the server closes. It uses this server, whichever it was made for."""
        ended: concurrent.futures.Future[None] = concurrent.futures.Future()

        def run() -> None:
            try:
                ended.set_result(asyncio.run(worker._serve({**self._variables, "TIDEMILL_LOG_LEVEL": "warn"})))
            except BaseException as error:
                ended.set_exception(error)

        def stop() -> None:
            if not ended.done():
                worker.stop()
            ended.result(_PATIENCE_SECONDS)

        threading.Thread(target=run, name="tidemill-worker", daemon=True).start()
        # A mistake in the worker must fail the test here, and not as an execution that never ends.
        while not worker._host and not ended.done():
            time.sleep(_POLL_SECONDS)
        if ended.done():
            ended.result()
        self.callback(stop)

    def _start(self) -> None:
        self.folder = Path(
            self.enter_context(tempfile.TemporaryDirectory(prefix="tidemill-", ignore_cleanup_errors=True))
        )
        log = self.folder / "server.log"
        ports = [f"--{name}=127.0.0.1:0" for name in ("grpc", "http", "peer")]
        command = ["/bin/sh", "-c", _GUARD, "sh", self._program, "dev", f"--data-dir={self.folder / 'data'}", *ports]
        with log.open("wb") as output:
            variables = self._variables | self._own
            guard = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=output, env=variables, start_new_session=True
            )
        # The line reaches the guard even if a fork of the tests keeps the pipe open.
        self.callback(guard.communicate, b"\n", _PATIENCE_SECONDS)
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while not (found := re.search(r"Webhooks +(\S+)/hook/FLOW\n +gRPC +(\S+)\n", log.read_text(errors="replace"))):
            if guard.poll() is not None or time.monotonic() > deadline:
                raise ProgramError(f"`tidemill dev` has not started: {log.read_text(errors='replace')}")
            time.sleep(_POLL_SECONDS)
        self.url, self.endpoint = found[1], found[2]
        self._variables["TIDEMILL_ENDPOINT"] = self.endpoint
        self.client = Client(self.url, token="", environment="default")
