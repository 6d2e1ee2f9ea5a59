"""Talks to `tidemill worker host`, which talks to the server.

The host's `frame.rs` describes the frames, and its `relay.rs` their heads.
"""

import asyncio
import contextlib
import itertools
import json
import logging
import struct
from collections.abc import Iterable
from typing import Any, cast

from ._attempt import Attempt
from ._ending import Done, Ending, Later, describe, utf8
from ._errors import Fatal, Retryable, TaskError
from ._function import Function
from ._limits import CLEANUP_SECONDS, RESULT_BYTES_MAX

PROTOCOL = 1

_length = struct.Struct(">I")
_encode_head = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
_decode_head = json.JSONDecoder().raw_decode
_logger = logging.getLogger("tidemill")

_Frame = tuple[dict[str, Any], list[bytes]]

# The head of the usual result: one message with data only, to all targets. Encoding it anew costs a tenth of a task.
_USUAL_HEAD = b'{"done":{"task":%d,"messages":[{"to":null,"headers":{},"attachments":[]}],"if_unchanged":false}}'


def _frame(head: object, parts: Iterable[bytes] = ()) -> bytes:
    return _joined(_encode_head(head).encode(), *parts)


def _joined(*parts: bytes) -> bytes:
    pieces = [b""]
    for part in parts:
        pieces += (_length.pack(len(part)), part)
    pieces[0] = _length.pack(sum(map(len, pieces)))
    return b"".join(pieces)


class Host(asyncio.BufferedProtocol):
    """The connection to one host. The worker's `concurrency` bounds everything that waits here."""

    def __init__(self, functions: dict[tuple[str, str], Function], hello: dict[str, object]) -> None:
        self.loop = asyncio.get_running_loop()
        self.closed = asyncio.Event()
        self.attempts: dict[int, Attempt] = {}
        self._functions, self._hello = functions, hello
        self._transport: asyncio.WriteTransport | None = None
        # With a plain `Protocol`, asyncio would map and unmap this much memory for each read.
        self._buffer = memoryview(bytearray(256 * 1024))
        self._received = bytearray()
        self._outgoing: list[bytes] = []
        self._calls: dict[int, asyncio.Future[_Frame]] = {}
        self._call_numbers = itertools.count()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.WriteTransport, transport)
        self.send(_frame(self._hello))

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self.closed.set()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        received, at = self._received, 0
        received += self._buffer[:nbytes]
        while at + 4 <= len(received) and (end := at + 4 + _length.unpack_from(received, at)[0]) <= len(received):
            frame, parts, offset, size = bytes(received[at + 4 : end]), [], 0, end - at - 4
            while offset < size:
                start, offset = offset + 4, offset + 4 + _length.unpack_from(frame, offset)[0]
                parts.append(frame[start:offset])
            self._handle(_decode_head(parts[0].decode())[0], parts[1:])
            at = end
        del received[:at]

    def stop(self) -> None:
        self.send(_frame({"stop": {}}))

    async def abandon(self) -> None:
        """Cancels the functions that outlive the host, and gives them a moment to clean up."""
        for attempt in self.attempts.values():
            attempt.lose()
        for call in self._calls.values():
            call.cancel()
        if functions := [attempt.function for attempt in self.attempts.values() if attempt.function]:
            _logger.warning("the worker ends with %d unfinished tasks, which will run again", len(functions))
            await asyncio.wait(functions, timeout=CLEANUP_SECONDS)

    def send(self, frame: bytes) -> None:
        """Queues a frame. All frames of one turn of the loop share a write."""
        self._outgoing.append(frame)
        if not self.attempts:
            self._flush()  # No other frame can follow, so another turn would be wasted.
        elif len(self._outgoing) == 1:
            self.loop.call_soon(self._flush)

    async def call(self, kind: str, head: dict[str, object], *parts: bytes) -> _Frame:
        number = next(self._call_numbers)
        answer = self._calls[number] = self.loop.create_future()
        self.send(_frame({kind: {**head, "call": number}}, parts))
        found, values = await answer
        if "error" in found:
            code, message, is_fatal = found["error"]
            raise (Fatal if is_fatal else Retryable)(code, message)
        return found, values

    def _flush(self) -> None:
        if self._outgoing and self._transport and not self._transport.is_closing():
            self._transport.write(b"".join(self._outgoing))
        self._outgoing.clear()

    def _handle(self, head: dict[str, Any], parts: list[bytes]) -> None:
        if "task" in head:
            component = head["component"]
            function = self._functions.get((component, head["function"])) or self._functions[component, ""]
            self.attempts[head["task"]] = function.start(_Link(self, head), head, parts)
        elif "call" in head:
            if not (call := self._calls.pop(head["call"])).done():
                call.set_result((head, parts))
        elif attempt := self.attempts.get(head["lost"]):
            attempt.lose()


