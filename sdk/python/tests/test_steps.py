"""Durable steps, with checkpoints in memory."""

import asyncio
import hashlib
import sys
import threading
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import date, timedelta
from typing import Any

import pytest
from support import PATIENCE
from typing_extensions import assert_type

from tidemill import Fatal, Task
from tidemill.testing import Tidemill


@dataclass
class Parcel:
    sent: date


def pack(day: int) -> Parcel:
    return Parcel(date(2026, 1, day))


async def pack_soon(day: int) -> Parcel:
    return pack(day)


def test_step_runs_once_and_has_the_same_result_in_every_attempt(tidemill: Tidemill) -> None:
    seen, keys = [], []

    async def process(ctx: Task) -> str:
        seen.append(assert_type(await ctx.step("pack", pack, 1), Parcel))
        seen.append(assert_type(await ctx.step("pack", pack_soon, day=2), Parcel))
        await ctx.step("pack", lambda: keys.append(ctx.idempotency_key))
        await ctx.sleep("pack", timedelta(seconds=1), minutes=1)
        return ctx.idempotency_key

    run = tidemill.run(process)
    assert seen == [pack(1), pack(2)] * 2
    assert list(run.checkpoints) == ["pack", "pack#2", "pack#3", "pack#4"]
    assert run.pauses == [("pack#4", 61)]
    assert keys == [f"{run.data}:{hashlib.sha256(b'pack#3').hexdigest()[:16]}"]


