"""The checkpoint of a durable step.

It is the result as plain JSON whenever that is enough. Otherwise it is `{"$tidemill": notes, "result": …}`. The note
`sent` has the step's messages, or `null` if they were too large. With `exact`, objects name their classes.
"""

import base64
import dataclasses
import json
from collections.abc import Callable, Iterator
from typing import Any

from ._ending import Output, result_json
from ._errors import Fatal
from ._hints import Converter, Instance, Mismatch, class_name
from ._json import below, decode, encode
from ._limits import SAVED_MESSAGES_BYTES_MAX

_MARK = "$tidemill"
_PREFIX = b'{"$tidemill":'
_SECRET = "a secret cannot be saved: read it outside of the step"
_OTHER_CLASS = "it would come back as another class: give each class a `Literal` field of its own"
_CHANGED = "it comes back changed from JSON"


class Codec:
    """Writes and reads the checkpoints of one attempt."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._room = SAVED_MESSAGES_BYTES_MAX

    def write(self, name: str, result: object, convert: Converter, sent: list[Output]) -> bytes:
        value, is_exact = self._best_json(f"the result of the step {name!r}", result, convert)
        notes: dict[str, object] = {"exact": True} if is_exact else {}
        if sent:
            messages = [_saved(output) for output in sent]
            notes["sent"] = messages if self._reserve(messages) else None
        if notes or value.startswith(_PREFIX):
            return b'%b%b,"result":%b}' % (_PREFIX, encode(notes), value)
        return value

    def messages(self, name: str, value: bytes) -> list[Output]:
        messages = decode(value)[_MARK].get("sent", []) if value.startswith(_PREFIX) else []
        if messages is None:
            advice = "call `send` outside of steps"
            raise Fatal("CHECKPOINT_REJECTED", f"the messages of the step {name!r} were too large to save: {advice}")
        self._reserve(messages)
        return [_restored(**message) for message in messages]

    def result(self, name: str, value: bytes, convert: Converter) -> Any:
        result = decode(value)
        if value.startswith(_PREFIX):
            result = (_decode_exact(value) if result[_MARK].get("exact") else result)["result"]
        try:
            return convert(result)
        except Mismatch as error:
            raise Fatal("INVALID_RESULT", f"the result of the step {name!r} does not fit its type: {error}") from None

    def _reserve(self, messages: object) -> bool:
        self._room -= len(encode(messages))
        return self._room >= 0

    def _best_json(self, subject: str, result: object, convert: Converter) -> tuple[bytes, bool]:
        """Returns the JSON that loses the least, and whether it is the exact form. Reports the remaining losses."""
        plain = result_json(result, subject)
        losses = _losses(result, lambda: convert(decode(plain)))
        if losses == []:
            return plain, False
        remaining = _losses(result, lambda: convert(_decode_exact(encode(_exact(result)))))
        is_exact = remaining is not None and remaining != losses
        losses = (remaining if is_exact else losses) or []
        for path, problem in losses:
            # If the exact form does not fit, the annotation asks for another class on purpose.
            if problem == _SECRET or (problem == _OTHER_CLASS and remaining is not None):
                raise Fatal("INVALID_RESULT", f"{subject}: {path}: {problem}")
        if losses:
            # No error, because a model may round or exclude a field on purpose.
            self._warn(f"{subject}: {losses[0][0]}: {_CHANGED}")
        return encode(_exact(result)) if is_exact else plain, is_exact


def _losses(result: object, read: Callable[[], object]) -> list[tuple[str, str]] | None:
    """Returns `None` if reading fails. The step has had its effect, so even such a result must be saved."""
    try:
        return list(_differences(result, read(), "$"))
    except Exception:
        return None


def _differences(made: Any, back: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yields paths and problems. A conversion that the annotation asks for, such as of a text to a date, is none."""
    kind, other = type(made), type(back)
    if other is Instance:
        made = decode(encode(made))
    if _is_record(made) and _is_record(back):
        if (kind.__module__, class_name(kind)) != (other.__module__, class_name(other)):
            yield path, _CHANGED if isinstance(made, other) else _OTHER_CLASS
        for name, value in _fields(back).items():
            yield from _differences(getattr(made, name, value), value, below(path, name))
    elif isinstance(made, dict) and isinstance(back, dict):
        if len(made) != len(back) or (other is Instance and made.keys() != back.keys()):
            yield path, _CHANGED
        for key in made:
            if key in back:
                yield from _differences(made[key], back[key], below(path, key))
    elif isinstance(made, list | tuple) and isinstance(back, list | tuple) and len(made) == len(back):
        for index, item in enumerate(made):
            yield from _differences(item, back[index], below(path, index))
    elif (kind is other or made is None or back is None) and (made == back) is False:
        yield path, _SECRET if hasattr(other, "get_secret_value") else _CHANGED


def _is_record(value: object) -> bool:
    return any(hasattr(type(value), name) for name in ("__dataclass_fields__", "model_dump", "parse_raw"))


def _fields(record: Any) -> dict[str, Any]:
    if dataclasses.is_dataclass(record):
        return {field.name: getattr(record, field.name, None) for field in dataclasses.fields(record)}
    return dict(vars(record))


def _exact(value: Any) -> object:
    """Adds the class to each dataclass and model, and names their fields without aliases."""
    kind = type(value)
    if isinstance(value, list | tuple):
        return [_exact(item) for item in value]
    if isinstance(value, dict):
        return {key: _exact(item) for key, item in value.items()}
    if not _is_record(value):
        return value
    if hasattr(kind, "model_dump"):
        fields = value.model_dump(mode="json", by_alias=False, round_trip=True)
    else:
        fields = _exact(_fields(value))
    return {**fields, _MARK: class_name(kind)} if isinstance(fields, dict) else value


def _decode_exact(value: bytes) -> Any:
    def instance(fields: dict[str, Any]) -> object:
        if not isinstance(fields.get(_MARK), str):
            return fields
        named = Instance(fields)
        named.name = named.pop(_MARK)
        return named

    return json.loads(value, object_hook=instance)


def _saved(output: Output) -> dict[str, object]:
    attachments = {name: base64.b64encode(content).decode() for name, content in output.attachments.items()}
    texts = {"data": output.data.decode(), "metadata": output.metadata.decode()}
    return {**texts, "to": output.to, "headers": output.headers, "attachments": attachments}


def _restored(data: str, metadata: str, attachments: dict[str, str], **others: Any) -> Output:
    contents = {name: base64.b64decode(text) for name, text in attachments.items()}
    return Output(data.encode(), metadata=metadata.encode(), attachments=contents, **others)
