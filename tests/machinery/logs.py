"""Reads the log messages of nodes in this process, and the Raft log of stopped nodes."""

import random
from pathlib import Path

import pytest

from totora import Entry
from totora.offline.frozen import frozen
from totora.raft.api.ranges import entries_of
from totora.raft.system.disk import RealDisk
from totora.raft.wire.entries import EntryCodec

__all__ = ["events", "read_log"]


def events(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Return the names of the logged events, in order."""
    return [record.__dict__["event"] for record in caplog.records if record.name == "totora"]


def read_log(data_dir: Path) -> list[Entry[str]]:
    """Return the entries that a stopped node would have after a restart. This changes no file."""
    with frozen(RealDisk(str(data_dir)), random.SystemRandom()) as found:
        last_index = found.recovered.last_index
        return entries_of(EntryCodec(str), found.batches(1, last_index), 1, last_index)
