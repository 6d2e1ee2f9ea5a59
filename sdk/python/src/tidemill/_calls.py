"""Repeats a call until a node answers it, by the same rules as the Rust SDK.

REST can neither start nor await nor cancel an execution, so the calls are those of gRPC-web, on the same HTTP port.
All clients of a process share one thread with a loop. So they work in any thread and in any loop, and need no closing.
"""

import asyncio
import base64
import concurrent.futures
import os
import random
import re
import threading
import time
from collections.abc import Coroutine, Iterable
from typing import Any, TypeVar
from urllib.parse import unquote

from ._ending import cut
from ._errors import ClientError, ErrorKind
from ._http import Answer, Connections, Node, NotHttp, NotSent, Trust
from ._limits import (
    ATTEMPT_SECONDS,
    BACKOFF_SECONDS_MAX,
    BACKOFF_SECONDS_MIN,
    CALLS_MAX,
    TEXT_BYTES_MAX,
    TOKEN_BYTES_MAX,
)
from ._protobuf import Fields

T = TypeVar("T")
Path = str | os.PathLike[str]

_OTHER_PORT = "the client needs the HTTP port of a node, 7480 by default"
_STATUSES: dict[int, tuple[ErrorKind, str]] = {
    1: ("unknown", "CANCELLED"),
    3: ("invalid", "INVALID_ARGUMENT"),
    4: ("unknown", "DEADLINE_EXCEEDED"),
    5: ("not_found", "NOT_FOUND"),
    6: ("rejected", "ALREADY_EXISTS"),
    7: ("not_allowed", "PERMISSION_DENIED"),
    8: ("overloaded", "RESOURCE_EXHAUSTED"),
    9: ("rejected", "FAILED_PRECONDITION"),
    10: ("rejected", "ABORTED"),
    11: ("invalid", "OUT_OF_RANGE"),
    12: ("rejected", "UNIMPLEMENTED"),
    13: ("broken", "INTERNAL"),
    14: ("unavailable", "UNAVAILABLE"),
    15: ("broken", "DATA_LOSS"),
    16: ("not_signed_in", "UNAUTHENTICATED"),
}

# The loop of each process. A fork must not close its parent's loop, so no entry is ever removed.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


