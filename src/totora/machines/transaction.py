"""`Transaction`: one command, query, migration or constructor of transactional objects (docs/design/transactions.md)."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from ..errors import ConfigurationError, InvalidRequest, LocalFailure
from .containers.rows import Rows
from .own import Group
from .running import running_here

R = TypeVar("R")


class RowStore(Protocol):
    """The rows of one attribute (`tables.store.Store`).

    mutable: the classes of rows that can be changed in place.
    """

    rows: Rows

    @property
    def mutable(self) -> frozenset[type]: ...

    def name_of(self, key: Any) -> str: ...

    def encode(self, key: Any, value: Any) -> bytes: ...

    def mutable_objects(self, value: Any) -> Iterator[object]: ...

    def content_of(self, value: Any) -> bytes | None: ...


class Transaction:
    """Everything that one call has changed so far, so that it takes effect completely or not at all.

    The call works on decoded copies of rows. When it returns, all of them are encoded and checked, and only then is the first one
    stored. Any other change must do one of two things before it touches the state: add its reverse to `undo`, or wait in
    `effects`. Otherwise a failed command would leave a part of its changes. Neither kind of function may fail.

    group: the state machine whose objects the call may use. None: they have none, as in a unit test.
    writes: False for a query, whose copies are discarded.
    is_atomic: False while members still run the class as a plain one. Then a failed command keeps its changes, as it does there.
    is_constructor: the call may also set attributes that are not part of the state.
    is_running: whether the call is being executed. A callback that it has scheduled inherits `CURRENT`, and must ignore it.
    loaded: the decoded value of each row that the call has read or assigned, so that it gets the same object each time.
    key_undo: the reverses of the keys that were added and removed since the rows were last stored.
    lender: the command that has called this query with `.direct`; None: it is no such query.
    refusal: why rows have refused something that a plain class accepts; None: they have not, or the call is atomic.
    """

    __slots__ = (
        "_failure",
        "_positions",
        "effects",
        "group",
        "is_atomic",
        "is_constructor",
        "is_running",
        "key_undo",
        "lender",
        "loaded",
        "refusal",
        "undo",
        "writes",
    )

    def __init__(self, group: Group | None, writes: bool = True, is_atomic: bool = True) -> None:
        self.group, self.writes, self.is_atomic = group, writes, is_atomic
        self.is_running = self.is_constructor = False
        self.loaded: dict[tuple[RowStore, Any], Any] = {}
        self.key_undo: list[Callable[[], object]] = []
        self.undo: list[Callable[[], object]] = []
        self.effects: dict[object, Callable[[], object]] = {}
        self.lender: Lender | None = None
        self.refusal: Exception | None = None
        self._positions: dict[Rows, dict[Any, int]] | None = None
        self._failure: tuple[str, BaseException] | None = None

    def run(self, function: Callable[..., R], values: tuple[Any, ...] = (), *, is_last: bool = True) -> R:
        """Call the function and store its rows. If that fails, undo the whole transaction.

        is_last: False: more calls follow. Then `undo` must be able to restore the stored rows.
        """
        token = CURRENT.set(self)
        self.is_running = True
        try:
            result = function(*values)
            self.is_running = False
            if self.refusal is not None:  # The command has caught the error.
                self._stop_if_members_differ(self.refusal)
            if self.writes:
                self._store_rows()
        except BaseException:
            self.is_running = False
            self._fail()
            raise
        else:
            if is_last:
                for effect in self.effects.values():
                    effect()
            return result
        finally:
            self.loaded.clear()
            CURRENT.reset(token)

    def call(self, name: str, function: Callable[[], R]) -> R:
        """Run a command within this one. If it fails, so does this one, because its changes cannot be undone separately."""
        try:
            return function()
        except BaseException as error:
            if self.is_atomic and self._failure is None:
                self._failure = name, error
            raise

    def ask(self, name: str, function: Callable[[], R]) -> R:
        """Run a query within this command. If it changes a row in place, the command fails."""
        query = Transaction(self.group, writes=False)
        query.lender = lender = Lender(self)
        try:
            result = query.run(function, is_last=False)
            self.undo += query.undo  # The command may have passed its `Context` to the query.
            self.effects |= query.effects
            return result
        finally:
            self.call(name, partial(lender.require_unchanged, name))

    def give_up(self, stores: Container[RowStore]) -> None:
        """Prepare for another transaction within this one, which is not atomic.

        That one must see the changes so far. It may change these stores, so no copy from them may be stored after it.
        """
        self._store_rows()
        for place in [each for each in self.loaded if each[0] in stores]:
            del self.loaded[place]

    def keep_position(self, rows: Rows, key: Any, position: int) -> None:
        """This key is removed from rows that record their order. If that is undone, it returns to its position."""
        self._positions = self._positions or {}
        self._positions.setdefault(rows, {}).setdefault(key, position)

    def _store_rows(self) -> None:
        if self._failure is not None:
            name, error = self._failure
            raise ConfigurationError(
                f"{name}.direct raised {type(error).__name__}, and its caller continued. A part of a command cannot be undone, "
                "so all of it fails: check before the call instead of catching the error"
            ) from error
        encoded: list[tuple[Rows, Any, bytes]] = []
        places: dict[int, tuple[RowStore, Any]] = {}
        for place, value in self.loaded.items():
            store, key = place
            if type(value) in store.mutable and (first := places.setdefault(id(value), place)) is not place:
                raise InvalidRequest(
                    f"{store.name_of(key)} cannot be stored: it is the same object as {first[0].name_of(first[1])}, "
                    "and rows share no objects: store the key of that row, or a copy"
                )
            encoded.append((store.rows, key, store.encode(key, value)))
        if not self.is_atomic:
            self._check_inner_objects()
        for rows, key, row in encoded:
            rows.put(key, row)
        self.key_undo.clear()
        self._positions = None

    def _check_inner_objects(self) -> None:
        """An object in two places becomes two copies here, but later commands of a plain class change both places."""
        seen: set[int] = set()
        for (store, key), value in self.loaded.items():
            for each in store.mutable_objects(value):
                if id(each) in seen:
                    self._stop_if_members_differ(
                        InvalidRequest(f"{store.name_of(key)} has an object that is also in another place")
                    )
                    return
                seen.add(id(each))

    def _fail(self) -> None:
        if not self.is_atomic:
            if self.refusal is not None:
                self._stop_if_members_differ(self.refusal)
            try:
                self._store_rows()
            except InvalidRequest as error:
                self._stop_if_members_differ(error)
            else:
                for effect in self.effects.values():
                    effect()
                return
        for undo in reversed(self.undo + self.key_undo):
            undo()
        for rows, positions in (self._positions or {}).items():
            rows.move(positions)

    def _stop_if_members_differ(self, refusal: Exception) -> None:
        """Raises LocalFailure if a member with the plain class may acknowledge what rows have refused.

        Any outcome would be wrong then, and a majority of converted members would make that member discard the write.
        """
        if (
            not self.is_atomic
            and (running := running_here()) is not None
            and running.may_have_older_members()
        ):
            raise LocalFailure(
                f"{refusal}. Members with the plain class accept this, so this node cannot follow them: start the previous "
                "release here, and correct the command and its data before you convert the class"
            ) from refusal


class Lender:
    """Gives the values of a command to a query that it calls, and notices if the query changes them.

    Copies would not do: a command may change a record that the query returns, and that change would be lost without an error.
    """

    def __init__(self, command: Transaction) -> None:
        self.loaded: Final = command.loaded
        self._contents: Final[dict[tuple[RowStore, Any], bytes | None]] = {}

    def lend(self, store: RowStore, key: Any, value: Any) -> None:
        """The query gets this value for the first time."""
        self.loaded[store, key] = value
        self._contents[store, key] = store.content_of(value)

    def require_unchanged(self, name: str) -> None:
        for (store, key), content in self._contents.items():
            if store.content_of(self.loaded[store, key]) != content:
                raise ConfigurationError(
                    f"a query cannot change the state, as {name} does with {store.name_of(key)} when a command calls it: "
                    "change a copy, or use @command"
                )


CURRENT: Final[ContextVar[Transaction | None]] = ContextVar("transaction", default=None)


def current() -> Transaction | None:
    """The transaction that this thread is executing; None: there is none."""
    transaction = CURRENT.get()
    return transaction if transaction is not None and transaction.is_running else None


def writing(what: str) -> Transaction | None:
    """Like `current`, before a change. Raises ConfigurationError in a query."""
    transaction = current()
    if transaction is not None and not transaction.writes:
        raise ConfigurationError(f"a query cannot change the state, as {what} does: use @command")
    return transaction


def note_refusal(error: Exception) -> None:
    """Tell the current transaction that rows refuse something which a plain class accepts. Its command may catch the error."""
    if (transaction := current()) is not None and not transaction.is_atomic:
        transaction.refusal = error


def restore_on_failure(owner: object, *names: str) -> None:
    """If the current transaction fails, give these attributes the values that they have now."""
    if (transaction := current()) is not None:
        before = [(name, getattr(owner, name)) for name in names]

        def restore() -> None:
            for name, value in before:
                setattr(owner, name, value)

        transaction.undo.append(restore)
