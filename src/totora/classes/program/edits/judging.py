"""`conflicts`: decides whether a release can use the data of a log, given its differences from that log.

A node checks this before it sends anything, and whenever the types in the log change (docs/appendix/design/stored-types.md).
The log takes precedence over the types in the file `IDENTITY`, so that a start with a wrong release can be corrected.
Stored values are decoded only if the types cannot decide: for a narrower type that waits for its version, for a change
from `int` to `float`, and if the decoding code differs from the leader's.

A running node with a conflict starts an election only if all connected voters have older logs, or after two election
timeouts without a leader. It then replicates its log, and transfers the leadership.

Values of ready-made objects and timers are normally decoded long after the start, which is too late to refuse a
release. So `IDENTITY` and backups keep the last 32 checksums of the `__post_init__` code of those values. A starting
node decodes the values only if its checksum is new, because a value that was unreadable before must not prevent a
restart.
"""

import enum
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import assert_never

from ....schema.catalog import VALUES, Catalog
from ....schema.conflicts import Conflict
from ....schema.schema import Schema
from ...store.changes import Agreed, Name
from ..release import Release
from . import kinds
from .release_diff import ReleaseDiff, early_removals, lacked_names, late_marks
from .type_diff import TypeDiff, lost_defaults, unreadable_values
from .wording import describe, with_additions_as_reason


class Outcome(enum.Enum):
    REFUSED = enum.auto()
    REFUSED_WITH_ADDITIONS = enum.auto()
    """The release lacks something that another release has added, and is refused only if it also adds something.

    The lack alone is normal after a rollback. But a missing name together with a new one may be an undeclared rename.
    """


def outcome_of(problem: kinds.Problem) -> Outcome:
    match problem:
        case kinds.AdditionMissing() | kinds.ValueFieldMissing() | kinds.FieldMissing():
            return Outcome.REFUSED_WITH_ADDITIONS
        case kinds.AttributeMissing() | kinds.MadePlain():
            return Outcome.REFUSED if problem.is_required else Outcome.REFUSED_WITH_ADDITIONS
        case (
            # Stored values would be lost, or get another meaning.
            kinds.RequiredFieldMissing()
            | kinds.KeyFieldMissing()
            | kinds.TypeChanged()
            | kinds.FormChanged()
            | kinds.NarrowedWithoutMigration()
            | kinds.FirstDefaultLost()
            | kinds.ValuesUnreadable()
            | kinds.AdditionReplaced()
            | kinds.UpgradeConflict()
            # The data or the entries of a removed name would be confused with those of the new one.
            | kinds.NameReused()
            | kinds.ReadyMadeObjectReused()
            | kinds.LeasesReused()
            | kinds.FieldReused()
            | kinds.ValueFieldReused()
            # The release would not have something that the version in force uses.
            | kinds.ObjectRemovedTooEarly()
            | kinds.FieldRemovedTooEarly()
            | kinds.QueueAddedTooLate()
        ):
            return Outcome.REFUSED
        case _:
            assert_never(problem)


def conflicts(logged: Catalog, agreed: Mapping[Name, Agreed], release: Release) -> list[Conflict]:
    """Return the reasons why a release cannot use data with the objects and types that the log has recorded."""
    edits = list(ReleaseDiff(logged, agreed, release).edits())
    additions = [edit for edit in edits if isinstance(edit, kinds.Addition)]
    problems = [edit for edit in edits if not isinstance(edit, kinds.Addition)]
    refused = [each for each in problems if outcome_of(each) is Outcome.REFUSED]
    lacked = [each for each in problems if outcome_of(each) is Outcome.REFUSED_WITH_ADDITIONS]
    found = _described(refused, logged.version, release)
    if lacked and additions:
        first, *others = _described(lacked, logged.version, release)
        found.append(with_additions_as_reason(first, lacked_names(logged, agreed, release), additions))
        found += others
    return list(dict.fromkeys(found))


def can_use(name: Name, agreed: Agreed, schema: Schema, version: int) -> bool:
    """Whether a release that declares the type `schema` for an attribute or collection can use its stored values.

    This is the part of `conflicts` that needs nothing but that type. The release must have the version in force.
    """
    if name[1] == VALUES:
        return not unreadable_values(agreed.schema, schema, version, is_set=False)
    diff = TypeDiff(".".join(name), agreed, schema, version, version + 1)
    problems = chain(diff.changed_types(), diff.losses(), diff.narrowed_types())
    return all(outcome_of(each) is not Outcome.REFUSED for each in problems)


def conflicts_of_marks(logged: Catalog, release: Release) -> list[Conflict]:
    """Find the ready-made objects, such as queues, that the log uses although the release declares them absent.

    That happens if `Removed` names too early a version, or `Since` too late a one.
    """
    executed = [name for name, each in release.objects.items() if not each.__totora_transactional__]
    problems = chain(early_removals(logged, release, executed), late_marks(logged, release))
    return _described(problems, logged.version, release)


def conflicts_before_catalog(agreed: Mapping[Name, Agreed], release: Release) -> Iterator[Conflict]:
    """Find the types of a release that exclude the first recorded default of a field.

    This is the check for a log that has recorded types, but no list of objects (`Catalog`) yet.

    Other differences do not stop a running node here, because release 0.5.0 has accepted them.
    """
    for name, place in release.places.items():
        if name in agreed:
            problems = lost_defaults(place.attribute.label, agreed[name], place.attribute.schema)
            yield from _described(problems, agreed[name].version, release)


def _described(problems: Iterable[kinds.Problem], version: int, release: Release) -> list[Conflict]:
    return [describe(each, version, release.next_version(version)) for each in problems]
