"""What the manual promises to accept. Everything else may be refused, but must not lose data either.

The sources are docs/appendix/reference/edits.md and docs/appendix/guide/changing-types.md.
"""

from __future__ import annotations


def _is_in_calls(program, slot):
    """Whether callers send this slot. Its type can then change less than one that is only stored."""
    return slot.owner in ("Job", "Parameters") or (program.saves and slot.owner in ("Row", "Part", "Color"))


def _has_constant_default(slot):
    """The default of a nested record comes from a function."""
    return slot.types[0] != "Part"


def _has_ended_leases(program):
    """Whether the version of this release declares the removal of its last queue."""
    queues = [each for each in program.slots if each.kind == "Queue"]
    if not queues and program.parent and program.parent.version == program.version:
        return _has_ended_leases(program.parent)
    return bool(queues) and all(each.removed for each in queues)


def _allows_change(program, change):
    slot, is_marked = change.slot, change.mark == "right"
    match change.kind.split():
        case ["add", "attribute" | "dictionary" | "table" | "events" | "command" | "index" | "record"]:
            return True
        case ["remove", "index"] | ["set", "baseline"] | ["loosen", _] | ["change", "initial", _]:
            return True
        case ["add", "field" | "parameter" | "result"]:
            # A parameter without a mark cannot follow one that has a mark.
            marks = [each.added for each in program.of("Parameters")]
            return marks == sorted(marks)
        case ["add", _] if slot.kind == "Queue" and _has_ended_leases(program.parent):
            return is_marked and program.baseline == program.parent.version
        case ["add", *_]:
            return is_marked or slot.kind == "Queue"
        case ["rename", "migration"]:
            return True
        case ["replace", "migration"]:
            return False
        case ["remove", "field"] if slot.owner in ("Row", "Part") and _has_constant_default(slot):
            return is_marked
        case ["rename", *_]:
            return slot.owner in ("Parameters", "Color") or (
                change.mark != "missing" and slot.owner != "Service"
            )
        case ["remove", _] | ["narrow"]:
            # A `float` may store a whole number as one, so that it no longer fits `int`.
            loses_floats = change.kind == "narrow" and slot.types[-1] == "float"
            return is_marked and not _is_in_calls(program, slot) and not loses_floats
        case ["widen"]:
            return not _is_in_calls(program, slot)
        case ["change", "default"]:
            return not (slot.added and _is_in_calls(program, slot))
        case ["change", "type"] | ["tighten", _]:
            return False
    raise AssertionError(f"the manual says nothing about {change.kind}")


def allows(program):
    """Whether this release must be accepted after its parent, provided that its types allow the stored values."""
    if program.parent is None:
        return True
    derived = {id for id, _ in program.indexes if program.slot(id).kind == "derived"}
    needs_migration = derived - dict(program.parent.indexes).keys() - dict(program.migrations).keys()
    return not needs_migration and all(_allows_change(program, each) for each in program.changes)


def _follows(program, other):
    return program is other or (program.parent is not None and _follows(program.parent, other))


def allows_after(program, other):
    """Whether an allowed release must be accepted after another one has run, such as the one that it corrects."""
    if other.parent and other.version == other.parent.version and not _follows(program, other):
        # The log may have its additions, so only a release that adds nothing else may lack them.
        is_additive = {each.id for each in other.slots} - {each.id for each in other.parent.slots}
        if is_additive and not _follows(other, program):
            return False
    added = [each for each in program.slots if each.added and _is_in_calls(program, each)]
    return all((other.slot(each.id) or each).default == each.default for each in added)


def allows_return(program, *, is_in_force):
    """Whether the parent of an allowed release must be accepted again.

    is_in_force: all members have run the release, and its version is in force.
    """
    kinds = {each.kind for each in program.changes}
    if is_in_force:
        return kinds <= {"add index", "remove index", "change initial value"}
    return kinds.isdisjoint(("loosen post_init", "add derived field"))


def _allows_plain_writes(change):
    if change.kind == "remove field":
        return _has_constant_default(change.slot)
    return change.kind.startswith(("add", "rename")) and "derived" not in change.kind


def allows_plain_writes(program):
    """Whether the calls that `Outcome.is_plain` describes must be accepted throughout the deploy of an allowed release."""
    return all(map(_allows_plain_writes, program.changes))
