"""`Step`, `Reply` and `Fetch`: the bodies of `RunStatement` and `StatementAnswered`.

A step has the same effect if it arrives twice.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

from ...raft.wire.recorded import Stamp
from .statements import Failure, Sql

POLL_NS: Final = 400_000_000
"""The leader replies within this time. A client that must wait then asks again, which shows that it is alive."""

STATEMENTS_MAX: Final = 256
MORE_BYTES_MAX: Final = 32 << 10
"""The limits for the statements that share a step, and for their answers. A follower may forward them as a datagram."""

SAVEPOINTS_MAX: Final = 16
"""So many savepoint statements may travel before another one. Their answers fit into a frame beside the largest answer."""

CHECK_KEYS: Final = Sql("COMMIT", [])
"""Its answer has the failure that deferred foreign keys would give a commit now. The transaction stays open."""

Token: TypeAlias = tuple[int, int]
"""A term and a number, which name one turn. The command of a transaction may get another turn, for example at a new leader."""


RESERVE_NS: Final = 3_000_000_000
"""What a writer keeps of its timeout. That is enough to wait for one further transaction until it counts as paused."""

REMEDY_OF_PAUSE: Final = "for a longer pause, raise the `timeout` of all writers"


def affordable_wait_ns(timeout_ns: int) -> int:
    """For how long a writer with this timeout can afford to wait for a paused transaction. It may be negative."""
    return timeout_ns - max(RESERVE_NS, timeout_ns // 2)


class Mode(IntEnum):
    """How firmly a transaction keeps its turn during a pause. It only rises."""

    DEFERRED = 0
    """It holds the write lock from its first write on."""
    IMMEDIATE = 1
    MIGRATION = 2


class Step(msgspec.Struct, array_like=True, frozen=True):
    """id: that in the command of the transaction. token: of the turn that has answered its earlier steps, if any.

    number: counts its steps from 1. action: "ask": the leader has acknowledged this step, and owes its answer.
        "alive": a sign of life, which has no number and ends no pause. See `Reply.expects_signs`.
    stamp: the time and the seed of the statement's first execution, if this is a repetition.
    wait_ns: for the answer, at most `POLL_NS`.
    more: the next statements, with their stamps. The leader executes as many as it chooses, and one of 0.9.0 none.
        It stops after an error. In a first execution, each gets the `last_rowid` of the answer before it.
    mode: a leader before 0.11.0 ignores it, so there a migration has the limits of any other transaction.
    slack_ns: what is left of `affordable_wait_ns` while it waits for its turn. A client before 0.11.0 sends none.
    """

    id: bytes
    token: Token | None
    number: int
    action: Literal["execute", "ask", "commit", "rollback", "alive"]
    sql: Sql | None = None
    stamp: Stamp | None = None
    wait_ns: int = POLL_NS
    more: list[tuple[Sql, Stamp | None]] = []
    mode: Mode = Mode.DEFERRED
    slack_ns: int = 0


class Reply(msgspec.Struct, array_like=True, frozen=True):
    """Without an answer, a loss or a failure, it only acknowledges the step.

    token: None: the transaction waits for its turn. is_behind: other calls wait too, or have the turn.
    answer: an encoded `Answer`. stamp: the one with which it was made. has_written: a commit has steps to record.
    loss: why the turn has ended without a commit. The transaction may be repeated.
    failure: the same, but a repetition would fail too.
    has_vanished: after a loss: a node that may have been executing this step has not answered it.
    more: the answers and stamps of the further statements that it has executed.
    position: after a failure: how many statements of the step had succeeded.
    may_violate_keys: a deferred foreign key was violated after any execution within this step. See `CHECK_KEYS`.
    expects_signs: with an answer: this leader understands signs of life, unlike one before 0.11.0.
    changes: what this step adds to `total_changes`. It is not in the answers, because a repetition must not compare it.
        A leader before 0.12.0 sends none. A later one also answers a sign of life with 0, so that a client can tell them apart.
    """

    token: Token | None = None
    is_behind: bool = False
    answer: bytes = b""
    stamp: Stamp | None = None
    has_written: bool = False
    loss: str = ""
    failure: Failure | None = None
    has_vanished: bool = False
    more: list[tuple[bytes, Stamp | None]] = []
    position: int = 0
    may_violate_keys: bool = False
    expects_signs: bool = False
    changes: int | None = None

    @property
    def answers(self) -> list[tuple[bytes, Stamp | None]]:
        return [(self.answer, self.stamp), *self.more]


class Fetch(msgspec.Struct, array_like=True, frozen=True, tag="fetch"):
    """Asks for a piece of the file of a `LargeAnswer`. The reply is that piece, or empty if the node lacks the file.

    offset: None: the client needs the file no longer.
    transaction: the `id` of its steps, if any. Then the leader has the file, and otherwise the client's own node.
    """

    digest: bytes
    offset: Annotated[int, msgspec.Meta(ge=0)] | None
    transaction: bytes


def fetch_in(body: bytes) -> Fetch | None:
    """None: it is a step, or invalid."""
    try:
        return _DECODE_FETCH(body) if body.startswith(_FETCH_TAG, 1) else None
    except (ValueError, RecursionError):
        return None


encode: Final = msgspec.msgpack.Encoder().encode
decode_step: Final = msgspec.msgpack.Decoder(Step).decode
decode_reply: Final = msgspec.msgpack.Decoder(Reply).decode
_DECODE_FETCH: Final = msgspec.msgpack.Decoder(Fetch).decode
_FETCH_TAG: Final = encode("fetch")
