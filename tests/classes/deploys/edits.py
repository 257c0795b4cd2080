"""The kinds of edits. Each is a function in `EDITS`, and `manual` says which of them must be accepted.

A function gets the program and the edit. It returns the edited program and the slot concerned, or None if the program
has nothing to edit in this way. So any list of edits gives a program, and the shrinker can drop each of them.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial

from tests.classes.deploys.programs import OBJECTS, RECORDS, VALUES, Change, Slot, choose

SCALARS = ("int", "bool", "str", "list[int]")
FIELDS = (*RECORDS, "Parameters")


@dataclass(frozen=True)
class Edit:
    """seed: chooses the subject, and is part of new names.
    mark: "right", "missing", or "stale" for the version of the previous release.
    variant: a corrected release repeats an edit with another variant, which gives another default.
    """

    kind: str
    seed: int
    mark: str = "right"
    variant: int = 0

    def choose(self, options, purpose=""):
        return choose(options, self.seed, purpose)


def edited(program, edits):
    for edit in edits:
        if edit.mark == "stale" and program.parent and program.parent.version == 1:
            edit = replace(edit, mark="missing")
        if outcome := EDITS[edit.kind](program, edit):
            program, slot = outcome
            marks = (max(each.added, each.removed) for each in program.slots)
            changes = (*program.changes, Change(edit.kind, edit.mark, slot))
            program = replace(program, changes=changes, version=max(program.version, *marks))
    return program


def _version(program, edit):
    if program.parent is None or edit.mark == "missing":
        return 0
    return program.parent.version + (edit.mark == "right")


def _subject(program, edit, owners, condition=lambda slot: True):
    """A slot that no other code of the program names, and that this release has not edited."""
    used = {"number", "rows", "member_a", "member_b", *dict(program.indexes), *dict(program.migrations)}
    if program.parent:
        used |= {each.slot.id for each in program.changes if each.slot}
    free = [each for each in program.of(*owners) if each.id not in used]
    return edit.choose(
        each for each in free if each.kind not in ("timers", "calls", "derived", "lists") and condition(each)
    )


def _add(program, edit, owner, kind, types=(), name=None):
    id = f"{name or kind.lower()}_{edit.seed}"
    defaults = (VALUES | {"Color": ("member_a", "member_b")}).get(types[0] if types else "", (None,))
    default = defaults[(edit.choose(range(6), "default") + edit.variant) % len(defaults)]
    slot = Slot(id, id, owner, kind, types, default, added=0 if owner == "Shop" else _version(program, edit))
    return program.with_slot(slot), slot


def _scalar(program, edit):
    return (edit.choose((*SCALARS, "Color") if program.of("Color") else SCALARS, "type"),)


def _with_record(program, name):
    if program.has_class(name):
        return program
    id = f"{name.lower()}_first"
    program = program.with_slot(Slot(id, id, name, "field", ("int",), 0))
    return replace(program, changes=(*program.changes, Change("add record", "right", program.slot(id))))


# -- parts that only the first release gets


def use_enum(program, edit):
    for id in "member_a", "member_b", "member_c":
        program = program.with_slot(Slot(id, id, "Color", "member"))
    return _add(program, edit, "Row", "field", ("Color",))


def use_union(program, edit):
    return _add(program, edit, "Row", "field", ("int", edit.choose(("None", "str", "float"))))


def use_nesting(program, edit):
    return _add(_with_record(program, "Part"), edit, "Row", "field", ("Part",))


def use_timers(program, edit):
    return _add(_with_record(program, "Job"), edit, "Shop", "timers", ("Job",))


def use_calls(program, edit):
    program = _with_record(_with_record(program, "Parameters"), "Receipt")
    return _add(program, edit, "Shop", "calls", ("Parameters",))


def use_saving(program, edit):
    return replace(program, saves=True), None


def use_sending(program, edit):
    return replace(program, saves=True, sends=True), None


def use_pruning(program, edit):
    return replace(program, prunes=True), None


def use_lists(program, edit):
    return _add(program, edit, "Shop", "lists", ("Row",))


# -- additions


def add_field(owners, program, edit):
    owner = edit.choose(each for each in owners if program.of(each))
    types = _scalar(program, edit) if owner in ("Row", "Part") else (edit.choose(SCALARS[:3]),)
    return owner and _add(program, edit, owner, "field", types)


def add_member(program, edit):
    return _add(program, edit, "Color", "member") if program.of("Color") else None


def add_attribute(kind, program, edit):
    has_rows = edit.choose(range(4), "rows") < (1 if kind == "attribute" else 3)
    return _add(program, edit, "Shop", kind, ("Row",) if has_rows else _scalar(program, edit))


def add_object(program, edit):
    kind = edit.choose(OBJECTS)
    if kind == "Set":
        return _add(program, edit, "Service", kind, ("int",))
    return _add(_with_record(program, "Job"), edit, "Service", kind, ("Job",))


def add_queue(program, edit):
    return _add(_with_record(program, "Job"), edit, "Service", "Queue", ("Job",))


def add_class(program, edit):
    return _add(program, edit, "Service", "Notes", ("Row",))


def add_table_with_command(program, edit):
    return _add(program, edit, "Shop", "notes", ("Row",))


def add_command(program, edit):
    """Each version has a command with `since=`."""
    return replace(program, version=program.parent.version + 1 if program.parent else 2), None


def _with_index(program, edit, slot):
    return replace(program, indexes=(*program.indexes, (slot.id, edit.choose(("index", "unique")))))


def add_index(program, edit):
    slot = edit.choose(
        each
        for each in program.of("Row")
        if each.types[0] in ("int", "bool", "str", "Color")
        and each.types[1:] in ((), ("None",))
        and each.id not in dict(program.indexes)
    )
    return slot and (_with_index(program, edit, slot), slot)


def _with_migration(program, slot):
    return (
        replace(program, migrations=(*program.migrations, (slot.id, slot.added))) if slot.added else program
    )


def add_migration(program, edit):
    program, slot = _add(program, edit, "Row", "field", ("int",), "filled")
    program = _with_migration(program, slot)
    return _with_index(program, edit, slot) if edit.choose((False, True), "index") else program, slot


def add_derived_field(program, edit):
    if program.style == "pydantic":  # Its validators do not run when a model is decoded.
        return None
    program, slot = _add(program, edit, "Row", "derived", ("int",))
    if edit.choose((False, True), "migration"):
        program = _with_migration(program, slot)
    return _with_index(program, edit, slot) if edit.choose(range(3), "index") else program, slot


# -- other edits


def remove(owners, program, edit):
    if not (slot := _subject(program, edit, owners)):
        return None
    if slot.owner != "Parameters" and (version := _version(program, edit)):
        return program.with_slot(slot, removed=version), slot
    return program.without(slot), slot


def remove_index(program, edit):
    return (replace(program, indexes=program.indexes[1:]), None) if program.indexes else None


def rename(owners, program, edit):
    if not (slot := _subject(program, edit, owners)):
        return None
    name = f"renamed_{edit.seed}"
    if slot.owner in ("Parameters", "Color") or (edit.mark != "missing" and slot.owner != "Service"):
        return program.with_slot(slot, name=name), slot
    if slot.owner == "Receipt":
        return program.with_slot(slot, name=name, declares_name=False), slot
    # Without a declaration, nothing distinguishes a rename from a removal and an addition.
    return program.without(slot).with_slot(replace(slot, id=name, name=name)), slot


def _typed(program, edit, owners, condition=lambda slot: True):
    return _subject(program, edit, owners, lambda slot: not program.is_record(slot) and condition(slot))


def _with_version(program, edit):
    return replace(program, version=max(program.version, _version(program, edit)))


def widen(program, edit):
    def others(slot):
        possible = {"int": ("None", "str", "float"), "bool": ("None", "str")}.get(slot.types[0], ("None",))
        return [each for each in possible if each not in slot.types]

    if not (slot := _typed(program, edit, (*FIELDS, "Shop"), others)):
        return None
    return _with_version(program, edit).with_slot(slot, types=(*slot.types, edit.choose(others(slot)))), slot


def _with_narrowing(program, edit):
    """An empty migration declares it."""
    versions = {*program.narrowed_in, _version(program, edit)} - {0}
    return replace(_with_version(program, edit), narrowed_in=tuple(sorted(versions)))


def narrow(program, edit):
    slot = _typed(program, edit, (*FIELDS, "Shop"), lambda slot: len(slot.types) > 1)
    return slot and (_with_narrowing(program, edit).with_slot(slot, types=slot.types[:-1]), slot)


def remove_member(program, edit):
    slot = _subject(program, edit, ("Color",))
    return slot and (_with_narrowing(program, edit).without(slot), slot)


def change_type(program, edit):
    if not (slot := _typed(program, edit, (*FIELDS, "Shop"))):
        return None
    name = edit.choose(each for each in SCALARS[:3] if each != slot.types[0])
    return _with_version(program, edit).with_slot(slot, types=(name,), default=VALUES[name][0]), slot


def change_default(owners, program, edit):
    if not (slot := _typed(program, edit, owners, lambda slot: slot.kind in ("field", "attribute"))):
        return None
    others = [each for each in VALUES.get(slot.types[0], ("member_a", "member_b")) if each != slot.default]
    return program.with_slot(slot, default=edit.choose(others, edit.variant)), slot


def change_post_init(options, program, edit):
    if program.style == "pydantic":
        return None
    post_init = edit.choose(each for each in options if each != program.post_init)
    return replace(_with_version(program, edit), post_init=post_init), None


def set_baseline(program, edit):
    if (version := program.parent.version) == program.baseline:
        return None
    for slot in program.parent.slots:
        if slot.owner == "Service" and slot.removed:
            program = program.without(slot)
    migrations = tuple(each for each in program.migrations if each[1] > version)
    return replace(program, baseline=version, migrations=migrations), None


def replace_migration(program, edit):
    """Two branches have chosen the same number, and the merge keeps only the later one."""
    kept = tuple(each for each in program.migrations if each[1] != program.parent.version)
    return add_migration(replace(program, migrations=kept), edit)


def rename_migration(program, edit):
    return replace(program, renames_migrations=True), None


STORED = ("Row", "Part", "Job")

KINDS = {
    "add field": (partial(add_field, STORED), None),
    "add parameter": (partial(add_field, ("Parameters",)), "use calls"),
    "add result": (partial(add_field, ("Receipt",)), "use calls"),
    "add member": (add_member, "use enum"),
    "add attribute": (partial(add_attribute, "attribute"), None),
    "add dictionary": (partial(add_attribute, "dictionary"), None),
    "add table": (partial(add_attribute, "table"), None),
    "add events": (partial(add_attribute, "events"), None),
    "add object": (add_object, None),
    "add command": (add_command, None),
    "add index": (add_index, "add field"),
    "add migration": (add_migration, None),
    "add derived field": (add_derived_field, None),
    "remove field": (partial(remove, FIELDS), "add field"),
    "remove member": (remove_member, "use enum"),
    "remove attribute": (partial(remove, ("Shop",)), "add attribute"),
    "remove object": (partial(remove, ("Service",)), "add object"),
    "remove index": (remove_index, "add index"),
    "rename field": (partial(rename, STORED), "add field"),
    "rename in call": (partial(rename, ("Parameters", "Receipt")), "use calls"),
    "rename member": (partial(rename, ("Color",)), "use enum"),
    "rename attribute": (partial(rename, ("Shop", "Service")), "add table"),
    "widen": (widen, "add field"),
    "narrow": (narrow, "use union"),
    "change type": (change_type, "add field"),
    "change default": (partial(change_default, FIELDS), "add field"),
    "change initial value": (partial(change_default, ("Shop",)), "add attribute"),
    "loosen post_init": (partial(change_post_init, ("checks", None)), None),
    "tighten post_init": (partial(change_post_init, ("rejects", "clamps")), None),
    "set baseline": (set_baseline, "add command"),
}
"""The edits of later releases. Each names an edit of the first release that gives it a subject."""

ADDITIONS = {
    f"add {each}": KINDS[f"add {each}"]
    for each in ("field", "parameter", "result", "attribute", "dictionary", "table", "events", "index")
} | {
    "add field of job": (partial(add_field, ("Job",)), "add queue"),
    "add field of timer": (partial(add_field, ("Job",)), "use timers"),
    "add queue": (add_queue, None),
    "add class": (add_class, None),
    "add table with command": (add_table_with_command, None),
}
"""The edits that need no mark. A parameter is added to a command and to a query."""

PARTS = {
    "use enum": use_enum,
    "use union": use_union,
    "use nesting": use_nesting,
    "use timers": use_timers,
    "use calls": use_calls,
    "use saving": use_saving,
}
EDITS = PARTS | {kind: function for kind, (function, _) in (KINDS | ADDITIONS).items()}
EDITS |= {
    "use sending": use_sending,
    "use pruning": use_pruning,
    "use lists": use_lists,
    "replace migration": replace_migration,
    "rename migration": rename_migration,
}
