"""Converting a recursive type must not take exponential time. The tests count calls of `__post_init__`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal, TypedDict

import pytest

from tidemill._checkpoint import Codec
from tidemill._hints import Mismatch, converter

DEPTH = 12
probes: list[Probe] = []


@pytest.fixture(autouse=True)
def forget_probes() -> None:
    probes.clear()


@dataclass
class Probe:
    def __post_init__(self) -> None:
        probes.append(self)


@dataclass
class Folder:
    probe: Probe
    children: list[Folder | Group]
    kind: Literal["folder"] = "folder"


@dataclass
class Group:
    probe: Probe
    children: list[Folder | Group]
    kind: Literal["group"] = "group"


@dataclass
class Picky:
    probe: Probe
    children: list[Picky | Tolerant]

    def __post_init__(self) -> None:
        raise ValueError("never fits")


@dataclass
class Tolerant:
    probe: Probe
    children: list[Picky | Tolerant]


class Numbered(TypedDict):
    probe: Probe
    children: list[Numbered] | list[Named]
    kind: int


class Named(TypedDict):
    probe: Probe
    children: list[Numbered] | list[Named]
    kind: str


def chain(innermost: list[object]) -> Any:
    children = innermost
    for _ in range(DEPTH):
        children = [{"probe": {}, "children": children, "kind": "group"}]
    return children[0]


UNIONS = [Folder | Group, Picky | Tolerant, Numbered | Named]


@pytest.mark.parametrize("hint", UNIONS)
def test_union_converts_each_object_of_valid_data_once(hint: Any) -> None:
    converter(hint)(chain([]))
    assert len(probes) == DEPTH


@pytest.mark.parametrize("hint", UNIONS)
def test_union_converts_each_object_of_invalid_data_once(hint: Any) -> None:
    with pytest.raises(Mismatch, match="fits none of its types") as caught:
        converter(hint)(chain([1]))
    assert len(probes) == DEPTH
    assert len(str(caught.value)) < 1100


def test_conversions_of_the_same_data_share_no_objects() -> None:
    convert, given = converter(Folder | Group), chain([])
    assert convert(given).children[0] is not convert(given).children[0]


class Price(TypedDict):
    cents: int


@dataclass
class Bundle(Probe):
    """Changes its parts, so reading a checkpoint must undo that."""

    price: Price
    parts: list[Bundle | str]

    def __post_init__(self) -> None:
        super().__post_init__()
        self.price["cents"] += 1
        for part in self.parts:
            if isinstance(part, Bundle):
                part.price["cents"] += 100


@pytest.mark.parametrize("hint", [Bundle, Bundle | int])
def test_checkpoint_creates_each_object_once_when_post_init_changes_fields(hint: Any) -> None:
    bundle = Bundle({"cents": 0}, [])
    for _ in range(DEPTH - 1):
        bundle = Bundle({"cents": 0}, [bundle])
    codec = Codec(pytest.fail)
    saved = codec.write("step", bundle, converter(hint), [])
    probes.clear()
    assert codec.result("step", saved, converter(hint)) == bundle
    assert len(probes) == DEPTH
