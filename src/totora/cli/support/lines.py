"""Splits text into lines. A line ends in LF or CR LF. The last line may have no end.

The text is UTF-8, and a byte-order mark is removed. Text with a byte-order mark of UTF-16 or UTF-32 is converted.
"""

from __future__ import annotations

import codecs
from collections.abc import Iterator
from typing import Final

from ...config import ENTRY_BYTES_MAX
from .exits import Failed

_MARKS: Final = {
    # UTF-32 is tried first, because its little-endian byte-order mark begins with that of UTF-16.
    codecs.BOM_UTF32_LE: "utf-32-le",
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
    codecs.BOM_UTF8: "utf-8",
}
_MARK_BYTES_MAX: Final = 4


class ToUtf8:
    """Converts text to UTF-8, chunk by chunk. A byte-order mark determines the encoding."""

    def __init__(self) -> None:
        self._start: bytes | None = b""
        """The first bytes of the text, which are kept until they show its encoding. After that, this is None."""
        self._decoder: codecs.IncrementalDecoder | None = None

    def feed(self, chunk: bytes, *, is_last: bool = False) -> bytes:
        """Convert a chunk. Raises Failed if it is invalid."""
        if self._start is not None:
            self._start += chunk
            if not is_last and any(
                len(self._start) < len(mark) and mark.startswith(self._start) for mark in _MARKS
            ):
                return b""
            chunk, self._start = self._unmarked(self._start), None
        if self._decoder is None:
            return chunk
        try:
            return self._decoder.decode(chunk, is_last).encode()
        except UnicodeError as error:
            raise Failed(f"the text is marked as UTF-16 or UTF-32, but is not valid: {error}") from error

    def _unmarked(self, start: bytes) -> bytes:
        """Choose the decoder by the first bytes, and return them without the byte-order mark."""
        for mark, encoding in _MARKS.items():
            if start.startswith(mark):
                if encoding != "utf-8":
                    self._decoder = codecs.getincrementaldecoder(encoding)()
                return start[len(mark) :]
        zeros = [byte == 0 for byte in start[:_MARK_BYTES_MAX]]
        if zeros in ([False, True, False, True], [True, False, True, False]):
            raise Failed("the text looks like UTF-16 without a byte-order mark: convert it to UTF-8")
        return start


class Splitter:
    """Splits a stream of bytes into lines, and returns each line as soon as it is complete.

    number: the number of lines so far.
    limit_bytes: the maximum length of a line, which also limits the buffer.
    remedy: the end of the message about a longer line.
    """

    def __init__(self, limit_bytes: int = ENTRY_BYTES_MAX, remedy: str = "") -> None:
        self.number = 0
        self._limit_bytes, self._remedy = limit_bytes, remedy
        self._rest = bytearray()
        self._to_utf8 = ToUtf8()

    def feed(self, chunk: bytes) -> Iterator[str]:
        """Yield the lines that this chunk completes. Raises Failed at a line that is too long or invalid."""
        return self._split(self._to_utf8.feed(chunk))

    def _split(self, text: bytes) -> Iterator[str]:
        self._rest += text
        *lines, self._rest = self._rest.split(b"\n") if b"\n" in text else [self._rest]
        for line in lines:
            yield self._line(line.removesuffix(b"\r"))
        if len(self._rest) > self._limit_bytes + 1:
            self._line(self._rest)

    def end(self) -> Iterator[str]:
        """Yield the last line if it has no end. Raises Failed if it is invalid."""
        yield from self._split(self._to_utf8.feed(b"", is_last=True))
        rest, self._rest = self._rest, bytearray()
        if rest:
            yield self._line(rest.removesuffix(b"\r"))

    def _line(self, line: bytearray) -> str:
        if len(line) > self._limit_bytes:
            raise Failed(f"line {self.number + 1:,} is longer than {self._limit_bytes:,} bytes{self._remedy}")
        try:
            text = line.decode()
        except UnicodeDecodeError as error:
            at = f"byte {error.start + 1:,} of it is 0x{line[error.start]:02x}"
            raise Failed(f"line {self.number + 1:,} is not UTF-8: {at}") from error
        self.number += 1
        return text


def all_lines(data: bytes) -> list[str]:
    """Split the data into lines. Raises Failed if one is too long or is not valid text."""
    splitter = Splitter()
    return [*splitter.feed(data), *splitter.end()]
