"""The task, as the user's function sees it."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cached_property
from typing import Any, NoReturn, ParamSpec, TypeVar, overload

from ._attempt import Attempt, Policy
from ._ending import Done, Duration, Later, Output, cut, pause_ms, result_json, seconds_of
from ._errors import Fatal
from ._hints import Converter, Mismatch, converter
from ._json import decode
from ._limits import CHECKPOINTS_MAX, TEXT_BYTES_MAX

P = ParamSpec("P")
T = TypeVar("T")


@dataclass(frozen=True)
class Message:
    """A message between steps."""

    data: Any
    headers: dict[str, str] = field(default_factory=dict)
    attachments: dict[str, bytes] = field(default_factory=dict)
    metadata: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Credentials:
    """The part of a connection that a call needs. Do not store it: each attempt gets the current values."""

    connection: str = ""
    base_url: str = ""
    headers: dict[str, str] = field(default_factory=dict, repr=False)
    query: dict[str, str] = field(default_factory=dict, repr=False)
    username: str = ""
    password: str = field(default="", repr=False)


class Steps:
    """Runs durable steps. `Task` tries each one once, and `Task.retry` several times."""

    def __init__(self, attempt: Attempt, policy: Policy) -> None:
        self._attempt, self._policy = attempt, policy

    @overload
    def step(
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def step(
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...

    def step(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        """Calls the function and saves its result. A later attempt gets this result without another call.

        The result is saved as JSON, and converted back by the function's return annotation. Without one, as with a
        `lambda`, you get plain JSON values. An exception is not saved. A name that you use again gets `#2`, `#3`.
        """
        return self._attempt.step(name, function, args, kwargs, self._policy)


_ONCE = Policy()


class Task(Steps):
    """One attempt of one step of a flow."""

    def __init__(self, attempt: Attempt, head: dict[str, Any], parts: list[bytes]) -> None:
        """Only workers create tasks. `Given` in the host's `relay.rs` describes the arguments."""
        super().__init__(attempt, _ONCE)
        self._head, self._parts = head, parts
        self.id: str = head["id"]
        self.component: str = head["component"]
        self.function: str = head["function"]
        self.node: str = head["node"]
        """The id of the flow node."""
        self.environment: str = head["environment"]
        self.attempt: int = head["attempt"]
        """The number of this attempt, from 1."""
        self.rebounds: int = head["rebounds"]
        """How often the step has called `run_later`."""
        self.may_have_run: bool = head["may_have_run"]
        """An earlier attempt has ended without a result, and may have done its work."""
        self.callback_url: str | None = head["callback_url"]
        """With `waitFor` in the flow node: the address at which the step takes its answer. Do not log it."""
        self.targets: list[str] = head["targets"]
        """The flow nodes to which this step can send messages."""
        self.input_nodes: list[str] = head["input_nodes"]
        """With `join: all`: the flow node that has sent each of the `messages`."""

    def __repr__(self) -> str:
        return f"<Task {self.id} of {self.component}/{self.function}>"

    @property
    def idempotency_key(self) -> str:
        """A key for other systems that is the same in every attempt. Inside a durable step, it is the step's key."""
        return self._attempt.idempotency_key()

    @property
    def lease_lost(self) -> bool:
        """The result no longer counts. `async` functions are cancelled then, but others must look here."""
        return self._attempt.is_lost

    @cached_property
    def data(self) -> Any:
        """The data of the first message."""
        return decode(self._data())

    @cached_property
    def messages(self) -> list[Message]:
        """One message, or with `join: all` every message that has arrived."""
        parts = iter(self._parts[3:])
        messages = []
        for headers, names in self._head["messages"]:
            data, metadata = decode(next(parts)), decode(next(parts)) or {}
            messages.append(Message(data, dict(headers), {name: next(parts) for name in names}, metadata))
        return messages

    @cached_property
    def fields(self) -> dict[str, Any]:
        """The `fields` of the flow node."""
        return decode(self._parts[0]) or {}

    def fields_as(self, kind: type[T]) -> T:
        """Returns the `fields` as this type, or fails the task with `INVALID_FIELDS`."""
        fields: T = _checked(converter(kind), self.fields, "INVALID_FIELDS", "the node's fields")
        return fields

    @cached_property
    def node_settings(self) -> dict[str, Any]:
        """The `nodeSettings` of the flow node."""
        return decode(self._parts[1]) or {}

    @cached_property
    def state(self) -> Any:
        """The state of the flow node when this attempt began. It survives executions, and is `None` at first."""
        return decode(self._parts[2])

    @cached_property
    def credentials(self) -> Credentials | None:
        """The connection that the flow node names."""
        given = self._head["credentials"]
        return Credentials(**given) if given else None

    @cached_property
    def trace(self) -> dict[str, str]:
        """The headers `traceparent` and `tracestate` of the execution's caller, if there are any."""
        pairs = zip(("traceparent", "tracestate"), self._head["trace"] or (), strict=False)
        return {name: value for name, value in pairs if value}

    def log(self, *values: object) -> None:
        """Adds a line to the log of this attempt, which keeps its first 256 KiB. Hides the connection's secrets."""
        self._attempt.log(" ".join(map(str, values)))

    def progress(self, text: str) -> None:
        """Shows a text with the step while it runs."""
        self._attempt.link.progress(cut(str(text), TEXT_BYTES_MAX))

    def send(self, data: object, *, targets: str | Iterable[str] | None = None) -> None:
        """Adds a message to the result: data, or a `Message`. It is sent only if the task succeeds.

        `targets` chooses among the next steps. With an empty list, the message is kept as output, but sent nowhere.
        """
        if isinstance(data, Message):
            output = Output(result_json(data.data, "the message"))
            output.metadata = result_json(data.metadata, "the metadata") if data.metadata else b""
            output.headers = {_text(name): _text(value) for name, value in data.headers.items()}
            output.attachments = _attachments(data.attachments)
        else:
            output = Output(result_json(data, "the result"))
        if targets is not None:
            output.to = [_text(target) for target in ([targets] if isinstance(targets, str) else targets)]
        self._attempt.send(output)

    def set_state(self, state: object, *, if_unchanged: bool = False) -> None:
        """Sets the state of the flow node (at most 256 KiB). It is stored only if the task succeeds.

        With `if_unchanged`, the step runs again if another one has changed the state since this attempt began.
        """
        self._attempt.set_state(result_json(state, "the state"), bool(if_unchanged))

    def run_later(self, after: Duration) -> NoReturn:
        """Ends this attempt. The step runs again after this number of seconds, at most 20 times in a row."""
        raise Later(pause_ms(seconds_of(after)))

    def sleep(
        self,
        name: str,
        duration: Duration = 0,
        *,
        seconds: float = 0,
        minutes: float = 0,
        hours: float = 0,
        days: float = 0,
    ) -> Coroutine[Any, Any, None]:
        """Pauses for at most 30 days, without holding a worker.

        The function is cancelled as soon as its running steps are saved. After the pause it runs again from its top,
        and this call returns at once.
        """
        return self._attempt.sleep(name, seconds_of(duration) + seconds + 60 * (minutes + 60 * (hours + 24 * days)))

    def retry(
        self, attempts: int = 8, delay: Duration = 1, factor: float = 2, max_delay: Duration = timedelta(hours=1)
    ) -> Steps:
        """Returns an object whose `step` tries again after any exception but `Fatal`, with a durable sleep between."""
        policy = Policy(attempts, seconds_of(delay), float(factor), seconds_of(max_delay))
        if not (1 <= attempts <= CHECKPOINTS_MAX and policy.delay >= 0 and factor >= 1 and policy.max_delay >= 0):
            rule = f"`attempts` must be 1 to {CHECKPOINTS_MAX}, `factor` at least 1, and the delays at least 0"
            raise Fatal("INVALID_RETRY", rule)
        return Steps(self._attempt, policy)

    def _data(self) -> bytes:
        return self._parts[3] if len(self._parts) > 3 else b""


Context = Task


def data_as(task: Task, convert: Converter) -> Any:
    return _checked(convert, decode(task._data()), "INVALID_DATA", "the message's data")


def finish(task: Task, result: object) -> Done:
    if result is not None:
        task.send(result)
    return task._attempt.done


def _checked(convert: Converter, value: object, code: str, subject: str) -> Any:
    try:
        return convert(value)
    except Mismatch as error:
        raise Fatal(code, f"{subject}: {error}") from None


def _text(text: object) -> str:
    if isinstance(text, str) and not any("\ud800" <= letter <= "\udfff" for letter in text):
        return text
    raise Fatal("INVALID_RESULT", "targets, headers and the names of attachments must be texts in UTF-8")


def _attachments(given: Mapping[str, object]) -> dict[str, bytes]:
    attachments = {}
    for name, content in given.items():
        if not isinstance(content, bytes | bytearray | memoryview):
            raise Fatal("INVALID_RESULT", f"the attachment {name!r} must be bytes")
        attachments[_text(name)] = bytes(content)
    return attachments
