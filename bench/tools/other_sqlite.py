"""Measure what a full-text table costs at the first start with another SQLite, and in a restore.

    python -m bench.other_sqlite [--megabytes 20]

The table has this much text, in rows of 63 words that are as unevenly frequent as in a language. Prints a JSON line
with the processor time of a start and of a restore, for each of these cases:

    same SQLite     nothing is checked
    equal words     another SQLite checks the index, and keeps it
    other words     it also rebuilds the index

The other SQLite is imitated by changing the version in the file's header, and the text of one row.
"""

import random
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import accumulate
from pathlib import Path
from typing import Final

from bench.harness.folders import scratch
from bench.harness.options import argument_parser
from bench.harness.output import emit
from totora.sqlite import SqlDatabase
from totora.sqlite.disk.files import FILE_NAME, DatabaseFile
from totora.sqlite.saving import snapshots
from totora.sqlite.saving.reading import Reader

__all__ = ["main"]

ROWS_PER_MEGABYTE: Final = 2_000
OTHER_VERSION: Final = "PRAGMA user_version = 3034000;"
CASES: Final = {
    "same SQLite": "",
    "equal words": OTHER_VERSION,
    "other words": OTHER_VERSION + "UPDATE texts_content SET c0 = 'other' WHERE id = 1",
}


class Texts(SqlDatabase):
    tables = "CREATE VIRTUAL TABLE texts USING fts5(text)"


def rows(count: int) -> Iterator[tuple[str]]:
    rng = random.Random(1)
    words = [f"{rng.getrandbits(28):07x}" for _ in range(50_000)]
    weights = list(accumulate(1 / rank for rank in range(1, len(words) + 1)))
    return ((" ".join(rng.choices(words, cum_weights=weights, k=63)),) for _ in range(count))


def measure(folder: Path, script: str) -> dict[str, float]:
    file = DatabaseFile(folder)
    with closing(file.connect_writer()) as connection:
        connection.executescript(script)
        parts = list(snapshots.parts_of(Reader(connection)))
    with closing(Texts()) as machine:
        began = time.process_time()
        machine.open(folder)
        started = time.process_time()
        machine.restore(iter(parts))
        return {"start_s": started - began, "restore_s": time.process_time() - started}


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--megabytes", type=int, default=20)
    options = parser.parse_args(arguments)
    with scratch(options.folder) as folder:
        with closing(Texts()) as machine:
            machine.open(folder)
        with closing(sqlite3.connect(folder / FILE_NAME)) as connection, connection:
            connection.executemany(
                "INSERT INTO texts VALUES (?)", rows(options.megabytes * ROWS_PER_MEGABYTE)
            )
        for case, script in CASES.items():
            emit(case=case, sqlite=sqlite3.sqlite_version, **measure(folder, script))
    return 0


if __name__ == "__main__":
    sys.exit(main())
