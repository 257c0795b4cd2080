"""A simulated workload of steady writes, during which one node has one fault that does not end.

Other runs check progress after their faults have ended, so they miss a node that half works and blocks the others. Here the
healthy majority must commit every write from `RECOVERY_S` after the fault began, and must stop holding elections.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from ...errors import RaftError
from ...trace.history.operations import Operation
from ...types import Entry, NodeId
from ..env.clock import S
from ..env.sampling import pick
from ..faults import Injector
from ..faults.callers import Caller
from ..faults.lasting import RECURRING, STEADY
from ..world import Host, World
from .load import run_inside

HEALTHY_S: Final = 8.0
"""The time before the fault, in which the preferred node takes over and all nodes measure their delays."""

RECOVERY_S: Final = 20.0
CHECKED_S: Final = 60.0
"""The maximum time for which writes are checked after `RECOVERY_S`.

It is limited because a faulty node with a high priority later tries again to become the leader.
"""

TERMS_MAX: Final = 3
"""The number of terms that may begin while writes are checked.

It allows for a last failed takeover of the leadership, and the election after it.
"""

COMPACTION_S: Final = 40.0
"""From this time after the fault began, the leader must no longer keep its log for a stuck download."""

ALARM_S: Final = 45.0
"""A node that has had the same leader and no successful write for this time must report a fault."""

STEP_S: Final = 0.2
WRITE_BYTES: Final = 2_000
"""The size of each write. It exceeds a wrong MTU, and one write per `STEP_S` is more than a narrow link carries."""

MAY_STAY: Final = ("narrow-download", "mtu-download")
"""The faults with which a leader may keep its role, although writes fail.

