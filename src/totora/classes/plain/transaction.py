"""The transactions of entries that every node executes.

They keep the effect that the feature level of their batch defines.

All nodes must make the same decision on whether a value can be stored. But equal replicas may have different bytes: the
order of a set depends on the hash seed, and a row may be older than an added field. So the decision uses only the
value. It compares records by their fields, because their `==` may ignore some.

Replicas compare jobs by their bytes. So a job, an event or a timer is encoded from its decoded copy, and the members of
each set are then sorted by their bytes.
"""

from collections.abc import Callable
from typing import Any, ClassVar, Final

from ...errors import InvalidRequest, LocalFailure
from ...rules import Rule
from ..declaring.conversion import is_before_conversion
from ..declaring.metadata import as_owner, group_of
from ..declaring.replicated import Replicated
from ..declaring.tables.store import stores_of
from ..transactions.draft import Draft, Encoded
from ..transactions.group import Owner
from ..transactions.local import LocalTransaction
from ..transactions.running import running_here
from ..values.written.before_rules_7 import checks_of
from ..values.written.check import Checks


def transaction_of_call(replica: Replicated, writes: bool, rules: int) -> EveryNodeTransaction:
    """Return a new transaction for a command of this object, or for a query that a plain class calls with `.direct`."""
    if writes and _may_be_plain(replica, rules):
        return _PlainCommand(as_owner(replica), rules)
    return EveryNodeTransaction(as_owner(replica), writes, rules)


def _may_be_plain(replica: Replicated, rules: int) -> bool:
    """Whether a member may execute the commands of this object as those of a plain class, at the current entry."""
    return rules < Rule.TRANSACTIONS or is_before_conversion(replica)


class EveryNodeTransaction(LocalTransaction):
    """The transaction of a call that every node executes on its applied state, and again at each replay.

    rules: the feature level of the entry.
    """

    __slots__ = (
        "checks",
        "is_confined",
        "keeps_all_values",
        "refuses_shared_parts",
        "resolves_names",
        "rules",
    )

    def __init__(self, owner: Owner | None, writes: bool, rules: int) -> None:
        super().__init__(owner, writes)
        self.rules: Final = rules
        self.checks = checks_of(rules)
        self.keeps_all_values = rules >= Rule.OWN_VIEWS
        self.resolves_names = rules >= Rule.OWN_VIEWS
        self.refuses_shared_parts = rules >= Rule.OWN_VIEWS
        self.is_confined = rules >= Rule.OWN_THREAD

    @property
    def keeps_to_version(self) -> bool:
        return self.rules >= Rule.MARKED_VALUES and super().keeps_to_version


class _PlainCommand(EveryNodeTransaction):
    """A command that keeps its changes if it fails, as it does on members that still have the plain class.

    See docs/appendix/design/transactions.md.
    """

    __slots__ = ("_refusal",)

    is_atomic: ClassVar[bool] = False

    def __init__(self, owner: Owner, rules: int) -> None:
        super().__init__(owner, True, rules)
        # Written values get only the checks of earlier releases of totora.
        # Refusing a value that a member with the plain class accepts would stop this node (`_stop_if_members_differ`).
        self.checks = Checks.FORMER
        self._refusal: Exception | None = None

    @property
    def keeps_to_version(self) -> bool:
        return False

    def run[R](self, function: Callable[..., R], values: tuple[Any, ...] = ()) -> R:
        try:
            result = self.execute(function, values)
        except BaseException:
            self._store(has_failed=True)
            raise
        self._store(has_failed=False)
        return result

    def refused(self, error: Exception) -> None:
        self._refusal = error

    def call[R](self, name: str, replica: Replicated, function: Callable[[], R]) -> R:
        """Execute a nested command that was called with `.direct`.

        If its object is not being converted, it succeeds or fails by itself, and sees the changes so far.
        """
        if _may_be_plain(replica, self.rules):
            return function()
        self.commit(self._checked())
        self.effects.clear()
        self.staged.clear()
        for each in group_of(replica).objects.values():
            if not _may_be_plain(each, self.rules):
                for store in stores_of(each).values():
                    # Drop the values read so far, so that they cannot overwrite what the nested command stores.
                    self.drafts.pop(store, None)
        try:
            return EveryNodeTransaction(self.owner, True, self.rules).run(function)
        finally:
            for draft in self.drafts.values():
                draft.resume()

    def ask[R](self, name: str, function: Callable[[], R]) -> R:
        return function()

    def _store(self, *, has_failed: bool) -> None:
        try:
            if self._refusal is not None:
                self._stop_if_members_differ(self._refusal)
            try:
                self.commit(self._checked())
            except InvalidRequest as error:
                self._stop_if_members_differ(error)
                if not has_failed:
                    raise
                self.drop()
        except BaseException:
            self.drop()
            raise

    def _checked(self) -> list[tuple[Draft, Encoded]]:
        """Encode the written rows, and check that no mutable object is in two places.

        Such an object becomes two copies here, but later commands of a plain class would change both places.
        """
        encoded = self.encoded()
        seen: set[int] = set()
        for store, draft in self.drafts.items():
            for key, value in draft.written.items():
                for each in store.codec.mutable_objects(value):
                    if id(each) in seen:
                        self._stop_if_members_differ(
                            InvalidRequest(
                                f"{store.name_of(key)} has an object that is also in another place"
                            )
                        )
                        return encoded
                    seen.add(id(each))
        return encoded

    def _stop_if_members_differ(self, refusal: Exception) -> None:
        """Stop the node with LocalFailure if it has refused a write that a member with an older program may accept.

        That can happen during an upgrade that makes a plain class transactional. This node cannot store the write. It
        must not let the command fail either, because a majority of upgraded members would then make the older member
        discard the write.
        """
        used = (store.replica.__totora_converted__ for store in self.drafts)
        running = running_here()
        if running is not None and running.may_have_older_members(max(used, default=1)):
            raise LocalFailure(
                f"{refusal}. Members with the plain class accept this, so this node cannot follow them: start the previous "
                "release here, correct the command and its data, and take a snapshot on each node before you convert the class"
            ) from refusal
