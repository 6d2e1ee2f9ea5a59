"""A sender must not be able to choose data that takes quadratic time. `test_recursive_types.py` covers unions."""

import sys
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from tidemill._checkpoint import Codec
from tidemill._hints import Mismatch, converter
from tidemill._json import NoJson, encode

MODULUS = sys.hash_info.modulus
COLLIDE = r"^\$: too many keys collide in a dict of Python: use `str` as the type of the keys$"
KEYS: list[tuple[Any, Callable[[int], str]]] = [
    (dict[int, int], str),
    (dict[int | None, int], str),
    (dict[float, int], str),
    (dict[Decimal, int], str),
    (dict[UUID, int], lambda number: str(UUID(int=number))),
    (dict[tuple[int, int], int], lambda number: f"[1,{number}]"),
]


@pytest.mark.parametrize(("hint", "key"), KEYS)
def test_many_keys_with_the_same_hash_are_rejected(hint: Any, key: Callable[[int], str]) -> None:
    given = {key(index * MODULUS): 0 for index in range(1000)}
    with pytest.raises(Mismatch, match=COLLIDE):
        converter(hint)(given)
    assert converter(dict[str, int])(given) == given


def keys_with_one_probe_sequence(slots: int) -> list[int]:
    """Fills a long run of the slots that CPython tries in turn, and adds keys whose search leads into this run."""
    run = [0]
    while len(run) < slots * 0.4:
        run.append((run[-1] * 5 + 1) % slots)
    taken, keys = set(run), list(run)
    key = slots
    while len(keys) < slots * 0.6:
        key += 1
        slot, perturb = key % slots, key
        while perturb and slot in taken:
            perturb >>= 5
            slot = (slot * 5 + perturb + 1) % slots
        if slot in taken:
            keys.append(key)
    return keys


def test_keys_with_different_hashes_and_one_probe_sequence_are_rejected() -> None:
    keys = keys_with_one_probe_sequence(4096)
    assert len({hash(key) for key in keys}) == len(keys)
    # Further keys make the dict grow, so that only an earlier table is slow.
    for further in ([], list(range(10**9, 10**9 + 4096))):
        with pytest.raises(Mismatch, match=COLLIDE):
            converter(dict[int, int])({str(key): 0 for key in keys + further})


@pytest.mark.parametrize(
    "key",
    [
        lambda index: -index,
        lambda index: index * 1000,
        lambda index: index << 22,
        lambda index: index << 48,
        lambda index: index / 1024,
        lambda index: Decimal(index) / 100,
        lambda index: UUID(int=index << 96),
        lambda index: datetime(2026, 1, 1, tzinfo=timezone.utc) + timedelta(hours=index),
    ],
)
def test_regular_keys_are_accepted_in_their_order(key: Callable[[int], Any]) -> None:
    keys = [key(index) for index in range(5000)]
    hint = dict.__class_getitem__((type(keys[0]), int))
    assert list(converter(hint)({str(one): 0 for one in keys})) == keys


def nested(innermost: object) -> object:
    for _ in range(100):
        innermost = {"k" * 100: innermost}
    return innermost


def test_path_leaves_out_a_long_key() -> None:
    with pytest.raises(Mismatch, match=r"^\$\[…\]\[0\]: expected an integer"):
        converter(dict[str, list[int]])({"k" * 10_000: [None]})
    with pytest.raises(NoJson, match=r"^\$\[…\]\[0\]: inf is no JSON"):
        encode({"k" * 10_000: [float("inf")]})


def test_path_that_is_copied_for_each_item_stays_short() -> None:
    with pytest.raises(NoJson, match="inf is no JSON") as caught:
        encode(nested([float("inf")]))
    assert len(str(caught.value)) < 1100

    warnings: list[str] = []
    Codec(warnings.append).write("step", nested([1]), lambda _: nested([2]), [])
    assert len(warnings[0]) < 1100
