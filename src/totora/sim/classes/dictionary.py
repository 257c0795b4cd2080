"""A simulated workload for a replicated dictionary. It checks linearizability, the expiry of keys, and watches.

Every change has a revision, so the final state machines show the order of all changes. Each result must match a position in this
order that is not before the latest revision known when the call began, and not after the last one that its node had applied when
the call returned. This needs no search, so any number of concurrent operations may use the same keys.
"""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise, zip_longest
from typing import Any, Final, Literal

from ...classes.objects import Objects
from ...classes.ready_made.dictionary import Dictionary, Item
from ...errors import NodeStopped, NotAppended, RaftError
from ...objects import Change, Dict, Versioned
from ...trace.history.operations import Operation
from ...types import Entry, NodeId
from ..env.clock import CLOCK_ERROR, S
from ..env.gate import Gate, spend_command_time
from ..env.sampling import pick
from ..world import Host, World

KEYS: Final = ("a/1", "a/2", "b/1")
PREFIXES: Final = ("", "a/")
"""The key prefixes that are watched."""

TTLS_S: Final = (0.2, 2.0)

OVERDUE_S: Final = 30.0
"""The maximum time in seconds for which an expired key may still exist at the end of a run.

No run leaves a cluster without a leader for this long after its last fault.
"""

STAY_S: Final = 6.0
"""The maximum time in seconds that a watcher stays at one node."""

POLL_S: Final = 0.05
"""The interval in seconds at which a client checks for a response, or for a crash of its node."""

type _Kind = Literal["get", "put", "put_if", "swap", "delete"]
KINDS: Final[Sequence[_Kind]] = ("get", "get", "put", "put", "put_if", "swap", "swap", "delete")


@dataclass(slots=True, eq=False)
class Call:
    """An operation of a client on the dictionary, with its outcome.

    value: the value to write, which is unique to this operation. None deletes the key.
    expected: the revision or value that the operation requires.
    known: the latest revision that any client knew when the operation began.
    applied: the revision of its node when it returned.
    status: "ok" if `result` is set, "none" if it certainly had no effect, and otherwise "unknown".
    """

    kind: _Kind
    key: str
    value: str | None
    expected: Any
    ttl_s: float
    began_ns: int
    known: int
    applied: int = 0
    status: Literal["ok", "none", "unknown"] = "unknown"
    result: Any = None
    is_done: bool = False


@dataclass
class Revisions:
    """All changes in order, with the changes of each key in `by_key`."""

    changes: Sequence[Item]
    by_key: dict[str, list[Item]] = field(default_factory=lambda: defaultdict(list))

    def __post_init__(self) -> None:
        for item in self.changes:
            self.by_key[item.key].append(item)

    def seen_by(self, call: Call) -> list[Item]:
        """Return the states that the key had while the operation was in progress, in order."""
        before = [item for item in self.by_key[call.key] if item.revision <= call.known]
        later = [item for item in self.by_key[call.key] if call.known < item.revision <= call.applied]
        return [*(before[-1:] or [Item(call.key, b"", 0, is_gone=True)]), *later]


class SlowObjects(Objects):
    """Replicated objects whose commands take simulated time."""

    def apply(self, command: Any) -> Any:
        spend_command_time()
        return super().apply(command)


class _Machine(Dictionary):
    """A dictionary that reports each key that expires. ended: receives the revision of the expiry."""

    def __init__(self, ended: Callable[[int], object]) -> None:
        self._ended = ended
        super().__init__(Dictionary.__name__)

    def pass_time(self, age_ns: int) -> None:
        before = self.revision
        super().pass_time(age_ns)
        for revision in range(before + 1, self.revision + 1):
            self._ended(revision)


