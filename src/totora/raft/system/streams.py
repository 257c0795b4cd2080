"""Reads and writes files, pipes and terminals by their descriptors, such as the standard streams.

On Windows, the JSON that commands print is ASCII, because PowerShell decodes it with a code page. JSON that they write
to files is not limited to ASCII.
"""

import asyncio
import errno
import io
import os
import select
import stat
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial
from typing import Any, Final, TextIO

from .platforms import IS_POSIX
from .worker import ThreadWorker, on_worker

CHUNK_BYTES: Final = 128 << 10


def _read(descriptor: int) -> bytes:
    if IS_POSIX:
        return os.read(descriptor, CHUNK_BYTES)
    # On Windows, only a file object converts between UTF-8 and the encoding of a console.
    with open(descriptor, "rb", buffering=0, closefd=False) as file:
        return file.read(CHUNK_BYTES)


def _write(descriptor: int, data: bytes) -> int:
    if IS_POSIX:
        return os.write(descriptor, data)
    # On Windows, only a file object converts between UTF-8 and the encoding of a console.
    with open(descriptor, "wb", buffering=0, closefd=False) as file:
        return file.write(data)


def write_all(descriptor: int, data: bytes) -> None:
    """Write all data to a descriptor, without the lock of a Python stream. Raises OSError if that fails."""
    while data:
        try:
            data = data[_write(descriptor, data) :]
        except BlockingIOError:  # Another process that shares the pipe has made it non-blocking.
            select.select((), (descriptor,), ())


def adapt_standard_output() -> None:
    """For Windows: make stdout and stderr behave as on POSIX if they are redirected. Call this before any output."""
    sys.stdout = _adapted(sys.stdout)
    sys.stderr = _adapted(sys.stderr)


def _adapted(stream: TextIO) -> TextIO:
    if not isinstance(stream, io.TextIOWrapper) or stream.isatty():
        return stream
    raw = _RedirectedOutput(stream.fileno(), "w", closefd=False)
    # Default to UTF-8, because on Windows Python would choose the ANSI code page, which lacks most characters.
    encoding = stream.encoding if os.environ.get("PYTHONIOENCODING") else "utf-8"
    return io.TextIOWrapper(
        raw if stream.write_through else io.BufferedWriter(raw),
        encoding,
        line_buffering=stream.line_buffering,
        write_through=stream.write_through,
    )


class _RedirectedOutput(io.FileIO):
    """A redirected stdout or stderr on Windows, which raises BrokenPipeError as on POSIX.

    Windows reports EINVAL if the reader of a pipe has gone. Only here can that be told from other errors.
    """

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno == errno.EINVAL:
                raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from error
            raise


class Source:
    """Reads a file, a pipe, a socket or a terminal by its descriptor.

    The flags of the descriptor stay unchanged, because other processes may share it.
    """

    def __init__(self, descriptor: int, name: str) -> None:
        self._descriptor = descriptor
        self._name = name
        # A regular file is read without waiting for the event loop, because kqueue would never report its end.
        self._may_block = not stat.S_ISREG(os.fstat(descriptor).st_mode)

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield data as soon as it arrives. Raises OSError."""
        while True:
            try:
                chunk = await self._next_chunk()
            except BlockingIOError:
                # Another process that shares the descriptor has read the data first, so wait for more.
                continue
            except OSError as error:
                raise OSError(error.errno, error.strerror, self._name) from error
            if not chunk:
                return
            yield chunk

    async def _next_chunk(self) -> bytes:
        if not self._may_block:
            return _read(self._descriptor)
        if IS_POSIX:
            await self._readable()
            return _read(self._descriptor)
        # The event loops of Windows can wait neither for a console nor for an ordinary pipe.
        with closing(ThreadWorker(asyncio.get_running_loop(), "totora-input")) as worker:
            return await on_worker(worker, partial(_read, self._descriptor))

    async def _readable(self) -> None:
        loop = asyncio.get_running_loop()
        ready: asyncio.Future[None] = loop.create_future()
        try:
            loop.add_reader(self._descriptor, _set, ready)
        except OSError:
            # The event loop cannot wait for a device such as /dev/null, so it is read directly.
            self._may_block = False
            return
        try:
            await ready
        finally:
            loop.remove_reader(self._descriptor)


def _set(ready: asyncio.Future[None]) -> None:
    if not ready.done():
        ready.set_result(None)
