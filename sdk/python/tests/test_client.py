"""The client, with a real server and with servers that misbehave."""

import asyncio
import contextlib
import enum
import os
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from support import PATIENCE, add_flow, new_name, python

from tidemill import AsyncClient, Client, ClientError, ExecutionFailed, StillRunning, Worker
from tidemill._protobuf import Fields, field
from tidemill.testing import Server


@pytest.fixture(scope="module")
def waiting(server: Server) -> str:
    """Returns a flow that waits for the signal `go` with the key of its data."""
    name = new_name()
    wait_for = {"signal": "go", "key": "{% key %}", "within": "1h"}
    add_flow(server, name, componentId="wait", function="message", waitFor=wait_for)
    return name


@pytest.fixture
def down() -> Iterator[str]:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{closed.getsockname()[1]}"


@contextlib.contextmanager
def fake(*answers: bytes) -> Iterator[tuple[str, list[Fields]]]:
    """Yields the address of a server that sends these bytes, the last ones for ever, and the requests that it got."""
    requests: list[Fields] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            requests.append(Fields(self.rfile.read(int(self.headers["content-length"]))[5:]))
            with contextlib.suppress(OSError):
                self.wfile.write(answers[min(len(requests), len(answers)) - 1])

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as http:
        threading.Thread(target=http.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{http.server_port}", requests
        finally:
            http.shutdown()


def answer(status: int, body: bytes = b"") -> bytes:
    return b"HTTP/1.0 200 OK\r\ngrpc-status: %d\r\n\r\n" % status + body


def failure(client: Client, flow: str = "flow", data: object = None, request_id: str | None = None) -> ClientError:
    with pytest.raises(ClientError) as caught:
        client.start(flow, data, request_id=request_id)
    return caught.value


def test_request_id_makes_a_start_safe_to_repeat(server: Server, waiting: str) -> None:
    first, again = (server.client.start(waiting, {"key": "k"}, request_id="one") for _ in range(2))
    assert (first.created, again.created, again.id) == (True, False, first.id)
    assert failure(server.client, waiting, {"key": "other"}, "one").code == "TM0103"


def test_signal_answers_an_execution_that_is_still_running(server: Server, waiting: str, down: str) -> None:
    client = Client([down, server.url])
    execution = client.start(waiting, {"key": "4711"})
    for timeout in (0, 0.05):
        with pytest.raises(StillRunning):
            execution.result(timeout)
    assert client.signal(waiting, "go", {"paid": True}, key="4711")
    assert not client.signal(waiting, "go", key="nobody", keep=0)
    assert "paid" in str(client.execution(execution.id).result(PATIENCE).data)


class Region(str, enum.Enum):
    NORTH = "north"


@pytest.mark.parametrize("key", [Region.NORTH, 8.0, 1.5])
def test_signal_finds_the_step_whose_data_had_the_same_key(server: Server, waiting: str, key: Any) -> None:
    execution = server.client.start(waiting, {"key": key})
    server.client.signal(waiting, "go", key=key)
    execution.result(PATIENCE)
    with pytest.raises(ClientError, match="the key"):
        server.client.signal(waiting, "go", key=None)  # type: ignore[arg-type]


def test_calls_that_wait_do_not_hold_up_the_others(server: Server, waiting: str) -> None:
    async def run() -> None:
        client = AsyncClient(server.url, timeout=PATIENCE)
        executions = await asyncio.gather(*(client.start(waiting, {"key": "many"}) for _ in range(100)))
        results = asyncio.gather(*(execution.result(PATIENCE) for execution in executions))
        late = await client.start(waiting, {"key": "late"})
        assert await late.cancel()
        with pytest.raises(ExecutionFailed):
            await client.execution(late.id).result(0.05)
        assert await client.signal(waiting, "go", key="many")
        assert len(await results) == 100

    asyncio.run(run())


def test_errors_of_the_server_have_their_kinds(server: Server, waiting: str) -> None:
    client = server.client
    assert failure(client, "no-such-flow").kind == "not_found"
    assert failure(client, waiting, request_id="x" * 200).kind == "invalid"
    assert str(failure(client, waiting, {"a": {1}})).startswith("the data: $.a:")
    for size in (5, 20):
        assert failure(client, waiting, "x" * size * 2**20).kind == "invalid"
    assert "HTTP port" in str(failure(Client(server.endpoint), waiting))


def test_part_of_a_result_is_no_result() -> None:
    ended = field(1, field(4, 2)) + field(2, True) + field(3, field(1, "1")) + field(5, True)
    with fake(answer(0, b"\0" + len(ended).to_bytes(4, "big") + ended)) as (address, _):
        with pytest.raises(ClientError) as caught:
            Client(address).execution("exe_1").result(PATIENCE)
        assert caught.value.code == "OUTPUT_TOO_LARGE"


def test_client_stays_in_its_environment() -> None:
    with fake(answer(5)) as (address, requests):
        for flow in ("a", "a@staging", "a@default", "a@production"):
            failure(Client(address, environment="staging"), flow)
    assert [one.text(1) for one in requests] == ["a@staging", "a@staging", "a@default", "a@production@staging"]


def test_empty_environment_does_not_mean_production(monkeypatch: pytest.MonkeyPatch) -> None:
    for create in (Client, Worker):
        with pytest.raises(ValueError, match="`environment`"):
            create(environment="")
    monkeypatch.setenv("TIDEMILL_ENVIRONMENT", "")
    with pytest.raises(ValueError, match="TIDEMILL_ENVIRONMENT"):
        Client()


def test_lost_answer_is_repeated_with_the_same_request_id() -> None:
    started = field(1, "exe_1")
    with fake(b"", answer(14), answer(0, b"\0\0\0\0%c" % len(started) + started)) as (address, requests):
        assert Client(address, timeout=PATIENCE).start("flow").id == "exe_1"
    assert len(requests) == 3 and len({one.text(3) for one in requests} - {""}) == 1


@pytest.mark.parametrize(
    "lost",
    [
        b"",
        b"HTTP/1.1 504 Gateway Timeout\r\n\r\n",
        answer(14),
        b"HTTP/1.1 200 OK\r\n\r\n<html>",
        b"HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n-5\r\n",
        b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * 1000,
        b"HTTP/1.1 200 " + b"x" * 10**6,
        answer(0, b"\0\0\0\0\2\x0a\x7f"),
    ],
    ids=lambda answer: repr(answer[:60]),
)
def test_outcome_stays_unknown_after_an_answer_that_proves_nothing(lost: bytes) -> None:
    with fake(lost, answer(7)) as (address, requests):
        error = failure(Client(address, timeout=PATIENCE))
    assert (error.kind, error.request_id) == ("unknown", requests[0].text(3))


def test_silent_server_gives_an_unknown_outcome_and_a_closed_port_does_not(down: str) -> None:
    assert failure(Client(down, timeout=0.1)).kind == "unreachable"
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = Client(f"127.0.0.1:{silent.getsockname()[1]}", timeout=0.2)
        # On a busy machine, the time may be up before the request is sent.
        assert any(failure(client).kind == "unknown" for _ in range(100))


@pytest.mark.parametrize("status", [5, 12])
def test_flow_that_may_have_become_private_or_a_proxy_without_a_route_settles_nothing(status: int) -> None:
    with fake(b"", answer(status)) as (address, _):
        assert failure(Client(address, timeout=PATIENCE)).kind == "unknown"


def test_rejection_of_the_request_id_settles_an_unknown_outcome() -> None:
    with fake(b"", answer(9)) as (address, _):
        assert failure(Client(address, timeout=PATIENCE)).kind == "rejected"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"urls": "http://10.0.0.1:7480", "token": "secret"}, "needs https://"),
        ({"urls": "https://ada:secret@a:1"}, "user or a password"),
        ({"urls": "a:1/path"}, "cannot be used"),
        ({"token": "secret\r\nhost: other"}, "visible ASCII"),
        ({"urls": []}, "at least one"),
    ],
)
def test_unsafe_options_are_rejected_without_the_secret(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message) as caught:
        Client(**options)
    assert "secret" not in str(caught.value)


