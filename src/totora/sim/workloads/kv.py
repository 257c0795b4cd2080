"""A simulated workload for the reference state machine. The history of its clients must be linearizable.

Each client performs one operation at a time, through any node. It abandons an operation that gets no response in time, or whose
node crashed, and continues at another node. It then uses a new client number, because the abandoned operation may still take
effect. Clients use few keys at a time, and each key only for a while, so that the search of the linearizability checker stays
small.
"""

import asyncio
import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any, Final, assert_never

import msgspec

from ...errors import NotAppended
from ...facade.client import Client
from ...facade.machine_api import MachineApi
from ...raft.session.requests import Err, Leased, Ok, Result, Stale, level_of
from ...trace.history.linearizability import check_history
from ...trace.history.operations import Operation, OperationKind, Status
from ...types import Entry, NodeId
from ..env.clock import CLOCK_ERROR, S
from ..env.gate import Gate, spend_command_time
from ..env.sampling import pick
from ..world import Host, World
from .key_value import Append, Command, CompareAndSet, Delete, Get, KeyValue, Put, Value

STALE: Final = 0.3
LEASED: Final = 0.7
"""Limits for a random number from 0 to 1 that selects the consistency of a get.

Below STALE the get may be stale, below LEASED it may rely on a lease, and otherwise it is an ordinary linearizable read.
"""

KEYS: Final = 5
"""The number of keys that are in use at a time."""

KEY_WEIGHT_MAX: Final = 60
"""The total weight of its operations after which a key is replaced by a new one. An ordinary operation has weight 1."""

UNKNOWN_WEIGHT: Final = 12
"""The additional weight of an operation with unknown outcome, which may take effect at any later time."""

BURSTS: Final = 0.03
BURST_MAX: Final = 100
"""The maximum number of puts that are sent at once in a burst. `BURSTS` is the share of operations with a burst."""

WATCH_NS: Final = 200_000_000
"""The interval in nanoseconds at which a client checks for a timeout, or for a crash of its node."""

REMOTE: Final = 0.25
"""The share of the connections that go through a client process, which itself retries at other nodes."""

type _Api = MachineApi[Any, Any, Any, Any]
_Request = Command | Get
_ENCODER: Final = msgspec.msgpack.Encoder()


@dataclass(slots=True, eq=False)
class _Client:
    """A simulated client of the key-value store.

    number: identifies the client in the history.
    link: the node that it uses, and the `Gate` that tells whether that process has crashed.
    """

    number: int
    link: tuple[_Api, Gate] | None = None


@dataclass(slots=True, eq=False)
class _Call:
    """An operation of a client on the key-value store, with its outcome.

    status: None until the outcome is known.
    result: the value that the state machine returned, if the client received it.
    mismatch: whether this was a compare-and-set that found another value.
    read: the consistency of a get. Default: linearizable. `Leased` does not change which results are allowed.
    """

    client: int
    request: _Request
    gate: Gate
    call_ns: int
    deadline_ns: int
    return_ns: int = 0
    status: Status | None = None
    result: Value | None = None
    mismatch: bool = False
    read: Stale | Leased | None = None


class Machine(KeyValue):
    """A key-value store with a checksum of all applied commands in order. Its state alone does not show overwritten values."""

    def __init__(self) -> None:
        super().__init__()
        self.checksum = 0

    def apply(self, command: Command) -> Value | None:
        spend_command_time()
        self.checksum = zlib.crc32(_ENCODER.encode(command), self.checksum)
        return super().apply(command)

    def snapshot(self) -> Iterator[bytes]:
        return chain((self.checksum.to_bytes(4, "big"),), super().snapshot())

    def restore(self, parts: Iterator[bytes]) -> None:
        self.checksum = int.from_bytes(next(parts), "big")
        super().restore(parts)


