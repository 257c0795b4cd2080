"""State machine of a dictionary with conditional changes, keys that expire, ordered ranges and a history of changes."""

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Final

import msgspec

from ...class_names import encoded_as
from ...errors import Compacted, NotYet
from ...raft.core.skipping import unknown_position
from ...raft.session.deadlines import Deadlines
from ...raft.session.sorted_keys import SortedKeys
from ...schema.value_forms import Form
from ...state.machine.buckets import Buckets
from ...state.machine.steps import Steps, in_steps
from ...state.methods.method import command, query
from ..declaring.metadata import as_waiting
from ..declaring.replicated import Replicated
from ..store.containers.pages import page_of
from .idle_prefixes import IdlePrefixes

CHANGES_MAX: Final = 16_384
CHANGES_BYTES_MAX: Final = 4 << 20
"""Maximum number and size of the latest changes that are kept for watchers."""

EXAMINED_MAX: Final = 2 * CHANGES_MAX
"""The maximum number of keys that one call of `unchanged_page` examines.

A reader that keeps up with the changes meets fewer new keys than this between two pages.
"""

PASSED_OVER: Final = 16
"""Limits how far a watcher's revision may fall behind while only other keys change.

If it is behind by more than 1/16 of the kept changes, its next request returns a newer revision without any change.
That keeps its revision recent enough to continue at another node.
"""


