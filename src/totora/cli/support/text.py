"""Text for terminals and JSON: escapes control characters, formats counts and errors."""

import json
import os
import re
import sys
from collections.abc import Container, Sequence
from typing import Final, TextIO

from ...environment import PRINT_VALUES
from ...errors import Compacted
from ...schema.json_scalars import dump

NEW_NUMBERS: Final = (
    "its log positions, revisions, fencing tokens and job ids are higher than those of the old cluster"
)
"""The note that `totora restore` and `totora recover` print about the new cluster."""

ADD_OTHERS: Final = (
    "start the others with --join and empty directories, and add them "
    "(for totora etcd: etcdctl member add, then start each with --initial-cluster-state existing)"
)
"""The advice on adding the other members, which `totora restore` and `totora recover` print at the end."""

_TURNS: Final = (0x061C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A))
"""Characters that change the direction of text, so that it could be displayed in another order."""

_BREAKS: Final = (0x2028, 0x2029)

_ESCAPES: Final = (
    {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160))}
    | {code: f"\\u{code:04x}" for code in (*_TURNS, *_BREAKS)}
    | {9: "\\t", 10: "\\n", 13: "\\r"}
)


_JSON_ESCAPES: Final = {code: f"\\u{code:04x}" for code in (*range(127, 160), *_TURNS, *_BREAKS)}

IS_JSON_ASCII: Final[bool] = sys.platform == "win32"
"""Whether JSON on the standard output must be ASCII, because PowerShell decodes that output with a code page.

The constant is not in `raft.system`, because `--help` does not load that package.
"""

_NOT_ASCII: Final = re.compile(r"[^\x00-\x7f]+")


def escape(text: str) -> str:
    """Escape control characters, so that the text stays on one line and cannot control the terminal."""
    return text.translate(_ESCAPES)


def with_values(line: str, **values: object) -> str:
    """Append values to a line for people, as in `... [reason=busy]`, if a script has asked for them."""
    if os.environ.get(PRINT_VALUES) != "1":
        return line
    return f"{line} [{' '.join(f'{name}={value}' for name, value in values.items())}]"


def to_json(value: object) -> str:
    """Encode a value as one line of JSON for the standard output. Files need `to_portable_json`."""
    return printable_json(to_portable_json(value))


def to_portable_json(value: object) -> str:
    """Encode a value as one line of JSON that is the same on all systems.

    Characters that control a terminal or that some programs treat as line ends are escaped.
    """
    return dump(value).decode().translate(_JSON_ESCAPES)


def printable_json(text: str) -> str:
    """Escape the characters of JSON that the reader of the standard output might decode wrongly."""
    if IS_JSON_ASCII:
        return _NOT_ASCII.sub(lambda found: json.dumps(found[0]).strip('"'), text)
    return text


def count(number: int, one: str, many: str | None = None) -> str:
    """Return a number with its noun, such as `1 line` or `1,024 lines`."""
    return f"{number:,} {one if number == 1 else many or f'{one}s'}"


def why(error: Exception) -> str:
    """Return the reason of an error as one sentence."""
    if isinstance(error, OSError) and error.strerror:
        named = f"{error.filename}: " if error.filename is not None else ""
        return f"{named}{error.strerror}"
    return str(error) or type(error).__name__


def begins_later(error: Compacted) -> str:
    """Return the error message for a log that no longer has the first requested entry."""
    return f"{error}: give --from {error.first_index}, or leave it out"


def is_colorful(stream: TextIO) -> bool:
    """Whether the stream is a terminal, and the user has not turned colours off."""
    return stream.isatty() and os.environ.get("TERM") != "dumb" and not os.environ.get("NO_COLOR")


def table(
    titles: Sequence[str],
    rows: Sequence[Sequence[str]],
    styles: Sequence[str],
    *,
    right: Container[str] = (),
    width_max: int = sys.maxsize,
    colorful: bool,
) -> list[str]:
    """Return the lines of a table, with the titles in the first one.

    styles: the terminal style of each row, for example "1;32" for bold green. Empty: no style.
    right: the titles of the columns that are aligned to the right.
    width_max: no cell is padded to more.
    """
    widths = [min(width_max, max(map(len, column))) for column in zip(titles, *rows, strict=True)]
    lines = []
    for row, style in zip((titles, *rows), ("2", *styles), strict=True):
        cells = [
            cell.rjust(width) if title in right else cell.ljust(width)
            for title, cell, width in zip(titles, row, widths, strict=True)
        ]
        line = "  ".join(cells).rstrip()
        lines.append(f"\x1b[{style}m{line}\x1b[0m" if colorful and style else line)
    return lines
