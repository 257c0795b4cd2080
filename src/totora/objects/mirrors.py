"""`Mirror`: a copy of a part of a `Dict` in this process, which a task keeps up to date.

    ask for the changes until now -> wait for a change, at most CONFIRM_NS -> ask for the changes until now ...

The question is a linearizable read, so its answer includes every write that was acknowledged before it was sent. The
age counts from that moment. Silence confirms nothing, because a node that is cut off is silent too.
"""

import asyncio
import math
import weakref
from collections.abc import Awaitable, Callable, ItemsView, Iterator, Mapping, ValuesView
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from ..classes.declaring.metadata import binding_of, object_name
from ..classes.ready_made.dictionary import Dictionary, Item
from ..errors import (
    Compacted,
    ConfigurationError,
    InvalidRequest,
    NodeStopped,
    NotLeader,
    NotYet,
    OutcomeUnknown,
    Overloaded,
    RaftError,
    Unavailable,
)
from ..raft.api.futures import new_future, own_copy, settle
from ..raft.session.requests import timeout_ns_of
from ..raft.system.contexts import background_context
from ..raft.system.process_identity import this_process
from ..raft.system.running_loop import current_loop
from ..state.methods.binding import Caller
from ..state.methods.wrapper import Options
from .holding import alarm
from .requests import caller_of, waits
from .values import Values

CONFIRM_NS: Final = 1_000_000_000
"""How often an idle mirror confirms that it is up to date, and how often it retries during an outage."""

WAIT_S: Final = 30.0
"""The timeout of the query that waits for a change."""

_OUTAGE: Final = Unavailable, Overloaded, NotLeader, OutcomeUnknown
"""The errors of a cluster that does not answer."""


@dataclass(slots=True)
class _Copy:
    """A mirror's items at one revision of the dictionary, by their keys without the prefix. Other threads read them.

    confirmed_ns: they include all writes that were acknowledged before this time of `now_ns`.
    """

    items: dict[str, Item]
    revision: int
    now_ns: Callable[[], int]
    confirmed_ns: int = 0


