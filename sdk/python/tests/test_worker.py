"""A worker in this process, with the real host and a real server."""

import asyncio
import contextlib
import json
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from support import PATIENCE, add_flow, first_step, new_name, until

from tidemill import ExecutionFailed, Fatal, Message, ProgramError, Retryable, Task, Worker
from tidemill._calls import Calls, submit
from tidemill._protobuf import field
from tidemill.testing import Server


@contextlib.contextmanager
def serving(server: Server, function: Callable[..., object], *, lease: float = 600, **options: Any) -> Iterator[str]:
    """Serves a component with a new name, and yields the name."""
    worker, name = Worker(server.endpoint, lease=lease, **options), new_name()
    worker.function(name, "")(function)
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    try:
        yield name
    finally:
        worker.stop()
        thread.join(PATIENCE)
    assert not thread.is_alive()


def test_message_passes_through_unchanged(server: Server) -> None:
    def echo(task: Task) -> Message:
        print("this must not disturb the frames")
        return task.messages[0]

    data = {"large": 10**30, "text": "ü\U0001f30a" * 300_000}
    message = Message(data, {"a": "1", "b": "2"}, {"one": b"\xff\0", "two": b""}, {"m": 1})
    with serving(server, echo) as name:
        add_flow(server, name)
        assert server.client.start(name, message).result(PATIENCE).messages == [message]


def test_task_has_fields_state_trace_and_credentials(server: Server) -> None:
    async def describe(task: Task) -> object:
        task.set_state((task.state or 10**30) + 1, if_unchanged=True)
        assert task.credentials and "s3cret" not in repr(task.credentials)
        headers = [*task.credentials.headers.values()]
        return [task.fields, task.state, task.trace["traceparent"][:35], headers, task.node, task.environment]

    trace = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}
    with serving(server, describe) as name:
        connection = {"name": name, "baseUrl": "https://shop.example", "auth": {"type": "token", "token": "s3cret"}}
        server.command("apply", "-f", "-", input=json.dumps(connection).encode())
        add_flow(server, name, fields={"limit": 5}, connection=name)
        for state in (None, 10**30 + 1):
            expected = [{"limit": 5}, state, trace["traceparent"][:35], ["Bearer s3cret"], "a", "default"]
            assert server.client.start(name, trace=trace).result(PATIENCE).data == expected


def test_log_and_error_hide_the_secret_of_the_connection(server: Server, caplog: pytest.LogCaptureFixture) -> None:
    def leak(task: Task) -> None:
        assert task.credentials
        task.log(task.credentials.headers)
        raise Fatal("REFUSED", "401 for /?key=s3cret%2Ftoken", [task.credentials.headers])

    with serving(server, leak) as name:
        auth = {"type": "token", "token": "s3cret/token"}
        connection = {"name": name, "baseUrl": "https://shop.example", "auth": auth, "headers": {"a": "plain-text"}}
        server.command("apply", "-f", "-", input=json.dumps(connection).encode())
        add_flow(server, name, connection=name)
        execution = server.client.start(name)
        with pytest.raises(ExecutionFailed):
            execution.result(PATIENCE)
        shown = str(server.command("execution", "steps", execution.id, "--messages"))
        assert "plain-text" in shown and "key=***" in shown and "s3cret" not in shown
    assert "has failed with Fatal" in caplog.text and "s3cret" not in caplog.text


def test_text_that_is_cut_keeps_no_part_of_a_secret(server: Server) -> None:
    # The host shortens each copy to `***`, so the end of a long error or progress text comes within its limit.
    secret = "ü".join(f"s3cret{number}" for number in range(100))
    seen = threading.Event()

    def leak(shift: int, task: Task) -> None:
        text = "." * shift + f"{secret} " * 300
        task.log(text)
        task.progress(text)
        seen.wait(PATIENCE)
        raise Fatal("REFUSED", text)

    with serving(server, leak) as name:
        auth = {"type": "basic", "username": "ada", "password": secret}
        connection = {"name": name, "baseUrl": "https://shop.example", "auth": auth}
        server.command("apply", "-f", "-", input=json.dumps(connection).encode())
        add_flow(server, name, connection=name)
        # One of these cuts falls inside a letter.
        executions = [server.client.start(name, shift) for shift in range(10)]
        until(lambda: all(first_step(server, execution.id)["progress"] for execution in executions))
        texts = {"progress": [first_step(server, execution.id)["progress"] for execution in executions]}
        seen.set()
        for execution in executions:
            with pytest.raises(ExecutionFailed):
                execution.result(PATIENCE)
            texts.setdefault("error", []).append(server.command("execution", "steps", execution.id, "--messages"))
            texts.setdefault("log", []).append(first_log(server, execution.id))
    assert [kind for kind, found in texts.items() if "s3cret" in str(found)] == []
    assert all(" bytes left out …" in text for found in texts.values() for text in found)


