"""The format of the chunks in which a leader appends changes before their calls: a byte of flags, then data."""

from collections.abc import Iterator
from typing import Final

FIRST_PIECE: Final = 1
LAST_PIECE: Final = 2

OF_RANGES: Final = 4
"""The flag of chunks that hold row ranges of replicated objects, and not the effects of calls."""

OF_RECORD: Final = 8
"""The flag of chunks that hold the statements of a large SQLite transaction (`large_records`)."""


def split(data: bytes | bytearray, piece_bytes: int, flags: int = 0) -> Iterator[bytes]:
    """Split data into chunks of at most `piece_bytes`. Each begins with `flags`, plus those for first and last."""
    whole = memoryview(data)
    step = piece_bytes - 1
    for start in range(0, len(whole), step):
        place = (0 if start else FIRST_PIECE) | (0 if start + step < len(whole) else LAST_PIECE)
        yield bytes((place | flags,)) + whole[start : start + step]


def is_first_piece(piece: bytes) -> bool:
    """Whether a chunk begins new data. An empty chunk does too, because it cancels those before it."""
    return not piece or bool(piece[0] & FIRST_PIECE)


def is_last_piece(piece: bytes) -> bool:
    return bool(piece[0] & LAST_PIECE)
