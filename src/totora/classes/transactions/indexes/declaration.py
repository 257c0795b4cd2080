"""`Declaration`: an index in the body of a class. Its function runs once, to find the names of the indexed fields."""

from collections.abc import Callable
from operator import attrgetter
from types import FunctionType
from typing import Any, Final

from ....errors import ConfigurationError
from ....schema.bytecode import only_reads_attributes


class _Field:
    """A placeholder for the value of a field, used to find out which fields the function of an index returns."""

    __slots__ = ()


class _Record:
    """A dummy record that is passed to the function of an index, and notes each field that the function reads."""

    def __init__(self, reads: list[tuple[str, _Field]]) -> None:
        self._reads = reads

    def __getattribute__(self, name: str) -> _Field:
        object.__getattribute__(self, "_reads").append((name, field := _Field()))
        return field


def _fields_named_by(function: Callable[[Any], object]) -> tuple[str, ...]:
    """Return the names of the fields that the function of an index selects.

    The function may only read attributes, so one call with a dummy record shows what it does. Raises ConfigurationError
    unless it returns exactly the fields that it reads, each once.
    """
    reads: list[tuple[str, _Field]] = []
    refusal = ConfigurationError(
        "the function of an index only names fields, each of them once, as in `lambda c: (c.account, c.name)`: store a "
        "computed or nested value in a field of its own"
    )
    is_code = isinstance(function, FunctionType)
    if not (only_reads_attributes(function.__code__) if is_code else type(function) is attrgetter):
        raise refusal
    try:
        result = function(_Record(reads))
    except Exception as error:
        raise refusal from error
    names = {id(field): name for name, field in reads}
    fields = tuple(names.get(id(each), "") for each in (result if type(result) is tuple else (result,)))
    if not fields or "" in fields or not len(fields) == len(set(fields)) == len(reads):
        raise refusal
    return fields


class Declaration:
    """An index as the body of a class declares it.

    table: the `Table()` in the body of the class.
    function: selects the indexed fields of a record. If it does anything else, ConfigurationError is raised.
    """

    def __init__(self, table: object, function: Callable[[Any], object], *, is_unique: bool) -> None:
        self.table: Final = table
        self.fields: Final = _fields_named_by(function)
        self.is_unique: Final = is_unique


def declarations_in(kind: type) -> dict[str, Declaration]:
    """Return the indexes of a class and its bases, by their names."""
    members = {name: each for base in reversed(kind.__mro__) for name, each in vars(base).items()}
    return {name: each for name, each in members.items() if issubclass(type(each), Declaration)}


def table_of(kind: type, name: str, declaration: Declaration) -> str:
    """Return the name of the table that an index belongs to.

    Raises ConfigurationError unless exactly one attribute of the class `kind` is that table.
    """
    names = {name for base in kind.__mro__ for name, each in vars(base).items() if each is declaration.table}
    if len(names) != 1:
        raise ConfigurationError(
            f"{kind.__name__}.{name} must be an index of one table of this class: give each table its own `= Table()`"
        )
    return names.pop()
