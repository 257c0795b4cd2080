"""The changes of the store for the watches of this process."""

from collections.abc import Callable, Iterator, Sequence

from .answers import revision_compacted, revision_future
from .checksum import checksums
from .history import Change, History
from .state import Component


class Feed(Component):
    """The view of the store's history that watches read. It is not part of the replicated state.

    Commands change it. A snapshot replaces it by another one, in another thread. So a caller that needs values which
    fit together gets the feed of the store once.

    revision: the current revision. The history may also contain changes of an unfinished command.
    compacted: the first revision that can be read; -1: there was no compaction.
    compacting: the revision of the latest request for a compaction. Listeners are also called before it begins.
    """

    def __init__(self, history: History, revision: int, compacted: int) -> None:
        self._history = history
        self.revision = revision
        self.compacted = self.compacting = compacted

    def frozen(self) -> Feed:
        """Return a copy of this feed that ignores later compactions, to encode changes that have been read already."""
        return Feed(self._history, self.revision, self.compacted)

    @property
    def size_bytes(self) -> int:
        """The size of all keys and values, with their history."""
        return self._history.size_bytes

    def events(self, after: int, limit: int = 0) -> Sequence[Change]:
        """Return the changes after a revision, in order. Raises EtcdError if `after` + 1 is less than `compacted`.

        limit: stop after the revision that reaches this number of changes, or 0 for no limit.
        """
        if after + 1 < self.compacted:
            raise revision_compacted()
        return self._history.between(after, self.revision, limit)

    def checksums(self, revision: int) -> Iterator[int]:
        """Yield the checksum of all keys at a revision, after each step of its computation.

        The last value is the result.

        Raises EtcdError if the revision is not in the history, or is compacted meanwhile.
        """
        if revision > self.revision:
            raise revision_future()
        for checksum in checksums(self._history, revision):
            if revision < self.compacted:
                raise revision_compacted()
            yield checksum

    def event(self, change: Change, *, prev_kv: bool = False) -> bytes:
        """Return the encoded `Event` of a change.

        prev_kv: include the version before, unless that revision is compacted.
        """
        kind = b"\x08\x01\x12" if change.is_deletion else b"\x12"
        if prev_kv and change.previous is not None and change.revision > self.compacted:
            return b"".join((kind, change.version.data, b"\x1a", change.previous.data))
        return kind + change.version.data


class Listeners(Component):
    """Functions of this process that are called after changes. They are not part of the state."""

    def __init__(self) -> None:
        self._functions: tuple[Callable[[], object], ...] = ()

    def add(self, function: Callable[[], object]) -> Callable[[], None]:
        """Add a listener. Returns a function that removes it again."""
        self._functions += (function,)

        def remove() -> None:
            self._functions = tuple(each for each in self._functions if each is not function)

        return remove

    def call(self) -> None:
        for function in self._functions:
            function()