class DictWorkload:
    """Clients that together send about `rate_per_s` operations per second, and one watcher for each prefix in PREFIXES."""

    patience_s: float = 12.0
    history: Sequence[Operation] = ()

    def __init__(self, world: World, *, clients: int = 5, rate_per_s: float = 5.0) -> None:
        self.world = world
        self.counts: Counter[str] = Counter()
        self._clients = clients
        self._pause_s = clients / rate_per_s
        self._calls: list[Call] = []
        self._known = 0
        self._seen: dict[str, Versioned[str] | None] = {}
        self.ends_ns: dict[int, int] = {}
        self.watched: dict[str, list[Change[str]]] = {prefix: [] for prefix in PREFIXES}
        self._turns: Counter[str] = Counter()
        self._handles: dict[Gate, Dict[str]] = {}
        self._until_ns = 0
        self._known_at_end = 0
        self.entry_type: Any = self.machine().signature.command

    def machine(self) -> Objects:
        return SlowObjects(
            [_Machine(lambda revision: self.ends_ns.setdefault(revision, self.world.loop.now_ns))]
        )

    # -- during the run

    def begin(self, seconds: float) -> None:
        """Let the clients send requests for this many seconds. Watchers continue after the last fault."""
        self._until_ns = self.world.loop.now_ns + round(seconds * S)
        clients = [self._client(self.world.fork()) for _ in range(self._clients)]
        watchers = [self._watcher(prefix, self.world.fork()) for prefix in PREFIXES]
        self._tasks = [self.world.task(one) for one in (*clients, *watchers)]

    async def _client(self, rng: random.Random) -> None:
        """Perform one operation after the other, each through any node."""
        while True:
            await self.world.sleep(5 * self._pause_s * rng.random() ** 4)
            if self.world.loop.now_ns >= self._until_ns:
                self._known_at_end = self._known
                return
            if (host := self.world.any_member(rng)) is not None:
                call = self._call(rng)
                self._calls.append(call)
                gate = host.gate
                self._enter(host, partial(self._execute, host, call))
                while not (call.is_done or gate.crashed):
                    await self.world.sleep(POLL_S)
                self.counts[call.status] += 1

    def _enter(self, host: Host, what: Callable[[], Coroutine[Any, Any, None]]) -> list[asyncio.Task[None]]:
        """Run a coroutine inside the node's process.

        The returned list gets the coroutine's task when it starts, which a pause of the process delays.
        """
        begun: list[asyncio.Task[None]] = []
        host.gate.enter(lambda: begun.append(self.world.task(what())))
        return begun

    def _call(self, rng: random.Random) -> Call:
        kind = pick(rng, KINDS)
        key = pick(rng, KEYS)
        value = None if kind in ("get", "delete") or rng.random() < 0.1 else f"{len(self._calls)}."
        if kind.startswith("put"):
            value = f"{len(self._calls)}."
        seen = self._seen.get(key)
        expected = (seen.revision if seen else 0) if kind == "put_if" else (seen.value if seen else None)
        ttl_s = pick(rng, TTLS_S) if value is not None and rng.random() < 0.3 else 0
        return Call(kind, key, value, expected, ttl_s, self.world.loop.now_ns, self._known)

    def _handle(self, host: Host) -> Dict[str]:
        """Return the dictionary object of a node. Call this only inside the node's process."""
        handle = self._handles.get(host.gate)
        if handle is None:
            handle = self._handles[host.gate] = Dict(str)
            Objects([handle]).bind(host.running)
        return handle

    async def _execute(self, host: Host, call: Call) -> None:
        try:
            call.result = await _send(self._handle(host), call)
        except NotAppended:
            call.status = "none"
        except RaftError:
            pass
        else:
            machine: Any = host.machine
            call.status, call.applied = "ok", machine.objects[Dictionary.__name__].revision
            if call.kind == "get":
                self._seen[call.key] = call.result
            if isinstance(call.result, Versioned):
                self._known = max(self._known, call.result.revision)
            elif type(call.result) is int:
                # An int result is a revision. `isinstance` would also match the bool that `swap` and `delete` return.
                self._known = max(self._known, call.result)
        call.is_done = True

    async def _watcher(self, prefix: str, rng: random.Random) -> None:
        """Watch a prefix, and change the node from time to time, because a node may crash or stay disconnected."""
        end_ns = self._until_ns + round((self.patience_s - 1) * S)
        while self.world.loop.now_ns < end_ns:
            await self.world.sleep(rng.random())
            # After the faults, use the leader: a follower may need longer than `patience_s` to catch up.
            leader = self.world.leader() if self.world.loop.now_ns >= self._until_ns else None
            if (host := leader or self.world.any_member(rng)) is not None:
                self._turns[prefix] += 1
                current_loop = self._enter(host, partial(self._watch, host, prefix, self._turns[prefix]))
                await self.world.sleep(STAY_S * rng.random())
                for task in current_loop:
                    task.cancel()

    async def _watch(self, host: Host, prefix: str, turn: int) -> None:
        seen = self.watched[prefix]
        with suppress(NodeStopped):
            async for change in self._handle(host).watch(prefix, revision=seen[-1].revision if seen else 0):
                if turn != self._turns[prefix]:
                    return  # The node was paused, and the watcher uses another node now.
                seen.append(change)
                self._known = max(self._known, change.revision)

    # -- after the run

    def farewell(self, id: NodeId) -> Any:
        return Dictionary.put.messages[f"{Dictionary.__name__}.put"]("farewell", f"from {id}".encode())

    def check(self, log: Sequence[Entry[Any]], hosts: Sequence[Host]) -> None:
        """Raise AssertionError unless the final state machines, all results and all watched changes agree."""
        states = [_state(host.machine) for host in hosts]
        assert all(state == states[0] for state in states), "all dictionaries are the same"
        revisions = Revisions(states[0][0])
        assert [item.revision for item in revisions.changes] == list(range(1, len(revisions.changes) + 1)), (
            "each change has the next revision"
        )
        written = Counter(item.value for item in revisions.changes if not item.is_gone)
        assert set(written.values()) <= {1}, f"nothing is written twice: {written.most_common(1)}"
        for call in self._calls:
            if call.status == "ok":
                assert fits(call, revisions), (
                    f"the dictionary is linearizable: {call} among {revisions.seen_by(call)}"
                )
            elif call.status == "none" and call.value is not None:
                assert call.value.encode() not in written, f"a failed call has no effect: {call}"
        self._check_ends(revisions)
        for prefix, seen in self.watched.items():
            self._check_watched(prefix, seen, revisions)

    def _check_ends(self, revisions: Revisions) -> None:
        puts = {call.value.encode(): call for call in self._calls if call.value is not None}
        now_ns = self.world.loop.now_ns
        for items in revisions.by_key.values():
            for item, later in zip_longest(items, items[1:]):
                call = puts.get(item.value)
                if call is None:
                    continue
                assert (item.end_ns > 0) == (call.ttl_s > 0), f"an item with a time to live expires: {item}"
                if later is None:
                    over_ns = call.began_ns + round((call.ttl_s + OVERDUE_S) * S)
                    assert not call.ttl_s or now_ns < over_ns, f"a key ends when its time is over: {item}"
                elif later.revision in self.ends_ns:
                    lasted_s = (self.ends_ns[later.revision] - call.began_ns) / S
                    assert call.ttl_s, f"an item without a time to live does not expire: {item}"
                    assert lasted_s * CLOCK_ERROR >= call.ttl_s, (
                        f"no key ends early: {item} after {lasted_s} s"
                    )

    def _check_watched(self, prefix: str, seen: Sequence[Change[str]], revisions: Revisions) -> None:
        there = [
            Change(item.revision, item.key, None if item.is_gone else item.value.decode())
            for item in revisions.changes
            if item.key.startswith(prefix)
        ]
        assert list(seen) == there[: len(seen)], f"a watch returns each change once, in order: {prefix!r}"
        missed = [change for change in there[len(seen) :] if change.revision <= self._known_at_end]
        assert not missed, f"a watch returns every change: not {missed[0]}"


