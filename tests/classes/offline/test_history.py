"""`History` has every entry that a member or the backup has, also if the member with the longest log is cut off."""

import asyncio
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from totora.cli.classes.records import history
from totora.errors import Compacted

END = 30


def batch(index):
    return SimpleNamespace(first_index=index, last_index=index, rules=0, term=1, leader_time_ns=index)


class Member:
    """A node with these committed entries. It is also its own status, and a client of itself."""

    cluster_id = "01"

    def __init__(self, first_index, commit_index):
        self.first_index = first_index
        self.commit_index = commit_index

    def _backend(self):
        return self

    async def read_index(self, timeout_s):
        return END

    async def load_page(self, start, end, timeout_s):
        assert end <= self.commit_index
        if start < self.first_index:
            raise Compacted(self.first_index)
        return [batch(index) for index in range(start, end + 1)], end + 1


class Options(msgspec.Struct):
    nodes: dict


@pytest.mark.parametrize("second_begins_at", [8, 15])
def test_other_members_and_the_backup_continue_a_log_that_ends_early(monkeypatch, second_begins_at):
    members = {1: Member(1, 10), 2: Member(second_begins_at, END), 3: Member(20, END)}
    backup = SimpleNamespace(
        first_index=5,
        last_index=16,
        made_ns=1,
        cluster_id=b"\x01",
        batches=lambda first, last: map(batch, range(first, last + 1)),
    )

    async def statuses_of(options, client):
        return members

    async def indexes():
        file = Path("now.backup") if second_begins_at > 11 else None
        async with history.history_of(Options(members), members[3], file) as found:
            return {each.first_index async for each in found.batches(1, END)}

    monkeypatch.setattr(history, "statuses_of", statuses_of)
    monkeypatch.setattr(history, "new_client", lambda options: nullcontext(*options.nodes.values()))
    monkeypatch.setattr(history, "stay_at_node", lambda client: None)
    monkeypatch.setattr(history, "open_past", lambda file: nullcontext(backup))
    assert asyncio.run(indexes()) == set(range(1, END + 1))
