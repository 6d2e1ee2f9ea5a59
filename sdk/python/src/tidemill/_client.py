"""The client: starts executions and waits for their results. The numbers of fields are from `execution.proto`."""

import asyncio
import math
import os
import re
import time
from collections.abc import Coroutine, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from ._calls import Calls, Path, acquire, environment_of, submit
from ._ending import Duration, seconds_of
from ._errors import ClientError, ExecutionFailed, StillRunning
from ._hints import converter
from ._json import NoJson, decode, encode
from ._limits import MESSAGE_BYTES_MAX, WAIT_SECONDS
from ._protobuf import Fields, field, map_field
from ._task import Message

T = TypeVar("T")

_SUCCEEDED = 2
_OTHER_ENDS = {4: "cancelled", 5: "timed_out"}
_EMPTY: Mapping[str, object] = {}


@dataclass(frozen=True)
class Result:
    """The output of an execution that has succeeded: the messages of the steps without successors."""

    messages: list[Message]

    @property
    def data(self) -> Any:
        """The data of the first message, or `None` if there is no message."""
        return self.messages[0].data if self.messages else None

    def data_as(self, kind: type[T]) -> T:
        """Returns `data` as this type, or raises a `ValueError` that names the path."""
        data: T = converter(kind)(self.data)
        return data


class _Api:
    """The calls of both clients. Requests are built in the caller's thread, so that later changes do not reach them."""

    def __init__(self, calls: Calls, environment: str, timeout: float) -> None:
        self._calls, self._environment, self._timeout = calls, environment, timeout

    def start(
        self, flow: str, data: object, request_id: str, trace: Mapping[str, str] | None
    ) -> Coroutine[Any, Any, Fields]:
        message = data if isinstance(data, Message) else Message(data)
        content = field(1, _json(message.data)) + map_field(2, message.headers) + map_field(3, message.attachments)
        content += field(4, _json(message.metadata) if message.metadata else b"")
        request = field(1, self._flow(flow)) + field(2, content) + field(3, request_id)
        if trace:
            request += field(4, field(1, trace.get("traceparent", "")) + field(2, trace.get("tracestate", "")))
        return self._change("StartExecution", request, request_id)

    def signal(
        self, flow: str, name: str, data: object, key: str, keep: Duration, request_id: str
    ) -> Coroutine[Any, Any, Fields]:
        request = field(1, self._flow(flow)) + field(2, name) + field(3, _key(key)) + field(4, _json(data))
        request += field(5, f"{math.ceil(seconds_of(keep) * 1000)}ms") + field(6, request_id)
        return self._change("SendSignal", request, request_id)

    def cancel(self, execution_id: str, reason: str, request_id: str) -> Coroutine[Any, Any, Fields]:
        request = field(1, execution_id) + field(2, reason) + field(3, request_id)
        return self._change("CancelExecution", request, request_id)

    async def result(self, execution_id: str, timeout: Duration | None) -> Result:
        end = time.monotonic() + (math.inf if timeout is None else seconds_of(timeout))
        while True:
            answer = await self._wait(execution_id, min(end - time.monotonic(), WAIT_SECONDS))
            try:
                if answer.number(2):
                    return _result(execution_id, answer)
            except (ValueError, RecursionError) as error:
                raise ClientError("broken", "INTERNAL", f"the result cannot be read: {error!s:.200}") from None
            if not time.monotonic() < end:
                raise StillRunning(f"{execution_id} has not ended in time, and continues")

    async def _wait(self, execution_id: str, seconds: float) -> Fields:
        def request(seconds: float) -> bytes:
            return field(1, execution_id) + field(2, max(1, math.ceil(seconds * 1000))) + field(3, True)

        lane, end = self._calls.lanes().waiting, time.monotonic() + seconds
        if not (seconds > 0 and await acquire(lane, seconds)):
            # Other executions may keep all places for long, so look without waiting.
            return await self._calls.call("WaitExecution", request(0), self._timeout)
        try:
            left = max(end - time.monotonic(), 0)
            return await self._calls.until_answered("WaitExecution", request(left), end + self._timeout, wait=left)
        finally:
            lane.release()

    def _change(self, method: str, request: bytes, request_id: str) -> Coroutine[Any, Any, Fields]:
        # The server would close the connection before it has read everything, which looks like an unknown outcome.
        if len(request) > MESSAGE_BYTES_MAX:
            sizes = f"the request has {len(request)} bytes, but no server takes more than {MESSAGE_BYTES_MAX}"
            raise ClientError("invalid", "INVALID_ARGUMENT", sizes, request_id)
        return self._calls.call(method, request, self._timeout, request_id)

    def _flow(self, flow: str) -> str:
        """Any other end may be part of a plain name, and a client for `staging` must never act on production."""
        is_complete = flow.endswith((f"@{self._environment}", "@default")) or re.fullmatch("flw_[0-9a-z]{26}", flow)
        return flow if is_complete or self._environment == "default" else f"{flow}@{self._environment}"


class _Client:
    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        token: str | None = None,
        token_file: Path | None = None,
        ca: Path | None = None,
        environment: str | None = None,
        timeout: Duration = 30,
    ) -> None:
        """`urls` are the HTTP addresses of nodes. They default to `TIDEMILL_URL`, or `http://127.0.0.1:7480`.

        The next four options default to `TIDEMILL_TOKEN`, `TIDEMILL_TOKEN_FILE`, `TIDEMILL_CA` and
        `TIDEMILL_ENVIRONMENT`. The client repeats a call for at most `timeout` seconds.
        """
        if not 0 < seconds_of(timeout) < math.inf:
            raise ValueError("`timeout` must be more than 0 seconds, and finite")
        self._api = _Api(Calls(urls, token, token_file, ca), environment_of(environment), seconds_of(timeout))