def _send(handle: Dict[str], call: Call) -> Awaitable[Any]:
    key, value, expected, ttl_s = call.key, call.value, call.expected, call.ttl_s
    match call.kind:
        case "get":
            return handle.versioned(key)
        case "put":
            return handle.put(key, value or "", ttl_s=ttl_s)
        case "put_if":
            return handle.put_if(key, value or "", expected, ttl_s=ttl_s)
        case "swap":
            return handle.swap(key, expected, value, ttl_s=ttl_s)
        case "delete":
            return handle.delete(key)


def _state(machine: Any) -> tuple[list[Item], dict[str, Item]]:
    dictionary: Dictionary = machine.objects[Dictionary.__name__]
    return dictionary.changes, dict(dictionary.items)


def fits(call: Call, revisions: Revisions) -> bool:
    """Whether a call's result is correct for one of the states that its key had during the call."""
    seen = revisions.seen_by(call)
    steps = list(pairwise(seen))
    match call.kind:
        case "get":
            found = (0, None) if call.result is None else (call.result.revision, call.result.value)
            return any(found == (_revision(item), _value(item)) for item in seen)
        case "put":
            return any((item.revision, _value(item)) == (call.result, call.value) for item in seen[1:])
        case "put_if" if call.result is None:
            return any(_revision(item) != call.expected for item in seen)
        case "put_if":
            return any(
                (_revision(before), item.revision, _value(item)) == (call.expected, call.result, call.value)
                for before, item in steps
            )
        case "swap" if not call.result:
            return any(_value(item) != call.expected for item in seen)
        case "swap" if call.expected is None and call.value is None:
            return any(item.is_gone for item in seen)
        case "swap":
            return any(
                (_value(before), _value(item)) == (call.expected, call.value) for before, item in steps
            )
        case "delete":
            return any(item.is_gone for item in (seen[1:] if call.result else seen))


def _value(item: Item) -> str | None:
    return None if item.is_gone else item.value.decode()


def _revision(item: Item) -> int:
    """Return the revision of a key as `put_if` expects it: 0 for an absent key."""
    return 0 if item.is_gone else item.revision
