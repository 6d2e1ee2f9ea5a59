"""Sends one POST request to one node, over HTTP/1.1.

`http.client` does not fit: it needs a thread for each call that waits, and cannot limit the time of a whole call.
"""

import asyncio
import contextlib
import ipaddress
import os
import ssl
from dataclasses import dataclass
from urllib.parse import urlsplit

from ._limits import ANSWER_BYTES_MAX, ANSWER_HEADERS_MAX, CONNECT_SECONDS, IDLE_SECONDS

_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
_RULE = "expected https://HOST:PORT or http://HOST:PORT"


class NotSent(Exception):
    """The request has not left this machine."""


class NotHttp(ValueError):
    """The other side does not speak HTTP/1.1."""


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    body: bytes


class Node:
    """The address of a node. `is_secure` chooses the scheme of an address without one."""

    def __init__(self, address: str, *, is_secure: bool) -> None:
        address = address.strip()
        parts = urlsplit(address if "://" in address else f"http{'s' * is_secure}://{address}")
        if "@" in address:
            raise ValueError(f"the address of a node cannot contain a user or a password; {_RULE}")
        is_plain = address.isascii() and address.isprintable() and not (parts.path.strip("/") or parts.query)
        if parts.scheme not in ("http", "https") or not parts.hostname or not is_plain:
            raise ValueError(f"the address {address!r} cannot be used; {_RULE}")
        self.url, self.authority, self.host = f"{parts.scheme}://{parts.netloc}", parts.netloc, parts.hostname
        self.is_secure = parts.scheme == "https"
        self.port = parts.port or (443 if self.is_secure else 80)

    def is_private(self) -> bool:
        """Returns whether nobody else can read a request on its way."""
        try:
            return self.is_secure or self.host == "localhost" or ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False


class Trust:
    """The authorities in a file, or those of the system."""

    def __init__(self, file: str | None) -> None:
        self._file, self._pem = file, b""
        self._context = ssl.create_default_context(cafile=file)

    def context(self) -> ssl.SSLContext:
        """Reads the file again. While it is missing or invalid, its last valid content counts."""
        if self._file and os.path.isfile(self._file):
            with contextlib.suppress(OSError), open(self._file, "rb") as stream:
                if (pem := stream.read()) != self._pem:
                    self._context, self._pem = ssl.create_default_context(cafile=self._file), pem
        return self._context


class Connections:
    """Keeps connections for the next request, and closes them when none comes. Belongs to one loop."""

    def __init__(self, tls: Trust | None) -> None:
        self._tls = tls
        self._idle: dict[Node, dict[_Connection, asyncio.TimerHandle]] = {}

    async def connect(self, node: Node, seconds: float) -> _Connection:
        idle = self._idle.setdefault(node, {})
        while idle:
            (reader, writer), timer = idle.popitem()
            timer.cancel()
            if not reader.at_eof() and not writer.is_closing():
                return reader, writer
            writer.transport.abort()
        tls = self._tls.context() if self._tls and node.is_secure else None
        opening = asyncio.open_connection(node.host, node.port, ssl=tls)
        try:
            return await asyncio.wait_for(opening, min(seconds, CONNECT_SECONDS))
        except (OSError, UnicodeError, asyncio.TimeoutError) as error:
            raise NotSent(str(error) or "no answer in time") from None

    async def post(self, node: Node, connection: _Connection, path: str, headers: list[str], body: bytes) -> Answer:
        """Raises `OSError`, `EOFError` or `ValueError` if no valid answer arrives."""
        reader, writer = connection
        lines = [f"POST {path} HTTP/1.1", f"host: {node.authority}", f"content-length: {len(body)}", *headers, "", ""]
        is_reusable = False
        try:
            writer.write("\r\n".join(lines).encode() + body)
            answer, is_reusable = await _read(reader)
            return answer
        finally:
            if is_reusable:
                timer = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._close, node, connection)
                self._idle[node][connection] = timer
            else:
                writer.transport.abort()

    def _close(self, node: Node, connection: _Connection) -> None:
        del self._idle[node][connection]
        connection[1].transport.abort()


async def _line(reader: asyncio.StreamReader) -> str:
    line = await reader.readline()
    if not line.endswith(b"\n"):
        raise EOFError("the connection has ended")
    return line.decode("latin-1").strip()


async def _headers(reader: asyncio.StreamReader) -> dict[str, str]:
    headers: dict[str, str] = {}
    for _ in range(ANSWER_HEADERS_MAX):
        if not (line := await _line(reader)):
            return headers
        name, _colon, value = line.partition(":")
        headers[name.lower()] = value.strip()
    raise ValueError(f"the answer has more than {ANSWER_HEADERS_MAX} headers")


async def _read(reader: asyncio.StreamReader) -> tuple[Answer, bool]:
    """Returns the answer, and whether the connection can take another request."""
    if (version := await reader.readexactly(9))[:7] != b"HTTP/1.":
        raise NotHttp
    status, headers, body = int((await _line(reader))[:3]), await _headers(reader), bytearray()

    def checked(length: int) -> int:
        if len(body) + length > ANSWER_BYTES_MAX:
            raise ValueError(f"the answer has more than {ANSWER_BYTES_MAX} bytes")
        return length

    is_reusable = version == b"HTTP/1.1 " and headers.get("connection", "").lower() != "close"
    if headers.get("transfer-encoding", "").lower() == "chunked":
        while length := checked(int((await _line(reader)).partition(";")[0], 16)):
            body += await reader.readexactly(length)
            await _line(reader)
        await _headers(reader)
    elif "content-length" in headers:
        body += await reader.readexactly(checked(int(headers["content-length"])))
    else:
        is_reusable = False
        while part := await reader.read(64 * 1024):
            checked(len(part))
            body += part
    return Answer(status, headers, bytes(body)), is_reusable
