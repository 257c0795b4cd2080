"""`EqualRows`: the attributes whose rows have the same bytes on all replicas (docs/appendix/design/plain-snapshots.md#checksums).

Once the log has a catalog, which lists the program's objects, one more checksum covers the names of all rows and
events, so that none can be missing on one side.

Each node encodes initial values, rows from a constructor, and those of commands that every node executes. The other
attributes get a new checksum for each checkpoint, which also finds a damaged row that no command has changed.

Before the first catalog, the leader appends copies of all rows between commands, so that all have equal bytes. The
copies would also hide an existing difference. So unless the cluster is new, all members first compare checksums of
values, and a majority must agree.
"""

from collections.abc import Mapping
from typing import Final

from .changes import Name

type Extents = Mapping[Name, bytes]
"""How much of each attribute has the same bytes on all replicas.

That is `ALL`, the rows before an encoded key, or the events from an encoded position on.
"""

ALL: Final = b""


class EqualRows:
    """Tracks which rows and events are known to have the same bytes on all replicas.

    This is part of the replicated state. Entries of the log change it, so the replicas agree on it at each entry.

    extents: how much of each attribute is equal. It may name attributes that only another release has.
    is_untouched: whether this node has begun with the initial state, and has executed no command on it.
    end_count: the number of calls of `end`.
    """

    def __init__(self) -> None:
        self.extents: dict[Name, bytes] = {}
        self.is_untouched = True
        self.end_count = 0

    def replace(self, extents: Extents, *, is_untouched: bool = False) -> None:
        self.extents, self.is_untouched = dict(extents), is_untouched

    def extend(self, name: Name, extent: bytes) -> None:
        self.extents[name] = extent

    def add_range(self, name: Name, start: bytes, stop: bytes) -> None:
        """Record that the rows from key `start` to `stop` now have the same bytes as on the leader.

        Only a gapless range from an attribute's first row is tracked, so a range after a gap is ignored. There can be a
        gap because a command that every node executes invalidates the earlier ranges.
        """
        if not start or self.extents.get(name) == start:
            self.extend(name, stop)

    def forget(self, name: Name) -> None:
        """Stop treating one attribute as equal, because this node may have other bytes for it than the leader."""
        self.extents.pop(name, None)

    def end(self) -> None:
        """Forget which rows have the same bytes on all replicas, because this node may now encode rows itself.

        Two nodes can encode the same value differently. All attributes are forgotten, because other nodes may write
        different attributes than this node.
        """
        self.end_count += 1
        if self.extents or self.is_untouched:
            self.replace({})
