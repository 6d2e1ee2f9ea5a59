"""Converts parsed JSON to the types that hints name, and checks it on the way.

Errors name the path and the expected type, but never the value: it may be a secret.
"""

import collections.abc
import contextlib
import dataclasses
import datetime
import decimal
import enum
import functools
import inspect
import json
import re
import sys
import threading
import types
import typing
import uuid
from collections.abc import Callable
from typing import Any

from ._ending import cut
from ._json import encode, member
from ._limits import KEY_COLLISIONS_MAX

Converter = Callable[[Any], Any]


class Mismatch(ValueError):
    """A value does not fit its type."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem, path)
        self.problem, self.path = problem, path

    def __str__(self) -> str:
        return f"${self.path}: {self.problem}"


class Instance(dict[str, Any]):
    """The fields of an object whose class a checkpoint names. The data of messages never contains one."""

    name = ""
    # The dataclass that was created from these fields.
    made: object = None


class _Memo(threading.local):
    """Keeps the outcomes of named types while a conversion may visit a value more than once.

    Each option of a union converts the same children. Without the memo, a recursive union takes exponential time.
    A conversion never awaits, so each thread needs only one memo.
    """

    # Maps a type and the `id` of a value to the value and its outcome. Keeping the value reserves its `id`.
    outcomes: dict[tuple[object, int], tuple[object, object]] | None = None


_memo = _Memo()


def class_name(kind: type) -> str:
    """Leaves out the arguments of a generic model."""
    return kind.__qualname__.partition("[")[0]


@functools.lru_cache(maxsize=1024)
def _cached(hint: Any, _order: str) -> Converter:
    return _build(hint, {})


def converter(hint: Any) -> Converter:
    """Returns a function that converts parsed JSON to this type. Raises `TypeError` if JSON cannot have the type."""
    # `A | B` equals `B | A`, but the first one that fits wins.
    return _cached(hint, repr(hint))


def resolve(function: Any, annotation: Any) -> Any:
    """Evaluates one annotation of a function. The others may name types that exist only for type checkers."""
    if annotation is inspect.Signature.empty:
        return Any
    while isinstance(function, functools.partial):
        function = function.func
    function = inspect.unwrap(function if inspect.isroutine(function) else type(function).__call__)
    names = dict(getattr(function, "__globals__", {}))
    names.update((variable.__name__, variable) for variable in getattr(function, "__type_params__", ()))
    return _hints_of(types.SimpleNamespace(__annotations__={"hint": annotation}), names)["hint"]


def result_converter(function: Any) -> Converter:
    """Returns the converter for the result of a function, which may be `async`."""
    if isinstance(function, type):
        return converter(function)
    try:
        annotation = inspect.signature(function).return_annotation
    except ValueError:  # Many built-in functions have no signature.
        return _same
    hint = resolve(function, annotation)
    if typing.get_origin(hint) in (collections.abc.Awaitable, collections.abc.Coroutine):
        hint = typing.get_args(hint)[-1]
    return converter(hint)


def _hints_of(owner: Any, names: dict[str, Any] | None = None, *, extras: bool = False) -> dict[str, Any]:
    try:
        return typing.get_type_hints(owner, names, include_extras=extras)
    except NameError as error:
        raise TypeError(f"{error}: define or import the type at the top level of its module") from None


def _same(value: Any) -> Any:
    return value


def _expected(expected: str, value: object) -> Mismatch:
    kinds = {dict: "an object", list: "an array", str: "a string", bool: "a boolean", type(None): "null"}
    return Mismatch(f"expected {expected}, got {kinds.get(type(value), 'a number')}")


def _at(key: object, convert: Converter, value: object) -> Any:
    try:
        return convert(value)
    except Mismatch as error:
        raise Mismatch(error.problem, member(key) + error.path) from None


def _scalar(expected: str, kinds: tuple[type, ...], parse: Converter = _same) -> Converter:
    def convert(value: Any) -> Any:
        if type(value) not in kinds:
            raise _expected(expected, value)
        try:
            return parse(value)
        except Mismatch:
            raise
        except (ValueError, ArithmeticError):
            raise Mismatch(f"expected {expected}") from None

    return convert


def _integer(number: float) -> int:
    # The limit itself is rejected too, because parsing rounds 2**53 + 1 to it.
    if isinstance(number, float) and abs(number) >= 2**53:
        raise Mismatch(
            "expected an integer, got a float that may be rounded: send it without a fraction or an exponent"
        )
    if number != int(number):
        raise ValueError
    return int(number)


def _float(number: float) -> float:
    # Python accepts an int for a float. Converting a large one would round it.
    return float(number) if abs(number) <= 2**53 else number


def _decimal(value: object) -> decimal.Decimal:
    number = decimal.Decimal(str(value))
    if not number.is_finite():
        raise ValueError
    return number


def _iso(text: str) -> str:
    """Python 3.10 reads neither `Z` nor fractions of any length."""
    return re.sub(r"\.(\d+)", lambda found: "." + found[1].ljust(6, "0")[:6], re.sub("[Zz]$", "+00:00", text))


_SCALARS: dict[object, Converter] = {
    type(None): _scalar("null", (type(None),)),
    bool: _scalar("a boolean", (bool,)),
    str: _scalar("a string", (str,)),
    int: _scalar("an integer", (int, float), _integer),
    float: _scalar("a number", (int, float), _float),
    decimal.Decimal: _scalar("a decimal number", (str, int, float), _decimal),
    uuid.UUID: _scalar("a UUID", (str,), uuid.UUID),
    datetime.date: _scalar("a date such as 2026-01-31", (str,), datetime.date.fromisoformat),
    datetime.time: _scalar("a time such as 12:30:00", (str,), lambda text: datetime.time.fromisoformat(_iso(text))),
    datetime.datetime: _scalar(
        "a time such as 2026-01-31T12:30:00Z", (str,), lambda text: datetime.datetime.fromisoformat(_iso(text))
    ),
}


def _build(hint: Any, known: dict[Any, Converter]) -> Converter:
    origin, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if hint in (Any, object) or isinstance(hint, typing.TypeVar):
        return _same
    if hint is None or hint in _SCALARS:
        return _SCALARS[hint or type(None)]
    if origin is typing.Annotated or _name(origin) in ("Required", "NotRequired", "ReadOnly"):
        return _build(arguments[0], known)
    if isinstance(hint, typing.NewType):
        return _build(hint.__supertype__, known)
    if origin is typing.Literal:
        return _choice(arguments)
    if origin in (typing.Union, types.UnionType):
        return _union([_build(option, known) for option in arguments if option is not type(None)], arguments)
    if origin in (list, collections.abc.Sequence, collections.abc.Iterable):
        return _array(list, _build(arguments[0] if arguments else Any, known))
    if origin is tuple and arguments and arguments[-1] is not ...:
        return _tuple([_build(item, known) for item in arguments])
    if origin is tuple:
        return _array(tuple, _build(arguments[0] if arguments else Any, known))
    if origin in (dict, collections.abc.Mapping):
        return _mapping(*(_build(part, known) for part in arguments or (Any, Any)))
    if hint not in known:
        # A type may contain itself.
        known[hint] = _memoized(hint, lambda value: convert(value))
        convert: Converter = _named(hint, known)
    return known[hint]


def _memoized(hint: Any, own: Converter) -> Converter:
    def convert(value: Any) -> Any:
        outcomes, key = _memo.outcomes, (hint, id(value))
        if outcomes is None or not isinstance(value, dict | list):
            return own(value)
        if key not in outcomes:
            try:
                outcomes[key] = value, own(value)
            except Mismatch as error:
                outcomes[key] = value, Mismatch(error.problem, error.path)
        _, outcome = outcomes[key]
        if isinstance(outcome, Mismatch):
            raise Mismatch(outcome.problem, outcome.path)
        return outcome

    return convert


def _with_new_memo(convert: Converter, value: object) -> Any:
    outer, _memo.outcomes = _memo.outcomes, {}
    try:
        return convert(value)
    finally:
        _memo.outcomes = outer


def _name(form: object) -> object:
    """Returns the name of a special form, whether it comes from `typing` or from `typing_extensions`."""
    return getattr(form, "_name", None)


def _named(hint: Any, known: dict[Any, Converter]) -> Converter:
    if type(hint).__name__ == "TypeAliasType":
        return _build(hint.__value__, known)
    if isinstance(hint, type):
        if issubclass(hint, enum.Enum):
            return _choice(tuple(hint))
        if hasattr(hint, "model_validate_json") or hasattr(hint, "parse_raw"):
            return _or_subclass(hint, _pydantic(hint))
        if dataclasses.is_dataclass(hint):
            return _or_subclass(hint, _dataclass(hint, known))
        if issubclass(hint, dict) and hasattr(hint, "__required_keys__"):
            return _typed_dict(hint, known)
    raise TypeError(
        f"JSON cannot be converted to {hint!r}. Use str, int, float, bool, None, Decimal, UUID, date, time, datetime, "
        "enums, Literal, unions, list, tuple, dict, dataclasses, TypedDict, pydantic models or Any"
    )


def _or_subclass(kind: type, own: Converter) -> Converter:
    def convert(value: Any) -> Any:
        if not isinstance(value, Instance) or value.name == class_name(kind):
            return own(value)
        family = [kind]
        for relative in family:
            if class_name(relative) == value.name:
                return converter(relative)(value)
            # The latest one first, because `slots=True` leaves an earlier class with the same name behind.
            family.extend(reversed(relative.__subclasses__()))
        raise Mismatch(f"expected the class {class_name(kind)}, got {value.name}")

    return convert


def _choice(options: tuple[Any, ...]) -> Converter:
    pairs = [(option.value if isinstance(option, enum.Enum) else option, option) for option in options]

    def convert(value: Any) -> Any:
        for plain, option in pairs:
            if plain == value and isinstance(plain, bool) == isinstance(value, bool):
                return option
        raise Mismatch("expected one of " + ", ".join(json.dumps(plain, default=str) for plain, _ in pairs))

    return convert


def _keys(hint: Any) -> set[str]:
    """Returns the keys that a class reads from an object. Other types have none."""
    if hasattr(hint, "model_fields"):
        return {field.alias or name for name, field in hint.model_fields.items()}
    kinds = ("__dataclass_fields__", "__required_keys__", "__optional_keys__")
    return {key for kind in kinds for key in getattr(hint, kind, ())}


def _union(options: list[Converter], hints: tuple[Any, ...]) -> Converter:
    is_optional = type(None) in hints
    keys = dict(zip(options, (_keys(hint) for hint in hints if hint is not type(None)), strict=True))
    has_only_classes = len(keys) > 1 and all(keys.values())

    def convert(value: Any) -> Any:
        if value is None and is_optional:
            return None
        if _memo.outcomes is None and len(options) > 1 and isinstance(value, dict | list):
            return _with_new_memo(convert, value)
        errors: list[Mismatch] = []
        ordered = options
        if has_only_classes and isinstance(value, dict):
            # Classes ignore unknown keys, so a small one would also accept the objects of a larger one.
            ordered = sorted(options, key=lambda option: -len(value.keys() & keys[option]))
        for option in ordered:
            try:
                return option(value)
            except Mismatch as error:
                errors.append(error)
        if len(errors) == 1:
            raise errors[0]
        reasons = (f"{error.path}: {error.problem}" if error.path else error.problem for error in errors)
        raise Mismatch(cut(f"fits none of its types ({'; '.join(reasons)})", 1000))

    return convert


def _array(kind: Callable[[Any], Any], item: Converter) -> Converter:
    def convert(value: Any) -> Any:
        if type(value) is not list:
            raise _expected("an array", value)
        return kind(value if item is _same else (_at(index, item, one) for index, one in enumerate(value)))

    return convert


def _tuple(items: list[Converter]) -> Converter:
    def convert(value: Any) -> Any:
        if type(value) is not list or len(value) != len(items):
            raise Mismatch(f"expected an array of {len(items)} items")
        return tuple(_at(index, item, value[index]) for index, item in enumerate(items))

    return convert


def _mapping(key: Converter, content: Converter) -> Converter:
    def convert_key(text: str) -> Any:
        try:
            return key(text)
        except Mismatch as error:
            # JSON writes numbers as strings if they are keys.
            with contextlib.suppress(ValueError):
                return key(json.loads(text))
            raise Mismatch(f"the key is invalid: {error.problem}") from None

    def convert(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _expected("an object", value)
        keys = [_at(name, convert_key, name) for name in value]
        _check_collisions(keys)
        found = {}
        for converted, (name, one) in zip(keys, value.items(), strict=True):
            if converted in found:
                raise Mismatch("two keys are the same after conversion", member(name))
            found[converted] = _at(name, content, one)
        return found

    return convert


def _check_collisions(keys: list[Any]) -> None:
    """Rejects keys that would take quadratic time to insert into a dict.

    Python randomizes the hashes of strings, but not those of numbers and of types that consist of numbers. Counting
    equal hashes is not enough, because different hashes can also lead through the same slots. So this function repeats
    the search of CPython's `dictobject.c` in each table that the growing dict will have, and counts the collisions.
    """
    if len(keys) <= KEY_COLLISIONS_MAX or all(type(key) is str for key in keys):
        return
    hashes = [hash(key) % 2**sys.hash_info.width for key in keys]
    slots, inserted = 8, 0
    while inserted < len(hashes):
        inserted = min(len(hashes), slots * 2 // 3)
        is_taken, mask, left = bytearray(slots), slots - 1, inserted * KEY_COLLISIONS_MAX
        for perturb in hashes[:inserted]:
            slot = perturb & mask
            while is_taken[slot]:
                left -= 1
                if left < 0:
                    raise Mismatch("too many keys collide in a dict of Python: use `str` as the type of the keys")
                perturb >>= 5
                slot = (slot * 5 + perturb + 1) & mask
            is_taken[slot] = True
        slots *= 2


def _members(value: Any, members: dict[str, Converter], required: set[str]) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise _expected("an object", value)
    found = {}
    for name, convert in members.items():
        if name in value:
            found[name] = _at(name, convert, value[name])
        elif name in required:
            raise Mismatch("is missing", member(name))
    return found


def _dataclass(kind: Any, known: dict[Any, Converter]) -> Converter:
    hints = _hints_of(kind)
    fields = [field for field in dataclasses.fields(kind) if field.init]
    members = {field.name: _build(hints[field.name], known) for field in fields}
    required = {field.name for field in fields if field.default is field.default_factory is dataclasses.MISSING}

    def restore(value: Instance) -> Any:
        """Resets the fields that `init=False` or a `__post_init__`, also that of a parent, has computed again."""
        for name in value.keys() & hints.keys():
            if encode(getattr(value.made, name, None)) != encode(value[name]):
                object.__setattr__(value.made, name, _at(name, converter(hints[name]), value[name]))
        return value.made

    def convert(value: Any) -> Any:
        if isinstance(value, Instance) and type(value.made) is kind:
            # Creating the object again would double the work at each level.
            return restore(value)
        arguments = _members(value, members, required)
        try:
            made = kind(**arguments)
        except ValueError as error:  # from `__post_init__`
            raise Mismatch(str(error)) from None
        if isinstance(value, Instance):
            value.made = made
            # `__post_init__` may have changed the results in the current memo.
            return _with_new_memo(restore, value)
        return made

    return convert


def _typed_dict(kind: Any, known: dict[Any, Converter]) -> Converter:
    hints = _hints_of(kind, extras=True)
    members = {name: _build(hint, known) for name, hint in hints.items()}
    # `__required_keys__` misses these marks if the annotations are strings.
    marks = {name: _name(typing.get_origin(hint)) for name, hint in hints.items()}
    required = {name for name in kind.__required_keys__ if marks[name] != "NotRequired"}
    required |= {name for name, mark in marks.items() if mark == "Required"}

    def convert(value: Any) -> Any:
        found = _members(value, members, required)
        return {**value, **found}

    return convert


def _pydantic(model: Any) -> Converter:
    # Strict models accept dates as strings only if they parse the JSON themselves.
    parse = getattr(model, "model_validate_json", None) or model.parse_raw
    # pydantic has these options since 2.11.
    by_name = {"by_name": True, "by_alias": False} if "by_name" in inspect.signature(parse).parameters else {}

    def convert(value: Any) -> Any:
        try:
            return parse(json.dumps(value), **(by_name if isinstance(value, Instance) else {}))
        except ValueError as error:
            first = typing.cast(Any, error).errors()[0]
            raise Mismatch(first["msg"], "".join(map(member, first["loc"]))) from None

    return convert