class _Execution:
    def __init__(self, api: _Api, execution_id: str, *, created: bool = False) -> None:
        self._api = api
        self.id = execution_id
        self.created = created
        """This call has started the execution. False if an earlier request with the same id has."""

    def __repr__(self) -> str:
        return f"<Execution {self.id}>"


class Execution(_Execution):
    """An execution of a flow."""

    def result(self, timeout: Duration | None = None) -> Result:
        """Waits for the end, by default without a limit. Raises `ExecutionFailed`, `StillRunning` or `ClientError`."""
        return _block(self._api.result(self.id, timeout))

    def cancel(self, reason: str = "", *, request_id: str | None = None) -> bool:
        """Cancels the execution. Returns false if it had already ended."""
        return bool(_block(self._api.cancel(self.id, reason, _or_new(request_id))).number(2))


class AsyncExecution(_Execution):
    """The same as `Execution`, for `async` code."""

    async def result(self, timeout: Duration | None = None) -> Result:
        return await _await(self._api.result(self.id, timeout))

    async def cancel(self, reason: str = "", *, request_id: str | None = None) -> bool:
        return bool((await _await(self._api.cancel(self.id, reason, _or_new(request_id)))).number(2))


class Client(_Client):
    """Starts executions. Use one for the whole program: threads and forks can share it, and it needs no closing."""

    def start(
        self, flow: str, data: object = _EMPTY, *, request_id: str | None = None, trace: Mapping[str, str] | None = None
    ) -> Execution:
        """Starts an execution with this data or `Message`. Returns when a majority of the nodes has it on disk.

        The same `request_id` always gives the same execution. Without one, only the retries of this call are safe.
        """
        answer = _block(self._api.start(flow, data, _or_new(request_id), trace))
        return Execution(self._api, answer.text(1), created=bool(answer.number(3)))

    def execution(self, execution_id: str) -> Execution:
        """Returns an execution by its id, without a call."""
        return Execution(self._api, execution_id)

    def signal(
        self,
        flow: str,
        name: str,
        data: object = _EMPTY,
        *,
        key: str = "",
        keep: Duration = 3600,
        request_id: str | None = None,
    ) -> bool:
        """Answers the steps that wait for a signal. Returns false if none waits: it is then kept for `keep` seconds."""
        return bool(_block(self._api.signal(flow, name, data, key, keep, _or_new(request_id))).number(1))


class AsyncClient(_Client):
    """The same as `Client`, for `async` code."""

    async def start(
        self, flow: str, data: object = _EMPTY, *, request_id: str | None = None, trace: Mapping[str, str] | None = None
    ) -> AsyncExecution:
        answer = await _await(self._api.start(flow, data, _or_new(request_id), trace))
        return AsyncExecution(self._api, answer.text(1), created=bool(answer.number(3)))

    def execution(self, execution_id: str) -> AsyncExecution:
        return AsyncExecution(self._api, execution_id)

    async def signal(
        self,
        flow: str,
        name: str,
        data: object = _EMPTY,
        *,
        key: str = "",
        keep: Duration = 3600,
        request_id: str | None = None,
    ) -> bool:
        return bool((await _await(self._api.signal(flow, name, data, key, keep, _or_new(request_id)))).number(1))


def _block(call: Coroutine[Any, Any, T]) -> T:
    future = submit(call)
    try:
        return future.result()
    finally:
        future.cancel()  # after Ctrl-C


def _await(call: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
    return asyncio.wrap_future(submit(call))


def _or_new(request_id: str | None) -> str:
    if request_id is None or request_id == "":
        # It begins with the time, because ascending ids are cheaper for a sorted store.
        return f"req_{time.time_ns() // 1_000_000:012x}{os.urandom(10).hex()}"
    # As a number, protobuf would write another kind of field.
    return str(request_id)


def _key(key: object) -> str:
    """Returns the text that `waitFor.key` makes of the same value in the data of an execution."""
    try:
        value = decode(encode(key))
    except NoJson:
        return str(key)
    if type(value) not in (str, int, float):
        raise ClientError("invalid", "INVALID_ARGUMENT", f"the key must be a text or number, not {type(key).__name__}")
    return value if isinstance(value, str) else encode(value).decode().removesuffix(".0")


def _json(data: object) -> bytes:
    try:
        return encode(data)
    except NoJson as error:
        raise ClientError("invalid", "NOT_JSON", f"the data: {error}") from None


def _result(execution_id: str, answer: Fields) -> Result:
    execution = Fields(answer.content(1))
    if (state := execution.number(4)) != _SUCCEEDED:
        reason, node, code = execution.text(8), execution.text(15), execution.text(16)
        raise ExecutionFailed(execution_id, _OTHER_ENDS.get(state, "failed"), reason, node, code)
    if answer.number(5):
        why = "has succeeded, but its result is too large for an answer: read its steps"
        raise ClientError("rejected", "OUTPUT_TOO_LARGE", f"{execution_id} {why}")
    return Result([_message(message) for message in answer.messages(3)])


def _message(message: Fields) -> Message:
    headers = {entry.text(1): entry.text(2) for entry in message.messages(2)}
    attachments = {entry.text(1): entry.content(2) for entry in message.messages(3)}
    return Message(decode(message.content(1)), headers, attachments, decode(message.content(4)) or {})
