"""`Usage`: which clients and commands have had the leader's time lately, for the status."""

from collections import Counter
from typing import Final

from ...raft.links.interface import Client
from ...raft.session.forwarded import ClientRef
from ...raft.wire.object_entries import TIMERS
from ...types import NodeId, TimeUsed
from .work import Spent, Work

PERIOD_NS: Final = 30_000_000_000
"""The length of a period for which the leader's time is added up.

The present period and the previous one count, so the figures cover between half a minute and a minute.
"""

CLIENTS_MAX: Final = 4_096
"""The most clients whose time is counted in one period. Beyond that, the half with the least time is dropped."""

SHOWN_MAX: Final = 5


class _Period:
    """How much of the leader's time each client and each command has used in one period of `PERIOD_NS`.

    clients, commands: the nanoseconds that each has used. The program limits the number of commands.
    names: the names of the clients.
    """

    def __init__(self) -> None:
        self.clients = Counter[int]()
        self.commands: Final = Counter[str]()
        self.names: dict[int, str] = {}

    def add_client(self, id: int, name: str) -> None:
        if len(self.names) >= CLIENTS_MAX:
            self.clients = Counter(dict(self.clients.most_common(CLIENTS_MAX // 2)))
            self.names = {each: self.names[each] for each in self.clients}
        self.names[id] = name


class Usage:
    """Adds up the leader's time by client and by command.

    Only the event loop changes it, but any thread may read it.
    """

    def __init__(self, node: NodeId) -> None:
        self._node: Final = node
        self._periods: dict[int, _Period] = {}
        """The use of the leader's time in each recent period. The key is the period's start divided by `PERIOD_NS`."""

    def add(self, spent: Spent, now: int) -> None:
        number = now // PERIOD_NS
        if number not in self._periods:
            self._periods = self._recent(now) | {number: _Period()}
        period = self._periods[number]
        work = spent.work
        if work.client not in period.names:
            period.add_client(work.client, self._name_of_sender(work))
        period.clients[work.client] += spent.duration_ns
        if spent.command:
            period.commands[spent.command] += spent.duration_ns

    def _name_of_sender(self, work: Work) -> str:
        if work.names == {f"{TIMERS}.fire"}:
            return "timers"
        origin, _ = work.proposal.key
        if origin == self._node:
            return f"the process of node {origin}"
        client = f"client {work.client:013x}"
        if not isinstance(origin, ClientRef):  # The leader does not learn where a forwarded proposal began.
            return f"{client} through node {origin}"
        if isinstance(origin.key, Client) and origin.key.stream is not None:
            return f"{client} at {origin.key.stream.peer}"
        return client

    def _recent(self, now: int) -> dict[int, _Period]:
        first = now // PERIOD_NS - 1
        return {number: period for number, period in self._periods.items() if number >= first}

    def busiest_clients(self, now: int) -> tuple[TimeUsed, ...]:
        total = Counter[str]()
        for period in self._recent(now).values():
            for id, duration_ns in dict(period.clients).items():
                if name := period.names.get(id):
                    total[name] += duration_ns
        return _largest(total)

    def busiest_commands(self, now: int) -> tuple[TimeUsed, ...]:
        total = Counter[str]()
        for period in self._recent(now).values():
            total.update(dict(period.commands))
        return _largest(total)


def _largest(total: Counter[str]) -> tuple[TimeUsed, ...]:
    return tuple(TimeUsed(name, duration_ns / 1e9) for name, duration_ns in total.most_common(SHOWN_MAX))
