"""The difference between two values in their JSON form, field by field."""

from collections.abc import Iterator
from typing import Any

from ....classes.program.records.sources import Source
from ...support.text import to_json

ABSENT = sentinel("ABSENT")


def shown_value(source: Source, value: bytes) -> Any:
    """Return a stored value in its JSON form, without secrets."""
    try:
        return source.form.shown(source.decode(value))
    except ValueError:
        return "(a value of another type)"


def change_lines(label: str, source: Source, before: bytes | None, after: bytes | None) -> list[str]:
    """Return the lines that show how a record changes. `before` is None if it is added, and `after` if it
    is deleted.
    """
    values = [shown_value(source, each) for each in (before, after) if each is not None]
    if len(values) == 1:
        return [f"{label}: {to_json(values[0])}"]
    return [f"{label}{each}" for each in list(differences(*values)) or [": a secret differs"]]


def differences(before: Any, after: Any, path: str = "") -> Iterator[str]:
    """Yield a line for each field that differs, such as `.owner.name: "Ann" -> "Anne"`. Text from the data
    is escaped.
    """
    if type(before) is dict and type(after) is dict and not _is_marked(before) and not _is_marked(after):
        for name in before | after:
            step = f".{name}" if name.isascii() and name.isidentifier() else f"[{to_json(name)}]"
            yield from differences(before.get(name, ABSENT), after.get(name, ABSENT), path + step)
    elif (old := _shown(before)) != (new := _shown(after)):
        yield f"{path}: {old} -> {new}"


def _is_marked(data: dict[str, Any]) -> bool:
    return len(data) == 1 and next(iter(data)).startswith("$")


def _shown(data: Any) -> str:
    return "(absent)" if data is ABSENT else to_json(data)
