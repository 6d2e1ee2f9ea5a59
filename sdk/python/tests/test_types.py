from __future__ import annotations

import enum
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import date, datetime, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, NewType, TypedDict
from uuid import UUID

import pydantic
import pytest
from typing_extensions import NotRequired

from tidemill import Fatal, Task
from tidemill._hints import Mismatch, converter
from tidemill._json import NoJson, encode
from tidemill.testing import Tidemill

Id = NewType("Id", int)
ROUNDED = "expected an integer, got a float that may be rounded: send it without a fraction or an exponent"


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Part:
    id: Id
    parts: list[Part] = field(default_factory=list)
    colour: Colour | None = None

    def __post_init__(self) -> None:
        if self.id < 0:
            raise ValueError("the id is negative")


class Line(TypedDict):
    day: date
    note: NotRequired[str]


class Person(pydantic.BaseModel, strict=True):
    born: date
    full_name: str = pydantic.Field(alias="fullName")


VALUES: list[tuple[Any, Any, Any]] = [
    (Part, {"id": 1, "parts": [{"id": 2, "colour": "red"}], "other": 1}, Part(Id(1), [Part(Id(2), [], Colour.RED)])),
    (Line, {"day": "2026-01-31", "other": 1}, {"day": date(2026, 1, 31), "other": 1}),
    (Person, {"born": "1815-12-10", "fullName": "Ada"}, Person(born=date(1815, 12, 10), fullName="Ada")),
    (datetime, "2026-01-31T12:00:00.5Z", datetime(2026, 1, 31, 12, 0, 0, 500_000, timezone.utc)),
    (dict[int, Decimal], {"1": 0.1, "2": "0.10"}, {1: Decimal("0.1"), 2: Decimal("0.10")}),
    (dict[Colour, tuple[int, ...]], {"red": [1, 2.0]}, {Colour.RED: (1, 2)}),
    (tuple[UUID, float], [str(UUID(int=1)), 2**60 + 1], (UUID(int=1), 2**60 + 1)),
    (Annotated[date | str, "note"], "2026-01-31", date(2026, 1, 31)),
    (str | date, "2026-01-31", "2026-01-31"),
    (date | str, "2026-01-31", date(2026, 1, 31)),
    (list[Literal["a", 1] | None], ["a", 1, None], ["a", 1, None]),
    (int, 10**30, 10**30),
    (int, 2.0**53 - 1, 2**53 - 1),
    (int | float, 1e23, 1e23),
]


@pytest.mark.parametrize(("hint", "given", "expected"), VALUES)
def test_json_is_converted_to_its_type_and_back(hint: Any, given: Any, expected: Any) -> None:
    assert converter(hint)(given) == expected
    assert converter(hint)(json.loads(encode(expected))) == expected


def test_missing_date_of_pandas_is_null() -> None:
    missing = type("NaT", (date,), {"__eq__": lambda *_: False})(1, 1, 1)
    assert json.loads(encode([missing])) == [None]


@pytest.mark.parametrize(
    ("hint", "given", "message"),
    [
        (Part, {"id": 1, "parts": [{"id": 2}, {"id": "secret"}]}, "$.parts[1].id: expected an integer, got a string"),
        (Part, {"id": 1, "colour": "secret"}, '$.colour: expected one of "red"'),
        (Part, {}, "$.id: is missing"),
        (list[Part], [{"id": -1}], "$[0]: the id is negative"),
        (Line, {"note": "x"}, "$.day: is missing"),
        (Line, {"day": "secret"}, "$.day: expected a date such as 2026-01-31"),
        (list[Person], [{"born": "1815-12-10", "fullName": 1}], "$[0].fullName: Input should be a valid string"),
        (int, True, "$: expected an integer, got a boolean"),
        (int, 1.5, "$: expected an integer"),
        (int, json.loads("9007199254740993.0"), f"$: {ROUNDED}"),
        (int, -1e23, f"$: {ROUNDED}"),
        (dict[int, int], {"1e23": 1}, '$["1e23"]: the key is invalid: expected an integer, got a string'),
        (dict[int, int], {"1": 1, "1.0": 2}, '$["1.0"]: two keys are the same after conversion'),
        (dict[Decimal, int], {"0.1": 1, "0.10": 1}, '$["0.10"]: two keys are the same after conversion'),
        (Literal[1], True, "$: expected one of 1"),
        (Decimal, "NaN", "$: expected a decimal number"),
        (dict[int, int], {"a b": 1}, '$["a b"]: the key is invalid: expected an integer, got a string'),
        (tuple[int, int], [1], "$: expected an array of 2 items"),
        (int | Part, {}, "$: fits none of its types (expected an integer, got an object; .id: is missing)"),
    ],
)
def test_mismatch_names_the_path_but_not_the_value(hint: Any, given: Any, message: str) -> None:
    with pytest.raises(Mismatch) as caught:
        converter(hint)(given)
    assert str(caught.value) == message


