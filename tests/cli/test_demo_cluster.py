"""Tests when the demo considers the logs of the nodes to be equal, so that it can stop the nodes and read the logs."""

from collections.abc import Iterator
from pathlib import Path

import msgspec

from support.waiting import run
from tests.cli.statuses import status
from totora import Entry, NodeStatus
from totora.cli.demo.cluster import LocalCluster


class ScriptedCluster(LocalCluster):
    """A cluster whose nodes report the given statuses in turn."""

    def __init__(self, *words: list[NodeStatus]) -> None:
        super().__init__({}, Path(), 0)
        self.words = list(words)

    def statuses(self) -> Iterator[NodeStatus]:
        return iter(self.words[0])

    async def news(self) -> None:
        del self.words[0]


def test_logs_agree_once_all_of_them_are_committed_and_on_disk() -> None:
    """A follower may know that an entry is committed before the entry is on its own disk.

    A node that stops then lacks the entry.
    """
    whole = msgspec.structs.replace(status(1, "follower", 3), last_index=3, durable_index=3)
    behind = msgspec.structs.replace(whole, last_index=2, commit_index=2, durable_index=2)
    uncommitted = msgspec.structs.replace(whole, commit_index=2)
    in_memory = msgspec.structs.replace(whole, durable_index=2)
    cluster = ScriptedCluster(
        [whole],
        [behind, behind],
        [whole, behind],
        [whole, uncommitted],
        [whole, in_memory],
        [whole, whole],
        [],
    )
    run(cluster.agreed(2, [Entry(3, 1, "a")]))
    assert cluster.words == [[whole, whole], []]
