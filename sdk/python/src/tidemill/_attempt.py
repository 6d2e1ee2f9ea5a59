"""One attempt of a task: runs its function and its durable steps, and decides how it ends.

An attempt ends only when its function, its steps and its threads have ended. So the result of a step is saved even if
another step fails, and a function that hangs keeps its place in the worker's `concurrency`.
"""

import asyncio
import contextlib
import contextvars
import functools
import hashlib
import inspect
import logging
import os
import re
import threading
import traceback
import unicodedata
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, NoReturn, Protocol, TypeVar

from . import _threads
from ._checkpoint import Codec
from ._ending import Done, Ending, Later, Output, cause_of, cut, pause_ms, utf8
from ._errors import Fatal, TaskError
from ._hints import Converter, result_converter
from ._json import decode, encode
from ._limits import CHECKPOINT_BYTES_MAX, CHECKPOINT_NAME_BYTES_MAX, LOG_BYTES_MAX
from ._order import Order

T = TypeVar("T")

_PAUSE = re.compile(r" \(retry [0-9]+\)$")
_OWN_FOLDER = os.path.dirname(__file__) + os.sep
# The attempt and the idempotency key of the step that runs.
_step: contextvars.ContextVar[tuple["Attempt", str] | None] = contextvars.ContextVar("tidemill_step", default=None)


class Link(Protocol):
    """The server, as one attempt sees it. The calls raise `TaskError` if the attempt cannot continue."""

    async def checkpoints(self) -> dict[str, bytes]: ...

    async def save(self, name: str, value: bytes) -> None: ...

    def progress(self, text: str) -> None:
        """May be called from any thread."""

    def end(self, ending: Ending, log: bytes) -> None:
        """Is called exactly once."""


@dataclass(frozen=True)
class Policy:
    """How often a step is tried. Times are seconds."""

    attempts: int = 1
    delay: float = 0
    factor: float = 1
    max_delay: float = 0

    def pause_after(self, failures: int) -> float:
        try:
            return min(self.delay * self.factor ** (failures - 1), self.max_delay)
        except OverflowError:
            return self.max_delay if self.delay else 0


@dataclass(frozen=True)
class _Call:
    """A step or sleep that the code must await. `number` counts the earlier calls of the attempt."""

    coroutine: Coroutine[Any, Any, Any]
    number: int
    caller: asyncio.Task[Any] | None


