"""How the keys or values of one type become the cells of an SQL table (docs/appendix/reference/exports.md)."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, time, timedelta
from enum import Enum
from typing import Any, Final, NamedTuple

from msgspec import inspect as mi

from ....schema.json_places import in_order_of_definition, is_array, members_of
from ....schema.json_scalars import dump
from ....schema.json_values import JsonForm
from ....schema.type_info import RecordInfo, TextType, type_info

Cell = int | float | str | bytes | None

_JSON: Final = "JSON"
_TEXTS: Final = (mi.StrType, mi.UUIDType, mi.DecimalType, mi.DateTimeType, mi.DateType, mi.TimeType, TextType)
_SQL_TYPES: Final[dict[type, str]] = {
    **dict.fromkeys((mi.IntType, mi.BoolType, int, bool), "INTEGER"),
    **dict.fromkeys((mi.FloatType, mi.TimeDeltaType, float), "REAL"),
    **dict.fromkeys((mi.BytesType, mi.ByteArrayType, mi.MemoryViewType), "BLOB"),
    **dict.fromkeys((*_TEXTS, str), "TEXT"),
}
"""The type of a SQL column, by msgspec's class for a Python type, or by the class of a value in an enum or
a literal.
"""


class Column(NamedTuple):
    """A column of a table in an exported SQLite file.

    name: any text. It need not be unique.
    sql_type: its declared type. This is empty if the values have several types, which SQLite keeps as they are.
    is_json: its cells are JSON, also those with a single value, so that `"1"` differs from `1`.
    """

    name: str
    sql_type: str
    is_json: bool = False

    @classmethod
    def of(cls, name: str, infos: Sequence[mi.Type]) -> Column:
        types = {each for info in infos for member in members_of(info) for each in _sql_types(member)}
        if _JSON in types:
            return cls(name, "TEXT", is_json=True)
        return cls(name, types.pop() if len(types) == 1 else "")

    def cell(self, value: Any, shown: Any) -> Cell:
        """Convert a value to a cell of this column. An integer may still have more bits than SQLite can store.

        shown: the value in its JSON form.
        """
        if shown is None:
            return None
        if self.is_json:
            return dump(shown).decode()
        if isinstance(value, Enum):
            value = value.value
        if isinstance(value, datetime) and value.utcoffset() is not None:
            value = value.astimezone(UTC)
        if isinstance(value, datetime | time):
            return value.isoformat(timespec="microseconds")  # With a fixed width, the text sorts by time.
        if isinstance(value, timedelta):
            return value.total_seconds()
        if isinstance(value, bytes | bytearray | memoryview):
            return bytes(value)
        cell: Cell = value if isinstance(value, float) else shown
        return cell


def _sql_types(info: mi.Type) -> Iterator[str]:
    if isinstance(info, mi.EnumType | mi.LiteralType):
        constants = info.values if isinstance(info, mi.LiteralType) else [each.value for each in info.cls]
        yield from (_SQL_TYPES.get(type(each), _JSON) for each in constants if each is not None)
    elif not isinstance(info, mi.NoneType):
        yield _SQL_TYPES.get(type(info), _JSON)


class KeyColumns:
    """The SQL columns for the keys of a table: a single column, or one for each item if the keys are tuples."""

    def __init__(self, hint: Any) -> None:
        self._form: Final = JsonForm(hint)
        (info,) = members_of(type_info(hint))
        self._is_tuple: Final = isinstance(info, mi.TupleType)
        self.columns: Final = (
            [Column.of(f"_key{number}", [item]) for number, item in enumerate(info.item_types, 1)]
            if isinstance(info, mi.TupleType)
            else [Column.of("_key", [info])]
        )

    def cells(self, key: Any) -> list[Cell]:
        shown = self._form.shown(key)
        if self._is_tuple:
            return list(map(Column.cell, self.columns, key, shown, strict=False))
        return [self.columns[0].cell(key, shown)]


class ValueColumns:
    """The SQL columns for the values of a table: one for each field of a record, or else the single column `value`."""

    def __init__(self, hint: Any) -> None:
        self._form: Final = JsonForm(hint)
        info = type_info(hint)
        self._fields: Final = _fields_of(info)
        self.columns: Final = [Column.of(name, infos) for (name, _), infos in self._fields.items()] or [
            Column.of("value", [info])
        ]

    def cells(self, value: Any) -> list[Cell]:
        shown = self._form.shown(value)
        if not self._fields:
            return [self.columns[0].cell(value, shown)]
        get: Any = dict.get if isinstance(value, dict) else getattr
        shown = shown or {}
        return [
            column.cell(get(value, name, None), shown[stored]) if stored in shown else None
            for column, (name, stored) in zip(self.columns, self._fields, strict=True)
        ]


def _fields_of(info: mi.Type) -> dict[tuple[str, str], list[mi.Type]]:
    """Return the types that each field of a record can have, by its names in Python and in JSON.

    The result is empty unless all values of the type are records with named fields.
    """
    members = [each for each in members_of(info) if not isinstance(each, mi.NoneType)]
    records = [each for each in members if isinstance(each, RecordInfo)]
    if len(records) < len(members) or len(set(map(is_array, records))) > 1:
        return {}
    fields: dict[tuple[str, str], list[mi.Type]] = {}
    for record in records:
        if len(records) > 1 and (tag_field := getattr(record, "tag_field", None)) is not None:
            tag: Any = getattr(record, "tag", None)
            fields.setdefault((tag_field, tag_field), []).append(mi.LiteralType((tag,)))
        for field in in_order_of_definition(record):
            fields.setdefault((field.name, field.encode_name), []).append(field.type)
    return fields
