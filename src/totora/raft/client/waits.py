"""`Waits`: a client's queries that wait for a change, and its evidence that there has been none.

A node keeps a waiting query only for one *attempt*, and then answers `NotYet`. The client sends the query again until
the caller's timeout, at which it passes on the latest `NotYet`. Each attempt begins with a confirmation of the leader.

`pending.RequestQueue` moves a wait through these states. An answer ends it in any of them. After a cancellation, it ends
with its attempt.

    state     what it does                     event                                      next state
    --------  -------------------------------  -----------------------------------------  -----------------------
    new       is sent like any other query     its first `NotYet`                         parked
    parked    makes attempts of `PARKED_NS`    no wait of its level is repeated           doubled, or repeated
    doubled   is repeated, but the node still  a `NotYet` at the end of that attempt      repeated (`end_copy`)
              has its parked attempt too
    repeated  makes attempts of `attempt_ns`   `NotYet`                                   repeated, half as long
                                               `Unavailable`, but more time may help      repeated (`repeat_wait`)
    any       -                                another `Unavailable`, or a lost node      the same, at the next node
    not new   reaches the caller's timeout     the confirmation is recent                 ends with `NotYet`
                                               it is old, and a node was lost since       ends with `Unavailable`
                                               it is old, and no node was lost            extended
    extended  stays parked or repeated, for    a confirmation has come by then            ends with `NotYet`
              `RESUME_NS` more                 none has come                              ends with `Unavailable`

Two of these steps guess from the time. `end_copy` does, because both copies have one ID. `repeat_wait` does not blame the node
for an attempt that took four fifths of the caller's remaining time, because the timeout has cut that attempt short.

    duration                      reason
    ----------------------------  ---------------------------------------------------------------------------------
    `ATTEMPT_NS`, 1 s             A client notices a node that is cut off as quickly as with any other request.
    `CONFIRM_S`, 1 s              A node that lacks a confirmation at the end of a long attempt has time to get one.
    `RESUME_NS`, 1.5 s            It holds one attempt and the way of its answer.
    `DROP_EVERY_NS`, 2 s          Without a node, no attempt ends, so the client must look for cancelled waits.
    `SLOWED_ATTEMPT_NS`, 4 s      A node that has become slow gets 1 + 2 + 4 s, so one that is cut off is left soon.
    `UNCONFIRMED_NS`, 5 s         A confirmation stays recent during two elections, so a failover fails no wait.
    `PARKED_NS`, 9 s              No message cancels a query, so this limits how long a node keeps a cancelled one.

Two gaps are known, and stay, because each needs an outage. If a node freezes after an outage has raised its time limit,
the client may keep it for up to 64 s. And a cancelled query can keep its place during an outage, until its timeout.

No much shorter design is known that keeps these promises, so correct faults here, but add no state.
`tests/promises/test_waiting.py` tests each way to wait under each fault, and `tests/promises/test_waiting_limits.py` the times.
"""

from typing import Final

from ...types import FAR_NS
from .progress import ATTEMPT_NS

SLOWED_ATTEMPT_NS: Final = 4_000_000_000
"""The longest attempt at a node that has needed less before. With the shorter ones, such a node gets 7 s."""

RESUME_NS: Final = 1_500_000_000
"""The time for a new attempt after its timeout, which a wait gets if it lacks a confirmation although no node was lost.

Its process may have been suspended, or the repeated query may be computing a slow answer.
"""


class Waits:
    """The waiting queries with one level of consistency, by their request IDs.

    One of them is `repeated` with short attempts, and the others stay `parked` at the node. The answers to that one
    speak for all, because a node with a current state would have woken them. They say nothing for a stricter level.

    attempt_ns: the duration of the next attempt of `repeated`. It does not follow the node's time limit, which an
        outage may have raised to a minute, but grows only while short attempts fail.
    copy_ends_ns: when the node ends the attempt that `repeated` has begun while it was parked, or FAR_NS.
    confirmed_ns: when a node has last shown that its state is current.
    has_lost_node: whether a connection has failed since then.
    """

    def __init__(self) -> None:
        self.parked: Final[dict[int, None]] = {}
        self.repeated: int | None = None
        self.attempt_ns = ATTEMPT_NS
        self._attempt_max_ns = FAR_NS
        self.copy_ends_ns = FAR_NS
        self.confirmed_ns = -FAR_NS
        self.has_lost_node = False

    def confirm(self, sent_ns: int, ran_ns: int, now: int) -> None:
        """Record that an attempt has ended with an answer or with `NotYet`.

        A late end is no later evidence: the node may have been cut off meanwhile, or this process suspended.

        ran_ns: for how long the query itself has run. That has delayed this end, and will delay the next one too.
        """
        self.confirmed_ns = max(self.confirmed_ns, min(now, sent_ns + ATTEMPT_NS + ran_ns) + ran_ns)
        self.has_lost_node = False

    def shorten_attempts(self) -> None:
        """Halve the next attempt, because the latest one was long enough."""
        self._attempt_max_ns = max(SLOWED_ATTEMPT_NS, self.attempt_ns)
        self.attempt_ns = max(ATTEMPT_NS, self.attempt_ns // 2)

    def lengthen_attempts(self, limit_ns: int) -> bool:
        """Double the next attempt, because the latest one has failed. Returns False if the node has had all its time."""
        if self.attempt_ns >= min(limit_ns, self._attempt_max_ns):
            return False
        self.attempt_ns *= 2
        return True

    def node_lost(self) -> None:
        self.attempt_ns, self._attempt_max_ns = ATTEMPT_NS, FAR_NS
        self.has_lost_node = True
