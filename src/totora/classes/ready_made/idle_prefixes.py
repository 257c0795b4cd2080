"""`IdlePrefixes`: lets a watch skip the changes of other keys, even if the history no longer has them."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from ...errors import NotYet
from ...state.machine.steps import STEP_ITEMS
from ...state.machine.waiters import Topic
from ..declaring.metadata import Waiting

SIZE_BYTES_MAX: Final = 64 << 20
PREFIX_BYTES: Final = 768
"""The memory that each watched prefix counts towards `SIZE_BYTES_MAX`, apart from its characters."""

UNUSED_NS: Final = 60_000_000_000
"""A prefix may be forgotten when no watch has asked for it for this time."""

RANGES_MAX: Final = 4
"""The number of earlier unchanged ranges of revisions that are kept for each prefix.

Several watches of one prefix continue at different times, so the latest range is not enough.
"""


class _Prefix:
    """A watched prefix.

    since: no key with it has changed after this revision; None: unknown.
    ranges: earlier pairs of revisions between which no key with it has changed.
    """

    __slots__ = ("_revision", "ranges", "since", "topic", "used_ns")

    def __init__(self, topic: Topic, revision: Callable[[], int]) -> None:
        self.topic, self._revision = topic, revision
        self.since: int | None = None
        self.ranges: list[tuple[int, int]] = []
        self.used_ns = 0

    def changed(self) -> None:
        if self.since is not None and self.since < self._revision():
            self.ranges.append((self.since, self._revision()))
            del self.ranges[:-RANGES_MAX]
        self.since = None


class IdlePrefixes:
    """The revisions in which the watched prefixes of an object did not change. Create it in `prepare`.

    prefixes: the watched ones. Without any, `wake` does nothing.
    reported: a watch with an earlier revision must get a new one instead of waiting.
    """

    def __init__(self, own: Waiting) -> None:
        self._own = own
        self.prefixes = OrderedDict[str, _Prefix]()
        self._size_bytes = self._revision = self.reported = 0

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy and compare no prefixes, because each replica has other watches."""
        return type(self), (self._own,)

    def wake(self, key: str | None, revision: int) -> None:
        """Wake the watches of a key, or all watches if it is None. `revision` is the last one before the change."""
        if self.prefixes:
            self._revision = revision
            self._own.waiters.wake(key)

    def report_progress(self, oldest: int, latest: int) -> None:
        """Wake all watches to give them the `latest` revision, if one may still have a revision before `oldest`.

        A watch may have to continue at another node. That node does not know that its prefix was idle, so the watch
        needs a revision within the history.
        """
        if self.reported < oldest:
            self.reported = latest
            self._own.waiters.wake_watches()

    def skip(self, prefix: str, revision: int, latest: int) -> int:
        """Return the revision, at most `latest`, up to which the prefix is known to be unchanged since `revision`."""
        known = self.prefixes.get(prefix)
        if known is None:
            return revision
        if known.since is not None and known.since <= revision:
            return max(revision, latest)
        return max([revision, *(last for first, last in known.ranges if first <= revision)])

    def add(self, prefix: str, since: int) -> None:
        """Remember that no key with the prefix has changed after this revision."""
        known = self.prefixes.get(prefix)
        if known is None:
            self._size_bytes += PREFIX_BYTES + len(prefix)
            self._evict()
            topic = Topic(self._own.waiters, prefix=prefix)
            known = self.prefixes[prefix] = _Prefix(topic, lambda: self._revision)
        self.prefixes.move_to_end(prefix)
        known.used_ns = self._own.log_age_ns
        known.since = since if known.since is None else min(since, known.since)
        known.topic.waiters.add(known.topic, known.changed)

    def not_yet(self, prefix: str, why: str) -> NotYet:
        """Return the error with which a watch waits for the next change of a prefix. Call `add` for it first."""
        return Topic(self._own.waiters, prefix=prefix, reports_progress=True).not_yet(why)

    def _evict(self) -> None:
        """Forget the oldest prefixes: those beyond the memory limit, and up to `STEP_ITEMS` unused ones."""
        for count in range(len(self.prefixes)):
            prefix, oldest = next(iter(self.prefixes.items()))
            is_used = self._own.log_age_ns < oldest.used_ns + UNUSED_NS
            if self._size_bytes <= SIZE_BYTES_MAX and (is_used or count >= STEP_ITEMS):
                return
            del self.prefixes[prefix]
            self._size_bytes -= PREFIX_BYTES + len(prefix)
            if oldest.since is not None:
                oldest.topic.waiters.remove(oldest.topic, oldest.changed)
