"""One host that is set up wrongly gives no wrong values, and does not stop the majority.

A cell of the table has the cluster's program, that of the wrong host, the way in which that host arrives, and the
transport.
"""

import re
from contextlib import suppress
from itertools import permutations, product

import pytest

from tests.promises.shops import DISCOUNT, EDITED_TABLES, INDEX, KINDS, PRICE, TABLES, Till, with_methods
from totora import RaftError, Settings, Stale
from totora.sim import World

PROGRAMS = KINDS | {
    "edited tables": with_methods(EDITED_TABLES),
    "edited tables and a migration": with_methods(EDITED_TABLES, {2: INDEX}),
    "apply with edited tables": type("WithApply", (KINDS["sqlite"],), {"tables": EDITED_TABLES}),
    "a migration": with_methods(TABLES, {2: INDEX}),
    "an edited migration": with_methods(TABLES, {2: DISCOUNT}),
    "two migrations": with_methods(TABLES, {2: INDEX, 3: "DROP INDEX by_note"}),
    "an edited first migration": with_methods(TABLES, {2: f"{INDEX}; {DISCOUNT}", 3: "DROP INDEX by_note"}),
}
OTHER_SCRIPTS = [
    ("methods", "edited tables"),
    ("sqlite", "apply with edited tables"),
    ("methods", "edited tables and a migration"),
    ("a migration", "an edited migration"),
    ("two migrations", "an edited first migration"),
]
ARRIVALS = "founder", "new member", "empty directory"
QUICK = {
    ("methods", "edited tables", "new member", "udp"),
    ("memory", "log", "founder", "tcp"),
}


class Story:
    """Checks the values of all hosts after each step. Node 3 or 4 is the wrong one."""

    def __init__(self, world, right, wrong, arrival):
        self._world = world
        self._arrival = arrival
        *hosts, last = world.hosts.values()
        self.right = [Till(host, PROGRAMS[right]) for host in hosts]
        self.wrong = Till(last, PROGRAMS[wrong])
        self._cents = 0

    async def arrive(self):
        wrong = self.wrong
        if self._arrival == "founder":
            await wrong.start()
        for till in self.right:
            await till.start()
        if self._arrival == "empty directory":
            former = Till(wrong.host, self.right[0].program)
            await former.start()
            await former.total(timeout_s=20)
            await wrong.host.stop()
            wrong.host.wipe()
        await self.sell()
        if self._arrival != "founder":
            await wrong.start()
        if self._arrival == "new member":
            with suppress(RaftError):
                await self.right[0].host.running.members.add(wrong.host.id, wrong.host.address, timeout_s=5)

    async def sell(self, tills=None):
        """Sell at each of these right hosts, and read the total there and at the wrong host."""
        for till in tills or self.right:
            await till.sell()
            self._cents += PRICE
            assert await till.total(timeout_s=20) == self._cents
        if self.wrong.host.up:
            with suppress(RaftError):
                assert await self.wrong.total(timeout_s=0.2) == self._cents
            with suppress(RaftError):
                assert await self.wrong.total(timeout_s=0.2, read=Stale(max_age_s=3_600)) % PRICE == 0

    async def offer_the_leadership(self):
        with suppress(RaftError):
            await self.right[0].host.running.transfer(self.wrong.host.id, timeout_s=2)
        await self._world.sleep(2)

    async def crash_each_right_host(self):
        for till in self.right:
            till.host.kill()
            await self._world.sleep(3)
            await till.start()
            await self.sell()

    async def let_a_follower_miss_a_snapshot(self):
        """The follower returns while the other right hosts are down, so only the wrong host has the whole log."""
        absent, *present = self.right
        await absent.host.stop()
        for _ in range(20):
            await self.sell(present[:1])
        for till in present:
            await till.host.stop()
        await absent.start()
        await self._world.sleep(6)
        for till in present:
            await till.start()
        await self.sell()

    async def correct_the_wrong_host(self):
        await self.wrong.host.stop()
        await self.wrong.start(self.right[0].program)
        assert await self.wrong.total(timeout_s=20) == self._cents

    @property
    def wrong_host_votes(self):
        voters = self.right[0].host.raft.configuration.voters
        return self.wrong.host.id in voters & self.right[0].host.raft.state.linked


def cells():
    for (right, wrong), arrival, transport in product(
        [*OTHER_SCRIPTS, *permutations(KINDS, 2)], ARRIVALS, ("tcp", "udp")
    ):
        cell = right, wrong, arrival, transport
        yield pytest.param(*cell, marks=[] if cell in QUICK else [pytest.mark.slow])


def cause_of(right, wrong, *, is_admitted):
    """Return a pattern for the words with which the wrong host must name a mistake, or None if it need not."""
    if (right, wrong) in OTHER_SCRIPTS:
        return "other `tables` or `migrations`"
    if not is_admitted:
        return "another entry type|another data directory"
    return "no state machine" if wrong == "log" else None


@pytest.mark.parametrize(("right", "wrong", "arrival", "transport"), list(cells()))
def test_majority_serves_right_values(right, wrong, arrival, transport):
    async def scenario(world):
        story = Story(world, right, wrong, arrival)
        await story.arrive()
        await story.sell()
        await story.offer_the_leadership()
        await story.sell()
        is_admitted = story.wrong_host_votes
        if (cause := cause_of(right, wrong, is_admitted=is_admitted)) is not None:
            assert re.search(cause, story.wrong.complaints())
        if (right, wrong) in OTHER_SCRIPTS:
            assert not is_admitted
        if wrong == "log":
            assert world.leader() is not story.wrong.host
        await story.crash_each_right_host()
        if (right, wrong) in OTHER_SCRIPTS and arrival != "empty directory":
            await story.correct_the_wrong_host()
        # A snapshot of another kind of machine stops the follower that gets it, with an error that says so.
        if is_admitted and "log" in (right, wrong):
            await story.let_a_follower_miss_a_snapshot()

    # A plain log keeps all its entries unless it has this setting, and they are its total.
    snapshot_bytes = None if right == "log" else 4_096
    settings = Settings(transport=transport, segment_bytes=4_096, snapshot_bytes=snapshot_bytes)
    World(1, joiners=int(arrival == "new member"), settings=settings, limit_s=300).run(scenario)
