"""Converts Python values to JSON. `_hints.py` has the other direction."""

import dataclasses
import datetime
import decimal
import enum
import json
import math
import re
import uuid
from collections import deque
from collections.abc import Mapping
from typing import Any

from ._limits import PATH_CHARS_MAX, PATH_KEY_CHARS_MAX

_CONVERTED_KEY = re.compile(r'"(?:[-0-9][-+.e0-9]*|true|false|null)":')


class NoJson(ValueError):
    """A value has no form in JSON. The message begins with its path."""


def encode(value: object) -> bytes:
    """Returns a value as JSON in UTF-8."""
    try:
        try:
            text = _encoder.encode(value)
            # The encoder writes both keys of `{1: "a", "1": "b"}`. Only a key that looks converted can be there twice.
            if _CONVERTED_KEY.search(text):
                json.loads(text, object_pairs_hook=_check_unique_keys)
            return text.encode()
        except (TypeError, ValueError):
            # The fast encoder neither converts keys nor knows paths.
            return _encoder.encode(_plain(value, "$")).encode()
    except RecursionError:
        raise NoJson("$: the value contains itself, or is nested too deeply") from None


def decode(text: bytes) -> Any:
    """Parses JSON. No bytes mean `null`, because protobuf cannot tell empty from absent."""
    return _decoder.decode(text.decode()) if text else None


def member(key: object) -> str:
    """Returns the part of a path that selects a key or an index."""
    if isinstance(key, str):
        if len(key) > PATH_KEY_CHARS_MAX:
            # The host could not hide a secret of which only the beginning is left.
            return "[…]"
        return f".{key}" if key.isidentifier() else f"[{json.dumps(key)}]"
    return f"[{key}]"


def below(path: str, key: object) -> str:
    """Returns the path of a member. Each item of a value copies the path, so a long one would take quadratic time."""
    longer = path + member(key)
    return longer if len(longer) <= PATH_CHARS_MAX else path.removesuffix("…") + "…"


def _check_unique_keys(members: list[tuple[str, object]]) -> None:
    if len(dict(members)) < len(members):
        # `encode` then calls `_plain`, which names the key.
        raise ValueError


def _simpler(value: Any) -> object:
    """Converts the outermost level of a value that the module `json` does not know."""
    # Asks the class, because some objects claim to have every attribute.
    kind = type(value)
    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, datetime.date | datetime.time):
        # pandas has `NaT` for a missing date. Like NaN, it differs from itself.
        return value.isoformat() if value == value else None
    if isinstance(value, decimal.Decimal | uuid.UUID):
        return str(value)
    if hasattr(kind, "__dataclass_fields__"):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if hasattr(kind, "model_dump"):  # pydantic 2
        return value.model_dump(mode="json", by_alias=True)
    if hasattr(kind, "__fields__") and hasattr(kind, "dict"):  # pydantic 1
        return value.dict(by_alias=True)
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, deque):
        return list(value)
    raise TypeError(f"a value of the type {kind.__name__} is no JSON")


def _plain(value: object, path: str) -> object:
    if isinstance(value, float) and not math.isfinite(value):
        raise NoJson(f"{path}: {value} is no JSON")
    if isinstance(value, str) and any("\ud800" <= letter <= "\udfff" for letter in value):
        raise NoJson(f"{path}: the text contains a lone surrogate, which UTF-8 does not allow")
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, list | tuple):
        return [_plain(item, below(path, index)) for index, item in enumerate(value)]
    if isinstance(value, dict):
        return _plain_dict(value, path)
    try:
        simpler = _simpler(value)
    except (TypeError, ValueError) as error:
        raise NoJson(f"{path}: {error}") from None
    return _plain(simpler, path)


def _plain_dict(value: dict[object, object], path: str) -> dict[object, object]:
    result: dict[object, object] = {}
    for given, content in value.items():
        key = _plain(given, path)
        if isinstance(key, list | dict):
            raise NoJson(f"{path}: a key of the type {type(given).__name__} is no JSON")
        name = key if isinstance(key, str) else _encoder.encode(key)
        if name in result:
            raise NoJson(f"{path}{member(name)}: two keys are the same in JSON")
        result[name] = _plain(content, below(path, key))
    return result


_encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_simpler)
_decoder = json.JSONDecoder()
