"""Clients of a counter whose replicas can diverge, and the checks of quarantines and repairs.

The fault `diverge` lets one node record a numbered error in its state. The count itself stays right, so reads can be
checked on every node, and the number shows where a wrong state goes: into answers, restarts or backups.
"""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from ...classes.declaring.replicated import Replicated
from ...classes.node.apply.local import LocalObjects
from ...classes.objects import Objects
from ...errors import Compacted, NotYet, RaftError
from ...facade.machine_api import codec_of
from ...objects.events import Events
from ...offline.backup import BackupWriter, open_backup
from ...offline.download import back_up
from ...raft.core.quorum import has_quorum
from ...raft.storage.checkpoints import state_of
from ...state.methods.method import command, query
from ...trace.history.operations import Operation
from ...trace.spec.rules import Violation, require
from ...types import Entry, NodeId
from ..env.clock import S
from ..env.disk import MemoryDisk
from ..env.gate import Gate, spend_command_time
from ..world import Host, World

POLL_S: Final = 0.05
TIMEOUT_S: Final = 5.0
BURST_NS: Final = 400_000_000
"""How long writers make no pauses after a repair begins, so that the checkpoint which the repair copies is outdated."""

HISTORY: Final = 10_000

REPORTED_S: Final = 30.0
"""After the faults, a difference between replicas must be reported within this time."""

REPAIRED_S: Final = 120.0
"""After the faults, an operator must be able to make all replicas equal within this time."""


class Tally(Replicated):
    """A replicated counter into which a fault can inject numbered errors, so that one replica differs.

    error: returns the number of the error that this host injects now, or 0 for none.
    """

    count: int
    errors: list[int]
    counts = Events(int, history=HISTORY)

    def __init__(self, error: Callable[[], int] = int) -> None:
        self._error = error
        super().__init__()

    @command
    def add(self, shows_errors: bool) -> tuple[int, int]:
        """Increase the count, and return it with the number of errors, or with 0 unless `shows_errors` is set.

        The checksums of results detect an error that is shown, and the checksums of the state detect any other.
        """
        spend_command_time()
        if error := self._error():
            self.errors.append(error)
        self.count += 1
        self.counts.emit(self.count)
        return self.count, len(self.errors) if shows_errors else 0

    @query
    def other_than(self, known: int) -> int:
        """Wait until the count differs from `known`, and return it.

        A lower count is returned too, so that the caller notices an answer from an outdated state.
        """
        if self.count == known:
            raise NotYet("the count has not changed")
        return self.count


