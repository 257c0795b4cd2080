"""`JobCluster`: a job on the leader writes through `Leading`, while faults move the leadership away and back.

The other workloads check every entry of their logs, so these writes have a world of their own.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

from msgspec.structs import replace

from ...config import Settings
from ...errors import LeaseLost, NodeStopped, NotAppended, OutcomeUnknown
from ...facade.node import Node
from ...raft.api.leadership import Leading
from ...sqlite import SqliteMachine
from ...state.methods.method import command, query
from ...types import Term
from ..env.clock import MS, S
from ..env.sampling import pick
from ..faults import Injector, schedule
from ..world import SEGMENT_BYTES, Host, World

FAULTS: Final = (
    *("cut", "hold", "interregnum", "isolate", "loss", "partition", "reset"),
    *("kill", "pause", "power", "slow-disk", "stop", "transfer"),
)
FAULTS_S: Final = 8.0
FAULT_NS_MAX: Final = 2 * S
"""Longer faults are shortened to this time, so that a short run has many leaderships."""

TIMEOUTS_S: Final = (0.05, 0.5, 5.0, 5.0)
"""The timeouts of the calls. The longest outlasts an election, so that a call could reach the next leader."""

SETTLES_S: Final = 60.0

PRECEDES: Final = "the writes of a job precede everything that a later leader's job does"
REFUSED: Final = "a refused write of a job has no effect"
ONCE: Final = "the writes of a job take effect once, and in their order"
ENDED: Final = "a write of a job that has ended raises LeaseLost or OutcomeUnknown"


class Notes:
    """A state machine in memory that lists its commands."""

    def __init__(self) -> None:
        self._numbers: list[int] = []

    def apply(self, number: int) -> None:
        self._numbers.append(number)

    def query(self, _: None) -> list[int]:
        return list(self._numbers)


class NoteRows(SqliteMachine):
    """The same list in a table. The leader queues and executes these commands before it appends them."""

    tables = "CREATE TABLE notes (number)"

    @command
    def note(self, number: int) -> None:
        self.db.execute("INSERT INTO notes VALUES (?)", (number,))

    @query
    def numbers(self) -> list[int]:
        return [row[0] for row in self.db.execute("SELECT number FROM notes ORDER BY rowid")]


@dataclass
class Write:
    """A call of a job.

    term: the term of its block.
    is_late: its block had ended before the call.
    outcome: "done", or the name of its error. It stays None if its process crashes first.
    """

    term: Term
    is_late: bool
    outcome: str | None = None
    is_refused: bool = False


class JobCluster:
    """A simulated run with a plain log, a machine in memory or SQLite methods. It depends only on its arguments.

    faults: the allowed kinds of faults.
    writes: all calls. Each writes its position in this list.
    """

    def __init__(self, seed: int, faults: Sequence[str] = FAULTS) -> None:
        rng = self._rng = random.Random(f"jobs {seed}")
        self.kind: Final = pick(rng, (None, Notes, NoteRows))
        settings = Settings(
            segment_bytes=SEGMENT_BYTES,
            election_min_s=0.3,
            election_max_s=0.6,
            heartbeat_s=0.1,
            transport="udp" if rng.random() < 0.2 else "tcp",
        )
        self.world: Final = World(seed, settings=settings, entry_type=None if self.kind else int)
        if self.kind is not None:
            self.world.machine = self.kind
        self.world.beside_node.append(self._repeat_job)
        for host in self.world.hosts.values():
            host.machine_delay_ns = pick(rng, ((1_000, 20_000), (MS, 40 * MS)))
        drawn = schedule(rng, set(faults) & set(FAULTS), FAULTS_S, rate_per_s=1.5)
        self._faults: Final = [replace(each, for_ns=min(each.for_ns, FAULT_NS_MAX)) for each in drawn]
        self.writes: Final[list[Write]] = []
        self._first_reads: Final[dict[Term, list[int]]] = {}
        """What the first job of each term has read before its first write."""
        self._is_over = False

    @property
    def counts(self) -> Counter[str | None]:
        """The number of writes by their outcome."""
        return Counter(write.outcome for write in self.writes)

    def run(self) -> None:
        """Run the jobs and the faults. Raises AssertionError if a write has a wrong outcome or effect."""
        self.world.run(self._play)

    async def _play(self, world: World) -> None:
        await world.start_all()
        await world.elected()
        injector = Injector(world)
        injector.begin(self._faults)
        await world.sleep(FAULTS_S)
        await injector.end_all()
        await world.elected()
        await world.sleep(1)
        self._is_over = True
        await world.sleep(1)
        self._check(await self._read(await world.elected()))

    # -- the job

    async def _repeat_job(self, host: Host, node: Node[Any, Any, Any, Any]) -> None:
        former: Leading | None = None
        with suppress(NodeStopped):
            while not self._is_over:
                with suppress(LeaseLost, NotAppended):
                    async with node.leading() as lead:
                        if former is not None:
                            # The node leads again, in a later term or in the same one, but that block is over.
                            self._write(host, former)
                        former = lead
                        await self._work(host, lead)

    async def _work(self, host: Host, lead: Leading) -> None:
        """Read once, and then write without waiting for the outcomes. Sometimes this leaves the block by itself."""
        if lead.term not in self._first_reads:
            self._first_reads[lead.term] = await self._read(host)
        while not self._is_over and self._rng.random() > 0.03:
            for _ in range(pick(self._rng, (1, 1, 3))):
                self._write(host, lead)
            await asyncio.sleep(0.3 * self._rng.random())

    async def _read(self, host: Host) -> list[int]:
        if isinstance(host.machine, NoteRows):
            return await host.machine.numbers.using(timeout_s=SETTLES_S)()
        if self.kind is None:
            return [entry.value for entry in await host.running.index_range(1, timeout_s=SETTLES_S)]
        return cast("list[int]", await host.running.query(None, timeout_s=SETTLES_S))

    def _write(self, host: Host, lead: Leading) -> None:
        number, timeout_s = len(self.writes), pick(self._rng, TIMEOUTS_S)
        self.writes.append(Write(lead.term, is_late=lead.lost.is_set()))
        call: Awaitable[object]
        if isinstance(host.machine, NoteRows):
            call = host.machine.note.through(lead).using(timeout_s=timeout_s)(number)
        elif self.kind is None:
            call = lead.propose(number, timeout_s=timeout_s)
        else:
            call = lead.apply(number, timeout_s=timeout_s)
        asyncio.ensure_future(call).add_done_callback(partial(self._note_outcome, self.writes[number]))

    def _note_outcome(self, write: Write, call: asyncio.Future[Any]) -> None:
        error = call.exception()
        write.outcome = "done" if error is None else type(error).__name__
        write.is_refused = isinstance(error, LeaseLost | NotAppended)
        assert error is None or write.is_refused or isinstance(error, OutcomeUnknown), f"{ENDED}: {error!r}"
        assert not write.is_late or isinstance(error, LeaseLost), f"{ENDED}: {write}"

    # -- the checks

    def _check(self, effects: list[int]) -> None:
        """Compare the outcomes of the writes, and what the jobs have read, with the numbers in the final state."""
        writes = self.writes
        terms = [writes[number].term for number in effects]
        assert terms == sorted(terms), f"{PRECEDES}: the terms of the writes are {terms}"
        for term, read in self._first_reads.items():
            missed = {number for number in effects if writes[number].term < term}.difference(read)
            assert not missed, f"{PRECEDES}: the job of term {term} has not seen {sorted(missed)}"
        for number in effects:
            assert not writes[number].is_refused, f"{REFUSED}: {number}, {writes[number]}"
        order = [(writes[number].term, number) for number in effects]
        assert order == sorted(set(order)), f"{ONCE}: {effects}"
        lost = {number for number, write in enumerate(writes) if write.outcome == "done"}.difference(effects)
        assert not lost, f"{ONCE}: {sorted(lost)} are missing"
