"""`ServerProbe`: asks the web server of `totora run` whether it serves requests.

That its process runs does not prove it. The master of gunicorn keeps running while each worker exits or hangs in an import.
"""

import asyncio
import re
import socket
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import click

from ...raft.system.resolving import look_up
from ...types import Address, format_address

TIMEOUT_S: Final = 5.0

RESPONSE_BYTES_MAX: Final = 1 << 16

_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (\d{3})\b")
_LOCATION: Final = re.compile(rb"\r\nLocation: *([!-~]{1,200})", re.IGNORECASE)
_SUCCESS: Final = range(200, 300)
"""The HTTP statuses with which a probe succeeds.

A redirect proves nothing: Django sends that of SECURE_SSL_REDIRECT before it imports the URLs of the project.
"""
_REDIRECT: Final = range(300, 400)


class Failure(NamedTuple):
    """Why a request has failed."""

    words: str
    is_timeout: bool = False


@dataclass(frozen=True, slots=True)
class ServerProbe:
    """The HTTP request of --probe, which shows whether the user's web server works.

    target: the path and the query of its URL.
    """

    address: Address
    target: str

    @classmethod
    def parse(cls, url: str) -> ServerProbe:
        """Create the probe for an `http://` URL. Raises BadParameter for any other text."""
        wrong = click.BadParameter(f"{url!r} is not a URL like http://127.0.0.1:8000/healthz")
        try:
            parts = urlsplit(url)
            port = 80 if parts.port is None else parts.port
        except ValueError:
            raise wrong from None
        is_plain = re.fullmatch(r"[!-~]+", url) is not None and parts.username is None
        if parts.scheme != "http" or not parts.hostname or not port or not is_plain:
            raise wrong
        query = f"?{parts.query}" if parts.query else ""
        return cls((parts.hostname, port), (parts.path or "/") + query)

    async def failure(self) -> Failure | None:
        """Send one request. Return why it has failed, or None if it has succeeded."""
        try:
            async with asyncio.timeout(TIMEOUT_S):
                response = await self._response()
        except TimeoutError:
            return Failure(f"no answer within {TIMEOUT_S:g} s", is_timeout=True)
        except OSError as error:
            return Failure(error.strerror or str(error))
        return _failure_of(response)

    async def _response(self) -> bytes:
        reader, writer = await self._connect()
        with closing(writer):
            headers = f"Host: {format_address(self.address)}\r\nUser-Agent: totora\r\nConnection: close"
            writer.write(f"GET {self.target} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
            try:
                # The whole response is read, because web servers log an error if a client disconnects before its end.
                return await reader.readexactly(RESPONSE_BYTES_MAX)
            except asyncio.IncompleteReadError as ended:
                return ended.partial

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the first address of the server's name that accepts the connection.

        A name such as localhost can have several addresses, of which the server may use only one.
        """
        *earlier, last = [sockaddr[:2] for *_, sockaddr in await look_up(self.address, socket.SOCK_STREAM)]
        for address in earlier:
            with suppress(OSError):
                return await asyncio.open_connection(*address)
        return await asyncio.open_connection(*last)


def _failure_of(response: bytes) -> Failure | None:
    found = _STATUS_LINE.match(response)
    if found is None:
        return Failure("no HTTP response")
    status = int(found[1])
    if status in _SUCCESS:
        return None
    location = _LOCATION.search(response.partition(b"\r\n\r\n")[0])
    if status in _REDIRECT and location is not None:
        target = location[1].decode()
        return Failure(f"HTTP status {status}, a redirect to {target}: exempt this page from redirects")
    return Failure(f"HTTP status {status}")
