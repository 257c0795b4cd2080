"""`Holds`: records which transaction, method or migration has the write lock, so that an operator can terminate it.

Every write passes through here, so this module only keeps references. `write_lock` makes sentences from them when
somebody asks.
"""

from collections import OrderedDict
from typing import Final

from ...errors import CommandInterrupted
from ...ports import CallInterrupted
from ...raft.system.native_threads import new_reentrant_lock
from ...state.supervision.attempts import Call
from ...types import LogIndex

NAMED_MAX: Final = 1_024
"""How many holders are remembered after their IDs were shown, so that `totora terminate` can say how they ended."""

_DECIDING: Final = new_reentrant_lock()
"""Lets either `Hold.terminate` or `Hold.close` come first, because different threads call them."""


class Hold:
    """The use of the write lock by one transaction, method or migration.

    call: the session and the sequence number of its command, or for a migration the version that it leads to.
    name: what it is, such as "a transaction" or "the method Shop.restock".
    origin: the sender of its command, as in `Proposed.key`. It is None for a migration, and after the end.
    process: the process that has begun a transaction, in its own words. It is empty until its first statement.
    statement: its latest statement, still with all literals.
    termination: who has terminated it, as in "was terminated by ann", or "" if nobody has.
    loss: why the leader has rolled a transaction back by itself, as in "it was idle for 4 s", or "" if it has not.
    has_written: whether it has ended with changes, which take effect once its entry is committed.

    `WriteLock` sets the last three attributes only if it needs them:

    id: its name for `totora terminate`.
    seen_ns: when it was first seen to have the lock. That is at most one tick of the node after it took the lock.
    logged_index: a log index at which its entry is certain to be committed, or None if that is not known yet.
    """

    id = process = statement = termination = loss = ""
    has_written = False
    seen_ns: int | None = None
    logged_index: LogIndex | None = None

    def __init__(self, call: Call | int, name: str, origin: object) -> None:
        self.call: Final = call
        self.name: Final = name
        self.origin = origin
        self.is_open = True

    def terminate(self, operator: str) -> None:
        """Mark the holder as terminated, unless it is closed. Its next statement then fails, and it cannot commit."""
        with _DECIDING:
            if self.is_open and not self.termination:
                self.termination = f"was terminated by {operator}"

    def close(self) -> None:
        """Make it too late to terminate the holder. Call this before it commits, and then check `termination`."""
        with _DECIDING:
            self.is_open = False

    def require_not_terminated(self) -> None:
        """Raise CommandInterrupted if an operator has terminated this method."""
        if self.termination:
            raise CommandInterrupted(f"{self.name} {self.termination}, and has had no effect")

    def begin_statement(self, sql: str) -> None:
        """Record the statement that a method or migration executes next.

        After a termination, this raises CallInterrupted, which a method's `except Exception` lets pass.
        """
        if self.termination:
            raise CallInterrupted
        self.statement = sql


class Holds:
    """The latest holders of the write lock. The machine's thread adds them, and any thread may read them.

    of_call: the latest transaction or method of the current group of calls, or None.
    of_migration: the running migration, or None.
    named: the holders whose IDs were shown, by their `call`, beginning with the oldest.
    """

    def __init__(self) -> None:
        self.of_call: Hold | None = None
        self.of_migration: Hold | None = None
        self.named: Final = OrderedDict[Call | int, Hold]()

    def begin_call(self, call: Call, name: str, origin: object) -> Hold:
        """Record that a transaction or a method takes the lock.

        A call runs again if its entry could not be appended. It then keeps its ID, and stays terminated if it was.
        """
        self.end_call()
        hold = self._again(call) or Hold(call, name, origin)
        hold.origin = origin
        self.of_call = hold
        return hold

    def end_call(self) -> None:
        """Forget the latest transaction or method.

        `named` may still keep it, so release its statement, which may be large, and its client's connection.
        """
        hold, self.of_call = self.of_call, None
        if hold is not None:
            hold.statement, hold.origin = "", None

    def begin_migration(self, version: int) -> Hold:
        """Record that a migration takes the lock. It keeps its ID between the leader's trial and its real run."""
        hold = self._again(version)
        # After a termination, only `totora finalize` begins another trial, which is meant to succeed.
        if hold is None or hold.termination:
            hold = Hold(version, f"the migration to version {version}", None)
        self.of_migration = hold
        return hold

    def end_migration(self) -> None:
        self.of_migration = None

    def _again(self, call: Call | int) -> Hold | None:
        if (hold := self.named.get(call)) is not None:
            hold.is_open, hold.has_written, hold.loss = True, False, ""
            hold.seen_ns = hold.logged_index = None
        return hold

    def remember(self, hold: Hold) -> None:
        """Keep a holder whose ID is about to be shown."""
        self.named[hold.call] = hold
        if len(self.named) > NAMED_MAX:
            self.named.popitem(last=False)
