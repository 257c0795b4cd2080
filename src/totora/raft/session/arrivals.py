"""`Arrivals`: the proposals of clients and other nodes that the leader will append together.

A client with one call at a time sends proposals of one entry. Each would cost a step through all layers of all nodes. Those that
arrive during a write of the leader could not be written yet anyway, so they wait for its end. They never wait for a commit,
which would add a round trip.
"""

from typing import Final, Protocol

from ...types import FAR_NS
from ..core.batch import HEADER_BYTES
from ..core.events import Proposed
from ..core.messages import Propose

HOLD_NS: Final = 5_000_000
"""The longest duration of a leader's write for which arriving proposals wait.

After that they are appended and sent, because the followers can commit without the leader's disk.
"""

HELD_BYTES_MAX: Final = 64 << 10
"""The size at which waiting proposals are appended at once. A larger group would hardly cost less for each byte."""


class Executes(Protocol):
    """The part of a leader that executes calls before they are appended (`classes.node.execution`).

    is_active: all proposals must go to this executor instead of the core.
    is_appending: it has appended a part of the effects of some calls, and another entry would cancel them.
    """

    @property
    def is_active(self) -> bool: ...

    @property
    def is_appending(self) -> bool: ...

    def add(self, proposals: list[Proposed]) -> None: ...

    def unappended(self) -> list[Proposed]: ...

    def abandon(self) -> None:
        """Give up all calls that are not appended, because this node no longer leads."""
        ...


class Admits(Protocol):
    """Checks the calls of callers that run another release of the program (`state.execution.other_releases`)."""

    def for_leader(self, message: Propose) -> Propose: ...

    def admit(self, message: Propose, proposal: Proposed) -> bool: ...


class Arrivals:
    """Proposals in the order of their arrival, which is the order within each session.

    due_ns: when to append them although the write has not ended. FAR_NS: nothing waits for a write.
    """

    def __init__(self) -> None:
        self.held: list[Proposed] = []
        self.due_ns = FAR_NS
        self._size_bytes = 0
        self._last_session = 0

    def add(self, proposal: Proposed, *, is_writing: bool) -> bool:
        """Queue a proposal, and return whether the queued proposals should be appended now.

        A session that also sent the previous proposal is probably the only active one, so it does not wait for others.
        """
        is_alone = proposal.session == self._last_session and not self.held and not is_writing
        self._last_session = proposal.session
        self.held.append(proposal)
        self._size_bytes += HEADER_BYTES + len(proposal.body)
        return is_alone or self._size_bytes >= HELD_BYTES_MAX

    def wait_for_write(self, began_ns: int, now: int) -> bool:
        """Set the deadline for waiting on the write that began at `began_ns`. Returns False if it has passed."""
        self.due_ns = began_ns + HOLD_NS
        return now < self.due_ns

    def take(self) -> list[Proposed]:
        """Remove and return all queued proposals."""
        held = self.held
        self.held = []
        self._size_bytes = 0
        self.due_ns = FAR_NS
        return held
