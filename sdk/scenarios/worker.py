"""The Python worker for the scenarios that all SDKs must pass."""

import asyncio
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tidemill import Fatal, Task, Worker

worker = Worker(
    os.environ.get("TIDEMILL_ENDPOINTS"),
    lease=int(os.environ.get("SCENARIO_LEASE_MS", "30000")) / 1000,
    concurrency=int(os.environ.get("SCENARIO_CONCURRENCY", "16")),
)


@dataclass
class Data:
    file: str = ""
    failures: int = 0
    attempts: int = 0
    steps: int = 0
    ms: int = 0
    pauseMs: int = 0

    def append(self, line: str) -> None:
        with open(self.file, "ab", buffering=0) as file:
            file.write(f"{line}\n".encode())


@worker.function("scenario", "echo")
async def echo(data: Any, task: Task) -> None:
    task.send(data)  # Returning `None` would send no message.


@worker.function("scenario", "split")
async def split(data: dict[str, Any], task: Task) -> None:
    for item in data["items"]:
        task.send(item)


@worker.function("scenario", "fatal")
async def fatal() -> None:
    raise Fatal("NO_TOTAL", "the order has no total")


@worker.function("scenario", "flaky")
def flaky(data: Data, task: Task) -> dict[str, int]:
    if task.attempt <= data.failures:
        raise ConnectionError(f"attempt {task.attempt} fails")
    return {"attempt": task.attempt}


@worker.function("scenario", "count")
async def count(task: Task) -> dict[str, int]:
    number = (task.state or 0) + 1
    task.set_state(number, if_unchanged=True)
    return {"count": number}


@worker.function("scenario", "later")
async def later(task: Task) -> dict[str, int]:
    if task.rebounds == 0:
        task.run_later(0.1)
    return {"rebounds": task.rebounds}


@worker.function("scenario", "hold")
async def hold(data: Data, task: Task) -> dict[str, int]:
    data.append(f"begun {task.attempt}")
    try:
        while not os.path.exists(f"{data.file}.go"):
            await asyncio.sleep(0.02)
    except asyncio.CancelledError:
        data.append(f"lost {task.attempt}")
        raise
    return {"attempt": task.attempt}


@worker.function("scenario", "steps")
async def steps(data: Data, task: Task) -> dict[str, int]:
    async def effect(number: int) -> int:
        data.append(f"{number} {task.idempotency_key}")
        await asyncio.sleep(data.pauseMs / 1000)
        return number

    total = 0
    for number in range(1, data.steps + 1):
        total += await task.step("effect", effect, number)
        data.append(f"done {number}")
    return {"sum": total}


@worker.function("scenario", "sleep")
async def sleep(data: Data, task: Task) -> dict[str, int]:
    await task.step("before", data.append, "before")
    await task.sleep("pause", data.ms / 1000)
    await task.step("after", data.append, "after")
    return {"attempt": task.attempt}


@worker.function("scenario", "retry")
async def retry(data: Data, task: Task) -> dict[str, int]:
    def attempt() -> int:
        data.append("try")
        tries = len(Path(data.file).read_text().splitlines())
        if tries <= data.failures:
            raise ConnectionError(f"try {tries} fails")
        return tries

    return {"tries": await task.retry(attempts=data.attempts, delay=0.01).step("try", attempt)}


@worker.function("scenario", "retries")
async def retries(data: Data, task: Task) -> None:
    def fail() -> None:
        data.append("try")
        raise ConnectionError("never")

    retry = task.retry(attempts=data.attempts, delay=0.01)
    await asyncio.gather(*(retry.step(name, fail) for name in "abc"), return_exceptions=True)


if __name__ == "__main__":
    worker.run()