def first_log(server: Server, execution_id: str) -> str:
    # The command line shows only the logs of pushed code.
    listed = Calls(server.url, None, None, None).call("ListSteps", field(1, execution_id) + field(7, True), PATIENCE)
    return submit(listed).result().messages(1)[0].messages(16)[0].text(6)


def test_state_that_has_changed_runs_the_step_again(server: Server) -> None:
    both = threading.Barrier(2, timeout=PATIENCE)

    def count(task: Task) -> int:
        if task.attempt == 1:
            both.wait()
        number: int = (task.state or 0) + 1
        task.set_state(number, if_unchanged=True)
        return number

    with serving(server, count) as name:
        add_flow(server, name)
        executions = [server.client.start(name) for _ in range(2)]
        assert sorted(execution.result(PATIENCE).data for execution in executions) == [1, 2]


def test_messages_go_to_their_targets(server: Server) -> None:
    async def route(data: Any, task: Task) -> object:
        if task.node != "a":
            return f"{task.node} got {data}"
        task.send(1, targets="left")
        task.send(2, targets=[])
        return 3

    with serving(server, route) as name:
        nodes = [{"id": node, "componentId": name, "function": node} for node in ("a", "left", "right")]
        edges = [{"source": "a", "target": node} for node in ("left", "right")]
        server.apply({"name": name, "graph": {"nodes": nodes, "edges": edges}})
        outputs = [message.data for message in server.client.start(name).result(PATIENCE).messages]
    assert sorted(outputs, key=str) == [2, "left got 1", "left got 3", "right got 3"]


def throw(error: BaseException) -> None:
    raise error


FAILURES: dict[str, tuple[Callable[[Task], object], str, int]] = {
    "exception": (lambda task: throw(ValueError("\ud800" * 10**6)), "HANDLER_ERROR", 2),
    "exit": (lambda task: sys.exit(3), "HANDLER_ERROR", 2),
    "cancelled": (lambda task: throw(asyncio.CancelledError()), "HANDLER_ERROR", 2),
    "retryable": (lambda task: throw(Retryable("BUSY", "later", {"no JSON"})), "BUSY", 2),
    "fatal": (lambda task: throw(Fatal("NO", "never", {"a": 1})), "NO", 1),
    "no JSON": (lambda task: {"a": object()}, "NOT_JSON", 1),
    "large": (lambda task: "x" * 5 * 2**20, "INVALID_COMPLETION", 1),
    "huge": (lambda task: "x" * 65 * 2**20, "RESULT_TOO_LARGE", 1),
    "header": (lambda task: Message(1, {"a": task.fields.get("none", 5)}), "INVALID_RESULT", 1),
    "target": (lambda task: task.send(1, targets="nowhere"), "INVALID_COMPLETION", 1),
    "pause": (lambda task: task.run_later(1e30), "INVALID_PAUSE", 1),
}


def test_every_failure_has_its_code_and_the_worker_continues(server: Server) -> None:
    async def fail(case: str, task: Task) -> object:
        return FAILURES[case][0](task)

    with serving(server, fail) as name:
        add_flow(server, name, retry={"maxAttempts": 2, "initialDelay": "10ms"})
        cases: list[tuple[object, str, int]] = [(case, code, tries) for case, (_, code, tries) in FAILURES.items()]
        for data, code, attempts in [*cases, (7, "INVALID_DATA", 1)]:
            execution = server.client.start(name, data)
            with pytest.raises(ExecutionFailed) as caught:
                execution.result(PATIENCE)
            assert (caught.value.state, caught.value.node, caught.value.code) == ("failed", "a", code), data
            assert first_step(server, execution.id)["attempt"] == attempts, data