It cannot tell them from faults of a follower (docs/design/failover.md).
"""


class LastingWorkload:
    """Clients that write at a steady rate while one node has a fault that does not end.

    The seed chooses the fault, its node, the leader priorities, and the processes that send the writes.

    kind: the name of the fault.
    victim: the host that has the fault, or None before it begins.
    hits_leader: whether the fault begins at the leader.
    """

    entry_type: Any = str
    history: Sequence[Operation] = ()
    patience_s: float = 6.0

    def __init__(self, world: World) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self._rng = rng = world.fork()
        # The faults to which the leader must react are listed several times, so that they are chosen more often.
        self.kind = pick(rng, [*STEADY, *2 * ("narrow-upload", "mtu-upload", "stuck-download", *RECURRING)])
        self.hits_leader = rng.random() < 0.65
        self.victim: Host | None = None
        self._until_ns = 0
        self._acknowledged: set[str] = set()
        self._terms: list[int] = []
        self._failing: dict[Host, tuple[int, int]] = {}
        """For each node whose latest writes have failed, the term and the time of the first failure."""
        if rng.random() < 0.6:
            for host, priority in zip(world.hosts.values(), (10, 5), strict=False):
                host.priority = priority

    def machine(self) -> None:
        """Return None: the nodes of this workload have no state machine."""

    def begin(self, seconds: float) -> None:
        self._until_ns = self.world.loop.now_ns + round(seconds * S)
        _ = self.world.task(self._load())

    @property
    def _left_s(self) -> float:
        return (self._until_ns - self.world.loop.now_ns) / S

    async def impair(self, injector: Injector) -> None:
        """Give one node the fault until the end of the workload, if a majority remains without it."""
        world = self.world
        if self._left_s <= HEALTHY_S or len(world.hosts) < 3:
            return
        await world.sleep(HEALTHY_S)
        leader = await world.until(world.leader)
        followers = [host for host in world.hosts.values() if host is not leader]
        self.victim = leader if self.hits_leader else pick(self._rng, followers)
        injector.injected[self.kind] += 1
        if self.kind == "stuck-download":
            _ = world.task(self._check_compaction())
        bad_s, good_s = pick(self._rng, ((0.8, 0.2), (1.6, 1.6), (3, 4), (3, 9)))
        while self._left_s > 0:
            undo = (STEADY | RECURRING)[self.kind](injector, self.victim)
            await world.sleep(self._left_s if self.kind in STEADY else min(bad_s, self._left_s))
            undo()
            await world.sleep(good_s)

    async def _check_compaction(self) -> None:
        """Check that all healthy nodes remove the entries that one of them has removed ten seconds earlier."""
        healthy = [host for host in self.world.hosts.values() if host is not self.victim]
        if self._left_s > COMPACTION_S + 10:
            await self.world.sleep(COMPACTION_S)
            index = max(host.raft.log.base_index for host in healthy)
            await self.world.sleep(10)
            is_compacted = all(host.raft.log.base_index >= index for host in healthy)
            assert is_compacted, f"one follower does not stop the compaction: {self._situation}"

    async def _load(self) -> None:
        world, rng, caller = self.world, self._rng, Caller(self.world, self.world.fork())
        await caller.client.start()
        # Choose the hosts that send the writes. None stands for the separate client process.
        places = [pick(rng, [None, *world.hosts.values()]) for _ in range(pick(rng, (2, 3, 8)))]
        if len(set(places)) == 1:
            # Also send writes from the client process. If only the faulty node had callers, no write would have to
            # succeed.
            places.append(None)
        for step in range(int(self._left_s / STEP_S)):
            host, value = pick(rng, places), f"{step} ".ljust(WRITE_BYTES, "x")
            is_checked = self.victim is not None and 0 <= step * STEP_S - HEALTHY_S - RECOVERY_S < CHECKED_S
            if is_checked and (leader := world.leader()) is not None:
                self._terms.append(leader.raft.current_term)
            if host is None:
                _ = world.task(self._write(caller.client, value, is_checked))
            elif host.up:
                write = partial(self._write, host.running, value, is_checked and self._is_healthy(host), host)
                _ = world.task(run_inside(host, write, STEP_S))
            await world.sleep(STEP_S)
        await world.sleep(self.patience_s - 0.5)
        await caller.client.stop()

    def _is_healthy(self, host: Host) -> bool:
        """Whether the fault leaves this host unaffected. A host that is cut off from the leader counts as affected."""
        if self.kind in ("cut", "reaches-one") and (leader := self.world.leader()) is not None:
            return host is not self.victim and not self.world.network.link(leader.name, host.name).cut
        return host is not self.victim

    async def _write(self, caller: Any, value: str, is_checked: bool, host: Host | None = None) -> None:
        is_excused = self.kind in MAY_STAY and self.hits_leader
        try:
            await caller.propose(value)
        except RaftError as error:
            self.counts[type(error).__name__] += 1
            if is_checked and not is_excused:
                raise AssertionError(f"a healthy majority commits: {self._situation}: {error!r}") from error
            if host is not None and host.up:
                self._check_alarm(host)
        else:
            self.counts["ok"] += 1
            self._acknowledged.add(value)
            if host is not None:
                self._failing.pop(host, None)

    def _check_alarm(self, host: Host) -> None:
        """Check that a node whose writes have failed for `ALARM_S` under one leader reports a fault in its status.

        This also applies to the faulty node, and to the faults in `MAY_STAY`.
        """
        now_ns, status = self.world.loop.now_ns, host.running.status()
        term, since_ns = self._failing.setdefault(host, (status.term, now_ns))
        if status.leader is None or status.term != term:
            del self._failing[host]
        elif now_ns - since_ns > ALARM_S * S:
            assert status.faults, (
                f"a node reports that its writes keep failing: node {host.id}, while {self._situation}"
            )

    @property
    def _situation(self) -> str:
        return f"node {self.victim and self.victim.id} has the fault {self.kind}"

    def farewell(self, id: NodeId) -> str:
        return f"through {id}"

    def check(self, log: Sequence[Entry[str]], hosts: Sequence[Host]) -> None:
        values = {entry.value for entry in log}
        assert len(values) == len(log), "nothing is applied twice: a value is in the log twice"
        assert self._acknowledged <= values, "an acknowledged entry is lost"
        terms = max(self._terms, default=0) - min(self._terms, default=0)
        assert terms <= TERMS_MAX, f"the elections come to an end: {terms} terms, while {self._situation}"
