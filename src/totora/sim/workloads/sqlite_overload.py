"""`OverloadedCluster`: the commands of a SQLite class are slow, endless or too many, and write to virtual tables."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Any, Final

from ...config import Settings
from ...errors import CommandInterrupted, NotAppended, OutcomeUnknown, Overloaded, RaftError, TransferFailed
from ...facade.client import Client
from ...sqlite import SqliteMachine
from ...state.methods.method import command, query
from ...types import NodeId
from ..env.clock import MS
from ..env.sampling import pick
from ..world import World

SETTLES_S: Final = 60.0

ENDLESS: Final = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"
FAILING: Final = (
    f"{ENDLESS} WHERE EXISTS (SELECT 1 FROM boxes WHERE id = i)",
    f"INSERT INTO done {ENDLESS}",
    "INSERT INTO texts (rowid, body) SELECT 0 - rowid, term FROM words",
)
"""Statements that make a command fail with CommandInterrupted.

The first two never end. The first also leaves a handle of a virtual table open, so SQLite keeps its interruption. The
last changes a table while it reads that table, which SQLite reports like a failure of the storage.
"""

VIRTUAL_WRITES: Final = (
    "INSERT INTO texts VALUES ('one two three four')",
    "INSERT INTO boxes VALUES (NULL, 1, 2)",
)

SURVIVES: Final = "an uncommitted command stops no node"
SERVES: Final = "an overloaded leader answers at nearly its full rate"
IN_TIME: Final = "a call that waits behind others is refused in time"
REFUSED: Final = "a refused method has no effect"
ONCE: Final = "an answered method has taken effect once"


class Mill(SqliteMachine):
    """A SQLite class with virtual tables, whose caller chooses the duration and the statements of each command.

    spend: lets simulated time pass in a command of this object.
    """

    tables = f"""
        CREATE TABLE done (number);
        CREATE VIRTUAL TABLE texts USING fts5(body);
        CREATE VIRTUAL TABLE words USING fts5vocab(texts, row);
        CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
        {"; ".join(VIRTUAL_WRITES)};
    """

    def __init__(self, spend: Callable[[Mill, int], None]) -> None:
        self._spend = spend

    @command
    def work(self, number: int, duration_ms: int, statements: tuple[str, ...] = ()) -> int:
        self.db.execute("INSERT INTO done VALUES (?)", (number,))
        self._spend(self, duration_ms * MS)
        for sql in statements:
            self.db.execute(sql)
        return number

    @command
    def note(self, number: int) -> int:
        return self.work.direct(number, 0)

    @query
    def numbers(self) -> list[int]:
        return [number for (number,) in self.db.execute("SELECT * FROM done ORDER BY rowid")]


class OverloadedCluster:
    """A simulated run that overloads the leader of a SQLite class. It depends only on the seed.

    outcomes: the type of the result or error of each call that has ended, by its number.
    executions: the number of commands that have begun, on all nodes.
    connected: closes the `clients`.
    """

    def __init__(self, seed: int, size: int = 3) -> None:
        settings = Settings(election_min_s=0.5, election_max_s=1.0, command_timeout_s=SETTLES_S)
        self.world = world = World(seed, size=size, settings=settings, machine=lambda: Mill(self._spend))
        world.loop.sql_steps_max = 100_000
        self.outcomes: Final[dict[int, type]] = {}
        self.executions = 0
        self.clients: Final[list[Client[Any, Any, Any, Any]]] = []
        self._rng = world.fork()
        self._last_number = 0
        self.connected: Final = AsyncExitStack()

    def run(self, scenario: Callable[[], Awaitable[None]] | None = None) -> None:
        """Start the cluster, run the events, and raise AssertionError if a call has a wrong outcome or effect.

        scenario: runs in place of the random events.
        """

        async def play(world: World) -> None:
            await world.start_all()
            await world.elected()
            async with self.connected:
                await (scenario or self._random_events)()
                await self._check()

        self.world.run(play)

    def _spend(self, machine: Mill, duration_ns: int) -> None:
        (thread,) = (host._machine_thread for host in self.world.hosts.values() if host.machine is machine)
        assert thread is not None, "the node has started"
        self.executions += 1
        thread.spend(duration_ns)

    # -- clients

    async def client(self, *ids: NodeId) -> Mill:
        """Connect a new client to these nodes, or to a random one, and return the object through which it calls."""
        world, mill = self.world, Mill(self._spend)
        ports = world.client_ports(world.fork())
        nodes = {id: world.addresses[id] for id in ids or (pick(self._rng, list(world.hosts)),)}
        self.clients.append(Client(nodes, machine=mill, ports=lambda: ports))
        await self.connected.enter_async_context(self.clients[-1])
        await self.call(mill, None, SETTLES_S)
        return mill

    def call(
        self, mill: Mill, duration_ms: int | None, timeout_s: float, *statements: str
    ) -> asyncio.Task[type]:
        """Begin a call, and return a task that records and returns the type of its outcome.

        duration_ms: the duration of the command `work`. With None, the quick command `note` is called instead.
        """
        self._last_number = number = self._last_number + 1

        async def call() -> type:
            outcome: object
            try:
                if duration_ms is None:
                    outcome = await mill.note.using(timeout_s=timeout_s)(number)
                else:
                    outcome = await mill.work.using(timeout_s=timeout_s)(number, duration_ms, statements)
            except RaftError as error:
                outcome = error
            self.outcomes[number] = type(outcome)
            return type(outcome)

        return self.world.task(call())

    # -- events

    async def _random_events(self) -> None:
        rng = self._rng
        mills = [await self.client() for _ in range(pick(rng, (1, 2, 5)))]
        events: list[Callable[[], Awaitable[None]]] = [
            lambda: self.interrupt(pick(rng, mills), pick(rng, FAILING)),
            lambda: self.interrupt(pick(rng, mills), pick(rng, FAILING[:2])),
            lambda: self.overload(mills, pick(rng, (60, 250, 1_200)), together=pick(rng, (1, 1, 3))),
            lambda: self.wait_behind(pick(rng, mills), pick(rng, mills)),
            lambda: self._change_leader(mills),
        ]
        while events:
            await events.pop(pick(rng, range(len(events))))()

    async def interrupt(self, mill: Mill, sql: str) -> None:
        """Check that a command which fails in `sql` after writing to virtual tables harms no node or other call."""
        writes = self._rng.sample(VIRTUAL_WRITES, 2)
        calls = [self.call(mill, 0, 10, *statements) for statements in (writes, (*writes, sql), writes)]
        outcomes = await asyncio.gather(*calls)
        self._require_all_nodes()
        assert outcomes == [int, CommandInterrupted, int], f"{SURVIVES}: {outcomes} for {sql}"

    async def overload(
        self, mills: list[Mill], duration_ms: int, *, together: int = 1, factor: int = 2
    ) -> None:
        """Send `factor` times the calls that the leader can execute, and check that it keeps nearly its full rate.

        Only the second half of the calls counts, because the queue must fill first.
        """
        timeout_s, capacity = 8 * duration_ms / 1e3, 24
        calls = []
        for number in range(2 * capacity * factor // together):
            calls += [self.call(mills[number % len(mills)], duration_ms, timeout_s) for _ in range(together)]
            await self.world.sleep(together * duration_ms / factor / 1e3)
        counts = Counter((await asyncio.gather(*calls))[capacity * factor :])
        assert counts[int] >= 0.8 * capacity, f"{SERVES}: {counts} for {capacity} of {duration_ms} ms"
        assert counts[OutcomeUnknown] <= 0.1 * counts.total(), f"{SERVES}: {counts} of {duration_ms} ms"
        await self.call(mills[0], None, SETTLES_S)

    async def wait_behind(self, first: Mill, second: Mill) -> None:
        """Check that calls whose timeouts end during another, long command are refused with Overloaded."""
        long = self.call(first, 3_000, SETTLES_S)
        await self.world.sleep(0.1)
        calls = [self.call(second, None, timeout_s) for timeout_s in (1, SETTLES_S, 0.5, 2)]
        outcomes = await asyncio.gather(long, *calls)
        assert outcomes == [int, Overloaded, int, Overloaded, Overloaded], f"{IN_TIME}: {outcomes}"

    async def _change_leader(self, mills: list[Mill]) -> None:
        """Change the leader while calls wait behind a long command.

        The old leader may then refuse a call whose retry goes to the next leader.
        """
        world, rng = self.world, self._rng
        leader = await world.elected()
        calls = [self.call(pick(rng, mills), 3_000, pick(rng, (0.5, 0.5, 5)))]
        await world.sleep(0.1)
        calls += [self.call(pick(rng, mills), None, pick(rng, (1, 1, 1.5, 2, 5))) for _ in range(8)]
        await world.sleep(0.7 + 0.25 * rng.random())
        if rng.random() < 0.3:
            world.isolate(leader.id)
        else:
            with suppress(TransferFailed):
                await leader.running.transfer(leader.id % len(world.hosts) + 1)
        await asyncio.gather(*calls)
        world.heal()
        for mill in mills:
            await self.call(mill, None, SETTLES_S)
        # Give the former leader time to finish its long command.
        await world.sleep(3)

    # -- checks

    def _require_all_nodes(self) -> None:
        stopped = [id for id, host in self.world.hosts.items() if not host.up]
        assert not stopped, f"{SURVIVES}: the nodes {stopped} have stopped"

    async def _check(self) -> None:
        self._require_all_nodes()
        mill = await self.client()
        rows = Counter(await mill.numbers.using(timeout_s=SETTLES_S)())
        for number, outcome in self.outcomes.items():
            if issubclass(outcome, NotAppended | CommandInterrupted):
                assert not rows[number], f"{REFUSED}: {number} has got {outcome.__name__}"
            elif outcome is int:
                assert rows[number] == 1, f"{ONCE}: {number} has {rows[number]} rows"
