"""`ServerProbe`: asks the web server of `totora run` whether it serves requests.

That its process runs does not prove it. The master of gunicorn keeps running while each worker exits or hangs in an import.
"""

from __future__ import annotations

import asyncio
import re
import socket
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

import click

from ...aio.system.resolving import look_up
from ...types import Address, format_address

TIMEOUT_S: Final = 5.0

RESPONSE_BYTES_MAX: Final = 1 << 16

_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (\d{3})\b")
_SUCCESS: Final = range(200, 400)
"""As in the probes of Kubernetes. A redirection is not followed."""


@dataclass(frozen=True, slots=True)
class ServerProbe:
    """target: the path and the query."""

    address: Address
    target: str

    @classmethod
    def parse(cls, url: str) -> ServerProbe:
        """Raises BadParameter."""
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

    async def problem(self) -> str | None:
        """Send one request. Returns why it has failed; None: it has not."""
        try:
            async with asyncio.timeout(TIMEOUT_S):
                response = await self._response()
        except TimeoutError:
            return f"no answer within {TIMEOUT_S:g} s"
        except OSError as error:
            return error.strerror or str(error)
        found = _STATUS_LINE.match(response)
        if found is None:
            return "no HTTP response"
        status = int(found[1])
        return None if status in _SUCCESS else f"HTTP status {status}"

    async def _response(self) -> bytes:
        reader, writer = await self._connect()
        with closing(writer):
            headers = f"Host: {format_address(self.address)}\r\nUser-Agent: totora\r\nConnection: close"
            writer.write(f"GET {self.target} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
            try:
                # Servers log an error if a client goes before the end of the response.
                return await reader.readexactly(RESPONSE_BYTES_MAX)
            except asyncio.IncompleteReadError as ended:
                return ended.partial

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """A name such as localhost can have several addresses, of which the server may use only one."""
        *earlier, last = [sockaddr[:2] for *_, sockaddr in await look_up(self.address, socket.SOCK_STREAM)]
        for address in earlier:
            with suppress(OSError):
                return await asyncio.open_connection(*address)
        return await asyncio.open_connection(*last)
