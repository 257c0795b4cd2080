"""`History`: the committed log of a cluster, as far back as a backup and the members have it."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from ....errors import Compacted
from ....facade.client import Client, stay_at_node
from ....offline.past import Past, open_past
from ....raft.api.backend import Backend
from ....raft.client.diagnosis import format_point
from ....raft.core.batch import Batch
from ....types import LogIndex, NodeId, NodeStatus
from ...inspection.earlier_batches import batches_before
from ...support.cluster_options import ClusterOptions
from ...support.exits import Failed
from ...support.running import new_client
from .cluster import cluster_id_of, statuses_of

NEEDS_BACKUP: Final = "give --data with a backup that has the missing entries"


class _Member(NamedTuple):
    log: Backend
    status: NodeStatus


class History:
    """Reads the committed log of a cluster, as far back as a backup and the members have it.

    log: the log of any node, for the latest entries.
    members: the members to ask for earlier entries, beginning with the one whose log reaches back farthest.
    """

    def __init__(self, log: Backend, members: Sequence[_Member] = (), backup: Past | None = None) -> None:
        self._log = log
        self._members = members
        self._backup = backup

    async def end(self) -> LogIndex:
        """Return the index of the last entry that is committed now."""
        return await self._log.read_index(None)

    async def batches(
        self, start: LogIndex, end: LogIndex, *, has_begun: bool = False
    ) -> AsyncIterator[Batch]:
        """Yield the batches from `start` to `end` that the backup or a member still has, in order.

        Earlier batches may come first, because they can have the effects of calls in this range.

        has_begun: the caller has got those earlier batches already.
        """
        backup = self._backup
        logs = [
            (each.log, each.status.first_index, min(end, each.status.commit_index)) for each in self._members
        ]
        for log, first, last in [*logs, (self._log, 0, end)]:
            if backup and start <= backup.last_index and max(start, backup.first_index) < first:
                for batch in backup.batches(backup.first_index, backup.last_index):
                    has_begun = True
                    yield batch
                    # Reading a backup never waits, so yield to the event loop to let a signal cancel this task.
                    await asyncio.sleep(0)
                start = backup.last_index + 1
            if start <= last and not has_begun:
                has_begun = True
                for batch in await batches_before(log, start):
                    yield batch
            while start <= last:
                try:
                    page, _ = await log.load_page(start, last, None)
                except Compacted as error:
                    start = error.first_index
                    continue
                for batch in page:
                    start = batch.last_index + 1
                    yield batch

    async def first_since(self, time: datetime) -> LogIndex:
        """Return the index of the first entry with this time or a later one.

        Raises Failed if it may no longer be kept.
        """
        end = await self.end()
        expected: LogIndex = 1
        async for batch in self.batches(1, end):
            if batch.utc_ns >= time.timestamp() * 1e9:
                if batch.first_index > expected:
                    point = format_point(batch.first_index, batch.utc_ns / 1e9)
                    raise Failed(
                        f"the history has that time no more, and continues with {point}: {NEEDS_BACKUP}"
                    )
                return batch.first_index
            expected = batch.last_index + 1
        return end + 1


@asynccontextmanager
async def history_of(
    options: ClusterOptions, client: Client[Any], backup: Path | None
) -> AsyncGenerator[History]:
    """Open the `History` of a running cluster, extended by a backup if one is given.

    Raises Failed if the backup does not belong to this cluster, and the errors of `open_past`.
    """
    statuses = await statuses_of(options, client)
    cluster_id = cluster_id_of(statuses.values())
    own = {id: each for id, each in statuses.items() if each.cluster_id == cluster_id}
    async with AsyncExitStack() as stack:
        members: list[_Member] = []
        for id in _members_to_read(own):
            only_member = replace(options, nodes={id: options.nodes[id]})
            member_client = await stack.enter_async_context(new_client(only_member))
            stay_at_node(member_client)
            members.append(_Member(member_client._backend(), statuses[id]))
        if backup is None:
            yield History(client._backend(), members)
            return
        past = stack.enter_context(open_past(backup))
        history = History(client._backend(), members, past)
        end = await history.end()
        for member in members:
            await _require_same_history(backup, past, member, end)
        yield history


def _members_to_read(statuses: Mapping[NodeId, NodeStatus]) -> list[NodeId]:
    """Choose the members from which to read old entries, beginning with the one whose log reaches back farthest.

    If that member is cut off or lags, others follow, up to the entry from which every member has the log.
    """
    common_first = max(each.first_index for each in statuses.values())
    found: list[NodeId] = []
    for id in sorted(statuses, key=lambda id: statuses[id].first_index):
        found.append(id)
        if statuses[id].commit_index + 1 >= common_first:
            break
    return found


async def _require_same_history(file: Path, past: Past, member: _Member, end: LogIndex) -> None:
    """Check that a file is a backup of this member's log, and raise Failed otherwise.

    Comparing one entry suffices: two logs that have an entry with the same index and term are equal up to it (section
    5.3).
    """
    # Only a backup has `made_ns`. A data directory is refused, because its last entries may never have been committed.
    if not past.made_ns:
        raise Failed(f"{file} is no backup: give a file of totora backup")
    if past.cluster_id.hex() != member.status.cluster_id:
        raise Failed(f"{file} is a backup of another cluster: a restored cluster cannot use earlier backups")
    differs = past.last_index > end
    shared = min(past.last_index, member.status.commit_index)
    if not differs and shared >= past.first_index:
        own = next(past.batches(shared, shared))
        # If the member has already compacted this entry away, the logs cannot be compared, and the backup is accepted.
        with suppress(Compacted):
            (theirs, *_), _ = await member.log.load_page(shared, shared, None)
            differs = (own.term, own.leader_time_ns) != (theirs.term, theirs.leader_time_ns)
    if differs:
        raise Failed(f"{file} has entries that the cluster does not have: it is a backup of another history")