def test_type_checkers_check_the_arguments_of_a_step(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        # `mypy --strict` rejects an ignore that is not needed.
        await ctx.step("pack", pack, "1")  # type: ignore[call-overload]

    with pytest.raises(TypeError):
        tidemill.run(process)


def test_sleep_saves_the_running_steps_and_lets_no_other_begin(tidemill: Tidemill) -> None:
    events: list[str] = []

    async def process(ctx: Task) -> None:
        released = asyncio.Event()

        async def slow() -> None:
            await released.wait()
            events.append(f"slow {ctx.attempt}")

        async def pause() -> None:
            asyncio.get_running_loop().call_later(0.01, released.set)
            try:
                await ctx.sleep("one", 1)
            except Exception:
                events.append("caught")
            finally:
                await ctx.step("clean", events.append, f"clean {ctx.attempt}")

        first = asyncio.ensure_future(ctx.step("slow", slow))
        await asyncio.gather(
            first, pause(), ctx.sleep("two", 2), ctx.step("late", events.append, f"late {ctx.attempt}")
        )

    run = tidemill.run(process)
    assert run.pauses == [("one", 1), ("two", 2)]
    assert events == ["slow 1", "clean 2", "late 3"]


def test_step_is_saved_although_another_one_fails(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        await asyncio.gather(ctx.step("slow", asyncio.sleep, 0.05, "saved"), ctx.step("pack", pack, 99))

    checkpoints: dict[str, Any] = {}
    with pytest.raises(ValueError, match="day"):
        tidemill.run(process, checkpoints=checkpoints)
    assert checkpoints == {"slow": "saved"}


@pytest.mark.parametrize("canceller", ["group", "wait_for"])
def test_step_in_a_thread_is_saved_although_its_caller_is_cancelled(tidemill: Tidemill, canceller: str) -> None:
    released = threading.Event()
    charges: list[str] = []

    async def process(ctx: Task) -> None:
        loop, begun = asyncio.get_running_loop(), asyncio.Event()

        def charge() -> None:
            loop.call_soon_threadsafe(begun.set)
            released.wait(PATIENCE)
            charges.append(ctx.idempotency_key)
            ctx.send("charged")

        async def fail() -> None:
            await begun.wait()
            raise OSError

        if ctx.attempt > 1:
            return await ctx.step("charge", charge)
        try:
            if canceller == "wait_for":
                step = asyncio.ensure_future(ctx.step("charge", charge))
                await begun.wait()
                await asyncio.wait_for(step, 0)
            elif sys.version_info >= (3, 11):
                async with asyncio.TaskGroup() as group:
                    group.create_task(ctx.step("charge", charge))
                    group.create_task(ctx.step("fail", fail))
            else:
                pytest.skip("Python 3.10 has no task groups")
        except Exception:
            released.set()
            ctx.run_later(0)

    assert tidemill.run(process).data == "charged"
    assert len(charges) == 1


@pytest.mark.parametrize("has_lambda", [False, True])
def test_async_step_is_cancelled_with_its_caller(tidemill: Tidemill, has_lambda: bool) -> None:
    async def process(ctx: Task) -> None:
        begun = asyncio.Event()

        async def slow() -> None:
            begun.set()
            await asyncio.sleep(PATIENCE)

        step = asyncio.ensure_future(ctx.step("slow", (lambda: slow()) if has_lambda else slow))
        await begun.wait()
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(step, 0)

    assert tidemill.run(process).checkpoints == {}


def test_retry_sleeps_longer_each_time_and_raises_the_last_error(tidemill: Tidemill) -> None:
    keys: list[str] = []

    async def process(ctx: Task) -> str:
        def fail() -> str:
            keys.append(ctx.idempotency_key)
            raise OSError(f"try {len(keys)}")

        try:
            return await ctx.retry(attempts=4, delay=2, factor=3, max_delay=10).step("call", fail)
        except OSError as error:
            return str(error)

    run = tidemill.run(process)
    assert run.data == "try 4"
    assert run.pauses == [("call (retry 1)", 2), ("call (retry 2)", 6), ("call (retry 3)", 10)]
    assert len(set(keys)) == 1
    assert "OSError: try 3" in run.log


def test_parallel_retries_share_the_longest_pause_and_count_each_try(tidemill: Tidemill) -> None:
    tries: list[int] = []

    async def fail(number: int) -> None:
        tries.append(number)
        raise OSError

    async def process(ctx: Task) -> None:
        steps = [ctx.retry(attempts=2, delay=n).step(str(n), fail, n) for n in (1, 3, 2)]
        await asyncio.gather(*steps, return_exceptions=True)

    assert tidemill.run(process).pauses == [("1 (retry 1)", 3)]
    assert tries == [1, 3, 2] * 2


def refuse() -> None:
    raise Fatal("REFUSED")


async def swallow(ctx: Task) -> None:
    try:
        await ctx.step("set", lambda: {1})
    except Exception:
        return


MISTAKES: list[tuple[Callable[[Any], Awaitable[object]], str]] = [
    (lambda ctx: ctx.retry().step("a", refuse), "REFUSED"),
    (lambda ctx: ctx.step("a", ctx.sleep, "b", 1), "CHECKPOINT_NESTED"),
    (lambda ctx: ctx.step("a", pack(1)), "INVALID_STEP: .* needs a function"),
    (lambda ctx: ctx.step("a", set), "INVALID_STEP: .* cannot be converted"),
    (lambda ctx: ctx.step("", refuse), "CHECKPOINT_REJECTED"),
    (lambda ctx: ctx.step("a\n", refuse), "CHECKPOINT_REJECTED"),
    (lambda ctx: ctx.step("a" * 400, refuse), "a\n… [0-9]+ bytes left out …\n"),
    (lambda ctx: ctx.step("a (retry 1)", refuse), "CHECKPOINT_REJECTED"),
    (lambda ctx: ctx.retry().step("a" * 250, refuse), "CHECKPOINT_REJECTED"),
    (lambda ctx: ctx.step("a", lambda: "x" * 2**22), "CHECKPOINT_REJECTED: .* 4194306 bytes"),
    (lambda ctx: ctx.step("old", pack, 1), r"INVALID_RESULT: .* \$.sent: is missing"),
    (lambda ctx: ctx.sleep("a", days=31), "INVALID_PAUSE"),
    (lambda ctx: ctx.retry(attempts=0).step("a", refuse), "INVALID_RETRY"),
    (swallow, "NOT_JSON"),
]


@pytest.mark.parametrize(("mistake", "message"), MISTAKES)
def test_mistake_fails_the_task_for_good(
    tidemill: Tidemill, mistake: Callable[[Task], Awaitable[object]], message: str
) -> None:
    async def process(ctx: Task) -> None:
        await mistake(ctx)

    with pytest.raises(Fatal, match=message):
        tidemill.run(process, checkpoints={"old": {}})


def test_long_mismatch_marks_its_cut_for_the_host(tidemill: Tidemill) -> None:
    def process(data: dict[str, int] | dict[str, bool] | dict[str, str] | dict[str, float]) -> None: ...

    with pytest.raises(Fatal, match=r"a\n… [0-9,]+ bytes left out …\n"):
        tidemill.run(process, {"a" * 256: None})


def test_number_of_steps_is_limited(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        await ctx.step("last", pack, 1)
        await ctx.step("too many", pack, 1)

    checkpoints = {str(number): None for number in range(999)}
    with pytest.raises(Fatal, match="at most 1000"):
        tidemill.run(process, checkpoints=checkpoints)
    assert "last" in checkpoints


def test_step_in_a_function_without_async_is_not_skipped_silently(tidemill: Tidemill) -> None:
    def process(ctx: Task) -> None:
        _ = ctx.step("pack", pack, 1)

    with pytest.raises(Fatal, match="async def"):
        tidemill.run(process)


def test_fatal_error_in_a_task_group_is_fatal(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        if sys.version_info < (3, 11):
            pytest.skip("Python 3.10 has no task groups")
        else:
            async with asyncio.TaskGroup() as group:
                group.create_task(ctx.step("a", refuse))

    with pytest.raises(Fatal, match="REFUSED"):
        tidemill.run(process)


def test_function_that_always_asks_for_later_ends(tidemill: Tidemill) -> None:
    with pytest.raises(Fatal, match="REBOUND_LIMIT"):
        tidemill.run(lambda task: task.run_later(1))


def test_thread_that_does_not_know_its_step_gets_no_key(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        def key() -> str:
            return ctx.idempotency_key

        async def pay() -> str:
            assert await asyncio.to_thread(key) == key()
            return await asyncio.get_running_loop().run_in_executor(None, key)

        await ctx.step("pay", pay)

    with pytest.raises(Fatal, match="which step"):
        tidemill.run(process)


def test_two_steps_cannot_get_the_key_of_the_task(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        for name in "ab":
            await ctx.step(name, len, ctx.idempotency_key)

    with pytest.raises(Fatal, match="same idempotency key"):
        tidemill.run(process)


@pytest.mark.parametrize("forget", [id, asyncio.ensure_future])
def test_step_without_await_fails_the_task(tidemill: Tidemill, forget: Callable[[Any], object]) -> None:
    async def process(ctx: Task) -> None:
        asyncio.ensure_future(ctx.step("cancelled", pack, 1)).cancel()
        forget(ctx.step("pack", pack, 1))

    with pytest.raises(Fatal, match=r"'pack'.*await"):
        tidemill.run(process)


def test_steps_may_be_given_up_after_an_error(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        async def both() -> None:
            await ctx.step("slow", asyncio.sleep, 0)
            await ctx.step("given up", pack, 1)

        with pytest.raises(ValueError, match="invalid literal"):
            await asyncio.gather(ctx.step("wrong", fail), both())

    async def fail() -> None:
        int("x")

    tidemill.run(process)


@pytest.mark.parametrize("forget", [id, asyncio.ensure_future])
def test_step_without_await_fails_the_task_after_a_caught_error(
    tidemill: Tidemill, forget: Callable[[Any], object]
) -> None:
    async def process(ctx: Task) -> None:
        with pytest.raises(ValueError, match="day"):
            await ctx.step("optional", pack, 99)
        forget(ctx.step("ship", pack, 1))

    with pytest.raises(Fatal, match=r"'ship'.*await"):
        tidemill.run(process)


@pytest.mark.parametrize(("attempts", "fails_first"), [(1, False), (2, False), (2, True)])
def test_step_without_await_fails_the_task_if_it_fails_around_the_return(
    tidemill: Tidemill, attempts: int, fails_first: bool
) -> None:
    async def process(ctx: Task) -> None:
        begun = asyncio.Event()

        async def ship() -> None:
            begun.set()
            if not fails_first:
                await asyncio.sleep(0)
            raise OSError

        step = asyncio.ensure_future(ctx.retry(attempts).step("ship", ship))
        step.add_done_callback(lambda _: step.cancelled() or step.exception())
        await begun.wait()

    with pytest.raises(Fatal, match=r"'ship'.*await"):
        tidemill.run(process)


def test_helper_that_is_given_up_after_an_error_may_reach_another_step(tidemill: Tidemill) -> None:
    async def process(ctx: Task) -> None:
        released = asyncio.Event()

        async def both() -> None:
            await ctx.step("slow", released.wait)
            await ctx.step("given up", pack, 1)

        with pytest.raises(ValueError, match="day"):
            await asyncio.gather(both(), ctx.step("wrong", pack, 99))
        released.set()

    assert tidemill.run(process).checkpoints == {"slow": True}


async def fail_mail() -> None:
    raise OSError("no mail")


async def step_in_helper(ctx: Task) -> None:
    await ctx.step("mail", fail_mail)


async def gather_in_helper(ctx: Task) -> None:
    await asyncio.gather(ctx.step("mail", fail_mail))


FAILING: list[tuple[Callable[[Task], Awaitable[object]], type[Exception]]] = [
    (lambda ctx: ctx.step("mail", fail_mail), OSError),
    (lambda ctx: ctx.step("mail", refuse), Fatal),
    (lambda ctx: ctx.sleep("mail", days=31), Fatal),
    (step_in_helper, OSError),
    (gather_in_helper, OSError),
]


@pytest.mark.parametrize(("begin", "kind"), FAILING)
@pytest.mark.parametrize("is_taken", [False, True])
def test_error_before_the_return_fails_the_task_unless_the_function_takes_it(
    tidemill: Tidemill, begin: Callable[[Task], Awaitable[object]], kind: type[Exception], is_taken: bool
) -> None:
    async def process(ctx: Task) -> str:
        mail = asyncio.ensure_future(begin(ctx))
        await asyncio.wait([mail])
        if is_taken:
            with pytest.raises(kind):
                await mail
        return "done"

    if is_taken:
        assert tidemill.run(process).data == "done"
    else:
        with pytest.raises(kind):
            tidemill.run(process)


@pytest.mark.parametrize("turns", range(8))
def test_gather_takes_the_errors_of_steps_that_fail_around_the_return(tidemill: Tidemill, turns: int) -> None:
    async def late() -> None:
        for _ in range(turns):
            await asyncio.sleep(0)
        raise OSError

    async def process(ctx: Task) -> str:
        await asyncio.gather(ctx.step("listed", fail_mail), return_exceptions=True)
        with pytest.raises(OSError, match="no mail"):
            await asyncio.gather(ctx.step("mail", fail_mail), ctx.step("late", late))
        return "done"

    assert tidemill.run(process).data == "done"