class TallyWorkload:
    """Writers that send about `rate_per_s` commands per second in all. A reader and a listener wait at a repaired node."""

    patience_s: float = 12.0
    history: Sequence[Operation] = ()

    def __init__(self, world: World, *, writers: int = 3, rate_per_s: float = 5.0) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self._writers, self._pause_s = writers, writers / rate_per_s
        self._known = self._until_ns = self._last_error = self._burst_until_ns = 0
        self._watched = next(iter(world.hosts.values()))
        self._has_error_prevailed = False
        self._heard = 0, 0  # The position and the value of the last event that any listener has got.
        self._handles: dict[Gate, Tally] = {}
        self._pending: dict[Gate | None, int] = {}
        # The nodes that have had each injected error. A snapshot or a repair may spread one before it is detected.
        self._holders: dict[int, set[NodeId]] = defaultdict(set)
        # The injected errors that each node had when it was quarantined or repaired.
        self._rejected: dict[NodeId, set[int]] = defaultdict(set)
        self.entry_type: Any = self.machine().signature.command

    def machine(self) -> Objects:
        return Objects([Tally(lambda: self._pending.pop(Gate.inside(), 0))])

    # -- clients

    def begin(self, seconds: float) -> None:
        world = self.world
        self._until_ns = world.loop.now_ns + round(seconds * S)
        clients = [self._writer(world.fork()) for _ in range(self._writers)]
        clients += [self._stay(self._read), self._stay(self._listen)]
        self._tasks = [world.task(each) for each in (*clients, self._watch_nodes())]

    async def _writer(self, rng: random.Random) -> None:
        while self.world.loop.now_ns < self._until_ns:
            if (host := self.world.any_member(rng)) is not None:
                await self._inside(host, partial(self._add, shows_errors=rng.random() < 0.1))
            resumes_ns = self.world.loop.now_ns + round(5 * self._pause_s * rng.random() ** 4 * S)
            await self.world.sleep(POLL_S * rng.random())
            while self._burst_until_ns <= self.world.loop.now_ns < resumes_ns:
                await self.world.sleep(POLL_S)

    async def _stay(self, call: Callable[[Tally], Coroutine[Any, Any, None]]) -> None:
        while self.world.loop.now_ns < self._until_ns:
            if (host := self._watched).is_member:
                await self._inside(host, call, follows=True)
            await self.world.sleep(POLL_S)

    async def _inside(
        self, host: Host, call: Callable[[Tally], Coroutine[Any, Any, None]], *, follows: bool = False
    ) -> None:
        """Make a call in the process of a node, and wait until it ends or the node crashes.

        follows: also cancel the call when the repair of another node begins.
        """
        gate, node, outcome = host.gate, host.running, list[str]()

        async def run() -> None:
            try:
                if gate not in self._handles:
                    self._handles[gate] = Tally()
                    Objects([self._handles[gate]]).bind(node)
                await call(self._handles[gate])
                outcome.append("ok")
            except RaftError:
                outcome.append("failed")

        tasks: list[asyncio.Task[None]] = []
        gate.enter(lambda: tasks.append(self.world.task(run())))
        while not (outcome or gate.crashed or (follows and tasks and self._watched is not host)):
            await self.world.sleep(POLL_S)
        for task in tasks:
            task.cancel()
        self.counts.update(outcome)

    async def _add(self, tally: Tally, *, shows_errors: bool) -> None:
        known = self._known
        count, _ = await tally.add(shows_errors)
        assert count > known, f"a command follows those that were acknowledged before: {count} after {known}"
        self._known = max(self._known, count)

    async def _read(self, tally: Tally) -> None:
        while self.world.loop.now_ns < self._until_ns:
            known = self._known
            count = await tally.other_than.using(timeout_s=TIMEOUT_S)(known)
            assert count >= known, f"no query is answered from the past: {count} after {known}"
            self._known = max(self._known, count)

    async def _listen(self, tally: Tally) -> None:
        position, last = self._heard
        try:
            async for event in tally.counts.listen(after=position):
                assert event.value == last + 1, f"a listener gets each event once: {event} after {last}"
                last = event.value
                self._heard = max(self._heard, (event.position, last))
        except Compacted as error:
            if self._known - last < HISTORY // 2:
                raise AssertionError(f"no query is answered from the past: {error}") from error

    # -- for the faults

    def diverge(self, host: Host) -> None:
        """Make the next command on this node add a new error to its state."""
        self._last_error += 1
        self._pending[host.gate] = self._last_error

    def repairing(self, host: Host) -> None:
        """Move the reader and the listener to a node whose repair begins, and start a burst of writes."""
        self._watched, self._burst_until_ns = host, self.world.loop.now_ns + BURST_NS

    async def check_backup(self, host: Host, rng: random.Random) -> None:
        """Take a backup of this node, unless faults prevent that. It must contain no state that was rejected before."""
        folder, rejected = MemoryDisk(), set(self._rejected[host.id])
        try:
            await back_up(
                [host.address],
                self.world.client_ports(rng),
                partial(BackupWriter, folder, "backup"),
                TIMEOUT_S,
            )
        except RaftError:
            return
        with open_backup(folder, "backup") as backup:
            # Check the backup's snapshot even if its checkpoint has the right state, because a restored node sends that
            # snapshot to new members.
            errors = [] if backup.details.snapshot is None else self._errors_in(backup.snapshot()[1])
            if backup.details.checkpoint is not None:
                errors += self._errors_in(state_of(backup.checkpoint()))
        why = "gives a backup with a state that it has rejected"
        require(not self._own(rejected.intersection(errors)), "Repaired Backup", host.id, why)

    def _errors_in(self, pieces: Iterator[bytes]) -> list[int]:
        objects = Objects([tally := Tally()])
        LocalObjects(objects, codec_of(None, objects.signature), objects.signature).state.restore(pieces)
        return tally.errors

    # -- checks

    def _own(self, errors: set[int]) -> set[int]:
        """Return those of the injected errors that only one node has ever had.

        Any other error may rightly come back to a node with the state of another member.
        """
        return {error for error in errors if len(self._holders[error]) == 1}

    async def _watch_nodes(self) -> None:
        while True:
            for host in self.world.hosts.values():
                self.check_node(host)
            await self.world.sleep(POLL_S)

    def check_node(self, host: Host) -> None:
        """Record the injected errors in a node's state.

        Raises Violation if the node is quarantined without a cause, or serves a state for which it was quarantined.
        """
        applier = host.running._applier if host.up and self._last_error else None
        if applier is None or applier.progress.is_restoring:
            return
        errors = set(_tally(host).errors)
        for error in errors:
            self._holders[error].add(host.id)
        # Nodes with different errors may return equal results, and outvote one that is right.
        wrong = {id for ids in self._holders.values() for id in ids}
        self._has_error_prevailed |= bool(wrong) and has_quorum(host.raft.configuration, wrong.__contains__)
        if not host.is_member or not host.raft.link_peers:
            # No other member could repair this node, so it may serve a state for which it was quarantined.
            self._rejected[host.id].clear()
        elif host.running.has_diverged:
            self._rejected[host.id] |= errors
            may_differ = self._has_error_prevailed or host.id in wrong
            require(may_differ, "Quarantine", host.id, "is quarantined, although its state was always right")
        elif not applier.calls.is_held:
            why = "serves a state for which it was quarantined"
            require(not self._own(errors & self._rejected[host.id]), "Quarantine", host.id, why)

    async def repair_new_voters(self) -> None:
        """Repair the quarantined nodes that are about to become voters, as an operator would.

        They apply no entries, so a promotion that needs them for a majority waits for this.
        """
        leader = self.world.leader()
        for id in sorted(leader.raft.configuration.joining) if leader is not None else ():
            host = self.world.hosts[id]
            self.check_node(host)
            if host.up and host.running.has_diverged:
                with suppress(RaftError):
                    await host.running.repair()

    async def repair_all(self, hosts: Sequence[Host], rng: random.Random) -> None:
        """After the faults, do what an operator does until all replicas are equal. Raises Violation if that fails."""
        world, began_ns = self.world, self.world.loop.now_ns
        self._pending.clear()
        for host in hosts:
            self.check_node(host)
        # Send a command, because only that makes the members compare their states again.
        await hosts[0].running.propose(self.farewell(hosts[0].id), timeout_s=REPAIRED_S)
        reported = False
        while True:
            serving = [host for host in hosts if not host.running.has_diverged]
            if not serving:
                # No repair is possible, because all members with the right state were removed.
                return
            source = min(serving, key=lambda host: len(_tally(host).errors))
            wrong = [
                host for host in hosts if host not in serving or _tally(host).errors != _tally(source).errors
            ]
            if not wrong:
                break
            reported |= any(host.running.status().diverged for host in hosts)
            if (waited_s := (world.loop.now_ns - began_ns) / S) > (REPAIRED_S if reported else REPORTED_S):
                what = "repaired" if reported else "reported"
                raise Violation(
                    "Equal Replicas", wrong[0].id, f"differs, and is not {what} after {waited_s:.0f} s"
                )
            if reported:
                with suppress(RaftError):
                    await wrong[0].running.repair(source.id)
            await world.sleep(0.5)
        for host in hosts:
            if self._rejected[host.id]:
                await self.check_backup(host, rng)

    def farewell(self, id: NodeId) -> Any:
        return Tally.add.messages[f"{Tally.__name__}.add"](False)

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        for host in hosts:
            assert _tally(host).count == len(log), f"each command is executed once: node {host.id}"
        assert self._known <= len(log), "each acknowledged command is in the log"


def _tally(host: Host) -> Tally:
    return cast(Tally, cast(Objects, host.machine).objects[Tally.__name__])
