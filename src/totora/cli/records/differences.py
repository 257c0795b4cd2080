"""The difference between two values in their JSON form, field by field."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from ..support.text import to_json

ABSENT: Final = object()


def differences(before: Any, after: Any, path: str = "") -> Iterator[str]:
    """Lines such as `.owner.name: "Ann" -> "Anne"`. Text from the data is escaped."""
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
