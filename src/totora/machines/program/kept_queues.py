"""`KeptQueues`: the queues that the catalog in the log has, and this release lacks.

Every node executes the commands of a queue, and its leases share their numbers with all others. So such a queue cannot be kept
as bytes. It joins the objects of the program, but not its release, so no caller is served with it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from copy import copy
from typing import Any, Final, cast

from ...core.rules import Rule
from ...core.version_numbers import library_version
from ...errors import ConfigurationError
from ...schema.additions import LEASES, addable_objects, parts_of_queue, queues_in
from ...schema.catalog import Catalog
from ...wire.entries import EntryReader
from ..builtin.claims import Claims
from ..builtin.dead_letters import DeadLetters
from ..builtin.delays import Delays
from ..builtin.endings import Endings
from ..builtin.leases import LeaseHolder, Leases
from ..builtin.queues import Queue
from ..builtin.set_aside import SetAside
from ..classes.call_types import CallType
from ..classes.listing import Since
from ..classes.metadata import as_owner, name_of_call, object_name
from ..classes.replicated import Replicated, methods_of
from ..classes.stored_calls import StoredCalls
from ..classes.timer_types import TIMER_TYPES
from ..classes.timers import TIMERS
from ..store.steps import Steps
from ..transactions.group import Group
from .release import Release, late_marks, stale_removals


def later_parts(queue: Queue) -> tuple[DeadLetters, Claims, Delays, Endings, SetAside]:
    """Create the objects that later releases of totora have added to a queue."""
    names = iter(parts_of_queue(object_name(queue))[1:])
    letters = DeadLetters(queue, next(names))
    claims = Claims(letters, next(names))
    parts = (
        letters,
        claims,
        Delays(letters, next(names)),
        Endings(queue, next(names)),
        SetAside(claims, next(names)),
    )
    rules = Rule.DEAD_LETTERS, Rule.CLAIMS, Rule.TIMERS, Rule.LIMITED_RETURNS, Rule.SET_ASIDE
    for rule, part in zip(rules, parts, strict=True):
        Since(library_version(rule), part)
    return parts


class KeptQueues:
    """It adds to the objects of `group`, and to `listed`, `run` and `stored` of the `Program`.

    undeclared: the reverse: the parts of this release's queues that the catalog lacks. Nothing may use or save them.
    """

    def __init__(
        self,
        release: Release,
        group: Group,
        listed: dict[str, Replicated],
        run: dict[type, Callable[..., Any]],
        stored: StoredCalls,
    ) -> None:
        self._release, self._group, self._listed, self._run, self._stored = (
            release,
            group,
            listed,
            run,
            stored,
        )
        self._objects: Final = cast("dict[str, Replicated]", group.objects)
        self.own_parts: Final = {part for name in queues_in(release.catalog) for part in parts_of_queue(name)}
        self.undeclared: set[str] = set()
        self._readers: dict[str, EntryReader[Any]] = {}

    def reader(self, own: EntryReader[Any]) -> EntryReader[Any]:
        """One that also decodes the commands of the kept objects."""
        if not (readers := self._readers):
            return own
        both = copy(own)
        both.read = lambda call: readers.get(name_of_call(bytes(call)), own).read(call)
        return both

    def follow(self, before: Catalog | None) -> Steps[None]:
        """An entry has replaced this catalog. All replicas discard what it removes, and give new queues the same numbers."""
        if before is None or (now := self._group.database.catalog) is None:
            self.show()
            return
        gone = addable_objects(before) - now.objects.keys()
        for each in self._ready_made(gone):
            each.forget()
        calls = {
            name for name in (*before.commands, *self._stored.commands) if name.rpartition(".")[0] in gone
        }
        if calls := calls | ((before.commands.keys() - now.commands.keys()) & now.withdrawn.keys()):
            yield from self._group.objects[TIMERS].cancel_calls(calls)
        for name, version in sorted(now.withdrawn.items()):
            if version > before.version and name.rpartition(".")[0] in now.commands:
                self._group.objects[TIMER_TYPES].discard(name, version)
        if now.version > before.version:
            self._group.objects[TIMERS].end_set_aside()
        self.show()
        if self._group.next_number:
            for each in self._ready_made(addable_objects(now) - before.objects.keys()):
                each.skip_numbers(self._group.next_number)

    def _ready_made(self, names: set[str]) -> Iterator[Replicated]:
        return (
            each for name, each in self._listed.items() if name in names and not each.__totora_transactional__
        )

    def show(self) -> None:
        """Have exactly the queues of the release and of the present catalog. Raises ConfigurationError."""
        catalog, own = self._group.database.catalog, self._release.objects
        # The mark has discarded the object, so this node must stop before a snapshot replaces its entries.
        executed = [name for name, each in own.items() if not each.__totora_transactional__]
        for conflict in stale_removals(catalog, self._release, executed) if catalog else ():
            raise ConfigurationError(conflict.text)
        for conflict in late_marks(catalog, self._release) if catalog else ():
            raise ConfigurationError(conflict.text)
        self.undeclared = self.own_parts - catalog.objects.keys() if catalog else set()
        queues = [name for name in queues_in(catalog or Catalog()) if not isinstance(own.get(name), Queue)]
        kept = {part for name in queues for part in (LEASES, *parts_of_queue(name))}
        if not (kept or self._readers):
            return
        for name in sorted((kept - {LEASES}) & own.keys()):
            raise ConfigurationError(
                f"the cluster has a queue {name!r}: give the object of this program another name"
            )
        for name in sorted(self._objects.keys() - own.keys() - kept):
            self._remove(name)
        if queues and LEASES not in self._objects:
            self._add(Leases())
        for queue in [Queue(name) for name in queues if name not in self._objects]:
            for part in queue, *later_parts(queue):
                self._add(part)
        if isinstance(leases := self._objects.get(LEASES), Leases):
            leases.holders = [each for each in self._listed.values() if isinstance(each, LeaseHolder)]
            for holder in leases.holders:
                holder.leases = leases
        commands = self._stored.commands.items()
        self._readers = {
            name: EntryReader(each.message) for name, each in commands if object_name(each.replica) in kept
        }

    def _add(self, replica: Replicated) -> None:
        as_owner(replica).group, other = self._group, next(iter(self._listed.values()))
        Replicated.pass_time(replica, other.log_age_ns)
        self._objects[object_name(replica)] = self._listed[object_name(replica)] = replica
        for kind in (CallType(replica, each) for each in methods_of(type(replica)) if each.changes):
            self._stored.commands[kind.message.__name__], self._run[kind.message] = kind, kind.run

    def _remove(self, owner: str) -> None:
        del self._objects[owner], self._listed[owner]
        for name in [each for each in self._stored.commands if each.rpartition(".")[0] == owner]:
            del self._run[self._stored.commands.pop(name).message]
