"""`redacted`: removes everything from a SQL statement that may be a secret, so that an operator may see the rest."""

import re
from typing import Final

from .sql_text import _TOKEN

READ_CHARACTERS_MAX: Final = 16 << 10
"""How much of a statement is read, because the event loop does that. A literal that is cut off is removed too."""

SHOWN_CHARACTERS_MAX: Final = 300

_TOKEN_OR_LITERAL: Final = re.compile(
    rf"(?P<literal> [xX]'[^']*'? | \.?[0-9] (?: [eE][+-] | [\w.] )* ) | {_TOKEN.pattern}", _TOKEN.flags
)
"""Also matches a blob or a number as one token."""

_BEFORE_NAME: Final = frozenset(
    (".", "into", "update", "from", "join", "table", "index", "view", "trigger", "column", "set", "savepoint")
)
"""The tokens after which SQLite reads double quotes only as a name."""


def redacted(sql: str, characters_max: int = SHOWN_CHARACTERS_MAX) -> str:
    """Return the beginning of a statement on one line, without comments, and with `?` in place of each literal.

    For example, `UPDATE users SET pin = 1234 -- Ann's` becomes `UPDATE users SET pin = ?`.
    """
    shown, end, previous = "", 0, ["", ""]
    for token in _TOKEN_OR_LITERAL.finditer(sql, 0, READ_CHARACTERS_MAX):
        if token.lastgroup == "comment":
            continue
        if shown and token.start() > end:
            shown += " "
        end = token.end()
        shown += "?" if _may_be_value(token, previous, sql[end : end + 1]) else token[0]
        if len(shown) > characters_max:
            return f"{shown[:characters_max]}..."
        previous = [previous[1], token[0].lower()]
    return f"{shown}..." if len(sql) > READ_CHARACTERS_MAX else shown


def _may_be_value(token: re.Match[str], previous: list[str], following: str) -> bool:
    """Whether a token may be a literal, given the two tokens before it and the character after it."""
    text = token[0]
    if token.lastgroup != "quoted":
        # A token that begins with a quote has no closing one here, so it is the whole rest of the statement.
        return token.lastgroup == "literal" or text[0] in "'\"`["
    if text[0] != '"':
        return text[0] == "'"
    # ORMs put every name in double quotes, but SQLite takes those for a text if no column has that name. So they are
    # shown only in places where a text is impossible. `IS DISTINCT FROM` compares with a value.
    is_name = following == "." or (previous[1] in _BEFORE_NAME and previous != ["distinct", "from"])
    return not is_name