class KvWorkload:
    """Clients that together send about `rate_per_s` operations per second, in bursts.

    counts: the number of operations by outcome.
    history: all operations with an outcome, in the order of their calls.
    """

    entry_type: Any = Command
    patience_s: float = 8.0
    """The maximum time in seconds that an operation waits for its outcome."""

    def __init__(self, world: World, *, clients: int = 5, rate_per_s: float = 5.0) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self._rng = world.fork()
        self._clients = clients
        self._interval_ns = round(S * clients / rate_per_s)
        self._calls: list[_Call] = []
        self._burst_calls: list[_Call] = []
        self._remote: tuple[_Api, Gate] | None = None
        self._numbers = 0
        self._values = 0
        self._fresh = 0
        self._weights: dict[str, int] = {}
        self._known: dict[str, Value | None] = {}
        self._until_ns = 0

    @property
    def history(self) -> Sequence[Operation]:
        return [
            _operation(call, number) for number, call in enumerate(self._calls) if call.status is not None
        ]

    def machine(self) -> Machine:
        return Machine()

    # -- during the run

    def begin(self, seconds: float) -> None:
        """Let the clients send requests for this many seconds."""
        self._until_ns = self.world.loop.now_ns + round(seconds * S)
        for _ in range(self._clients):
            self._schedule(_Client(self._number()))
        _ = self.world.task(self._run_remote(seconds))

    async def _run_remote(self, seconds: float) -> None:
        world = self.world
        ports = partial(world.client_ports, world.fork())
        client = Client(world.addresses, machine=Machine, settings=world.settings, ports=ports)
        await client.start()
        self._remote = client, Gate()
        await world.sleep(seconds + self.patience_s - 1)
        # Stop the client, so that it cannot repeat a request during the final checks.
        await client.stop()

    def _number(self) -> int:
        self._numbers += 1
        return self._numbers

    def _schedule(self, client: _Client) -> None:
        when_ns = self.world.loop.now_ns + int(5 * self._interval_ns * self._rng.random() ** 4)
        if when_ns < self._until_ns:
            self.world.loop.call_at_ns(when_ns, lambda: self._work(client))

    def _work(self, client: _Client) -> None:
        if client.link is None or client.link[1].crashed or self._rng.random() < 0.05:
            client.link = self._connect()
        if client.link is None:
            self._schedule(client)
            return
        node, gate = client.link
        now_ns = self.world.loop.now_ns
        timeout_s = 0.3 + (self.patience_s - 1.5) * self._rng.random() ** 2
        request = self._request()
        call = _Call(client.number, request, gate, now_ns, now_ns + round((timeout_s + 0.5) * S))
        self._calls.append(call)
        if isinstance(request, Get):
            kind = self._rng.random()
            if kind < STALE:
                call.read = Stale(0.02 + 3 * self._rng.random() ** 3)
            elif kind < LEASED:
                call.read = Leased()

        def respond(result: Result[Value | None]) -> None:
            # Ignore responses of a node that has crashed.
            if call.status is None and not gate.crashed:
                self._answered(client, call, result)

        def submit() -> None:
            if isinstance(request, Get):
                node.submit_query(request, respond, timeout_s, call.read)
            else:
                node.submit_command(request, respond, timeout_s)

        gate.enter(submit)
        self._watch(client, call)
        if self._rng.random() < BURSTS:
            gate.enter(lambda: self._burst(node, gate))

    def _burst(self, node: _Api, gate: Gate) -> None:
        """Send many puts at once. They are too many for the history, so only their results are checked."""

        def respond(call: _Call, future: asyncio.Future[Value | None]) -> None:
            error = future.exception()
            if error is None:
                call.status, call.result = "ok", future.result()
            elif isinstance(error, NotAppended) and not gate.crashed:
                call.status = "fail"

        for _ in range(int(self._rng.random() * BURST_MAX)):
            put = Put("burst", len(self._burst_calls))
            call = _Call(0, put, gate, call_ns=0, deadline_ns=0)
            self._burst_calls.append(call)
            node.apply(put).add_done_callback(partial(respond, call))

    def _connect(self) -> tuple[_Api, Gate] | None:
        """Choose a random node that runs and is a member, or the client process."""
        if self._remote is not None and self._rng.random() < REMOTE:
            return self._remote
        host = self.world.any_member(self._rng)
        return None if host is None else (host.running, host.gate)

    def _request(self) -> _Request:
        while len(self._weights) < KEYS:
            self._fresh += 1
            self._weights[f"key {self._fresh}"] = 0
        key = pick(self._rng, list(self._weights))
        self._weigh(key, 1)
        self._values += 1
        value = f"{self._values}."
        kind = self._rng.random()
        if kind < 0.35:
            return Get(key)
        if kind < 0.6:
            return Append(key, value)
        if kind < 0.75:
            return Put(key, value)
        if kind < 0.93:
            return CompareAndSet(key, self._known.get(key), value)
        return Delete(key)

    def _weigh(self, key: str, weight: int) -> None:
        if key in self._weights:
            self._weights[key] += weight
            if self._weights[key] >= KEY_WEIGHT_MAX:
                del self._weights[key]
                self._known.pop(key, None)

    def _watch(self, client: _Client, call: _Call) -> None:
        """Abandon the operation after its timeout, or if the node has crashed."""
        now_ns = self.world.loop.now_ns
        if call.status is not None:
            return
        if call.gate.crashed or now_ns >= call.deadline_ns:
            self._finish(client, call, "unknown", "no answer")
        else:
            self.world.loop.call_at_ns(now_ns + WATCH_NS, lambda: self._watch(client, call))

    def _answered(self, client: _Client, call: _Call, result: Result[Value | None]) -> None:
        match result:
            case Ok(value):
                call.result = value
                if call.request.key in self._weights:
                    self._known[call.request.key] = _after(call.request, value)
                swap = call.request
                call.mismatch = isinstance(swap, CompareAndSet) and value != swap.old
                self._finish(client, call, "fail" if call.mismatch else "ok", "ok")
            case Err(error):
                certain = isinstance(error, NotAppended) or isinstance(call.request, Get)
                self._finish(client, call, "fail" if certain else "unknown", type(error).__name__)

    def _finish(self, client: _Client, call: _Call, status: Status, outcome: str) -> None:
        self.counts[outcome] += 1
        call.status, call.return_ns = status, self.world.loop.now_ns
        if outcome != "ok":
            client.link = None
        if status == "unknown":
            client.number = self._number()
            self._weigh(call.request.key, UNKNOWN_WEIGHT)
        self._schedule(client)

    # -- after the run

    def farewell(self, id: NodeId) -> Command:
        return Put("farewell", f"from {id}")

    def check(self, log: Sequence[Entry[Command]], hosts: Sequence[Host]) -> None:
        """Raise AssertionError unless the history is linearizable, and results and states agree with the final log."""
        assert all(call.status is not None for call in self._calls), "every operation has an outcome"
        verdict = check_history(self.history)
        assert not verdict.violations, f"the history is not linearizable: {verdict.violations[0]}"
        assert not verdict.undecided, f"the linearizability check is undecided: {verdict.undecided}"
        replayed = Machine()
        results: dict[Command, list[Value | None]] = {}
        for entry in log:
            results.setdefault(entry.value, []).append(replayed.apply(entry.value))
        for host in hosts:
            assert isinstance(host.machine, Machine), "each node has a machine"
            assert host.machine.values == replayed.values, (
                f"all machines are in the state that the log leads to: node {host.id}"
            )
            assert host.machine.checksum == replayed.checksum, (
                f"each entry is applied once, in the order of the log: node {host.id}"
            )
        for call in (*self._calls, *self._burst_calls):
            if not isinstance(call.request, Get | Delete):
                _check_effect(call, results.get(call.request, []))