def circle() -> object:
    items: list[object] = []
    items.append(items)
    return items


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"items": [1, {"at": {1}}]}, "$.items[1].at: a value of the type set is no JSON"),
        ([float("nan")], "$[0]: nan is no JSON"),
        ({"a": "\ud800"}, "$.a: the text contains a lone surrogate, which UTF-8 does not allow"),
        ({(1, 2): 1}, "$: a key of the type tuple is no JSON"),
        ({Colour.RED: 1, "red": 2}, "$.red: two keys are the same in JSON"),
        ({1: "a", "1": "b"}, '$["1"]: two keys are the same in JSON'),
        ({"-1e+30": "a", -1e30: "b"}, '$["-1e+30"]: two keys are the same in JSON'),
        ([{"true": 1, True: 2}], "$[0].true: two keys are the same in JSON"),
        ({False: 1, "false": 2}, "$.false: two keys are the same in JSON"),
        ({None: 1, "null": 2}, "$.null: two keys are the same in JSON"),
        ({Decimal("0.1"): "a", 0.1: "b"}, '$["0.1"]: two keys are the same in JSON'),
        (circle(), "$: the value contains itself, or is nested too deeply"),
    ],
)
def test_value_without_json_is_rejected_with_its_path(value: object, message: str) -> None:
    with pytest.raises(NoJson) as caught:
        encode(value)
    assert str(caught.value) == message


def test_keys_that_differ_in_json_are_kept() -> None:
    assert encode({1: {"1": 0}, "1.0": 0, None: 0}) == b'{"1":{"1":0},"1.0":0,"null":0}'
    assert encode({Colour.RED: 0, 1: 0, "1.0": 0, None: 0}) == b'{"red":0,"1":0,"1.0":0,"null":0}'


def test_parameters_are_found_by_type_in_any_order(tidemill: Tidemill) -> None:
    def one(part: Part, extra: int = 5, job: Task | None = None, *, context: Task) -> object:
        return [part.id, extra, context.fields_as(Part).id]

    untyped: Callable[..., object] = lambda ctx, data: [data, ctx.attempt]  # noqa: E731
    assert tidemill.run(one, {"id": 1}, fields={"id": 2}).data == [1, 5, 2]
    assert tidemill.run(untyped, "x").data == ["x", 1]
    with pytest.raises(Fatal, match=r"INVALID_FIELDS: the node's fields: \$.id: is missing"):
        tidemill.run(one, {"id": 1})


def test_function_that_no_task_can_call_is_rejected(tidemill: Tidemill) -> None:
    class Local: ...

    def two(first: int, second: int) -> None: ...
    def unordered(items: set[int]) -> None: ...
    def local(value: Local) -> None: ...

    functions: list[tuple[Callable[..., None], str]] = [
        (two, "`second` .* one parameter for the data"),
        (unordered, "cannot be converted to set"),
        (local, "'Local' is not defined: define or import"),
    ]
    for function, message in functions:
        with pytest.raises(TypeError, match=message):
            tidemill.run(function)


@dataclass
class Sale:
    id: int


class Refund(pydantic.BaseModel):
    id: int
    reason: str = pydantic.Field("", alias="Reason")


def test_union_of_classes_prefers_the_one_that_keeps_most_keys() -> None:
    convert = converter(Sale | Refund | None)
    assert convert({"id": 1, "Reason": "broken"}) == Refund(id=1, Reason="broken")
    assert convert({"id": 1, "other": 2}) == Sale(1)
