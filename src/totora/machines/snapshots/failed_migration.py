"""The part of a snapshot that records a failed migration, so that the failure is still known when its entry is gone."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from ..values.attributes import PART

_PREFIX: Final = "?"
"""It is stored as the name of an attribute with this prefix and an empty value, which earlier releases ignore."""

_NO_VALUE: Final = msgspec.msgpack.encode(None)


def failure_part(owner: str, failure: str) -> bytes:
    """owner: an object that all members know."""
    return msgspec.msgpack.encode((owner, _PREFIX + failure, None))


def without_failure(parts: Iterable[bytes], failures: list[str]) -> Iterator[bytes]:
    """The other parts. failures: gets the failure, if there is one."""
    for part in parts:
        # Most parts are not decoded, because they can be large.
        stored = PART.decode(part)[1] if part.endswith(_NO_VALUE) else ""
        if stored.startswith(_PREFIX):
            failures.append(stored.removeprefix(_PREFIX))
        else:
            yield part