def _check_effect(call: _Call, results: list[Value | None]) -> None:
    """Check the effect of one operation. Each value is written by one operation only, so the log shows whether it took effect."""
    assert len(results) <= 1, f"nothing is applied twice: {call.request}"
    if call.status == "ok" or call.mismatch:
        assert results == [call.result], (
            f"a call gets its own result: {call.request} got {call.result!r}, not {results}"
        )
    elif call.status == "fail":
        assert not results, f"a failed call has no effect: {call.request}"


def _operation(call: _Call, number: int) -> Operation:
    assert call.status is not None, "an operation in a history has an outcome"
    op: OperationKind
    value: Any
    match call.request:
        case Get():
            op, value = "get", call.result
        case Put(_, new):
            op, value = "put", new
        case Append(_, suffix):
            op, value = "append", suffix
        case CompareAndSet(_, old, new):
            op, value = "cas", [old, new]
        case Delete():
            op, value = "delete", None
        case _ as unreachable:
            assert_never(unreachable)
    client, call_ns = call.client, call.call_ns
    if isinstance(call.read, Stale):
        # A stale read may return any value within its maximum age. So the history records it as a call that another
        # client began that much earlier.
        client, call_ns = -1 - number, max(0, call_ns - round(CLOCK_ERROR * level_of(call.read).max_age_ns))
    return Operation(
        client=client,
        op=op,
        key=call.request.key,
        value=value,
        status=call.status,
        call_ns=call_ns,
        return_ns=call.return_ns,
        mismatch=call.mismatch,
        actual=call.result if call.mismatch else msgspec.UNSET,
    )


def _after(request: _Request, result: Value | None) -> Value | None:
    """Return the value of the key after an operation, given the result of the state machine."""
    machine = KeyValue()
    if result is not None:
        machine.apply(Put(request.key, result))
    if not isinstance(request, Get):
        machine.apply(request)
    return machine.query(Get(request.key))
