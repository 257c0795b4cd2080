"""Reads the text of a script of SQL, in the encodings in which editors and shells save it."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from ...sqlite.schema.sql_text import COUNTS_ROWS, first_word_of, without_quoted
from ...state.execution.large_records import RECORD_BYTES_MAX
from ..support.exits import Failed, Unusable
from ..support.lines import ToUtf8

INPUT_BYTES_MAX: Final = RECORD_BYTES_MAX
"""The maximum size of a script as UTF-8. The log cannot record a larger transaction."""

FIRST_WORDS: Final = COUNTS_ROWS | {
    *("alter", "analyze", "attach", "begin", "commit", "create", "detach", "drop", "end", "explain"),
    *("pragma", "reindex", "release", "rollback", "savepoint", "select", "vacuum", "values", "with"),
}
"""Each statement of SQLite begins with one of these."""

THROUGH_FILE: Final = "run the script with `sqlite3 new.db < FILE`, and give new.db to `totora restore`"

_CHUNK_BYTES: Final = 1 << 20
_BEGINNING_BYTES: Final = 64 << 10
"""How much of a file `is_script` reads. That is enough for the comments before a first statement."""


def text_of(argument: str | None) -> str:
    """Return the script of `totora sql`, from its argument, or from the standard input if that is None.

    Raises UsageError if that input is a terminal, Unusable if the text is invalid or too large, and OSError if it
    cannot be read.
    """
    # Python turns invalid bytes of a command line into surrogates. They are kept, so that `decode` reports them below.
    data = _standard_input() if argument is None else argument.encode(errors="surrogatepass")
    try:
        text = data.decode()
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise Unusable(f"line {line:,} is not UTF-8: save the statements in that encoding") from error
    if "\0" in text:
        raise Unusable("the statements contain a null character: write char(0) in its place")
    # Only the text outside of quotes shows which line ends a file was saved with, because `iterdump` writes each CR
    # within a string as it is.
    outside = without_quoted(text) if "\r" in text else ""
    if any("\r" in line.partition("--")[2].rstrip() for line in outside.split("\n")):
        raise Unusable("a comment ends in CR alone, so it would hide the next line: save the lines with LF")
    return "".join(_lines_with_lf(text, outside)) if argument is None and "\r\n" in outside else text


def _lines_with_lf(text: str, outside: str) -> Iterator[str]:
    """Yield the lines of a script, with CRLF converted to LF. A line end within quotes does not count as one.

    CRLF within quotes is converted only if its line also ends in CRLF, because a dump with LF may have definitions with
    CRLF.

    outside: the script with its quoted parts masked.
    """
    start, has_crlf = 0, False
    for masked in outside.split("\n"):
        line = text[start : start + len(masked) + 1]
        start += len(line)
        # The last line may have no line end. It is then treated like the line before it.
        if line.endswith("\n"):
            has_crlf = line.endswith("\r\n")
        yield line.replace("\r\n", "\n") if has_crlf else line


def _standard_input() -> bytearray:
    if sys.stdin.isatty():
        raise click.UsageError("give the statements as an argument, or from a file or a pipe")
    data, to_utf8 = bytearray(), ToUtf8()
    try:
        while len(data) <= INPUT_BYTES_MAX:
            chunk = sys.stdin.buffer.read(_CHUNK_BYTES)
            data += to_utf8.feed(chunk, is_last=not chunk)
            if not chunk:
                break
    except Failed as error:
        raise Unusable(str(error)) from error
    if data.startswith(b"SQLite format 3\0"):
        raise Unusable("this is a SQLite database, and no script: `totora restore` makes a cluster from it")
    if len(data) > INPUT_BYTES_MAX:
        raise Unusable(
            f"the statements have more than {INPUT_BYTES_MAX >> 20} MiB, which one transaction cannot hold: "
            f"divide them. For a new cluster, {THROUGH_FILE}"
        )
    return data


def is_script(file: Path) -> bool:
    """Whether a file begins with a statement of SQL. Raises OSError if it cannot be read."""
    with file.open("rb") as source:
        try:
            data = ToUtf8().feed(source.read(_BEGINNING_BYTES))
        except Failed:
            return False
    return first_word_of(data.decode(errors="replace")) in FIRST_WORDS