def submit(call: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
    """Runs a call in the clients' thread."""
    if (loop := _loops.get(os.getpid())) is None:
        loop = _loops.setdefault(os.getpid(), new := asyncio.new_event_loop())
        if loop is new:
            threading.Thread(target=loop.run_forever, name="tidemill-client", daemon=True).start()
        else:
            new.close()
    return asyncio.run_coroutine_threadsafe(call, loop)


class _Failure(Exception):
    """One attempt has failed. If `is_settled`, the server has looked the request id up."""

    def __init__(
        self, kind: ErrorKind, code: str, message: str, *, is_settled: bool = False, retry_after: float | None = None
    ) -> None:
        self.kind: ErrorKind = kind
        self.code, self.message, self.is_settled, self.retry_after = code, message, is_settled, retry_after


class _Lanes:
    """The part of a client that belongs to one process."""

    def __init__(self, tls: Trust | None) -> None:
        self.connections = Connections(tls)
        # Calls that wait for results must not hold up the others.
        self.short, self.waiting = asyncio.Semaphore(CALLS_MAX), asyncio.Semaphore(CALLS_MAX)


class Calls:
    def __init__(
        self, urls: str | Iterable[str] | None, token: str | None, token_file: Path | None, ca: Path | None
    ) -> None:
        variable = os.environ.get
        if urls is None:
            if variable("TIDEMILL_ENDPOINT") and not variable("TIDEMILL_URL"):
                # The default would reach another server than the one that the user has chosen.
                raise ValueError(f"TIDEMILL_ENDPOINT is set, but {_OTHER_PORT}: set TIDEMILL_URL too")
            urls = variable("TIDEMILL_URL") or "127.0.0.1:7480"
        urls = urls.split(",") if isinstance(urls, str) else list(urls)
        if not urls:
            raise ValueError("the client needs the address of at least one node")
        if token is not None and token_file is not None:
            raise ValueError("set only one of `token` and `token_file`")
        ca = ca or variable("TIDEMILL_CA")
        is_secure = bool(ca) or any(url.strip().startswith("https://") for url in urls)
        self._nodes = [Node(url, is_secure=is_secure) for url in urls]
        self._current = 0
        self._tls = Trust(os.path.abspath(ca) if ca else None) if is_secure else None
        self._token_file = token_file or (variable("TIDEMILL_TOKEN_FILE") if token is None else None)
        if self._token_file:
            token = _checked(_read_token(self._token_file))
        elif token is None:
            token = variable("TIDEMILL_TOKEN")
        self._token = _checked(token) if token else None
        for node in self._nodes:
            if self._token and not node.is_private():
                raise ValueError(f"{node.url} needs https://, because others could read the token on its way")
        self._lanes: dict[int, _Lanes] = {}

    def lanes(self) -> _Lanes:
        return self._lanes.get(os.getpid()) or self._lanes.setdefault(os.getpid(), _Lanes(self._tls))

    async def call(self, method: str, request: bytes, seconds: float, request_id: str = "") -> Fields:
        """Makes a call that the server answers at once. A call with a `request_id` is a change."""
        deadline, lane = time.monotonic() + seconds, self.lanes().short
        if not await acquire(lane, seconds):
            message = f"the client had {CALLS_MAX} other calls under way all the time"
            raise ClientError("overloaded", "RESOURCE_EXHAUSTED", message, request_id)
        try:
            return await self.until_answered(method, request, deadline, request_id)
        finally:
            lane.release()

    async def until_answered(
        self, method: str, request: bytes, deadline: float, request_id: str = "", wait: float = 0
    ) -> Fields:
        """Repeats a call until the deadline. The server may hold each attempt for `wait` seconds."""
        perhaps_done = has_read_token = False
        failures, backoff, said = 0, BACKOFF_SECONDS_MIN, None
        while True:
            index = self._current
            try:
                return await self._attempt(self._nodes[index], method, request, deadline, wait)
            except _Failure as caught:
                failure = caught
            if failure.kind == "not_signed_in" and self._token_file and not has_read_token:
                has_read_token = True
                if await asyncio.to_thread(self._read_token_again, self._token_file):
                    continue
            perhaps_done |= failure.kind == "unknown"
            # Without a node's code, this may come from a proxy that has passed the request on.
            perhaps_done |= failure.kind == "unavailable" and not failure.code.startswith("TM")
            if failure.kind not in ("unknown", "unavailable", "unreachable") and failure.retry_after is None:
                raise _error(failure, request_id, perhaps_done and not failure.is_settled)
            # The word of a node helps more than the address of one that is down.
            if said is None or failure.kind != "unreachable":
                said = failure
            self._current, failures, pause = (index + 1) % len(self._nodes), failures + 1, 0.0
            if failure.kind != "unreachable" or failures % len(self._nodes) == 0:
                pause = max(random.uniform(0, backoff), failure.retry_after or 0)
                backoff = min(2 * backoff, BACKOFF_SECONDS_MAX)
            if time.monotonic() + pause >= deadline:
                raise _error(said, request_id, perhaps_done)
            await asyncio.sleep(pause)

    def _read_token_again(self, file: Path) -> bool:
        try:
            self._token = _checked(_read_token(file))
        except (OSError, ValueError):
            return False
        return True

    async def _attempt(self, node: Node, method: str, request: bytes, deadline: float, wait: float) -> Fields:
        connections = self.lanes().connections
        headers = ["content-type: application/grpc-web+proto"]
        if self._token:
            headers.append(f"authorization: Bearer {self._token}")
        body = b"\0" + len(request).to_bytes(4, "big") + request
        try:
            connection = await connections.connect(node, max(deadline - time.monotonic(), BACKOFF_SECONDS_MIN))
            post = connections.post(node, connection, f"/tidemill.v1.ExecutionService/{method}", headers, body)
            seconds = max(min(deadline - time.monotonic(), ATTEMPT_SECONDS + wait), BACKOFF_SECONDS_MIN)
            return _message(await asyncio.wait_for(post, seconds), node)
        except NotSent as error:
            raise _Failure("unreachable", "UNAVAILABLE", f"cannot connect to {node.url}: {error}") from None
        except NotHttp:
            message = f"{node.url} does not answer in HTTP/1.1: {_OTHER_PORT}, with https:// if it has certificates"
            raise _Failure("invalid", "INVALID_ARGUMENT", message) from None
        except asyncio.TimeoutError:
            raise _Failure("unknown", "DEADLINE_EXCEEDED", f"{node.url} did not answer {method} in time") from None
        except (OSError, EOFError, ValueError) as error:
            raise _Failure("unknown", "UNKNOWN", f"no valid answer came from {node.url}: {error!s:.200}") from None


async def acquire(lane: asyncio.Semaphore, seconds: float) -> bool:
    """Takes a place, unless none becomes free in time."""
    if not lane.locked():
        return await lane.acquire()
    try:
        return await asyncio.wait_for(lane.acquire(), seconds)
    except asyncio.TimeoutError:
        return False


def _read_token(file: Path) -> str:
    with open(file, encoding="latin-1") as stream:
        return stream.read(TOKEN_BYTES_MAX + 1)


def _checked(token: str) -> str:
    if len(token) > TOKEN_BYTES_MAX or not re.fullmatch("[!-~]+", token.strip()):
        raise ValueError(f"a token has 1 to {TOKEN_BYTES_MAX} visible ASCII characters and no spaces")
    return token.strip()


def _error(failure: _Failure, request_id: str, perhaps_done: bool) -> ClientError:
    kind, message = failure.kind, failure.message
    if not request_id and kind == "unknown":
        kind = "unreachable"  # A read changes nothing.
    elif request_id and perhaps_done:
        kind, message = "unknown", f"the outcome is unknown, so repeat the call with the id {request_id}: {message}"
    return ClientError(kind, failure.code, message, request_id)


def _message(answer: Answer, node: Node) -> Fields:
    """Returns the message of an answer, or raises its error."""
    if answer.status != 200:
        raise _http_failure(answer, node)
    message, trailers, at = None, dict(answer.headers), 0
    # A unary answer has at most two frames: the message and the trailers.
    for _ in range(2):
        flags, start = answer.body[at : at + 1], at + 5
        at = start + int.from_bytes(answer.body[at + 1 : start], "big")
        if flags == b"\0":
            message = answer.body[start:at]
        elif flags == b"\x80":
            lines = (line.partition(":") for line in answer.body[start:at].decode("latin-1").split("\r\n", 100))
            trailers.update((name.lower(), value.strip()) for name, _, value in lines)
    if "grpc-status" not in trailers:
        raise ValueError(f"it is not gRPC-web; {_OTHER_PORT}")
    if status := int(trailers["grpc-status"]):
        raise _grpc_failure(status, trailers)
    if message is None:
        raise ValueError("it has no message")
    return Fields(message)


def _http_failure(answer: Answer, node: Node) -> _Failure:
    code, text = f"HTTP_{answer.status}", answer.body[:300].decode(errors="replace")
    message = f"{node.url} has answered with the status {answer.status}: {text!r}"
    if answer.status == 429:
        after = answer.headers.get("retry-after", "")
        return _Failure("overloaded", code, message, retry_after=float(after) if after.isdecimal() else 1)
    if answer.status in (401, 403):
        return _Failure("not_signed_in" if answer.status == 401 else "not_allowed", code, message)
    if 300 <= answer.status < 500 and answer.status != 408:
        return _Failure("invalid", code, f"{message}; {_OTHER_PORT}" if answer.status == 404 else message)
    # A proxy may have passed the request on.
    return _Failure("unknown", code, message)


def _grpc_failure(status: int, trailers: dict[str, str]) -> _Failure:
    kind, code = _STATUSES.get(status) or ("unknown", "UNKNOWN")
    message, retry_after = unquote(trailers.get("grpc-message", code)), None
    # The details are a `google.rpc.Status`.
    for detail in Fields(base64.b64decode(trailers.get("grpc-status-details-bin", "") + "==")).messages(3):
        name, content = detail.text(1).rpartition(".")[2], Fields(detail.content(2))
        if name == "ErrorInfo":
            code = content.text(1) or code
        elif name == "RetryInfo" and kind == "overloaded":
            delay = Fields(content.content(1))
            retry_after = delay.number(1) + delay.number(2) / 1e9
        elif name == "BadRequest":
            message += "".join(f"; {problem.text(1)}: {problem.text(2)}" for problem in content.messages(1))
    # A flow that is not found may have become private after an earlier attempt.
    # A proxy without a route says UNIMPLEMENTED.
    is_settled = kind in ("invalid", "rejected") and code != "UNIMPLEMENTED"
    return _Failure(kind, code, cut(message, TEXT_BYTES_MAX), is_settled=is_settled, retry_after=retry_after)


def environment_of(option: str | None) -> str:
    """Returns the environment that an option or its variable names."""
    name = os.environ.get("TIDEMILL_ENVIRONMENT", "default") if option is None else option
    # An empty name is probably a variable that is not set, which must not mean production.
    if not name:
        raise ValueError('`environment` or TIDEMILL_ENVIRONMENT is empty: name an environment, such as "default"')
    return name
