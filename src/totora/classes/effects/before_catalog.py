"""What differs while the leader executes commands, and the log has no catalog yet (docs/appendix/design/stored-types.md).

A catalog lists the objects, commands and types of the program.

The log lacks one at feature level 7, and at later levels until the leader has copied its rows into the log. The objects
then hold the state, so a node cannot keep what its release lacks.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from ...errors import ConfigurationError
from ...schema.fitting import Fitting, Unfit, without_removed
from ...schema.schema import Schema
from ...version_numbers import includes
from ..declaring.events import event_log_at, event_schema
from ..declaring.metadata import lifetime_of
from ..program.program import Program
from ..store.changes import Agreed, Change, EventEmitted, Name
from ..store.database import Version
from ..values.attributes import state_of
from .agreement import Agreement, schemas_of


class AgreementBeforeCatalog(Agreement):
    """Checks the types of the leader's writes before the log has a `Catalog`, the list of the program's objects.

    This class itself records the types of new attributes, and all types of a program version when it comes into force.
    """

    def __init__(
        self,
        program: Program,
        version: int,
        do_members_agree: Callable[[], bool | None],
        rows: Version,
        first: Sequence[Change],
    ) -> None:
        super().__init__(program, version, do_members_agree, rows, first)
        self._in_force: Final = list(names_in_force(program, version))
        self._adopt_version()
        for name in self._declared:
            agreed = self._agreed.get(name)
            # Log that the program has changed an attribute from a dictionary to a table, or the reverse.
            # The other members need not have that release yet, because each node can convert between the two.
            if agreed is not None and agreed.is_table != self._is_table(name):
                self._record(name, replace(agreed, is_table=not agreed.is_table))

    def _declared_types(self, program: Program) -> dict[Name, Schema]:
        return dict(schemas_of(program, has_catalog=False))

    def _text_decoders(self, program: Program) -> dict[Name, Callable[[bytes], Any]]:
        """Return no decoders, because events of text or bytes are not converted until the log has a `Catalog`."""
        return {}

    def _hidden_classes(self) -> dict[Name, set[str]]:
        """Return no record classes whose unknown fields must be preserved when a row is written.

        Until the log has a `Catalog`, a leader cannot preserve stored fields that its program lacks. It refuses to
        change a row with such a field instead.
        """
        return {}

    def note_due_types(self) -> None:
        self._adopt_version()
        super().note_due_types()

    def _adopt_shared_type(self, name: Name) -> bool:
        return self._adopt_version() or super()._adopt_shared_type(name)

    def _may_widen(self, name: Name) -> bool:
        """Return True, because a log without a `Catalog` accepts any type for an attribute if all members have it.

        That holds both for replacing a logged type and for the first type of a new attribute.
        """
        return True

    def _adopt_version(self) -> bool:
        """Record this program's types in the log, if the version in force has none yet and enough members have them."""
        is_due = bool(self._in_force) and has_no_types(self._version, self._agreed)
        if not (is_due and do_enough_agree(self._agreed, self.do_members_agree)):
            return False
        for name in self._in_force:
            self._adopt(name)
        return True


def names_in_force(program: Program, version: int) -> Iterator[Name]:
    """Yield the stored names of the objects that this version has."""
    for name, _ in schemas_of(program, has_catalog=False):
        if includes(version, lifetime_of(program.objects[name[0]]).since):
            yield name


def has_no_types(version: int, agreed: Mapping[Name, Agreed]) -> bool:
    """Whether all types in the log (`agreed`) were recorded before this version of the program."""
    return all(each.version < version for each in agreed.values())


def do_enough_agree(agreed: Mapping[Name, Agreed], do_members_agree: Callable[[], bool | None]) -> bool:
    """Whether enough members have this program's stored types for the leader to record them in the log.

    Usually all members must. While the log has no types at all, members that were not seen are ignored, because no
    command can run until types are recorded.
    """
    return bool(do_members_agree()) if agreed else do_members_agree() is not False


class ChangesBeforeCatalog:
    """Checks changes from a log that has no `Catalog` yet, and stops the node if its release would lose a value.

    `EffectsApplier` calls its methods, which raise ConfigurationError in that case.
    """

    def __init__(self, program: Program) -> None:
        self._program: Final = program
        self._readers: Final[dict[Name, tuple[Schema, Fitting]]] = {}

    def require_kept(self, name: Name) -> None:
        """Check that this release has the attribute or declares it as removed. Otherwise its value would be lost."""
        if name not in self._program.stores and not self._program.release.removal_of(name):
            raise unreadable(f"a value of {'.'.join(name)}")

    def emit(self, change: EventEmitted) -> None:
        """Add an event from the log, after checking that it fits the type of this program completely.

        Unlike rows, events need that, because snapshots describe them with this program's type.
        """
        name = change.owner, change.stream
        replica = self._program.objects[change.owner]
        log = event_log_at(replica, change.stream)
        if log is None:
            self.require_kept(name)
            return
        agreed = self._program.database.agreed.get(name)
        try:
            if agreed is not None:
                read = self._reader(name, agreed.schema)
                if not log.codec.types.is_plain:
                    read(change.event)
        except (Unfit, ValueError) as error:
            raise unreadable(f"an event of {'.'.join(name)}") from error
        log.add_recorded(replica, change.event, change.position)

    def _reader(self, name: Name, agreed: Schema) -> Fitting:
        """Return a check that raises Unfit for a logged event that this program's event type cannot hold."""
        if name not in self._readers or self._readers[name][0] is not agreed:
            owner, stream = name
            declared = event_schema(state_of(type(self._program.objects[owner])).stored[stream].schema)
            source = without_removed(event_schema(agreed), declared)
            self._readers[name] = agreed, Fitting(source, declared)
        return self._readers[name][1]


def unreadable(what: str) -> ConfigurationError:
    return ConfigurationError(
        f"the log holds {what} that this program would lose: start the release that has stored it, or declare what "
        "this one lacks with removed="
    )
