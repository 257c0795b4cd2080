"""Lets a method return tables and their ranges, as a plain class returns dictionaries. Its caller gets dictionaries."""

from collections.abc import Callable
from functools import reduce
from operator import or_
from types import GenericAlias, UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

from ....rules import Rule
from ....schema.models import encoder_with, model_data
from ...transactions.running import follows
from ...transactions.transaction import current
from .table import Table, TableView

_TABLES: Final = (Table, TableView)


def as_dicts(hint: Any) -> Any:
    """Return the annotation of a result, with `dict` in place of `Table` and `TableView`."""
    origin, arguments = get_origin(hint), get_args(hint)
    if hint in _TABLES:
        return dict
    if origin is Annotated:
        inner = as_dicts(arguments[0])
        return hint if inner is arguments[0] else Annotated[(inner, *arguments[1:])]
    replaced = tuple(map(as_dicts, arguments))
    if origin in _TABLES:
        return GenericAlias(dict, replaced)
    if origin in (None, Literal) or replaced == arguments:
        return hint
    return reduce(or_, replaced) if origin in (Union, UnionType) else origin[replaced]


def with_table_as_dict(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method so that a table as its whole result becomes a dictionary. This applies at all feature levels."""

    def run(*values: Any) -> Any:
        result = function(*values)
        return dict(result.items()) if type(result) in _TABLES else result

    return run


def _data_of(value: Any) -> Any:
    if type(value) in _TABLES and current() is not None and follows(Rule.OWN_VIEWS):
        return dict(value.items())
    return model_data(value)


encode_with_tables: Final = encoder_with(_data_of)
"""Encodes a result. A table at any depth becomes a dictionary."""
