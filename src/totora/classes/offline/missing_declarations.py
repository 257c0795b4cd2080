"""Finds all changes of a program that its data does not allow, and writes the missing declarations as code."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, assert_never

from msgspec.structs import asdict

from ...class_names import encoded_as
from ...errors import ConfigurationError
from ...raft.core.version_numbers import program_of
from ...raft.methods.method import Method
from ...raft.schema.catalog import Catalog
from ...raft.schema.conflicts import Conflict, Missing
from ...raft.schema.evolution import own_evolution
from ...raft.schema.type_info import classes_in, format_type
from ...raft.schema.upgrade import Upgrade
from ...raft.state.apply.local_machine import LocalMachine
from ...raft.state.apply.machine_state import parts_of_machine
from ...raft.storage.frozen import Frozen
from ...raft.wire.entries import EntryCodec
from ..declaring.metadata import value_types_of
from ..declaring.migrations import first_name_of, migrations_of, table_of
from ..declaring.replicated import Replicated
from ..objects import Objects
from ..saving.logged import usability_in
from ..snapshots.stored_types import conflicts_in


@encoded_as("totora.aio.missing_declarations:Conflicts")
class Conflicts(ConfigurationError):
    """The data does not allow these changes.

    texts: one sentence for each.
    version: the one that the declarations name.
    code: the lines of the declarations.
    lines: the whole message.
    """

    def __init__(self, source: str, texts: Sequence[str], version: int, code: Sequence[str]) -> None:
        self.texts, self.version, self.code = texts, version, code
        self.lines = [f"{source} holds data of another type:", *(f"* {text}" for text in texts)]
        if code:
            self.lines += (
                "",
                f"Declare version {version}. Each line replaces the one that you have there:",
                *code,
            )
        super().__init__(source, texts, version, code)

    def __str__(self) -> str:
        return "\n".join(self.lines)


def find_conflicts(
    source: str, found: Frozen, codec: EntryCodec[Any], local: LocalMachine | None
) -> Conflicts | None:
    """The conflicts of a program that does not start on this data; None: no change of its types is the reason.

    source: the name of the data in the message.
    """
    former, own, version = (
        found.identity.catalog,
        codec.types.catalog,
        found.recovered.summary.machine_version,
    )
    if former is None or (program_of(version) or 1) < own.baseline:
        return None
    upgrade = Upgrade(former, own, version)
    conflicts = list(upgrade.conflicts())
    whole = local.machine if local is not None and isinstance(local.machine, Objects) else None
    if whole is not None:
        with suppress(ConfigurationError):  # The start has reported why this state is of no use.
            states = found.states() or {0: lambda: iter(())}
            read, later = states[max(states)], found.batches(max(states) + 1, found.recovered.last_index)
            logged = usability_in(whole.program.release, parts_of_machine(read()), later)
            if logged.catalog is None:
                conflicts += conflicts_in(
                    parts_of_machine(read()), whole.objects, own, former, upgrade.next_version
                )
            elif whole.program.plain_classes:
                conflicts += logged.conflicts()
            else:
                conflicts = logged.conflicts_at_start(former, own, version)
    # A node starts with an unmarked conversion.
    if all([each.keyword for each in conflict.missing] == ["converted"] for conflict in conflicts):
        return None
    conflicts = _without_implied(conflicts, former, own)
    code = _Code(codec, whole, upgrade.next_version)
    declarations = [missing for conflict in conflicts for missing in conflict.missing]
    for missing in _with_renames(declarations, upgrade, () if whole is None else whole.listed.keys()):
        code.add(missing)
    texts = list(dict.fromkeys(conflict.text for conflict in conflicts))
    if 0 < own.version < program_of(version):
        texts.insert(
            0,
            f"version {program_of(version)} is in force, and this program knows version {own.version}: "
            "start the newer program, unless this is a later release",
        )
    return Conflicts(source, texts, upgrade.next_version, list(code.lines()))


def _without_implied(conflicts: Sequence[Conflict], *catalogs: Catalog) -> list[Conflict]:
    """Leave out the objects that come and go with others: the leases, and the parts of a queue."""
    listed = {each for conflict in conflicts for each in conflict.missing if each.place == "objects"}
    with_values = {name for catalog in catalogs for name, types in catalog.objects.items() if types.values}

    def is_implied(missing: Missing) -> bool:
        others = {each.name for each in listed if each.keyword == missing.keyword} - {missing.name}
        is_part = missing.name not in with_values and missing.name.rpartition(".")[0] in others & with_values
        return missing in listed and (is_part or (missing.name == "leases" and bool(others)))

    return [conflict for conflict in conflicts if not any(map(is_implied, conflict.missing))]


def _with_renames(
    declarations: Sequence[Missing], upgrade: Upgrade, objects: Collection[str]
) -> list[Missing]:
    """Where an object may have been renamed, offer its first name in place of `Removed`, which would discard its data."""
    gone = [each.name for each in declarations if each.keyword == "Removed"]
    pairs = [(old, new) for old in gone for new in objects if upgrade.may_be_renamed(old, new)]
    paired = {name for pair in pairs for name in pair}
    others = (each for each in declarations if each.place != "objects" or each.name not in paired)
    return [*(Missing("objects", new, "name", value=old) for old, new in pairs), *others]


class _Line:
    """A decorator, the header of a class or an item of `objects=`, with the declarations that it has already.

    function: such as "@command".
    """

    def __init__(self, function: str, *arguments: str, **keywords: Any) -> None:
        self._function, self._arguments, self._keywords = function, arguments, keywords

    def declare(self, missing: Missing, version: int) -> None:
        value = missing.value or version
        known: Mapping[str, object] = self._keywords.get(missing.keyword, {})
        self._keywords[missing.keyword] = {**known, missing.key: value} if missing.key else value

    def __str__(self) -> str:
        # A version of 0 or 1 is the default of its keyword.
        keywords = (
            f"{name}={_literal(value)}" for name, value in self._keywords.items() if value not in ({}, 0, 1)
        )
        end = ":" if self._function.startswith("class ") else ""
        return f"{self._function}({', '.join((*self._arguments, *keywords))}){end}"


def _literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


class _Code:
    """Collects declarations by the line in which they stand. version: that of the new release."""

    def __init__(self, codec: EntryCodec[Any], whole: Objects | None, version: int) -> None:
        self._version: Final = version
        self._objects: Final[Mapping[str, Replicated]] = {} if whole is None else whole.objects
        hints = [codec.entry_type, *(value_types_of(each).hint for each in self._objects.values())]
        classes = [kind for hint in hints for kind in classes_in(hint)]
        self._classes: Final = dict.fromkeys((*classes, *(() if whole is None else whole.signature.classes)))
        self._lines: Final[dict[str, _Line]] = {}
        """By the comment that says where each belongs."""
        self._names: Final[dict[str, str]] = {}
        """The arguments that keep the names of objects, by their comments."""
        self._baseline = 0

    def add(self, missing: Missing) -> None:
        match missing.place:
            case "type":
                self._declare(missing, *self._evolved(missing.name))
            case "command":
                self._declare(missing, *self._command(missing.name))
            case "class":
                self._declare(missing, *_header(type(self._objects[missing.name])))
            case "migration":
                self._lines.update(self._migrations(self._objects[missing.name], missing.key))
            case "objects" if missing.keyword == "Baseline":
                self._baseline = max(self._baseline, int(missing.value or 0))
                self._lines["in objects="] = _Line("Baseline", str(self._baseline))
            case "objects" if missing.keyword == "name":
                where = f"where you create the object {missing.name!r}, if it was called {missing.value!r}"
                self._names[f"{where}; it needs no Since"] = f"name={_literal(missing.value)}"
            case "objects":
                purpose = "to discard the data of" if missing.keyword == "Removed" else "around"
                where = f"in objects=, {purpose} the object {missing.name!r}"
                self._lines[where] = _Line(missing.keyword, str(self._version), "...")
            case _:
                assert_never(missing.place)

    def lines(self) -> Iterator[str]:
        for where, line in (*self._names.items(), *self._lines.items()):
            yield from ("", f"# {where}", str(line))

    def _declare(self, missing: Missing, where: str, current: _Line) -> None:
        self._lines.setdefault(where, current).declare(missing, self._version)

    def _evolved(self, label: str) -> tuple[str, _Line]:
        named = [kind for kind in self._classes if kind.__name__ == label]
        if len(named) != 1:
            return f"above class {label}, together with its other declarations", _Line("@evolved")
        return f"above class {label}", _Line("@evolved", **asdict(own_evolution(named[0])))

    def _command(self, tag: str) -> tuple[str, _Line]:
        owner, _, name = tag.rpartition(".")
        kind = type(self._objects[owner])
        base = _base_with(kind, name)
        where, method = f"above {base.__name__}.{name}", vars(base).get(name)
        if not isinstance(method, Method) or not method.changes:
            return f"{where}, with its former code and declarations", _Line("@command")
        # `changed=` only raises the version of the method.
        changed = (
            method.version
            if method.version > max(method.since, method.removed, *method.added.values())
            else 1
        )
        return where, _Line(
            "@command", since=method.since, changed=changed, added=dict(method.added), removed=method.removed
        )

    def _migrations(self, replica: Replicated, first_name: str) -> Iterable[tuple[str, _Line]]:
        kind = type(replica)
        for name in migrations_of(kind):
            if first_name_of(kind, name) == first_name:
                line = _Line("@migration", str(self._version), table=table_of(getattr(kind, name)) or 0)
                yield f"above {_base_with(kind, name).__name__}.{name}", line


def _base_with(kind: type, name: str) -> type:
    """The class that defines a method, or `kind` if none does."""
    return next((base for base in kind.__mro__ if name in vars(base)), kind)


def _header(kind: type[Replicated]) -> tuple[str, _Line]:
    changes = kind.__totora_changes__
    inherited = next(base for base in kind.__mro__[1:] if issubclass(base, Replicated)).__totora_changes__
    bases = map(format_type, vars(kind).get("__orig_bases__", kind.__bases__))
    return f"the first line of class {kind.__name__}", _Line(
        f"class {kind.__name__}",
        *bases,
        renamed=dict(each for each in changes.renamed.items() if each not in inherited.renamed.items()),
        removed=dict(each for each in changes.removed.items() if each not in inherited.removed.items()),
        converted=vars(kind).get("__totora_converted__", 0),
    )
