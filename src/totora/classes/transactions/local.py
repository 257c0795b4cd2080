"""Transactions that change the objects of this process themselves: in a unit test, during the set-up, or in a constructor."""

from collections.abc import Callable
from functools import partial
from typing import Any

from ...state.machine.steps import Steps
from ..store.changes import Change
from ..values.written.check import Checks
from .draft import Draft, Encoded
from .group import Owner
from .kept import KeptRecords
from .transaction import APPLIED, Transaction


class LocalTransaction(Transaction):
    """A transaction that applies its changes to the objects when it commits, instead of passing them to a log.

    effects: for each of its `changes`, the function that makes the change at the commit. None of them may fail.
    """

    __slots__ = ("effects",)

    def __init__(self, owner: Owner | None, writes: bool = True) -> None:
        super().__init__(owner, APPLIED, writes)
        self.effects: list[Callable[[], object]] = []
        if writes and self.group is not None:
            # This process encodes the rows, so their bytes may differ from those of other replicas.
            # That holds also if the call fails here, because it may succeed on another node.
            self.group.database.equal_rows.end()

    @property
    def protected(self) -> KeptRecords | None:
        """Return None, so that a command may change records which the program holds from earlier calls.

        Replicas hold different records, so only a leader that executes a command alone may refuse such a change.
        """
        return None

    def add(self, change: Change, effect: Callable[..., object], values: tuple[Any, ...]) -> None:
        self.changes.append(change)
        self.effects.append(partial(effect, *values))

    def encoded(self) -> list[tuple[Draft, Encoded]]:
        """Encode and check the rows, and refuse data that needs a later program version than the cluster uses.

        A leader finds such data with the types in its log. This transaction lacks them, so it calls `group.restrict`.
        """
        encoded = super().encoded()
        restrict = None if self.group is None else self.group.restrict
        if restrict is not None and self.keeps_to_version:
            restrict(encoded, self.changes)
        return encoded

    def commit(self, encoded: list[tuple[Draft, Encoded]]) -> None:
        """Store the rows, and make the other changes. This runs no code of the user."""
        super().commit(encoded)
        for effect in self.effects:
            effect()

    def commit_in_steps(self) -> Steps[None]:
        """Commit a migration, and make its changes other than rows one at a time.

        Each migrated row may have added a job or a timer. Even freeing so many functions would take too long for one
        step.
        """
        remaining = self.effects[::-1]
        self.effects = []
        self.commit(self.encoded())
        while remaining:
            remaining.pop()()
            yield 1


class ConstructorTransaction(LocalTransaction):
    """The transaction in which the constructor of a transactional object runs.

    A constructor also runs before old entries are replayed, so it must not fail because of checks that later feature
    levels have added.
    """

    __slots__ = ()

    checks = Checks.EITHER
    resolves_names = False
    refuses_shared_parts = False

    def __init__(self) -> None:
        super().__init__(None)
