"""Offers calls to a simulated cluster, whether or not earlier ones have ended, and records their outcomes."""

import asyncio
import sqlite3
from contextlib import AsyncExitStack
from typing import NamedTuple

import msgspec

from totora import Client, Settings, SqliteMachine, command
from totora.sim import World


class Case(NamedTuple):
    """kind: "log", "memory", "stored" or "methods". place: "client" of the leader, or in the "leader" or a "follower"."""

    kind: str
    place: str = "client"
    senders: int = 1
    command_ms: float = 100
    trip_ms: float = 1
    sync_ms: float = 2
    size_bytes: int = 0
    bytes_per_s: int | None = None


class Order(msgspec.Struct, frozen=True, tag=True):
    number: int
    cost_ms: float
    picture: bytes


class Memory:
    def __init__(self, execute):
        self._execute = execute

    def apply(self, order: Order) -> None:
        self._execute(self, order.number, order.cost_ms)

    def query(self, _: None) -> None:
        pass


class Snapshotted(Memory):
    def snapshot(self):
        yield b"state"

    def restore(self, parts):
        list(parts)


class Stored(Memory):
    is_storage_failure = None

    def open(self, directory):
        self.db = sqlite3.connect(directory / "orders.db", isolation_level=None, check_same_thread=False)
        self.db.execute("PRAGMA synchronous = OFF")

    def close(self):
        self.db.close()

    def applied_index(self):
        return self.db.execute("PRAGMA user_version").fetchone()[0]

    def apply(self, order: Order, index: int) -> None:
        super().apply(order)
        self.db.execute(f"PRAGMA user_version = {index}")


class Methods(SqliteMachine):
    tables = "CREATE TABLE orders (number, picture)"

    def __init__(self, execute):
        self._execute = execute

    @command
    def order(self, number: int, cost_ms: float, picture: bytes) -> None:
        self.db.execute("INSERT INTO orders VALUES (?, ?)", (number, picture))
        self._execute(self, number, cost_ms)


MACHINES = {"log": lambda _: None, "memory": Snapshotted, "stored": Stored, "methods": Methods}


class Call(NamedTuple):
    outcome: str
    ended_s: float
    sender: int


class Trial:
    """A cluster of three and its senders.

    limited: the function of the manual through which `offer` makes its calls.
    knows_all_nodes: whether a client has the addresses of all nodes, and not only that of the first leader.
    calls: the calls that have ended, by their numbers.
    executed: the numbers of the commands that have run, in that order.
    """

    def __init__(self, case, limited=None, *, seed=1, settings=None, knows_all_nodes=False):
        self._limited, self._knows_all_nodes = limited, knows_all_nodes
        self.case, self.calls, self.executed, self.tasks = case, {}, {}, []
        self.world = World(
            seed,
            settings=settings or Settings(),
            entry_type=Order if case.kind == "log" else None,
            machine=lambda: MACHINES[case.kind](self._execute),
        )
        self._picture = self.world.chance.randbytes(case.size_bytes)

    def _execute(self, machine, number, cost_ms):
        self.executed[number] = None
        for host in self.world.hosts.values():
            if host.machine is machine and self.case.kind != "memory":
                host._machine_thread.spend(round(cost_ms * 1e6))
            # All simulated hosts share one processor, so only the senders' node takes the time.
            elif host.machine is machine and host is self.host:
                self.world.loop.spend(round(cost_ms * 1e6))

    @property
    def now_s(self):
        return self.world.loop.now_ns / 1e9

    def run(self, scenario):
        """Return the result of `scenario(self)`, after checking what holds for all calls."""

        async def play(world):
            await world.start_all()
            self.leader = await world.elected()
            self.host = world.hosts[self.leader.id % 3 + 1] if self.case.place == "follower" else self.leader
            self.set_links(self.case.trip_ms, self.case.bytes_per_s)
            for host in world.hosts.values():
                host.writer.delay_ns = (round(self.case.sync_ms * 1e6),) * 2
            self.senders = [] if self.case.place == "client" else [(self.host.running, self.host.machine)]
            async with AsyncExitStack() as stack:
                while len(self.senders) < self.case.senders:
                    self.senders.append(await self._client(stack))
                result = await scenario(self)
                await asyncio.gather(*self.tasks)
                return result

        result = self.world.run(play)
        for number, call in self.calls.items():
            may_have_effect = call.outcome in ("acknowledged", "OutcomeUnknown", "SessionExpired")
            assert may_have_effect or number not in self.executed, call
        for sender in range(self.case.senders):
            own = [number for number in self.executed if self.calls[number].sender == sender]
            own = [number for number in own if self.calls[number].outcome == "acknowledged"]
            assert own == sorted(own), "the calls of a sender keep their order"
        return result

    async def _client(self, stack):
        machine, ports = MACHINES[self.case.kind](None), self.world.client_ports(self.world.fork())
        types = {"entry_type": Order} if machine is None else {"machine": machine}
        nodes = self.world.nodes
        known = nodes if self._knows_all_nodes else {self.leader.id: nodes[self.leader.id]}
        client = Client(known, ports=lambda: ports, **types)
        return await stack.enter_async_context(client), machine

    def set_links(self, trip_ms, bytes_per_s=None):
        for one in self.world.hosts.values():
            for other in self.world.hosts.values():
                if one is not other:
                    self.world.network.set_distance(one.name, other.name, round(trip_ms * 5e5), bytes_per_s)

    def call(self, timeout_s=5, limited=None, cost_ms=None, *, sender=None, picture=None, is_proposal=False):
        """Begin a call, and return a task with the name of its outcome.

        sender: any number that selects the sender. By default, the senders take turns.
        is_proposal: whether the caller waits only for the commit, and not for the result.
        """
        number, cost_ms = len(self.tasks), self.case.command_ms if cost_ms is None else cost_ms
        sender = (number if sender is None else sender) % len(self.senders)
        picture = self._picture if picture is None else picture
        api, machine = self.senders[sender]

        def send():
            if self.case.kind == "methods":
                return machine.order.using(timeout_s=timeout_s)(number, cost_ms, picture)
            method = api.propose if self.case.kind == "log" or is_proposal else api.apply
            return method(Order(number, cost_ms, picture), timeout_s=timeout_s)

        async def call():
            outcome = "acknowledged"
            try:
                await (send() if limited is None else limited(send))
            except Exception as error:
                outcome = type(error).__name__
            self.calls[number] = Call(outcome, self.now_s, sender)
            return outcome

        self.tasks.append(self.world.task(call()))
        return self.tasks[-1]

    async def possible_rate(self):
        """Return the rate at which a burst of patient calls is served."""
        began_s = self.now_s
        assert set(await asyncio.gather(*(self.call(600) for _ in range(40)))) == {"acknowledged"}
        return 40 / (self.now_s - began_s)

    async def offer(self, rate, seconds):
        """Begin calls at random times with this mean rate."""
        chance, due_s = self.world.fork(), self.now_s
        end_s = due_s + seconds
        while (due_s := due_s + chance.expovariate(rate)) < end_s:
            if due_s > self.now_s:
                await self.world.sleep(due_s - self.now_s)
            self.call(limited=self._limited)
