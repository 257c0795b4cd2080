"""The part of a snapshot that says where numbers continue since a restore from a backup.

An object of a later version must skip the same numbers, because the former cluster may have used it after the backup. But a
snapshot cannot contain that object, because the previous release would refuse it. So it gets its number from this part.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from ...core.version_numbers import program_of
from ..classes.replicated import Replicated
from ..values.attributes import PART
from .contents import used_attributes

_PREFIX: Final = ">"
"""It is stored as the name of an attribute with this prefix and an empty value."""

_NO_VALUE: Final = msgspec.msgpack.encode(None)


def skipped_part(owner: str, next_number: int) -> bytes:
    """owner: an object that all members know."""
    return msgspec.msgpack.encode((owner, f"{_PREFIX}{next_number}", None))


def without_skipped(parts: Iterable[bytes], numbers: list[int]) -> Iterator[bytes]:
    """The other parts. numbers: gets the number, if there is one."""
    for part in parts:
        stored = PART.decode(part)[1] if part.endswith(_NO_VALUE) else ""
        if stored.startswith(_PREFIX):
            numbers.append(int(stored.removeprefix(_PREFIX)))
        else:
            yield part


def has_only_skipped(replica: Replicated, next_number: int) -> bool:
    """Whether this is an object of totora whose state follows from that number alone."""
    name = getattr(type(replica), "__totora_number__", None)
    if name is None or getattr(replica, name) != next_number - 1:
        return False
    return all(each == name for each in used_attributes(replica))


def skip_again(objects: Iterable[Replicated], next_number: int, version: int) -> None:
    """Give the number to the objects of totora that a snapshot of this version of the program leaves out."""
    for replica in objects:
        if program_of(replica.__totora__.since) > version and hasattr(type(replica), "__totora_number__"):
            replica.skip_numbers(next_number)