def test_progress_and_log_reach_the_server(server: Server) -> None:
    seen = threading.Event()

    def chatter(task: Task) -> None:
        for number in range(10_000):
            task.progress(f"at {number}")
            task.log("line", number, "x" * 100)
        seen.wait(PATIENCE)

    with serving(server, chatter) as name:
        add_flow(server, name)
        execution = server.client.start(name)
        until(lambda: first_step(server, execution.id)["progress"] == "at 9999")
        seen.set()
        assert execution.result(PATIENCE).messages == []
    log = first_log(server, execution.id)
    assert log.startswith("line 0 x") and 255 * 1024 < len(log.encode()) <= 256 * 1024
    kept, _, marker = log.rpartition("\n… ")
    written = sum(len(f"line {number} ") + 101 for number in range(10_000))
    assert marker == f"{written - len(kept):,} bytes left out …\n"


def test_cancelled_execution_cancels_its_function_and_tells_its_thread(server: Server) -> None:
    events: list[str] = []

    async def hang(task: Task) -> None:
        def block() -> None:
            events.append("begun")
            until(lambda: task.lease_lost)
            events.append("thread")

        try:
            await task.step("block", block)
        except asyncio.CancelledError:
            events.append("function")
            raise

    # The worker learns of the loss when it renews the lease.
    with serving(server, hang, lease=3) as name:
        add_flow(server, name)
        execution = server.client.start(name)
        until(lambda: events)
        assert execution.cancel("enough")
        until(lambda: {"function", "thread"} <= set(events))
    with pytest.raises(ExecutionFailed, match=r"cancelled: .*enough"):
        execution.result(PATIENCE)
    assert not execution.cancel()


def test_steps_survive_failures_and_sleeps(server: Server) -> None:
    effects: list[str] = []

    def effect(text: str) -> str:
        effects.append(text)
        if effects == ["first", "flaky"]:
            raise OSError("once")
        return text

    async def process(ctx: Task) -> object:
        first = await ctx.step("first", effect, "first")
        if ctx.attempt == 1:
            raise OSError("between the steps")
        await ctx.sleep("pause", 0.01)
        second = await ctx.retry(delay=0.01).step("second", effect, "flaky")
        if ctx.rebounds == 0:
            ctx.run_later(0.01)
        return [first, second, ctx.attempt]

    with serving(server, process) as name:
        add_flow(server, name, retry={"maxAttempts": 2, "initialDelay": "10ms"})
        assert server.client.start(name).result(PATIENCE).data == ["first", "flaky", 5]
    assert effects == ["first", "flaky", "flaky"]


def test_checkpoint_that_the_server_rejects_fails_the_task_for_good(server: Server) -> None:
    async def hoard(ctx: Task) -> None:
        for _ in range(2):
            with contextlib.suppress(Exception):
                await ctx.step("large", lambda: "x" * 3 * 2**20)

    with serving(server, hoard) as name:
        add_flow(server, name)
        with pytest.raises(ExecutionFailed) as caught:
            server.client.start(name).result(PATIENCE)
    assert caught.value.code == "CHECKPOINT_REJECTED"


def test_blocking_functions_run_at_the_same_time(server: Server) -> None:
    everybody = threading.Barrier(50, timeout=PATIENCE)
    with serving(server, lambda: everybody.wait(), concurrency=50) as name:
        add_flow(server, name)
        executions = [server.client.start(name) for _ in range(50)]
        assert {execution.result(PATIENCE).data for execution in executions} == set(range(50))


def test_mistakes_in_the_setup_are_named(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(ValueError, match="concurrency"):
        Worker(concurrency=0)
    worker = Worker("ftp://nowhere:1")
    with pytest.raises(ValueError, match="no functions"):
        worker.run()
    worker.function("a", "b")(lambda: None)
    with pytest.raises(ValueError, match="already has a function for a/b"):
        worker.function("a", "b")(lambda: None)
    with pytest.raises(ProgramError, match="exit code 2"):
        worker.run()
    assert "ftp://nowhere:1" in capfd.readouterr().err
    monkeypatch.setattr("tidemill._worker.PROTOCOL", 0)
    with pytest.raises(ProgramError):
        worker.run()
    assert "install the same version" in capfd.readouterr().err
    monkeypatch.setenv("TIDEMILL_BIN", "/no/such/program")
    with pytest.raises(ProgramError, match="TIDEMILL_BIN"):
        worker.run()
