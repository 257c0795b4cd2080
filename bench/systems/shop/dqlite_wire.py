"""A small client for version 1 of dqlite's protocol, with prepared statements. `dqlite-dbapi` needs Python 3.13.

Numbers are little-endian, and each value is padded to words of eight bytes.
"""

import socket
import struct
from collections.abc import Iterator
from typing import Any, Final

from support.ports import HOST

_OPEN, _PREPARE, _EXECUTE, _QUERY = 3, 4, 5, 6
_FAILURE: Final = 0
_INTEGER, _REAL, _TEXT, _BLOB = 1, 2, 3, 4
_TYPES: Final = {int: _INTEGER, float: _REAL, str: _TEXT, bytes: _BLOB}
_MORE_ROWS: Final = b"\xee" * 8
_HEADER: Final = struct.Struct("<IB3x")
"""The number of words that follow, and the type of the message."""


def _padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % 8)


def _encoded(value: float | str | bytes) -> bytes:
    if isinstance(value, str):
        return _padded(value.encode() + b"\0")
    if isinstance(value, bytes):
        return _encoded(len(value)) + _padded(value)
    return struct.pack("<q" if isinstance(value, int) else "<d", value)


def _decoded(kind: int, body: bytes, offset: int) -> tuple[Any, int]:
    """Return a number or a text, and the offset after it."""
    if kind == _TEXT:
        end = body.index(0, offset)
        return body[offset:end].decode(), end // 8 * 8 + 8
    return struct.unpack_from("<q" if kind == _INTEGER else "<d", body, offset)[0], offset + 8


def _rows_in(body: bytes) -> Iterator[tuple[Any, ...]]:
    """The names of the columns come first. Each row begins with a word that has the types of up to 16 values."""
    columns, offset = _decoded(_INTEGER, body, 0)
    for _ in range(columns):
        _, offset = _decoded(_TEXT, body, offset)
    while offset < len(body) - len(_MORE_ROWS):
        kinds, offset = _decoded(_INTEGER, body, offset)
        row = []
        for column in range(columns):
            value, offset = _decoded(kinds >> 4 * column & 0xF, body, offset)
            row.append(value)
        yield tuple(row)


class DqliteConnection:
    """To the leader. Its methods raise RuntimeError for the errors of the server."""

    def __init__(self, port: int, database: str) -> None:
        self._socket = socket.create_connection((HOST, port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")
        self._socket.sendall(_encoded(1))
        self._database = _padded(
            self._ask(_OPEN, _encoded(database) + _encoded(0) + _encoded("volatile"))[:4]
        )
        self._prepared: dict[str, bytes] = {}

    def execute(self, sql: str, parameters: tuple[Any, ...] = (), /) -> Iterator[tuple[Any, ...]]:
        if sql not in self._prepared:
            self._prepared[sql] = self._ask(_PREPARE, self._database + _encoded(sql))[:8]
        request = self._prepared[sql]
        if parameters:
            request += _padded(bytes([len(parameters), *(_TYPES[type(each)] for each in parameters)]))
            request += b"".join(map(_encoded, parameters))
        if not sql.lstrip().startswith("SELECT"):
            self._ask(_EXECUTE, request)
            return iter(())
        bodies = [self._ask(_QUERY, request)]
        while bodies[-1].endswith(_MORE_ROWS):
            bodies.append(self._receive())
        return (row for body in bodies for row in _rows_in(body))

    def _ask(self, kind: int, body: bytes) -> bytes:
        self._socket.sendall(_HEADER.pack(len(body) // 8, kind) + body)
        return self._receive()

    def _receive(self) -> bytes:
        words, kind = _HEADER.unpack(self._reader.read(_HEADER.size))
        body = self._reader.read(8 * words)
        if kind == _FAILURE:
            raise RuntimeError(f"dqlite: {_decoded(_TEXT, body, 8)[0]}")
        return body
