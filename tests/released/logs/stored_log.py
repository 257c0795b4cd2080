"""`StoredLog` records and loads the disks of a simulated cluster, and `replays` makes a test of an old effect."""

import lzma
import os
from contextlib import ExitStack, contextmanager
from functools import wraps
from inspect import signature
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest

import totora
from totora.raft.core import versions
from totora.rules import RULES, Rule
from totora.sim.env.disk import MemoryDisk
from totora.state.apply.batches import ExecutedBatches, encode_outcomes

DATA = Path(__file__).parent / "data"


class Recording(msgspec.Struct):
    """The content of a file in `DATA`.

    release: the version of the totora that has written it.
    ended_ns: the simulated time at its end.
    disks: the files of each host, by their names.
    digests: what replicas compare of the outcomes of each batch that every node executes, by its first index.
    """

    release: str
    ended_ns: int
    disks: dict[int, dict[str, bytes]]
    digests: dict[int, bytes]


class StoredLog:
    """A log from before a `Rule`. At the end of its `with` block, each replayed entry must have had its recorded outcome.

    rule: the name of the rule. A member of `Rule` would not do, because those of one level are the same object.
    is_recording: whether an earlier release runs the test. Only then does the test write the entries.
    """

    def __init__(self, rule):
        self.rule = rule
        self.is_recording = bool(os.environ.get("RECORD_LOGS"))
        self._recorded, self._digests, self._outcomes = {}, {}, {}
        self._patches = ExitStack()

    def __enter__(self):
        end = ExecutedBatches.end

        def noting_end(batches, first_index, outcomes, moment):
            self._outcomes[first_index] = list(outcomes)
            self._digests[first_index] = encode_outcomes(outcomes, batches._local.rules)[1]
            end(batches, first_index, outcomes, moment)

        if self.is_recording:
            is_released = not Path(totora.__file__).is_relative_to(Path(__file__).parents[3] / "src")
            assert is_released, "only a released package may record a log: set PYTHONPATH"
            # The last release lacks a new rule, and records at its own level.
            self._patches.enter_context(
                patch.object(versions, "RULES", getattr(Rule, self.rule, RULES + 1) - 1)
            )
        self._patches.enter_context(patch.object(ExecutedBatches, "end", noting_end))
        return self

    def __exit__(self, kind, error, traceback):
        self._patches.close()
        if error is None:
            changed = [
                index for index, each in self._recorded.items() if self._digests.get(index, each) != each
            ]
            assert not changed, "stored entries keep their outcomes"

    def load(self, world, name):
        """Give the hosts their recorded disks, and set their clocks to the end of the recording. No node may run yet.

        While recording, store the disks instead, and end the test. Nodes that still run then count as killed.
        """
        path = DATA / f"{self.rule.lower()}-{name.replace(' ', '_')}.xz"
        if self.is_recording:
            self._store(world, path)
            pytest.skip(f"{path.name} is recorded")
        recording = msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=Recording)
        self._recorded = recording.digests
        world.record = None  # The specification would refuse a log whose beginning it has not seen.
        for id, files in recording.disks.items():
            host = world.hosts[id]
            host.disk = _disk_with(files, host.disk.path)
            host.clock_error_ns += recording.ended_ns

    def _store(self, world, path):
        if path.exists():
            return
        disks = {id: _files_of(host) for id, host in world.hosts.items()}
        recording = Recording(totora.__version__, world.loop.now_ns, disks, self._digests)
        path.write_bytes(lzma.compress(msgspec.msgpack.encode(recording)))

    def outcomes(self):
        """Return the results of the stored entries that were replayed, with the type of its error for each failure."""
        found = [each for index in self._recorded for each in self._outcomes.get(index, ())]
        return [type(each.error) if isinstance(each, totora.CommandFailed) else each for each in found]


def _files_of(host):
    """Return the files of a host. Those of a running node lack its checkpoints, which would shorten the replay."""
    files = {name: bytes(inode.data) for name, inode in host.disk.names.items()}
    return {name: each for name, each in files.items() if not (host.up and name.endswith(".checkpoint"))}


def _disk_with(files, path):
    disk = MemoryDisk(path)
    for name, content in files.items():
        disk.open(name, create=True).pwrite([content], 0)
    return disk.copy()


@contextmanager
def _in_force_at_all_levels(rule):
    """Apply a rule to all entries, as if somebody had deleted the code for those before it."""
    # An enum refuses `setattr`.
    level = getattr(Rule, rule)
    type.__setattr__(Rule, rule, 0)
    try:
        yield
    finally:
        type.__setattr__(Rule, rule, level)


def replays(rule):
    """Give a test a `StoredLog` as its first argument, and check that the test depends on the effect before this rule.

    For that check, the test runs a second time without the old effect, and must fail. So it must use no fixture that
    the first run changes.
    """

    def decorate(test):
        @wraps(test)
        def run_twice(**arguments):
            with StoredLog(rule) as log:
                test(log, **arguments)
            failures = AssertionError, totora.RaftError, pytest.fail.Exception
            with _in_force_at_all_levels(rule), pytest.raises(failures), StoredLog(rule) as log:
                test(log, **arguments)

        _, *others = signature(test).parameters.values()
        run_twice.__signature__ = signature(test).replace(parameters=others)
        return run_twice

    return decorate
