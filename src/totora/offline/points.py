"""`find_point`: turns an index or a time into a point of the history that a data directory or a backup has."""

from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from ..errors import Compacted, InvalidRequest, OutOfRange
from ..raft.client.diagnosis import format_point
from ..raft.core.batch import Batch
from ..raft.core.skipping import skips_to
from ..types import LogIndex
from .past import open_past

Wanted = LogIndex | datetime
"""A point in the history of a cluster, as a user gives it: an index or a time.

A time stands for the last entry before the first one with a later time.
"""


class Point(NamedTuple):
    """A point in the history of a cluster, which stands for the state after an entry.

    time_s: the time of the entry since 1970, or 0 if it is unknown.
    cluster_id: the ID of the cluster in hexadecimal, or empty if it is unknown.
    """

    entry: LogIndex
    time_s: float
    cluster_id: str

    def __str__(self) -> str:
        return format_point(self.entry, self.time_s)


def is_after(batch: Batch, wanted: Wanted) -> bool:
    """Whether the whole batch comes after this point."""
    return batch.first_index > wanted if isinstance(wanted, int) else batch.utc_ns > wanted.timestamp() * 1e9


def find_point(source: Path, wanted: Wanted | None) -> Point:
    """Find the entry for an index or a time in a data directory or a backup. None stands for the last entry.

    Raises Compacted, which names the earliest point that is kept, InvalidRequest, and the errors of `open_past`.
    """
    with open_past(source, checks_parts=False) as past:
        wanted = past.last_index if wanted is None else wanted
        first = max(past.earliest_index, 1)
        if isinstance(wanted, int) and wanted > past.last_index:
            raise OutOfRange(past.earliest_index, past.last_index)
        if isinstance(wanted, datetime) and 0 < past.made_ns < (wanted.timestamp() - 1) * 1e9:
            raise InvalidRequest(
                f"the backup ends before that time, with {format_point(past.last_index, past.made_ns / 1e9)}"
            )
        index, time_ns = first, past.times_ns.get(first, 0)
        for batch in past.batches(first, past.last_index):
            # The time in a snapshot is that of the leader's clock, so the first batch's correction to UTC is added to
            # it.
            if batch.first_index == past.first_index and time_ns:
                time_ns += batch.utc_ns - batch.leader_time_ns
            if batch.first_index > first and is_after(batch, wanted):
                break
            index, time_ns = batch.last_index, batch.utc_ns or time_ns
            if isinstance(wanted, int) and first <= wanted < index and (end := skips_to(batch)):
                raise InvalidRequest(f"a restore has skipped index {wanted:,}: the log continues at {end:,}")
            if is_after(batch, wanted):
                break
        if (
            wanted < past.earliest_index
            if isinstance(wanted, int)
            else not 0 < time_ns <= wanted.timestamp() * 1e9
        ):
            earliest = format_point(first, time_ns / 1e9)
            raise Compacted(first, f"that point is not kept: the earliest one is {earliest}")
        return Point(wanted if isinstance(wanted, int) else index, time_ns / 1e9, past.cluster_id.hex())