class _Link:
    def __init__(self, host: Host, head: dict[str, Any]) -> None:
        self._host, self._head, self._task = host, head, head["task"]
        self._progress, self._is_progress_due = "", False

    async def checkpoints(self) -> dict[str, bytes]:
        if not self._head["has_checkpoints"]:
            return {}
        head, values = await self._call("list", {})
        return dict(zip(head["names"], values, strict=True))

    async def save(self, name: str, value: bytes) -> None:
        await self._call("save", {"name": name}, value)

    async def _call(self, kind: str, head: dict[str, object], *parts: bytes) -> _Frame:
        attempt = self._host.attempts.get(self._task)
        if attempt is None or attempt.is_lost:
            raise TaskError("LEASE_LOST", "the worker has lost the task")
        return await self._host.call(kind, {**head, "task": self._task}, *parts)

    def progress(self, text: str) -> None:
        self._progress = text
        if not self._is_progress_due:
            self._is_progress_due = True
            with contextlib.suppress(RuntimeError):  # The worker and its loop may have ended.
                self._host.loop.call_soon_threadsafe(self._send_progress)

    def _send_progress(self) -> None:
        self._is_progress_due = False
        if self._task in self._host.attempts:
            self._host.send(_frame({"progress": {"task": self._task}}, [utf8(self._progress)]))

    def end(self, ending: Ending, log: bytes) -> None:
        attempt = self._host.attempts.pop(self._task)
        try:
            frame = self._last_frame(ending, log)
            if len(frame) > RESULT_BYTES_MAX:
                sizes = f"the result has {len(frame)} bytes, but may have at most {RESULT_BYTES_MAX}"
                raise Fatal("RESULT_TOO_LARGE", f"{sizes}: store the data elsewhere, and return its address")
        except Exception as error:  # Without a last frame, the host would renew the lease for ever.
            ending = error if isinstance(error, Fatal) else Fatal("INVALID_RESULT", f"it cannot be sent: {error!r}")
            frame = self._last_frame(ending, log)
        self._host.send(frame)
        if not isinstance(ending, (Done, Later)) and not attempt.is_lost:
            names = [self._head[key] for key in ("id", "component", "function")]
            traceback = None if isinstance(ending, TaskError) else ending
            reason = "" if traceback else f": {ending!s:.500}"
            if self._head["credentials"]:
                # The text may contain a secret. Only the host can hide all of its forms.
                traceback, reason = None, f" with {type(ending).__name__}: see `tidemill execution get`"
            _logger.warning("the task %s of %s/%s has failed%s", *names, reason, exc_info=traceback)

    def _last_frame(self, ending: Ending, log: bytes) -> bytes:
        if isinstance(ending, Later):
            return _frame({"later": {"task": self._task, "ms": ending.ms, "checkpoint": ending.checkpoint}}, [log])
        if not isinstance(ending, Done):
            return _frame(
                {"failed": {"task": self._task, "fatal": isinstance(ending, Fatal)}}, [log, *describe(ending)]
            )
        if len(ending.outputs) == 1 and not ending.if_unchanged:
            only = ending.outputs[0]
            if only.to is None and not only.headers and not only.attachments:
                return _joined(_USUAL_HEAD % self._task, log, ending.state, only.data, only.metadata)
        messages, parts = [], [log, ending.state]
        for output in ending.outputs:
            messages.append({"to": output.to, "headers": output.headers, "attachments": [*output.attachments]})
            parts += (output.data, output.metadata, *output.attachments.values())
        return _frame({"done": {"task": self._task, "messages": messages, "if_unchanged": ending.if_unchanged}}, parts)