class Attempt:
    def __init__(self, link: Link, idempotency_key: str, is_async: bool) -> None:
        self.link = link
        self.is_lost = False
        self.done = Done()
        self._codec = Codec(self._warn)
        self._key = idempotency_key
        self._loop = asyncio.get_running_loop()
        self._log = bytearray()
        self._log_bytes_left_out = 0
        self.function: asyncio.Task[None] | None = None
        # The ending that the function has chosen, and the one that overrides it: a sleep or a failed save.
        self._returned: Ending | None = None
        self._forced: Ending | None = None
        self._is_cancelled = self._has_ended = False
        self._threads = 0
        self._steps: set[asyncio.Task[Any]] = set()
        self._parked: list[asyncio.Future[None]] = []
        # The pauses that the failed tries of this attempt need, in milliseconds by name.
        self._pauses: dict[str, int] = {}
        self._names: dict[str, int] = {}
        self._order: Order | None = None
        self._recorded: asyncio.Future[dict[str, bytes]] | None = None
        self._is_async = is_async
        # The number of calls that existed when a step last failed or was cancelled, before the function returned.
        self._excused_calls = 0
        # The last step whose error the function has received.
        self._given_up: str | None = None
        self._process, self._thread = os.getpid(), threading.get_ident()
        # The steps that run, by key, with the messages that they have sent.
        self._open: dict[str, list[Output]] = {}
        # For each function, the step that has passed it the task's key.
        self._key_users: dict[str, str] = {}
        # The keys that the code has read, and the number of steps that may have used the task's key.
        self._keys_read: set[str] = set()
        self._keyless_steps = 0
        self._calls: dict[str, _Call] = {}
        # The asyncio tasks that have called or run a step or sleep. Its error may end one of them. The order counts.
        self._carriers: dict[asyncio.Task[Any] | None, None] = {}

    def start(self, function: Callable[[], Coroutine[Any, Any, Done]]) -> None:
        self.function = self._loop.create_task(self._run(function))
        self.function.add_done_callback(self._settle)
        self._order = Order(self.function)

    def lose(self) -> None:
        """Cancels the function and its steps, because their results no longer count."""
        self.is_lost = True
        self._forced = TaskError("LEASE_LOST", "the worker has lost the task")
        for step in self._steps - {self.function}:
            step.cancel()
        self._cancel()

    def send(self, output: Output) -> None:
        if self._is_late("send"):
            return
        self.done.outputs.append(output)
        if (key := self._current_key()) is None:
            self._warn("cannot tell which step calls `send`, so the message is lost if a later attempt skips that step")
        elif (sent := self._open.get(key)) is not None:
            sent.append(output)

    def set_state(self, state: bytes, if_unchanged: bool) -> None:
        if self._is_late("set_state"):
            return
        self.done.state, self.done.if_unchanged = state, if_unchanged
        if self._current_key() != self._key:
            # It is not saved with the step, because a replay would overwrite newer state.
            self._warn("`set_state` inside a step is lost if a later attempt skips the step: call it outside")

    def _is_late(self, call: str) -> bool:
        if self._has_ended and self._forced is None and isinstance(self._returned, Done):
            logging.getLogger("tidemill").warning("`%s` after the function has returned is lost", call, stack_info=True)
        return self._has_ended

    def _warn(self, text: str) -> None:
        if utf8(text) not in self._log:
            self.log(f"Warning: {text}")

    def _current_key(self) -> str | None:
        """Returns the key of the caller's step, or that of the task outside of steps, or `None` if it is uncertain."""
        step = _step.get()
        key = step[1] if step and step[0] is self else self._key
        # A pool may serve many steps. Its threads inherit no key, and its forks keep the first one.
        is_function = key == self._key and threading.get_ident() == self._thread
        is_fork = self._is_async and os.getpid() != self._process
        return None if is_fork or (self._open and key not in self._open and not is_function) else key

    def idempotency_key(self) -> str:
        if (key := self._current_key()) is None:
            advice = "read `idempotency_key` in the function of the step, and pass it on"
            raise _rejected(f"cannot tell which step this thread, task or process works for: {advice}")
        self._keys_read.add(key)
        return key

    def _key_of(self, name: str) -> str:
        return f"{self._key}:{hashlib.sha256(name.encode()).hexdigest()[:16]}"

    def _check_key(self, name: str, has_run: bool) -> None:
        """Warns if a finished step may have shared a key. Skipped steps count, because nobody knows their keys."""
        if self._key in self._keys_read and self._key_of(name) not in self._keys_read:
            self._keyless_steps += 1
            if has_run and self._keyless_steps > 1:
                risk = "if several steps send this key, an API may drop the later calls"
                self._warn(f"`idempotency_key` was read outside of steps: {risk}. Read it inside each step")

    def log(self, text: str) -> None:
        line = utf8(text if text.endswith("\n") else text + "\n")
        room = max(LOG_BYTES_MAX - len(self._log), 0)
        self._log.extend(line[:room])
        if len(line) > room:
            self._log_bytes_left_out += len(line) - room

    async def call(self, function: Callable[[], Any], is_async: bool) -> Any:
        """Calls a function of the user. One that is not `async` may block, so it runs in a thread."""
        try:
            result = function() if is_async else await self._in_thread(function)
            return await result if inspect.isawaitable(result) else result
        except SystemExit as error:
            # In a task of asyncio, it would end the loop with all other tasks.
            raise RuntimeError(f"the function has called exit({error.code!r})") from error

    def step(self, name: str, function: Any, args: Any, kwargs: Any, policy: Policy) -> Coroutine[Any, Any, Any]:
        name = self._final_name(name)
        if policy.attempts > 1:
            _check_name(f"{name} (retry {policy.attempts - 1})")
        if not callable(function):
            raise Fatal("INVALID_STEP", f"the step {name!r} needs a function: write step(name, f, x), not f(x)")
        try:
            convert = result_converter(function)
        except TypeError as error:
            raise Fatal("INVALID_STEP", f"the result of the step {name!r}: {error}") from None
        # In `step(name, pay, ctx.idempotency_key)`, Python evaluates the key outside of the step.
        if any(isinstance(value, str) and value == self._key for value in (*args, *kwargs.values())):
            first = self._key_users.setdefault(getattr(function, "__qualname__", ""), name)
            if first != name:
                advice = "read it inside the step, as in `lambda: pay(ctx.idempotency_key)`"
                raise _rejected(f"{first!r} and {name!r} get the same idempotency key: {advice}")
        return self._track(name, self._step(name, functools.partial(function, *args, **kwargs), convert, policy))

    def sleep(self, name: str, seconds: float) -> Coroutine[Any, Any, None]:
        name = self._final_name(name)
        return self._track(name, self._sleep(name, seconds))

    def _track(self, name: str, coroutine: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        self._calls[name] = _Call(coroutine, len(self._calls), asyncio.current_task())
        self._carriers[asyncio.current_task()] = None
        return coroutine

    async def _run(self, function: Callable[[], Coroutine[Any, Any, Done]]) -> None:
        try:
            self._returned = await function()
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:
            self._returned = cause_of(error)
            if not self._is_cancelled and not isinstance(self._returned, Later):
                self._log_error(error)

    def _log_error(self, error: BaseException) -> None:
        report = traceback.TracebackException.from_exception(error)
        report.stack[:] = [frame for frame in report.stack if not frame.filename.startswith(_OWN_FOLDER)]
        self.log("".join(report.format()))

    def _cancel(self) -> None:
        if self.function and not self._is_cancelled:
            self._is_cancelled = True
            self.function.cancel()

    def _settle(self, _: object = None) -> None:
        """Ends the attempt if nothing of it runs any more."""
        if self._steps or self._has_ended or not self.function:
            return
        if self._pauses and isinstance(self._forced, Later):
            self._spawn(self._share(self._forced))
            return
        if self._forced is not None:
            self._cancel()
        if self.function.done():
            if self._forced is None and isinstance(self._returned, Done):
                self._forced = self._forgotten_call()
            for parked in self._parked:
                parked.cancel()
            if self._forced is None and isinstance(self._returned, Done) and (failed := self._untaken()):
                self._spawn(self._fail_unless_taken(failed))
                return
        if self.function.done() and not self._threads:
            self._has_ended = True
            ending = self._returned if self._forced is None else self._forced
            if isinstance(ending, Later) and ending.checkpoint and self._given_up:
                advice = "catch its error inside the step"
                self._warn(f"the step {self._given_up!r} has failed, and runs again after this sleep: {advice}")
            log = cut(bytes(self._log), LOG_BYTES_MAX, self._log_bytes_left_out)
            self.link.end(asyncio.CancelledError() if ending is None else ending, utf8(log))

    def _spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task that the attempt waits for. The user's code cannot cancel it, but a lost lease does."""
        task = self._loop.create_task(work)
        self._steps.add(task)
        task.add_done_callback(self._steps.discard)
        task.add_done_callback(self._settle)
        return task

    async def _share(self, sleep: Later) -> None:
        """Lets all pauses share a sleep. One checkpoint lists the others, so that their tries count too."""
        pauses, self._pauses = self._pauses, {}
        sleep.ms = max(sleep.ms, *pauses.values())
        if others := [pause for pause in pauses if pause != sleep.checkpoint]:
            try:
                await self.link.save(others[0], encode(others))
            except TaskError as error:
                self._forced = error

    def _forgotten_call(self) -> Fatal | None:
        """Returns an error if the function has left a step or sleep undone."""
        for name, call in self._calls.items():
            state = inspect.getcoroutinestate(call.coroutine)
            if state != inspect.CORO_CLOSED and not self._is_excused(call):
                if state == inspect.CORO_CREATED:
                    call.coroutine.close()
                return _not_awaited(name)
        return None

    def _untaken(self) -> list[asyncio.Task[Any]]:
        """Returns the asyncio tasks of steps and sleeps that have failed, and whose errors no code has received."""
        # asyncio has no public way to ask. It keeps this flag for its "Task exception was never retrieved".
        return [task for task in self._carriers if task and getattr(task, "_log_traceback", False)]

    async def _fail_unless_taken(self, failed: list[asyncio.Task[Any]]) -> None:
        """Runs a turn of the loop after the failures, because `gather` takes an error only in a callback."""
        for task in self._untaken():
            if task in failed and (error := task.exception()) is not None:
                self._forced = self._forced or cause_of(error)
                if not isinstance(error, Later):
                    self.log("The function has returned without receiving this error: add `await`")
                    self._log_error(error)

    def _is_excused(self, call: _Call) -> bool:
        """Returns whether the code may have given up a call on purpose, after an error or a timeout."""
        # `gather` leaves its other branches running after an error, and they may reach further steps.
        is_in_branch = call.caller is not None and not call.caller.done()
        return call.number < self._excused_calls or (self._excused_calls > 0 and is_in_branch)

    def _excuse_calls(self) -> None:
        if self._returned is None:
            self._excused_calls = len(self._calls)

    async def _in_thread(self, function: Callable[[], Any]) -> Any:
        context = contextvars.copy_context()
        answer: asyncio.Future[tuple[Any, BaseException | None]] = self._loop.create_future()

        def ended(result: Any, error: BaseException | None) -> None:
            self._threads -= 1
            if not answer.done():
                answer.set_result((result, error))
            self._settle()

        def job() -> None:
            try:
                outcome: tuple[Any, BaseException | None] = (context.run(function), None)
            except BaseException as error:
                outcome = (None, error)
            with contextlib.suppress(RuntimeError):  # The worker and its loop may have ended.
                self._loop.call_soon_threadsafe(ended, *outcome)

        _threads.start(job)
        self._threads += 1
        result, error = await answer
        if error is not None:
            raise error
        return result

    def _final_name(self, given: str) -> str:
        """Checks that a durable call is possible here, and returns its name in this attempt."""
        if (step := _step.get()) and step[0] is self:
            # A recorded step does not run, so the calls in it would shift the numbers of later ones.
            raise Fatal("CHECKPOINT_NESTED", f"{given!r} is inside a step, where steps and sleeps are not possible")
        try:
            is_here = asyncio.get_running_loop() is self._loop
        except RuntimeError:
            is_here = False
        if not is_here:
            raise Fatal("INVALID_STEP", f"{given!r} is durable, so it needs `await` in a function with `async def`")
        name = _check_name(given)
        self._is_late(name)
        if _PAUSE.search(name):
            raise Fatal("CHECKPOINT_REJECTED", f"{name!r} ends like the names of the pauses of `retry`: choose another")
        if self._order and not self._order.is_certain(name) and not self._is_over():
            # The function must not catch this. The call is parked, and the steps that run are saved.
            risk = "so a replay could swap their results: give them distinct names, for example with an id"
            self._forced = _rejected(f"parallel branches use the name {name!r}, {risk}")
        while name in self._names:
            self._names[given] += 1
            name = f"{given}#{self._names[given]}"
        self._names[name] = 1
        return _check_name(name)

    async def _checkpoints(self) -> dict[str, bytes]:
        self._carriers[asyncio.current_task()] = None
        if self._recorded is None and not self._is_over():
            self._recorded = self._loop.create_task(self._list())
        recorded = await asyncio.shield(self._recorded) if self._recorded else {}
        if self._is_over():
            await self._park()
        return recorded

    async def _list(self) -> dict[str, bytes]:
        try:
            recorded = await self.link.checkpoints()
        except TaskError as error:
            self._forced = error
            return {}
        lists = (decode(value) for name, value in recorded.items() if value.startswith(b"[") and _PAUSE.search(name))
        return recorded | {pause: b"null" for pauses in lists for pause in pauses}

    def _is_over(self) -> bool:
        return self._forced is not None or self._returned is not None

    async def _park(self) -> NoReturn:
        """Holds a durable call of an attempt that is over, until the function is cancelled."""
        self._settle()
        parked = self._loop.create_future()
        self._parked.append(parked)
        if self._is_cancelled or self._has_ended:
            # The function cleans up, perhaps with a step in `finally`. Nothing else would cancel this call.
            self._loop.call_soon(parked.cancel)
        await parked
        raise asyncio.CancelledError

    async def _sleep(self, name: str, seconds: float) -> None:
        if name not in await self._checkpoints():
            await self._pause(name, seconds)

    async def _pause(self, name: str, seconds: float) -> NoReturn:
        if not self._is_over():
            self._forced = Later(pause_ms(seconds), name)
        await self._park()

    async def _step(self, name: str, function: Callable[[], Any], convert: Converter, policy: Policy) -> Any:
        recorded = await self._checkpoints()
        value = recorded.get(name)
        if value is not None:
            try:
                self.done.outputs += self._codec.messages(name, value)
            except Fatal as error:
                self._forced, value = error, None
        else:
            pauses = (f"{name} (retry {number})" for number in range(1, policy.attempts))
            number, pause = next(((n, p) for n, p in enumerate(pauses, 1) if p not in recorded), (0, None))
            try:
                value = await self._try(name, function, convert)
            except Exception as error:
                if pause is None or isinstance(cause_of(error), Fatal):
                    self._given_up = name
                    self._excuse_calls()
                    if isinstance(self._returned, Done) and not self._is_excused(self._calls[name]):
                        self._forced = self._forced or _not_awaited(name)
                    raise
                self.log(f"Try {number} of {policy.attempts} of the step {name!r} has failed:")
                self._log_error(error)
                self._pauses[pause] = pause_ms(policy.pause_after(number))
                # Lets the other steps of a `gather` begin, even if this one has failed without waiting.
                await asyncio.sleep(0)
                await self._pause(pause, policy.pause_after(number))
            except BaseException:
                self._excuse_calls()
                raise
        if value is None:
            await self._park()
        self._check_key(name, has_run=name not in recorded)
        return self._codec.result(name, value, convert)

    async def _try(self, name: str, function: Callable[[], Any], convert: Converter) -> bytes | None:
        """Runs a step and saves its result. Returns `None` if the attempt is over because it cannot be saved."""
        runner = asyncio.current_task()
        assert runner is not None
        self._steps.add(runner)
        try:
            if inspect.iscoroutinefunction(function):
                return await self._call_and_save(name, function, convert)
            return await self._call_in_thread_and_save(name, function, convert)
        finally:
            self._steps.discard(runner)
            if self._is_over():
                self._loop.call_soon(self._settle)

    async def _call_in_thread_and_save(
        self, name: str, function: Callable[[], Any], convert: Converter
    ) -> bytes | None:
        """Saves the result even if the caller is cancelled, because the thread continues and has its effect."""
        cancelled: asyncio.Future[None] = self._loop.create_future()

        async def call() -> Any:
            result = await self._in_thread(function)
            if not inspect.isawaitable(result):
                return result
            # A `lambda` has returned a coroutine. It must stop with its caller, like any `async` step.
            cancelled.add_done_callback(lambda _: work.cancel())
            return await result

        work = self._spawn(self._call_and_save(name, call, convert))
        try:
            # Like `shield`, `wait` leaves the task running.
            await asyncio.wait([work])
        except asyncio.CancelledError:
            cancelled.set_result(None)
            # Retrieves a late error. Otherwise asyncio would print it, perhaps with a secret.
            work.add_done_callback(lambda _: work.cancelled() or work.exception())
            raise
        return work.result()

    async def _call_and_save(self, name: str, function: Callable[[], Any], convert: Converter) -> bytes | None:
        key = self._key_of(name)
        token = _step.set((self, key))
        self._open[key] = []
        try:
            result = await self.call(function, is_async=True)
            try:
                value = self._codec.write(name, result, convert, self._open[key])
                if len(value) > CHECKPOINT_BYTES_MAX:
                    sizes = f"{len(value)} bytes, but all steps of a task may have {CHECKPOINT_BYTES_MAX} together"
                    raise Fatal("CHECKPOINT_REJECTED", f"the result of the step {name!r} has {sizes}")
                await self.link.save(name, value)
            except TaskError as error:
                # The function would take this for an error of the step, but the step has had its effect.
                self._forced = error
                return None
            return value
        finally:
            del self._open[key]
            _step.reset(token)


def _rejected(message: str) -> Fatal:
    return Fatal("CHECKPOINT_REJECTED", message)


def _not_awaited(name: str) -> Fatal:
    return _rejected(f"the function has returned before {name!r} was done: add `await`")


def _check_name(name: str) -> str:
    """Rejects a name before its step has an effect. The server would reject it only afterwards."""
    is_text = isinstance(name, str) and all(unicodedata.category(letter) not in ("Cc", "Cs") for letter in name)
    if not is_text or not 0 < len(name.encode()) <= CHECKPOINT_NAME_BYTES_MAX:
        rule = f"a text of 1 to {CHECKPOINT_NAME_BYTES_MAX} bytes without control characters"
        raise Fatal("CHECKPOINT_REJECTED", f"the name of a step or sleep must be {rule}, but is {cut(repr(name), 300)}")
    return name
