"""Finds out whether old commands, which a tool must execute again, have run with another Python or SQLite.

The log names those versions (`raft.core.environments`). In the terms of release 0.19.0, only the leader's checksum
entries do. A term has one leader, so such an entry names the versions of the commands in its own term. If a term has
none after its last commands, the entries on both sides count.
"""

from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

from ..raft.core.batch import Kind
from ..raft.core.environments import change_for
from ..state.apply.checksum_entries import checksum_entry_in
from ..state.fingerprint.environment import describe_change_here
from ..types import LogIndex, Term
from ..version_numbers import program_of
from .past import Past, open_past


def describe_other_versions(
    source: Path, index: LogIndex, describe_build: Callable[[], str], *, saved_index: LogIndex | None = None
) -> str:
    """Return a sentence if the state after entry `index` needs commands that have run with other versions, or else "".

    source: a backup or a data directory.
    describe_build: names the SQLite of this process.
    saved_index: the last entry of the state on which the commands will run. Default: that of the newest snapshot or
        checkpoint that is not after `index`.
    """
    with open_past(source) as past:
        if saved_index is None:
            saved_index = max((each for each in past.snapshots if each <= index), default=0)
        programs = sorted(set(_programs_of_commands(past, saved_index + 1, index)))
    return next(filter(None, (describe_change_here(each, describe_build) for each in programs)), "")


def _programs_of_commands(past: Past, first_index: LogIndex, last_index: LogIndex) -> Iterator[int]:
    """Yield the fingerprints of the programs that may have executed the commands of this range. 0 stands for unknown."""
    previous_program, read_changes = 0, cache(past.environments)
    # This is the term of the first commands without a named environment that no checksum entry has followed yet.
    pending_term: Term | None = None
    effects_term: Term | None = None
    version = 0
    for batch in past.batches(past.first_index, past.last_index):
        if batch.first_index > last_index and pending_term is None:
            return
        is_in_range = batch.last_index >= first_index and batch.first_index <= last_index
        if is_in_range and program_of(batch.machine_version) > version:
            yield change_for(read_changes(), batch.first_index).environment  # A migration may run here.
        version = max(version, program_of(batch.machine_version))
        if batch.kind == Kind.EFFECTS:
            # This leader has executed the commands alone and logged their effects, so they will not run again.
            effects_term = batch.term
        elif batch.kind == Kind.ENTRIES:
            if not is_in_range or batch.term == effects_term:
                continue
            if named := change_for(read_changes(), batch.first_index).environment:
                yield named
            else:
                pending_term = pending_term or batch.term
        elif (entry := checksum_entry_in(batch)) is not None and entry.program:
            if pending_term is not None:
                yield from (
                    (entry.program,) if batch.term == pending_term else (previous_program, entry.program)
                )
            previous_program, pending_term = entry.program, None
    if pending_term is not None:
        term, program = past.last_program()
        yield from (program,) if term == pending_term else (previous_program, program)
