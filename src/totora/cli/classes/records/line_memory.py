"""The memory that an import needs for a line. It is estimated first, so that a wrong file cannot fill the memory."""

import mmap
import re
from itertools import batched
from typing import Final

LINE_MEMORY_MIB: Final = 512
"""The default of --line-memory."""

COPIES: Final = 8
"""About how many copies of a line an import has in memory, as it reads, parses, decodes and encodes it."""

_OBJECT_BYTES: Final = {"[": 200, "{": 200, ":": 250, ",": 160}
"""The estimated memory for each collection, field and item of a line, by the character of JSON that marks it.

A valid value exists twice, because its digest needs a copy.
"""

_BEFORE_STRING: Final = re.compile(r'([^"]*)(?:"(?:[^"\\]+|\\.)*+"?)?')

_PROBED_BYTES_MIN: Final = 1 << 20


def require_memory(size_bytes: int) -> None:
    """Check that the process can get this much more memory, and raise MemoryError otherwise.

    This is checked in advance, because msgspec's encoder crashes if its buffer cannot grow.
    """
    if size_bytes >= _PROBED_BYTES_MIN:
        try:
            # Mapping the memory tests whether it is available, without using any of its pages.
            mmap.mmap(-1, size_bytes, access=mmap.ACCESS_COPY).close()
        except OSError:
            raise MemoryError from None


def excess_mib(line: str, limit_mib: int) -> int:
    """Return the estimated MiB of memory for importing a line if that exceeds the limit, and otherwise 0."""
    need_bytes = COPIES * (len(line) if line.isascii() else len(line.encode()))
    if need_bytes + _objects_bytes(line) <= limit_mib << 20:
        return 0
    parts = (each[1] for each in _BEFORE_STRING.finditer(line))
    for some in batched(parts, 1_000, strict=False):
        need_bytes += _objects_bytes("".join(some))
    return (need_bytes >> 20) + 1 if need_bytes > limit_mib << 20 else 0


def _objects_bytes(text: str) -> int:
    return sum(size_bytes * text.count(sign) for sign, size_bytes in _OBJECT_BYTES.items())
