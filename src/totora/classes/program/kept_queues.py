"""`KeptQueues`: the queues that this release lacks, although the log's list of objects (its catalog) has them.

Every node executes the commands of a queue, and its leases share their numbers with all others. So such a queue cannot be kept
as bytes. It joins the objects of the program, but not its release, so no caller is served with it.

A node checks its `Since` and `Removed` declarations whenever it gets a catalog (`judging.conflicts_of_marks`). It stops
if `Removed` or a later `Since` excludes a queue from a version whose catalog has it, because its snapshots would lack
the jobs. The log overrules the declaration in `IDENTITY`, so the node can go back. Any `Since` up to the version that
added the queue is accepted.
"""

from collections.abc import Callable, Iterator
from copy import copy
from typing import Any, Final, cast

from ...errors import ConfigurationError
from ...raft.wire.entries import EntryReader
from ...raft.wire.object_entries import name_of_call
from ...rules import Rule
from ...schema.additions import LEASES, addable_objects, parts_of_queue, queues_in
from ...schema.catalog import Catalog
from ...state.machine.steps import Steps
from ...state.methods.method import methods_of
from ...version_numbers import library_version
from ..declaring.call_types import CallType
from ..declaring.listing import Since
from ..declaring.metadata import as_owner, object_name
from ..declaring.replicated import Replicated
from ..declaring.stored_calls import StoredCalls
from ..declaring.timer_types import TIMER_TYPES
from ..declaring.timers import TIMERS
from ..ready_made.claims import Claims
from ..ready_made.dead_letters import DeadLetters
from ..ready_made.delays import Delays
from ..ready_made.endings import Endings
from ..ready_made.leases import LeaseHolder, Leases
from ..ready_made.queues import Queue
from ..ready_made.set_aside import SetAside
from ..transactions.group import Group
from .edits.judging import conflicts_of_marks
from .release import Release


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
    """Runs the queues that the log has recorded and this release lacks, so that their jobs are not lost.

    It adds them to the objects of `group`, and to `listed`, `run` and `stored` of the `Program`.

    undeclared: the parts of this release's queues that the log has not recorded. Nothing may use or save them.
    on_added: tells the node that it may have a new queue, whose leases expire. Any thread may call it.
    """

    def __init__(
        self,
        release: Release,
        group: Group,
        listed: dict[str, Replicated],
        run: dict[type, Callable[..., Any]],
        stored: StoredCalls,
    ) -> None:
        self._release: Final = release
        self._group: Final = group
        self._listed: Final = listed
        self._run: Final = run
        self._stored: Final = stored
        self._objects: Final = cast("dict[str, Replicated]", group.objects)
        self.own_parts: Final = {part for name in queues_in(release.catalog) for part in parts_of_queue(name)}
        self.undeclared: set[str] = set()
        self._readers: dict[str, EntryReader[Any]] = {}
        self.on_added: Callable[[], None] = lambda: None

    @property
    def has_queues(self) -> bool:
        return bool(self._readers)

    def reader(self, own: EntryReader[Any]) -> EntryReader[Any]:
        """Extend the entry reader `own`, so that it also decodes the commands of queues that this release lacks."""
        if not (readers := self._readers):
            return own
        both = copy(own)
        both.read = lambda call: readers.get(name_of_call(bytes(call)), own).read(call)
        return both

    def follow(self, before: Catalog | None) -> Steps[None]:
        """Update the ready-made objects and timers after an entry has replaced `before`, the log's list of objects.

        All replicas discard what the new list removes, and let new queues begin with the same numbers.
        """
        if before is None or (now := self._group.database.catalog) is None:
            self.show()
            return
        gone = addable_objects(before) - now.objects.keys()
        for each in self._ready_made(gone):
            each.forget()
        if calls := self._removed_commands(before, now, gone):
            yield from self._group.objects[TIMERS].cancel_calls(calls)
        self._discard_removed_parameters(before, now)
        if now.version > before.version:
            self._group.objects[TIMERS].end_set_aside()
        self.show()
        if self._group.next_number:
            for each in self._ready_made(addable_objects(now) - before.objects.keys()):
                each.skip_numbers(self._group.next_number)

    def _removed_commands(self, before: Catalog, now: Catalog, gone: set[str]) -> set[str]:
        """Return the commands of the objects that are gone, and those that `Removed` names."""
        known = (*before.commands, *self._stored.commands)
        of_objects = {name for name in known if name.rpartition(".")[0] in gone}
        return of_objects | ((before.commands.keys() - now.commands.keys()) & now.withdrawn.keys())

    def _discard_removed_parameters(self, before: Catalog, now: Catalog) -> None:
        for name, version in sorted(now.withdrawn.items()):
            is_parameter = name.rpartition(".")[0] in now.commands
            if is_parameter and version > before.version:
                self._group.objects[TIMER_TYPES].discard(name, version)

    def _ready_made(self, names: set[str]) -> Iterator[Replicated]:
        return (
            each for name, each in self._listed.items() if name in names and not each.__totora_transactional__
        )

    def show(self) -> None:
        """Add or remove queues, so that the program has exactly those that its release declares or the log lists.

        Raises ConfigurationError if a `Since`, a `Removed` or a name of the release conflicts with the log.
        """
        catalog = self._group.database.catalog
        if catalog is None:
            self.undeclared = set()
            self._keep([])
            return
        # A wrong `Removed` or `Since` has discarded an object that the log still uses. This node must stop before a
        # snapshot replaces that object's entries.
        if conflicts := conflicts_of_marks(catalog, self._release):
            raise ConfigurationError(conflicts[0].text)
        self.undeclared = self.own_parts - catalog.objects.keys()
        self._keep(
            [name for name in queues_in(catalog) if not isinstance(self._release.objects.get(name), Queue)]
        )

    def _keep(self, queues: list[str]) -> None:
        """Run exactly these queues of other releases beside the objects of this release."""
        if not queues and not self._readers:
            return
        declared = self._release.objects.keys()
        kept = {part for name in queues for part in (LEASES, *parts_of_queue(name))}
        if clashing := (kept - {LEASES}) & declared:
            raise ConfigurationError(
                f"the cluster has a queue {min(clashing)!r}: give the object of this program another name"
            )
        for name in sorted(self._objects.keys() - declared - kept):
            self._remove(name)
        self._add_queues(queues)
        self._connect_leases()
        commands = self._stored.commands.items()
        self._readers = {
            name: EntryReader(each.message) for name, each in commands if object_name(each.replica) in kept
        }
        if queues:
            self.on_added()

    def _add_queues(self, names: list[str]) -> None:
        if names and LEASES not in self._objects:
            self._add(Leases())
        for queue in [Queue(name) for name in names if name not in self._objects]:
            for part in queue, *later_parts(queue):
                self._add(part)

    def _connect_leases(self) -> None:
        if isinstance(leases := self._objects.get(LEASES), Leases):
            leases.holders = [each for each in self._listed.values() if isinstance(each, LeaseHolder)]
            for holder in leases.holders:
                holder.leases = leases

    def _add(self, replica: Replicated) -> None:
        as_owner(replica).group = self._group
        other = next(iter(self._listed.values()))
        Replicated.pass_time(replica, other.log_age_ns)
        self._objects[object_name(replica)] = self._listed[object_name(replica)] = replica
        for kind in (CallType(replica, each) for each in methods_of(type(replica)) if each.changes):
            self._stored.commands[kind.message.__name__] = kind
            self._run[kind.message] = kind.run

    def _remove(self, owner: str) -> None:
        del self._objects[owner], self._listed[owner]
        for name in [each for each in self._stored.commands if each.rpartition(".")[0] == owner]:
            del self._run[self._stored.commands.pop(name).message]
