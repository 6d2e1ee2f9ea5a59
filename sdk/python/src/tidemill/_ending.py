"""How an attempt ends. The host stops at a frame that it cannot read, so these types hold only checked values."""

import math
import traceback
from dataclasses import dataclass, field
from datetime import timedelta

from ._errors import Fatal, TaskError
from ._json import NoJson, encode
from ._limits import PAUSE_SECONDS_MAX, TEXT_BYTES_MAX

Duration = float | timedelta


@dataclass(slots=True)
class Output:
    """A message for the next steps. `data` and `metadata` are JSON."""

    data: bytes
    to: list[str] | None = None
    metadata: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    attachments: dict[str, bytes] = field(default_factory=dict)


@dataclass(slots=True)
class Done:
    """Success. An empty `state` leaves the node state unchanged."""

    outputs: list[Output] = field(default_factory=list)
    state: bytes = b""
    if_unchanged: bool = False


class Later(BaseException):
    """The task runs again after a pause. With a checkpoint, the pause is a durable sleep.

    It is no `Exception`, so that `except Exception` does not catch it on its way out of the function.
    """

    def __init__(self, ms: int, checkpoint: str | None = None) -> None:
        self.ms, self.checkpoint = ms, checkpoint


Ending = Done | Later | BaseException


def seconds_of(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def pause_ms(seconds: float) -> int:
    """Returns the length of a pause. A time in the past is no pause."""
    if not seconds <= PAUSE_SECONDS_MAX:
        raise Fatal("INVALID_PAUSE", f"a pause can have at most 30 days, but this one has {seconds} seconds")
    return math.ceil(round(max(seconds, 0) * 1000, 3))


def result_json(value: object, subject: str) -> bytes:
    """Returns a value as JSON, or fails the task for good: another attempt would repeat its effects in vain."""
    try:
        return encode(value)
    except NoJson as error:
        raise Fatal("NOT_JSON", f"{subject}: {error}") from None


def utf8(text: str) -> bytes:
    return text.encode(errors="backslashreplace")


def cut(text: str | bytes, bytes_max: int, left_out: int = 0) -> str:
    """Shortens a text to at most `bytes_max` bytes. `left_out` counts the bytes that its end has already lost.

    A shortened text ends with a marker line. The host hides the beginning of a secret only directly before this line:
    see `is_cut_marker` in `crates/sdk/src/mask.rs`.
    """
    encoded = utf8(text) if isinstance(text, str) else text
    size = len(encoded) + left_out
    if size <= bytes_max:
        return encoded.decode(errors="replace")
    marker = "\n… {:,} bytes left out …\n"
    # Half a letter would stand between the secret and the marker, so it is dropped.
    kept = encoded[: bytes_max - len(utf8(marker.format(size)))].decode(errors="ignore")
    return kept + marker.format(size - len(utf8(kept)))


def cause_of(error: BaseException) -> BaseException:
    """Returns the error that decides, because `asyncio.TaskGroup` raises groups of errors."""
    inner = getattr(error, "exceptions", None)
    if not type(error).__name__.endswith("ExceptionGroup") or not inner:
        return error
    causes = [cause_of(one) for one in inner]
    return next((cause for cause in causes if isinstance(cause, Fatal)), causes[0])


def describe(error: BaseException) -> tuple[bytes, bytes, bytes]:
    """Returns the code, the message and the details of an error."""
    code, details = "HANDLER_ERROR", b""
    if isinstance(error, TaskError):
        code, message = str(error.code), str(error.message)
        try:
            details = b"" if error.details is None else encode(error.details)
        except NoJson as reason:
            message += f" (the details are left out: {reason})"
    else:
        # Unlike `str`, this survives an exception whose `__str__` fails.
        message = "".join(traceback.format_exception_only(error)).strip()
    return utf8(cut(code, TEXT_BYTES_MAX)), utf8(cut(message, TEXT_BYTES_MAX)), details