class Mirror[V](Mapping[str, V]):
    """A read-only mapping in memory that follows the keys of a `Dict` with a prefix. `Dict.mirror` creates it::

        fruit = prices.mirror("fruit/")
        await prices.put("fruit/pear", 0.3)
        await fruit.refresh()
        fruit["pear"]    # 0.3
        fruit.get("plum", 1.0)    # 1.0

    Its keys are those of the dictionary without the prefix. Reads send no request, work in any thread, and continue
    during an outage. Each returns a new value. Reading a key whose value has another type raises DecodeFailed.

    The first read loads the keys and waits for that. On the event loop of the node or client it cannot wait, so await
    `refresh` before. If loading fails, reads raise its error until a later attempt succeeds, unless the mirror has
    `initial` values.

    It follows the dictionary until it is no longer referenced, or its node or client stops. With another node or client
    it starts again, as it does in a forked child. Only if the cluster does not answer there, the child uses the keys of
    its parent.
    """

    def __init__(
        self, machine: Dictionary, values: Values[V], prefix: str, initial: Mapping[str, V] | None
    ) -> None:
        given: object = prefix
        if not isinstance(given, str):
            raise InvalidRequest(f"the prefix of a mirror is text, not {prefix!r}")
        self._replica: Final = machine
        self._values: Final = values
        self._prefix: Final = prefix
        self._initial: Final = (
            None
            if initial is None
            else {key: Item(prefix + key, values.encode(value), 0) for key, value in initial.items()}
        )
        self._follower: _Follower | None = None

    def __repr__(self) -> str:
        return f"<Mirror of {self._prefix!r} in {object_name(self._replica)!r}>"

    def __getitem__(self, key: str) -> V:
        return self._value(self._items()[key])

    def __contains__(self, key: object) -> bool:
        return key in self._items()

    def __len__(self) -> int:
        return len(self._items())

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._items().copy()))

    def copy(self) -> dict[str, V]:
        """Return all keys and values at one moment, ordered by key. Unlike `dict(mirror)`, it is safe while keys are
        deleted.

        Raises DecodeFailed, with the key, if a value cannot be decoded.

        Example::

            fruit = prices.mirror("fruit/")
            await fruit.refresh()
            fruit.copy()    # {}
        """
        items = self._items().copy()
        return {key: self._value(items[key]) for key in sorted(items)}

    def items(self) -> ItemsView[str, V]:
        """Return the keys and values at one moment, as `copy().items()` does."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """Return the values at one moment, as `copy().values()` does."""
        return self.copy().values()

    @property
    def age_s(self) -> float:
        """The number of seconds by which the mirror may be out of date, or `inf` if it is not loaded. The mirror has
        every change that was acknowledged longer ago.

        The age stays at about one second or less while the cluster answers, and grows during an outage.

        Example::

            fruit = prices.mirror("fruit/")
            await fruit.refresh()
            if fruit.age_s > 60:
                print("the prices may be out of date")
        """
        follower = self._started()
        if follower.inherited is not None:
            follower.wait_for_first_attempt()
        copy = follower.copy
        return math.inf if copy is None else (copy.now_ns() - copy.confirmed_ns) / 1e9

    @waits
    async def refresh(self, options: Options) -> None:
        """Wait until the mirror has every change that was acknowledged before this call.

        Raises the errors of `Node.query`, such as Unavailable. The mirror keeps trying in the background.
        """
        follower = self._start(self._replica.caller)
        attempt = follower.next_attempt()
        if "timeout_s" in options:
            timeout = alarm(follower.clock, follower.clock.now_ns() + timeout_ns_of(options["timeout_s"]))
            await asyncio.wait((attempt, timeout), return_when=asyncio.FIRST_COMPLETED)
            timeout.cancel()
            if not attempt.done():
                raise Unavailable(f"the mirror of {self._prefix!r} was not up to date in time")
        if (error := await asyncio.shield(attempt)) is not None:
            raise own_copy(error)

    def _value(self, item: Item) -> V:
        return self._values.decode(item.value, f"the value of {item.key!r}", item.revision)

    def _items(self) -> dict[str, Item]:
        follower = self._started()
        if follower.copy is None:
            follower.wait_for_first_attempt()
        if (copy := follower.copy) is not None:
            return copy.items
        if self._initial is not None:
            return self._initial
        if follower.error is not None:
            raise own_copy(follower.error)
        raise ConfigurationError(
            f"the mirror of {self._prefix!r} is not loaded, and the event loop of its node or client must not wait: "
            "await its refresh() first"
        )

    def _started(self) -> _Follower:
        """Return the `_Follower` that updates the mirror through the current node or client, starting it if needed.

        Raises ConfigurationError within a command or query, and NodeStopped if a forked child has no client of its own.
        """
        caller, follower = caller_of(self._replica, "mirror"), self._follower
        if follower is not None and follower.serves(caller):
            return follower
        if _is_on_loop(caller):
            return self._start(caller)

        async def start() -> _Follower:
            return self._start(caller)

        return caller.wait(start)

    def _start(self, caller: Caller) -> _Follower:
        """Return the `_Follower` for this node or client, and create it if there is none.

        This must run on the event loop, so that only one of several threads creates it.
        """
        follower = self._follower
        if follower is None or not follower.serves(caller):
            follower = self._follower = _Follower(
                self._replica, caller, self._prefix, weakref.ref(self), follower
            )
        return follower


def _is_on_loop(caller: Caller) -> bool:
    loop = current_loop()
    return loop is not None and loop is getattr(caller, "_loop", None)


class _Follower:
    """The task that updates a mirror through one node or client. The outcome of an attempt is its error, or None.

    former: the mirror's last follower. Its keys are kept only after a fork, because another client may have another
        cluster.
    inherited: those keys. They become `copy` if the cluster does not answer before this process has loaded its own.
    """

    def __init__(
        self,
        machine: Dictionary,
        caller: Caller,
        prefix: str,
        mirror: Callable[[], object | None],
        former: _Follower | None,
    ) -> None:
        self._own, self._prefix, self._mirror = binding_of(machine), prefix, mirror
        self.caller: Final = caller
        self.clock: Final = caller.clock
        self._process: Final = this_process()
        self._parent: Final = former if former is not None and former._process != self._process else None
        """The parent process's `_Follower`, after a fork.

        It is kept because its task belongs to an event loop that does not run here, and must not be finalized.
        """
        self.inherited: _Copy | None = (
            None if self._parent is None else self._parent.copy or self._parent.inherited
        )
        self.copy: _Copy | None = None
        self._is_loaded = False
        self.error: RaftError | None = None
        self.first_attempt: Final[asyncio.Future[RaftError | None]] = new_future()
        self._next = self.first_attempt
        self._rest: asyncio.Future[None] | None = None
        self._is_due = False
        self._change: asyncio.Future[Any] | None = None
        self._task: Final = asyncio.create_task(self._follow(), context=background_context())

    def serves(self, caller: Caller) -> bool:
        """Whether the mirror can keep using this object with that node or client, in this process.

        It cannot if the task has ended without loading any keys, because the node may not have been started yet.
        """
        has_failed = self.copy is None and self._task.done()
        return self.caller is caller and self._process == this_process() and not has_failed

    def wait_for_first_attempt(self) -> None:
        """Block until the first attempt to load the keys has ended, except on the event loop, which must not wait."""
        if not self.first_attempt.done() and not _is_on_loop(self.caller):
            self.caller.wait(partial(asyncio.shield, self.first_attempt))

    def next_attempt(self) -> asyncio.Future[RaftError | None]:
        """Ask for a new update as soon as possible. Returns a future for its error, which is None on success."""
        self._wake()
        return self._next

    def _wake(self) -> None:
        self._is_due = True
        if self._rest is not None:
            settle(self._rest, None)

    async def _follow(self) -> None:
        attempt = self._next
        try:
            while self._mirror() is not None and not isinstance(self.error, NodeStopped):
                attempt, self._next, self._is_due = self._next, new_future(), False
                self.error = await self._attempt()
                attempt.set_result(self.error)
                if not self._is_due and not isinstance(self.error, NodeStopped):
                    self._rest = alarm(self.clock, self.clock.now_ns() + CONFIRM_NS)
                    await self._rest
        finally:
            if not isinstance(self.error, NodeStopped):
                self.error = NodeStopped(None)
            for each in attempt, self._next:
                if not each.done() and not each.get_loop().is_closed():
                    each.set_result(self.error)

    async def _attempt(self) -> RaftError | None:
        try:
            if self._is_loaded and self.copy is not None:
                try:
                    await self._catch_up(self.copy)
                except Compacted:
                    self._is_loaded = False
            if not self._is_loaded or self.copy is None:
                self.copy, self._is_loaded, self.inherited = await self._load(), True, None
            self._wait_for_change(self.copy.revision)
        except RaftError as error:
            if self.copy is None and isinstance(error, _OUTAGE):
                self.copy = self.inherited
            return error.with_traceback(None)
        return None

    async def _load(self) -> _Copy:
        """Read all keys with the prefix into a new copy, page by page.

        The pages are from different moments, so readers get them only with the changes since the first one.

        The changes are applied after each page, because the history may not last until the last one. They also bring
        the keys that are added meanwhile. Pages leave those out, because they would not end if keys are added fast
        enough.
        """
        revision, _, _ = await self._ask("changes_now", None, self._prefix)
        copy, after = _Copy({}, revision, self.clock.now_ns), None
        while True:
            page, after = await self._ask("unchanged_page", revision, self._prefix, after)
            self._apply(copy, page)
            await self._catch_up(copy)
            if after is None:
                return copy

    async def _catch_up(self, copy: _Copy) -> None:
        """Bring the copy up to the dictionary's revision at the first query.

        Later changes are not awaited, because a busy dictionary might never stop changing.
        """
        asked_ns, goal = self.clock.now_ns(), None
        while goal is None or copy.revision < goal:
            latest, reached, changes = await self._ask("changes_now", copy.revision, self._prefix)
            self._apply(copy, changes)
            copy.revision, goal = reached, latest if goal is None else goal
        copy.confirmed_ns = asked_ns

    def _apply(self, copy: _Copy, changes: tuple[Item, ...]) -> None:
        for item in changes:
            if item.is_gone:
                copy.items.pop(item.key.removeprefix(self._prefix), None)
            else:
                copy.items[item.key.removeprefix(self._prefix)] = item

    def _wait_for_change(self, revision: int) -> None:
        def answered(change: asyncio.Future[Any]) -> None:
            # Only an answer, a timeout or a stopped node ends the pause early. After other errors, an overloaded node
            # must get no further requests.
            if not change.cancelled() and isinstance(change.exception(), NotYet | NodeStopped | None):
                self._wake()

        if self._change is None or self._change.done():
            asked = self._ask("changes_since", revision, self._prefix, timeout_s=WAIT_S)
            self._change = asyncio.ensure_future(asked)
            self._change.add_done_callback(answered)

    def _ask(self, query: str, *arguments: object, timeout_s: float | None = None) -> Awaitable[Any]:
        """Send a query of the dictionary through this object's node or client.

        Calling the query on the dictionary could use a node or client that was attached to it later.
        """
        return self.caller.query(self._own.kinds[query](*arguments), timeout_s=timeout_s)