def test_client_does_not_fall_back_to_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TIDEMILL_ENDPOINT", "production:7450")
    with pytest.raises(ValueError, match="TIDEMILL_URL"):
        Client()


def test_fork_can_use_the_client_of_its_parent(server: Server, waiting: str, tmp_path: Path) -> None:
    script = f"""
import os, tidemill
client = tidemill.Client()
client.start("{waiting}", {{"key": "fork"}})
child = os.fork()
client.start("{waiting}", {{"key": "fork"}})
assert child == 0 or os.waitpid(child, 0)[1] == 0
"""
    with python(tmp_path, "-c", script, TIDEMILL_URL=server.url) as process:
        assert process.wait(PATIENCE) == 0


def test_worker_and_client_use_certificates_and_tokens(server: Server, tmp_path: Path) -> None:
    config = tmp_path / "node.toml"
    config.write_text('cluster_name = "dev"\nnode_id = 1\n')
    server.command("cert", "create", "--config", config, "--out", tmp_path / "certs")
    files = {"CA": "ca.pem", "CERTIFICATE": "certificate.pem", "KEY": "key.pem"}
    variables = {f"TIDEMILL_TLS_{name}": os.fspath(tmp_path / "certs/node-1" / file) for name, file in files.items()}
    ca, token = tmp_path / "certs/ca.pem", tmp_path / "token"
    with Server(variables | {"TIDEMILL_PYTHON_ENABLED": "false"}) as secure:
        token.write_text("wrong")
        # The client begins with another authority, and follows its file.
        server.command("cert", "create", "--config", config, "--out", tmp_path / "old")
        client = Client(secure.url, ca=tmp_path / "old/ca.pem", token_file=token)
        (tmp_path / "old/ca.pem").write_bytes(ca.read_bytes())
        assert failure(client).kind == "not_signed_in"
        assert failure(Client(secure.url, timeout=0.2)).kind == "unreachable"
        token.write_text(secure.command("admin", "create", "ada", "--data-dir", secure.folder / "data"))
        flow = b"{name: safe, graph: {nodes: [{id: a, componentId: safe, function: f}]}}"
        options = ("--publish", "--start", "--without-workers", f"--ca={ca}", f"--token-file={token}")
        secure.command("flow", "apply", "-", *options, input=flow)
        worker = Worker(secure.endpoint, ca=ca, token=token.read_text().strip())

        @worker.function("safe", "f")
        def once() -> str:
            worker.stop()
            return "done"

        execution = client.start("safe")
        asyncio.run(asyncio.wait_for(worker.serve(), PATIENCE))
        assert execution.result(PATIENCE).data == "done"
