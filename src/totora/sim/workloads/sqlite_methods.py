"""`RecordedCluster`: the commands of a SQLite class use random values, and each start of a node edits their bodies.

Each row names the token of the row before it. So a record that was made on another state breaks the chain.
The clients, the queries and most events are those of `sqlite_reports`.
"""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, cast

from ...class_names import encoded_as
from ...errors import TransferFailed, Unavailable
from ...state.methods.method import command, query
from ..env.clock import MS, S
from ..env.sampling import pick
from ..world import Host, World
from .load import run_inside
from .sqlite_reports import FAILURES, POLL_S, SETTLES_S, Lines, ReportedCluster, release_of

REFUSED: Final = 0.2
"""The share of the commands that raise an error after their insert."""

TIMEOUT_S: Final = 3.0
"""The timeout of a command. A call at an isolated leader can outlast the election, and run again at the next leader."""

SLOW_NS: Final = 800 * MS
"""The duration of a slow job in the thread of the leader's machine. It outlasts two transfers of the leadership."""

CHAINED: Final = "a method runs on the state that precedes its entry"
EQUAL: Final = "all nodes have the rows of the committed records"
ANSWERED: Final = "the outcome of a method is that of its committed entry"
REPEATED: Final = "every node can repeat each committed record"
ONCE: Final = "a method takes effect at most once"


class Line(NamedTuple):
    """A row that a command has added, with values that differ at each execution.

    previous: the `token` of the row before it.
    token: a random number that was drawn in Python.
    luck, added: values that SQLite has computed.
    """

    number: int
    previous: int
    token: int
    luck: str
    added: str


@encoded_as("totora.sim.workloads.sqlite_methods:Refused")
class Refused(Exception):
    """The error of a command that is meant to fail.

    Its argument is the random `token` of the last row that the command has seen.
    """


class RecordedLines(Lines):
    """A SQLite class whose command adds a row with random values.

    edition: simulates an edit of the body of `add`, by changing its values and its statements.
    """

    tables = """
        CREATE TABLE lines_1 (
            number, previous, token, luck DEFAULT (hex(randomblob(4))), added DEFAULT CURRENT_TIMESTAMP
        )
    """
    edition: int
    rng: random.Random

    @command
    def add(self, number: int, is_refused: bool) -> Line:
        table = f"lines_{self.version}"
        previous = next((line.token for line in self._select("DESC LIMIT 1")), 0)
        token = self.edition << 32 | int(self.rng.random() * 2**32)
        insert = f"INSERT INTO {table} (number, previous, token) VALUES (?, ?, ?)"
        if self.edition % 2:
            self.db.execute(insert, (number, previous, token))
        else:
            self.db.execute(insert, (number, previous, 0))
            self.db.execute(f"UPDATE {table} SET token = ? WHERE rowid = last_insert_rowid()", (token,))
        if is_refused:
            raise Refused(previous)
        return self._select("DESC LIMIT 1")[0]

    @query
    def report(self, pause_ms: int, count_min: int) -> list[int]:
        return self._report(pause_ms, count_min)

    @query
    def lines(self) -> list[Line]:
        return self._select("ASC")

    def _select(self, order: str) -> list[Line]:
        rows = self.db.execute(f"SELECT * FROM lines_{self.version} ORDER BY rowid {order}")
        return [Line(*row) for row in rows]


