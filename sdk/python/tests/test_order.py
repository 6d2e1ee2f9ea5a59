"""Steps may share a name only if every replay calls them in the same order."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tidemill import Fatal, Task
from tidemill.testing import Tidemill

Branch = Callable[[Task, int], Awaitable[int]]


async def at_once(ctx: Task, number: int) -> int:
    return await ctx.step("ship", lambda: number)


async def after_step(ctx: Task, number: int) -> int:
    await ctx.step(f"pack {number}", asyncio.sleep, 0)
    return await at_once(ctx, number)


async def after_wait(ctx: Task, number: int) -> int:
    await asyncio.sleep(0)
    return await at_once(ctx, number)


async def in_own_task(ctx: Task, number: int) -> int:
    await ctx.step(f"pack {number}", asyncio.sleep, 0)
    return await asyncio.create_task(at_once(ctx, number))


@pytest.mark.parametrize("branch", [after_step, after_wait, in_own_task])
def test_name_of_parallel_branches_is_rejected(tidemill: Tidemill, branch: Branch) -> None:
    async def process(ctx: Task) -> None:
        await asyncio.gather(branch(ctx, 1), branch(ctx, 2), return_exceptions=True)

    checkpoints: dict[str, Any] = {}
    with pytest.raises(Fatal, match=r"'ship'.*distinct names"):
        tidemill.run(process, checkpoints=checkpoints)
    assert "ship#2" not in checkpoints


def test_name_may_be_used_again_in_a_fixed_order(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> list[int]:
        results = [await after_step(ctx, 0), await in_own_task(ctx, 1), await after_wait(ctx, 2)]
        for first in (3, 5):
            results += await asyncio.gather(at_once(ctx, first), at_once(ctx, first + 1))
        results += await asyncio.gather(ctx.step("ship", int, 7), ctx.step("ship", int, 8))
        await ctx.sleep("pause")
        return results

    assert tidemill.run(process).data == list(range(9))
