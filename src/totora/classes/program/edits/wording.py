"""Builds the message and remedy for each difference between a release and the log. `judging` decides on refusals."""

from collections.abc import Collection, Iterable
from typing import Final, assert_never

from ....schema.conflicts import Conflict, Missing
from ...snapshots.gone_attributes import gone_attribute
from . import kinds

NAMES_SHOWN_MAX: Final = 12


def describe(problem: kinds.Problem, version: int, next_version: int) -> Conflict:
    """Build the message for one way in which a release differs from the log, with its remedy.

    version: the version in force.
    next_version: the version that a new declaration, such as `removed=`, must name.
    """
    match problem:
        case kinds.AdditionMissing(name):
            return Conflict(
                f"{name} was added by another release, and is missing: keep it, or discard it with "
                f"Removed({next_version}, {name!r}) in objects="
            )
        case kinds.ValueFieldMissing(record, field):
            return Conflict(
                f"{record}.{field} was added by another release, and is missing: keep it, or discard it with "
                f"@evolved(removed={ {field: next_version} }) above {record}"
            )
        case kinds.FieldMissing() | kinds.RequiredFieldMissing() | kinds.TypeChanged():
            remedy = (
                f"keep the former type, and fill a new field or attribute in a @migration({next_version})"
            )
            return problem.difference.conflict(problem.attribute, remedy)
        case kinds.KeyFieldMissing(attribute, field):
            return Conflict(
                f"{attribute}: `{field}` was removed from a key or a member of a set, so different ones may become equal: "
                f"keep the former type, and fill a new field or attribute in a @migration({next_version})"
            )
        case kinds.AttributeMissing(replica, stored, successor):
            return gone_attribute(replica, stored, successor, next_version)
        case kinds.MadePlain(name):
            return Conflict(
                f"{name} was transactional: run all members with execute_on='all' before it becomes a plain class"
            )
        case kinds.FormChanged(attribute, former, now):
            return Conflict(
                f"{attribute}: the type was {former} and is now {now}, which is stored in another way: "
                f"keep the former type, and fill a new field or attribute in a @migration({next_version})"
            )
        case kinds.NarrowedWithoutMigration(attribute, difference, was_widened=True):
            return Conflict(
                f"{attribute}: {difference}: another release may have stored such values, so going back to this type is not "
                f"possible: keep the wider type until you have changed them, and then add a @migration({next_version})"
            )
        case kinds.NarrowedWithoutMigration(attribute, difference):
            return Conflict(
                f"{attribute}: {difference}: keep the wider type, or narrow it in a release whose class has a "
                f"@migration({next_version})"
            )
        case kinds.FirstDefaultLost(attribute, reason):
            return Conflict(
                f"{attribute}: the type would change the stored values that lack a field, because {reason} when all members "
                "had it: keep a type and a default that allow this value, or give the field another name"
            )
        case kinds.ValuesUnreadable(name, difference):
            remedy = "keep the wider type, or copy the values to an object with another name"
            return difference.conflict(f"the values of {name!r}", remedy)
        case kinds.AdditionReplaced():
            now_name = problem.field.attribute
            return Conflict(
                f"{problem.record} has `{now_name}` in the position of `{problem.added.name}`, which another release has "
                f"added: keep both, or declare a rename with renamed={ {now_name: problem.added.name} }"
            )
        case kinds.UpgradeConflict(conflict):
            return conflict
        case kinds.NameReused(name, removed_in):
            return Conflict(
                f"{name} was removed in version {removed_in}: choose another name, or add it in a release with a "
                f"@migration({version + 1})"
            )
        case kinds.ReadyMadeObjectReused(name, removed_in):
            return Conflict(
                f"{name} was removed in version {removed_in}: choose another name, or add Baseline({removed_in}) to "
                f"objects= and write Since({version + 1}, ...) around the new object"
            )
        case kinds.LeasesReused():
            return Conflict(
                "the last queue or lock was removed, and the leases with it: delete its code, add "
                f"Baseline({version}) to objects=, and write Since({version + 1}, ...) around the new one"
            )
        case kinds.FieldReused(attribute, record, field, removed_in):
            return Conflict(
                f"{attribute}: `{field}` was removed in version {removed_in}: write "
                f"@evolved(added={ {field: next_version} }) above {record}",
                (Missing("type", record, "added", field),),
            )
        case kinds.ValueFieldReused(name, field):
            return Conflict(
                f"the values of {name!r}: `{field}` replaces a removed field, which stored values still contain: "
                "leave it out, or copy the values to an object with another name"
            )
        case kinds.ObjectRemovedTooEarly(name):
            return Conflict(
                f"{name} is in use in version {version}: declare its removal for version {next_version}",
                (Missing("objects", name, "Removed"),),
            )
        case kinds.FieldRemovedTooEarly(attribute, record, field):
            return Conflict(
                f"{attribute}: `{field}` is stored in version {version}, which is in force: write "
                f"@evolved(removed={ {field: next_version} }) above {record}",
                (Missing("type", record, "removed", field),),
            )
        case kinds.QueueAddedTooLate(name):
            return Conflict(
                f"{name} is in use in version {version}: leave Since() as it was; if a later version has "
                "removed that queue, add its Baseline() to objects= on all members"
            )
        case _:
            assert_never(problem)


def with_additions_as_reason(
    conflict: Conflict, lacked: Collection[str], additions: Iterable[kinds.Addition]
) -> Conflict:
    """Extend the message for a missing name with the reason for the refusal: the release also adds something.

    lacked: all names that the release lacks.
    """
    added = {
        each.name if isinstance(each, kinds.NameAdded) else f"version {each.version}" for each in additions
    }
    text = f"{conflict.text}; it cannot lack {_listed(lacked)}, because it adds {_listed(added)}"
    return Conflict(text, conflict.missing)


def _listed(names: Collection[str]) -> str:
    shown = ", ".join(sorted(names)[:NAMES_SHOWN_MAX])
    return f"{shown} and more" if len(names) > NAMES_SHOWN_MAX else shown