class RecordedCluster(ReportedCluster):
    """A simulated run that checks SQLite commands which only the leader executes. It depends only on the seed."""

    def __init__(self, seed: int) -> None:
        self._edition = 0
        self._is_quiet = False
        self._results: set[Line] = set()
        self._refusals: dict[int, int] = {}
        """The argument of each `Refused`, by the number of its command."""
        super().__init__(seed)

    def _new_machine(self) -> RecordedLines:
        machine = cast(RecordedLines, release_of(RecordedLines, self._version)(self._sleepers.sleep))
        self._edition += 1
        machine.edition = self._edition
        machine.rng = self.world.fork()
        return machine

    async def _play(self, world: World) -> None:
        try:
            await super()._play(world)
        except Unavailable:
            # A halted node refuses calls, which ends the run before its rows are checked. Report the reason for the
            # halt instead of the refusal.
            for host in world.hosts.values():
                if host.up and (local := host.running._local_machine) is not None:
                    assert local.halt_reason is None, f"{REPEATED}: node {host.id}: {local.halt_reason}"
            raise

    # -- events

    def _events(self) -> list[Callable[[], Awaitable[None]]]:
        return [*super()._events(), self._rebuild, self._lead_again]

    async def _rebuild(self) -> None:
        """Restart a random node without its database, so that edited code rebuilds it from the snapshot and the log."""
        host = pick(self._rng, list(self.world.hosts.values()))
        await host.stop()
        host.machine_files.replace({})
        await host.start()

    async def _lead_again(self) -> None:
        """While the leader executes a slow command, let another node lead, commit a command, and hand the role back."""
        self._is_quiet = True  # Stop the other writers, so that the slow job is the command of `caller`.
        await self.world.sleep(0.5)
        leader = await self.world.elected()
        other, caller = (host for host in self.world.hosts.values() if host is not leader)
        thread = leader._machine_thread
        assert thread is not None, "the node has started"
        thread.delay_ns = (SLOW_NS, SLOW_NS)
        write = self.world.task(run_inside(caller, partial(self._call, caller), POLL_S))
        await self.world.sleep(POLL_S)
        thread.delay_ns = leader.machine_delay_ns
        # Isolate the caller, because its retry would turn the slow command into a harmless duplicate.
        self.world.isolate(caller.id)
        with suppress(TransferFailed, *FAILURES):
            await leader.running.transfer(other.id)
            await run_inside(other, partial(self._call, other), POLL_S)
            await other.running.transfer(leader.id)
            self.counts["led again"] += 1
        await self.world.sleep(SLOW_NS / S)
        self.world.heal()
        self._is_quiet = False
        await write

    # -- clients

    async def _write(self, host: Host) -> None:
        if not self._is_quiet:
            await self._call(host)

    async def _call(self, host: Host) -> None:
        with suppress(Refused):
            await super()._write(host)

    async def _add(self, host: Host, number: int) -> None:
        add = _machine(host).add.using(timeout_s=TIMEOUT_S)
        try:
            line = await add(number, self._rng.random() < REFUSED)
        except Refused as refusal:
            self._refusals[number] = refusal.args[0]
            raise
        assert line.number == number, f"{ANSWERED}: {line} for {number}"
        self._results.add(line)

    def _report(self, host: Host, pause_ms: int, count_min: int, **options: Any) -> Awaitable[list[int]]:
        return _machine(host).report.using(**options)(pause_ms, count_min)

    # -- after the events

    async def _check(self) -> None:
        hosts = self.world.hosts.values()
        # Send a last command through each node, which follows all calls whose outcome is unknown.
        for host in hosts:
            with suppress(Refused):
                await _machine(host).add.using(timeout_s=SETTLES_S)(0, is_refused=True)
        lines, *others = [await _machine(host).lines.using(timeout_s=SETTLES_S)() for host in hosts]
        for other in others:
            assert other == lines, f"{EQUAL}: {sorted(set(other) ^ set(lines))} differ"
        tokens = [0, *(line.token for line in lines)]
        for line, token in zip(lines, tokens, strict=False):
            assert line.previous == token, f"{CHAINED}: {line} follows {token}"
        numbers = [line.number for line in lines]
        assert len(set(numbers)) == len(numbers), f"{ONCE}: {numbers}"
        assert self._results.issubset(lines), f"{ANSWERED}: {sorted(self._results.difference(lines))}"
        for number, token in self._refusals.items():
            assert number not in numbers, f"{ANSWERED}: the refused command {number} has a row"
            assert token in tokens, f"{ANSWERED}: the refused command {number} has seen {token}"
        self.counts["editions"] = len({line.token >> 32 for line in lines})
        await super()._check()


def _machine(host: Host) -> RecordedLines:
    return cast(RecordedLines, host.machine)
