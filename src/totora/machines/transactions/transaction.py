"""`Transaction`: one command, query, migration or constructor of transactional objects (docs/design/transactions.md)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from functools import partial
from itertools import chain
from operator import itemgetter
from types import SimpleNamespace
from typing import Any, ClassVar, Final, TypeVar, cast

from ...core.rules import RULES, Rule
from ...errors import ConfigurationError
from ...ports import CallInterrupted
from ..store.changes import Change
from ..values.written.check import Checks, checks_of
from .draft import Draft, Encoded, Lent, RowStore
from .group import Owner
from .indexes.unique import require_unique
from .kept import KeptRecords, require_unchanged, undo
from .running import HERE, RUNNING, running_here
from .sharing import require_unshared

R = TypeVar("R")
T = TypeVar("T")


class Transaction:
    """Everything that one call has read and written so far. It changes the state only when it commits.

    The call works on a draft of each table that it uses. Any other change waits in `effects`. So a call that fails, or that is
    abandoned at any line, needs no clean-up: it is enough not to commit it.

    own: that of the object whose method was called; None: the object is being constructed.
    group: the state machine whose objects the call may use. None: they have none, as in a unit test.
    writes: False in a query, also while a command calls one.
    rules: those of the entry.
    is_running: whether the call is being executed.
    effects: called in this order at the commit. None of them may fail.
    lent: what the command has given to the query that it is calling with `.direct`; None: it is calling none.
    """

    __slots__ = (
        "_added",
        "_failure",
        "drafts",
        "effects",
        "group",
        "is_running",
        "lent",
        "own",
        "rules",
        "staged",
        "writes",
    )

    is_atomic: ClassVar[bool] = True
    """False for a command that must act like one of a plain class (`conversion`)."""

    is_recorded: ClassVar[bool] = False
    """True if only the leader executes it (`effects`)."""

    new_draft: Callable[..., Draft] = Draft

    def __init__(self, own: Owner | None, writes: bool = True, rules: int = RULES) -> None:
        self.own, self.writes, self.rules = own, writes, rules
        self.group = None if own is None else own.group
        self.is_running = False
        self.drafts: dict[RowStore, Draft] = {}
        self.effects: list[Callable[[], object]] = []
        self.staged: dict[object, Any] = {}
        self.lent: Lent | None = None
        self._added: list[Change] = []
        self._failure: tuple[str, BaseException] | None = None
        if writes and self.group is not None and not self.is_recorded:
            self.group.database.equal_rows.end()  # Also if it fails here, because it may succeed on another node.

    @property
    def checks(self) -> Checks:
        """While members have a class as a plain one, it gets no new refusals, because each of them would stop the node."""
        if self.own is None:
            return Checks.EITHER
        return checks_of(self.rules) if self.is_atomic else Checks.FORMER

    @property
    def protected(self) -> KeptRecords | None:
        """The records that it must not change. Only the leader may refuse that, because replicas keep different ones."""
        return self.group.kept if self.is_recorded and HERE.call.may_keep and self.group is not None else None

    def run(self, function: Callable[..., R], values: tuple[Any, ...] = ()) -> R:
        """Call the function, and commit if it is a command and has succeeded."""
        watched = () if (kept := self.protected) is None else kept.watch()
        try:
            result = self.execute(function, values)
            for each in watched:
                require_unchanged(each, self.drafts.values())
            if self.writes:
                self.commit(self.encoded())
        except BaseException:
            self.drop()
            undo(watched)
            raise
        return result

    def execute(self, function: Callable[..., R], values: tuple[Any, ...] = ()) -> R:
        """Call the function as a part of this transaction."""
        call = HERE.call
        kept = self.group.kept if call.may_keep and self.group is not None else None
        outer, token = call.transaction, _INHERITED.set(self)
        call.transaction, self.is_running = self, True
        try:
            result = function(*values)
            if call.is_expired:
                raise CallInterrupted
        finally:
            call.transaction, self.is_running = outer, False
            _INHERITED.reset(token)
            if kept is not None:
                kept.add(self.drafts.values())
        return result

    def encoded(self) -> list[tuple[Draft, Encoded]]:
        """Encode and check the rows to be stored. Raises InvalidRequest, ConfigurationError or VersionTooNew."""
        if self._failure is not None:
            name, error = self._failure
            raise ConfigurationError(
                f"{name}.direct raised {type(error).__name__}, and its caller continued. A part of a command cannot be undone, "
                "so all of it fails: check before the call instead of catching the error"
            ) from error
        checks = self.checks
        encoded = [(draft, draft.encoded(checks)) for draft in self.drafts.values()]
        if len(encoded) > 1 or (encoded and len(encoded[0][1]) > 1):
            # A constructor also runs before old entries are replayed, so it gets no new refusal.
            require_unshared(encoded, looks_inside=self.rules >= Rule.OWN_VIEWS and self.own is not None)
        if self.keeps_to_version and not self.is_recorded and self.group and self.group.restrict:
            self.group.restrict(encoded, self._added)
        return encoded

    @property
    def keeps_to_version(self) -> bool:
        """Whether it must refuse the additions of this program, because their version is not in force."""
        group = self.group
        return bool(group and group.restrict) and self.is_atomic and self.rules >= Rule.MARKED_VALUES

    def commit(self, encoded: list[tuple[Draft, Encoded]]) -> None:
        """Change the state. This runs no code of the user. It cannot fail, except with NotUnique outside of a log.

        In a log, only a leader that executes a command alone checks unique indexes. Other members may not have them.
        """
        for draft, rows in encoded:
            if draft.rows.derived is not None and running_here() is None:
                require_unique(draft.store.table.rows, draft, rows)
        for draft, rows in encoded:
            draft.commit(rows)
        for effect in self.effects:
            effect()

    def drop(self) -> None:
        """End without a commit."""
        for draft in self.drafts.values():
            draft.drop()

    def add(self, change: Change, effect: Callable[..., object], values: tuple[Any, ...]) -> None:
        """See `at_commit`."""
        self._added.append(change)
        self.effects.append(partial(effect, *values))

    def sends(self, value: object) -> None:
        """The next event, job or timer that is added has this value."""

    def counters_of(self, owner: object) -> object:
        """The object that has the counters of this one, as they were before this transaction."""
        return owner

    def has_timer(self, id: int, applied: Mapping[int, bytes]) -> bool:
        """Whether a timer was pending before this transaction. applied: those of the state."""
        return id in applied

    def refused(self, error: Exception) -> None:
        """Rows refuse something that a plain class accepts. The command may catch the error."""

    # -- calls with `.direct`

    def call(self, name: str, replica: Any, function: Callable[[], R]) -> R:
        """Run a command of this object within this one. If it fails, so does this one, which has the same drafts."""
        return self._required(name, function)

    def _required(self, name: str, function: Callable[[], R]) -> R:
        try:
            return function()
        except BaseException as error:
            if self._failure is None:
                self._failure = name, error
            raise

    def ask(self, name: str, function: Callable[[], R]) -> R:
        """Run a query within this call. If this is a command and the query changes a row in place, the command fails.

        Copies would not do: a command may change a record that the query returns, and that change would be lost without an error.
        """
        if not self.writes:
            return function()
        self._lend(lent := Lent())
        try:
            return function()
        finally:
            self._lend(None)
            self._required(name, partial(lent.require_unchanged, name))

    def _lend(self, lent: Lent | None) -> None:
        self.lent, self.writes = lent, lent is None
        for draft in self.drafts.values():
            draft.lent = lent


_INHERITED: Final[ContextVar[Transaction | None]] = ContextVar("transaction", default=None)
"""The transaction in which this context was copied, as `asyncio.to_thread` does for its thread."""


def current() -> Transaction | None:
    """The transaction that this thread is executing; None: there is none. Raises CallInterrupted if the call has expired."""
    call = HERE.call
    if call.is_expired:
        raise CallInterrupted
    transaction: Transaction | None = call.transaction
    if transaction is None and (other := _INHERITED.get()) is not None:
        return other if other.is_running and other.rules < Rule.OWN_THREAD and not other.is_recorded else None
    return transaction


def refuse_helper(own: Owner, what: str) -> None:
    """Call this before the state is used without a transaction. Raises ConfigurationError if this thread may work for one."""
    other = _INHERITED.get()
    if (other is None or not other.is_running) and (own.helpers is None or not own.helpers.is_here()):
        return
    if not any(each.is_here() or each.allows_helpers for each in tuple(RUNNING)):
        raise ConfigurationError(
            f"{what} is used outside of the thread of a command or query, so it would not be a part of that call: read "
            "and change the state in the method itself, and pass only values to other threads and processes"
        )


def within_call(items: Iterator[T]) -> Iterator[T]:
    """The same iterator over rows, which raises an error once the current call of a node has ended or expired."""
    call, transaction = HERE.call, current()
    if transaction is None or running_here() is None:
        return items

    def check() -> bool:
        if not transaction.is_running and (transaction.is_recorded or transaction.rules >= Rule.OWN_THREAD):
            raise ConfigurationError(
                "this iterator over a table belongs to a command or query that has ended: keep the last key instead, "
                "and continue with page() or range()"
            )
        if call.is_expired:
            raise CallInterrupted
        return True

    def while_running() -> Iterator[T]:
        """This is faster than a call of `check` for each item."""
        for item in items if transaction.is_running and not call.is_expired else ():
            yield item
            if call.is_expired or not transaction.is_running:
                return

    # A generator would raise the error once, and look empty afterwards.
    return chain(while_running(), map(itemgetter(1), zip(iter(check, False), items, strict=False)))


def writing(what: str) -> Transaction | None:
    """Like `current`, before a change. Raises ConfigurationError in a query."""
    transaction = current()
    if transaction is not None and not transaction.writes:
        raise ConfigurationError(f"a query cannot change the state, as {what} does: use @command")
    return transaction


def staged(owner: T, names: tuple[str, ...]) -> T:
    """The current transaction's own copy of these counters of `owner`. All callers must pass the same names for it.

    Assigning one changes only what the transaction sees, so `at_commit` must change `owner`. Outside of a transaction, it is
    `owner` itself.
    """
    if (transaction := current()) is None:
        return owner
    if (found := transaction.staged.get(id(owner))) is None:
        before = transaction.counters_of(owner)
        found = transaction.staged[id(owner)] = SimpleNamespace(
            **{name: getattr(before, name) for name in names}
        )
    return cast(T, found)


def at_commit(change: Change, effect: Callable[..., object], *values: Any) -> None:
    """Make a change when the current transaction commits, or at once if there is none.

    change: for the log, if the leader alone executes the command. Otherwise `effect` is called with `values`. It must not fail.
    """
    if (transaction := current()) is None:
        effect(*values)
    else:
        transaction.add(change, effect, values)
