"""The files of the traces. Each test has one, with its ID, a line for each thing that a node did, and its outcome."""

import gzip
import hashlib
from itertools import zip_longest
from pathlib import Path

SHOWN_CHARACTERS_MAX = 300


def path_of(folder: Path, test: str) -> Path:
    return folder / f"{hashlib.blake2b(test.encode(), digest_size=12).hexdigest()}.gz"


def write(folder: Path, test: str, lines: list[str]) -> None:
    """Replace the trace of a test in one step, so that an interrupted run leaves no partial file for the next one."""
    unfinished = path_of(folder, test).with_suffix(".part")
    unfinished.write_bytes(gzip.compress("\n".join((test, *lines)).encode(errors="replace"), 1))
    unfinished.replace(path_of(folder, test))


def read(folder: Path, test: str) -> list[str]:
    """Return the lines of a test's trace, or none if it has no trace."""
    path = path_of(folder, test)
    return gzip.decompress(path.read_bytes()).decode().split("\n")[1:] if path.exists() else []


def scenarios_in(folder: Path) -> list[str]:
    """Return the IDs of the tests that have a trace."""
    tests = []
    for path in folder.glob("*.gz"):
        with gzip.open(path, "rt", encoding="utf-8") as file:
            tests.append(file.readline().removesuffix("\n"))
    return sorted(tests)


def first_difference(old: Path, new: Path, test: str) -> str | None:
    """Describe the first line in which the traces of a test differ between two folders. None: they are equal."""
    for number, lines in enumerate(zip_longest(read(old, test), read(new, test), fillvalue="(nothing)"), 1):
        if lines[0] != lines[1]:
            was, now = (line[:SHOWN_CHARACTERS_MAX] for line in lines)
            return f"line {number}:\n  old: {was}\n  new: {now}"
    return None
