"""Tests that each vote, acknowledgement and response leaves only after the sync on which it depends."""

from collections import Counter

import pytest

from tests.raft.node.simulated.power_failures import append_under_faults
from tests.raft.node.simulated.witness import Witness
from totora.sim.world import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seeds", [range(n, n + 10) for n in range(0, 20, 10)], ids=str)
def test_messages_wait_for_their_sync(seeds: range) -> None:
    """Every message and response in a run with many faults must match the data that the disks would have after
    a power failure.
    """
    seen: Counter[str] = Counter()
    for seed in seeds:
        world = World(seed)
        witness = Witness(world)
        append_under_faults(world, witness.acknowledged, rounds=60)
        seen += witness.seen
    for kind in (
        "Hello",
        "Welcome",
        "RequestVote",
        "VoteAccepted",
        "AppendAccepted",
        "AppendEntries",
        "ProposeAccepted",
        "response",
    ):
        assert seen[kind] > 10, f"{kind} was seen"
