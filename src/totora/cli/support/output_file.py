"""A file that gets its name when it is complete."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from ...raft.system.files import file_calls, remove_if_present
from .exits import Failed


def require_no_journal(file: str) -> None:
    """Raises Failed if SQLite would apply the journal of an earlier file to the new one, and damage it."""
    for journal in (Path(f"{Path(file).resolve()}-{suffix}") for suffix in ("journal", "wal")):
        if journal.exists():
            raise Failed(f"{journal} exists: close the programs that use {file}, or choose another name")


@contextmanager
def output_file(file: str, *, may_replace: bool) -> Generator[IO[bytes]]:
    """A file that only its owner can read. It gets its name when the block has succeeded."""
    if file == "-":
        yield sys.stdout.buffer
        return
    path = Path(file).resolve()
    if Path(file).exists() and not path.is_file():
        raise Failed(f"{file} is no regular file: leave FILE out, and redirect the output")
    if path.exists() and not may_replace:
        raise Failed(f"{file} exists: choose another name, or replace it with --force")
    if not path.parent.is_dir():
        raise Failed(f"the directory of {file} does not exist")
    descriptor, part = tempfile.mkstemp(".part", f"{path.name}.", path.parent)
    try:
        with open(part, "wb", opener=lambda *_: descriptor) as output:
            yield output
            output.flush()
            os.fsync(descriptor)
        file_calls.replace(part, path)
    finally:
        remove_if_present(part)