@encoded_as("totora.machines.builtin.dictionary:Item")
class Item(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of a key after a change.

    revision: the revision of the change. Each change increases the revision of the dictionary by one.
    end_ns: the age of the log at which the key expires; 0: never.
    is_gone: the key was deleted or has expired.
    """

    key: str
    value: bytes
    revision: int
    end_ns: int = 0
    is_gone: bool = False


class Dictionary(Replicated):
    """A dictionary whose values are bytes. `totora.objects.Dict` converts them to and from a type.

    items: the current items by key.
    revision: the revision of the latest change.
    changes: the latest changes, in order and without gaps.
    """

    __totora_builtin__ = True

    value_form = Form(0)
    """Internal: the encoded forms that the values can have, or 0 if they are not known."""

    items: Buckets[Item]
    revision: int
    changes: list[Item]

    def prepare(self) -> None:
        ends = Buckets((key, item.end_ns) for key, item in self.items.items() if item.end_ns)
        self._deadlines = Deadlines(ends)
        self._keys = SortedKeys(self.items)
        self._changes_bytes = sum(map(_size, self.changes))
        self._idle = IdlePrefixes(as_waiting(self))
        self._plan_review()

    # -- changes

    @command
    def put(self, key: str, value: bytes, ttl_ns: int = 0, revision: int | None = None) -> int:
        """Set a value. Returns the new revision, or 0 if the key does not have the expected revision.

        ttl_ns: the time after which the key expires; 0: never.
        revision: the expected revision of the key; 0: the key must not exist; None: any.
        """
        if revision is not None:
            item = self.items.get(key)
            if revision != (0 if item is None else item.revision):
                return 0
        return self._put(key, value, ttl_ns)

    @command
    def swap(self, key: str, old: bytes | None, new: bytes | None, ttl_ns: int = 0) -> bool:
        """Replace the value `old` by `new`. None means that the key does not exist. Returns whether the value was `old`."""
        item = self.items.get(key)
        if old != (None if item is None else item.value):
            return False
        if new is not None:
            self._put(key, new, ttl_ns)
        elif item is not None:
            self._remove(item)
        return True

    @command
    def delete(self, key: str, revision: int | None = None) -> bool:
        """Delete a key. Returns whether it existed, with this revision if one is given."""
        item = self.items.get(key)
        if item is None or revision not in (None, item.revision):
            return False
        self._remove(item)
        return True

    def _put(self, key: str, value: bytes, ttl_ns: int) -> int:
        revision = self.revision + 1
        end_ns = self.log_age_ns + ttl_ns if ttl_ns > 0 else 0
        item = Item(key, value, revision, end_ns)
        former = self.items.exchange(key, item)
        if former is None:
            self._keys.add(key)
        elif former.end_ns and not end_ns:
            self._deadlines.drop(key)
        if end_ns:
            self._deadlines.put(key, end_ns)
        self._remember(item)
        return revision

    def _remove(self, item: Item) -> None:
        key = item.key
        del self.items[key]
        self._keys.remove(key)
        if item.end_ns:
            self._deadlines.drop(key)
        self._remember(Item(key, b"", self.revision + 1, is_gone=True))

    def _remember(self, change: Item) -> None:
        if self._idle.prefixes:
            self._idle.wake(change.key, self.revision)
        self.revision = change.revision
        changes = self.changes
        changes.append(change)
        self._changes_bytes = size_bytes = self._changes_bytes + len(change.key) + len(change.value)
        if size_bytes > self._review_bytes or len(changes) > self._review_count:
            self._review_changes()

    def _review_changes(self) -> None:
        if self._changes_bytes > CHANGES_BYTES_MAX or len(self.changes) > CHANGES_MAX:
            self._forget()
        else:
            # The history of changes is nearly full, so advance the idle watches to the current revision.
            # They can then still continue after `_forget` has dropped the older half of the history.
            self._idle.report_progress(self.revision, self.revision)
        self._plan_review()

    def _plan_review(self) -> None:
        """Set the size at which the history of changes next needs attention.

        At three quarters of its limit, idle watches get the current revision. Beyond the limit, old changes are
        removed.
        """
        count, size_bytes = CHANGES_MAX * 3 // 4 - 1, CHANGES_BYTES_MAX * 3 // 4
        self._review_count = count if len(self.changes) <= count else CHANGES_MAX
        self._review_bytes = size_bytes if self._changes_bytes <= size_bytes else CHANGES_BYTES_MAX

    def _forget(self) -> None:
        """Remove the oldest changes until at most half of the maximum number and size remain."""
        changes = self.changes
        count = max(0, len(changes) - CHANGES_MAX // 2)
        size_bytes = self._changes_bytes - sum(
            [len(change.key) + len(change.value) for change in changes[:count]]
        )
        while size_bytes > CHANGES_BYTES_MAX // 2:
            size_bytes -= _size(changes[count])
            count += 1
        del changes[:count]
        self._changes_bytes = size_bytes
        self._idle.report_progress(self.revision - len(changes), self.revision)

    __totora_number__ = "revision"
    """The name of the attribute that `skip_numbers` increases."""

    def skip_numbers(self, next_number: int) -> None:
        """Continue at a higher revision. The changes in between are unknown, so a watcher of an earlier revision must read the
        items again.
        """
        if self.revision < next_number - 1:
            self._idle.wake(None, self.revision)
            self.revision = next_number - 1
            self.changes, self._changes_bytes = [], 0
            self._plan_review()

    # -- time

    @in_steps
    def pass_time(self, age_ns: int) -> Steps[None]:
        """Delete the keys that have expired."""
        super().pass_time(age_ns)
        for key in self._deadlines.take_due(age_ns):
            self._remove(self.items[key])
            yield 1

    def next_deadline(self) -> int | None:
        return self._deadlines.earliest()

    # -- queries

    @query
    def get(self, key: str) -> Item | None:
        """Return the item of a key, or None if the key does not exist."""
        return self.items.get(key)

    @query
    def latest(self) -> int:
        """Return the revision of the latest change."""
        return self.revision

    @query
    def size(self) -> int:
        """Return the number of keys."""
        return len(self.items)

    @query
    def page(self, prefix: str, after: str | None = None) -> tuple[Item, ...]:
        """Return the next items whose keys begin with `prefix`, ordered by key. There are none after the last page.

        after: the last key of the previous page; None: begin with the first key.
        """
        return tuple(page_of((self.items[key] for key in self.keys_after(prefix, after)), _size))

    @query
    def unchanged_page(
        self, revision: int, prefix: str, after: str | None
    ) -> tuple[tuple[Item, ...], str | None]:
        """Return the next items with this prefix that have not changed since `revision`, so new keys add no pages.

        The result has the items, which may be none, and the value of `after` for the next page, or None after the last
        page.
        """
        keys, last = self.keys_after(prefix, after), after

        def unchanged() -> Iterator[Item]:
            nonlocal last
            for key in islice(keys, EXAMINED_MAX):
                item, last = self.items[key], key
                if item.revision <= revision:
                    yield item

        page = tuple(page_of(unchanged(), _size))
        return page, None if next(keys, None) is None else last

    def keys_after(self, prefix: str, after: str | None) -> Iterator[str]:
        """Internal: iterate in order over the keys that begin with `prefix`, starting behind `after` unless that is None."""
        keys = self._keys.after(prefix, inclusive=True) if after is None else self._keys.after(after)
        return takewhile(lambda key: key.startswith(prefix), keys)

    @query
    def changes_since(self, revision: int, prefix: str = "") -> tuple[int, tuple[Item, ...]]:
        """Return the next changes after `revision` whose keys begin with `prefix`, and the revision from which to
        continue.

        Raises NotYet if there are none yet, and Compacted if the changes are no longer available or the dictionary never had this
        revision.
        """
        if revision > self.revision:
            raise unknown_position(revision, self.revision + 1)
        first = self.revision - len(self.changes) + 1
        start = self._idle.skip(prefix, revision, self.revision) + 1
        if start < first:
            raise Compacted(first)
        later = iter(self.changes[start - first :])
        found = tuple(page_of((change for change in later if change.key.startswith(prefix)), _size))
        reached = next((change.revision for change in later), self.revision + 1) - 1
        if reached == self.revision:
            self._idle.add(prefix, found[-1].revision if found else revision)
        is_recent = revision >= self._idle.reported and (reached - revision) * PASSED_OVER <= len(
            self.changes
        )
        if is_recent and not found:
            raise self._idle.not_yet(prefix, f"nothing changed since revision {revision}")
        return reached, found

    @query
    def changes_now(self, revision: int | None, prefix: str) -> tuple[int, int, tuple[Item, ...]]:
        """Return the latest revision followed by the result of `changes_since`, without waiting for a change.

        If `revision` is None, the latest one is used.
        """
        try:
            return self.revision, *self.changes_since.direct(
                self.revision if revision is None else revision, prefix
            )
        except NotYet:
            return self.revision, self.revision, ()


def _size(item: Item) -> int:
    return len(item.key) + len(item.value)
