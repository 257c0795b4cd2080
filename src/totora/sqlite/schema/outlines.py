"""Reduces SQL to its *outline*: the parts that decide the declared types of a result's columns.

A client compiles statements and definitions with its own SQLite, to choose the converters for the rows of an answer.
That SQLite may be older than the nodes', and lack a function such as `concat`, or syntax such as `->>`. But only a
column of a table has a declared type, also if it is selected through views and subqueries. So all other expressions
can become NULL, and all conditions and constraints can be left out:

    SELECT born, concat(first, last) AS name FROM people WHERE tags ->> 0 = 'new'
    SELECT born, NULL AS name FROM people
"""

import re
from collections.abc import Container, Iterator
from itertools import takewhile
from typing import Final

from .sql_text import NAME_CHARACTER, spaced_tokens_of

type _Item = str | list[_Item]
"""A token with any space before it, or the items within a pair of parentheses."""

_LATER_CLAUSES: Final = frozenset(
    ("where", "group", "having", "order", "limit", "union", "intersect", "except")
)
"""The words that end the part of a SELECT which decides its types. WINDOW is missing, because it can also be a name."""
_JOINS: Final = frozenset((",", "join", "natural", "inner", "cross", "left", "right", "full"))
_TABLE_CONSTRAINTS: Final = frozenset(("constraint", "primary", "unique", "check", "foreign"))
_CONSTRAINTS: Final = _TABLE_CONSTRAINTS | {
    "not",
    "null",
    "default",
    "collate",
    "references",
    "generated",
    "as",
}

_NAME: Final = rf"""(?: (?!\d){NAME_CHARACTER}+ | (?:"[^"]*")+ | (?:`[^`]*`)+ | \[[^\]]*\] )"""
_COLUMN: Final = re.compile(rf"(?: {_NAME} \ \.\ )* (?: \* | {_NAME} (?: \ {_NAME} )? )", re.VERBOSE)
"""Matches the words of a star, or of a column with an optional alias that lacks AS."""


def outline_of_select(select: str, *, has_subqueries: bool = True) -> str:
    """Return a SELECT whose columns have the same declared types as those of this one.

    has_subqueries: if false, the WITH clause is left out, and a subquery among the columns becomes NULL.
    """
    return _text_of(_select(_items_in(spaced_tokens_of(select)), has_subqueries))


def outline_of_definition(definition: str) -> str:
    """Return the definition of a table or a view whose columns have the same names and declared types."""
    items = _items_in(spaced_tokens_of(definition))
    match _word(items[1]):
        case "table":
            name, columns = items[2], next(item for item in items if isinstance(item, list))
            typed = (
                _before(_CONSTRAINTS, each)
                for each in _split(columns)
                if _word(each[0]) not in _TABLE_CONSTRAINTS
            )
            return f"CREATE TABLE {name} ({', '.join(map(_text_of, typed))})"
        case "view":
            head = _before({"as"}, items)
            return f"{_text_of(head)} AS {_text_of(_select(items[len(head) + 1 :]))}"
        case _:  # Only the module of a virtual table can interpret its definition.
            return definition


def _select(items: list[_Item], has_subqueries: bool = True) -> list[_Item]:
    items = _before(_LATER_CLAUSES, _without_distinct_from(items))
    with_clause = _before({"select"}, items)
    if len(with_clause) == len(items):  # This is VALUES, or a part of a FROM clause.
        return _sources(items)
    rest = items[len(with_clause) + 1 :]
    if _word(rest[0]) in ("distinct", "all"):
        del rest[0]
    columns = _before({"from"}, rest)
    listed = ", ".join(_text_of(_column(each, has_subqueries)) for each in _split(columns))
    return [
        *_sources(with_clause if has_subqueries else []),
        f" SELECT {listed} ",
        *_sources(rest[len(columns) :]),
    ]


def _column(items: list[_Item], has_subqueries: bool) -> list[_Item]:
    """Return the outline of a column of a SELECT, with its alias."""
    expression = _before({"as"}, items)
    first, *rest = expression
    if _COLUMN.fullmatch(" ".join(map(_word, expression))):
        return items
    # A single word after parentheses is an alias. Within them is a subquery, or perhaps a column.
    if isinstance(first, list) and len(rest) <= 1:
        if _word(first[0]) not in ("select", "with"):
            return [_column(first, has_subqueries), *items[1:]]
        if has_subqueries:
            return [_select(first), *items[1:]]
    return [" NULL ", *items[len(expression) :]]


def _sources(items: list[_Item]) -> list[_Item]:
    """Return the outline of a FROM or WITH clause."""
    kept: list[_Item] = []
    is_condition = False
    for item, following in zip(items, [*map(_word, items[1:]), ""], strict=False):
        word = _word(item)
        is_condition = word == "on" or (is_condition and word not in _JOINS)
        # SQLite has [NOT] MATERIALIZED since 3.35, and RIGHT and FULL joins since 3.39.
        if is_condition or word == "not" or (word, following) == ("materialized", "("):
            continue
        if isinstance(item, list):
            kept.append(_select(item))
        else:
            is_newer_join = word in ("right", "full") and following in ("outer", "join")
            kept.append(" LEFT" if is_newer_join else item)
    return kept


def _without_distinct_from(items: list[_Item]) -> list[_Item]:
    """Remove the FROM of each IS DISTINCT FROM, because it begins no clause."""
    words = ["", *map(_word, items)]
    return [
        item
        for before, item in zip(words, items, strict=False)
        if (before, _word(item)) != ("distinct", "from")
    ]


def _items_in(tokens: Iterator[str]) -> list[_Item]:
    """Consume the tokens up to the closing parenthesis or the end."""
    within = takewhile(lambda token: token.strip() != ")", tokens)
    return [_items_in(tokens) if token.strip() == "(" else token for token in within]


def _word(item: _Item) -> str:
    return "(" if isinstance(item, list) else item.strip().lower()


def _before(words: Container[str], items: list[_Item]) -> list[_Item]:
    return list(takewhile(lambda item: _word(item) not in words, items))


def _split(items: list[_Item]) -> list[list[_Item]]:
    """Split a list at its commas."""
    parts: list[list[_Item]] = [[]]
    for item in items:
        if _word(item) == ",":
            parts.append([])
        else:
            parts[-1].append(item)
    return parts


def _text_of(items: list[_Item]) -> str:
    return "".join(f" ({_text_of(item)}) " if isinstance(item, list) else item for item in items)
