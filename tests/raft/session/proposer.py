"""Drives the proposals of one session without a cluster."""

import random
from itertools import count

from totora.errors import (
    RaftError,
)
from totora.raft.core.messages import ProposeRejected, RefusalReason
from totora.raft.session.groups import Appended, Proposal
from totora.raft.session.proposals import Proposals
from totora.types import LogIndex, Term

FAR = 10**12


class Harness:
    """A session whose requests have names, with the outcome of each request."""

    def __init__(
        self, batch_limit_bytes: int = 1 << 20, retransmit_ns: int = 0, *, has_calls: bool = False
    ) -> None:
        self.proposals = Proposals(
            random.Random(1),
            count(1).__next__,
            batch_limit_bytes,
            retransmit_ns=retransmit_ns,
            has_calls=has_calls,
        )
        self.outcomes: dict[str, Appended | RaftError] = {}
        self.deadlines_ns: set[int] = set()
        """The deadlines in the messages that were sent last."""
        self.now = 0

    def submit(
        self,
        name: str,
        *payloads: bytes,
        condition: tuple[LogIndex, Term] | None = None,
        deadline_ns: int = FAR,
    ) -> None:
        def resolve(outcome: Appended | RaftError) -> None:
            assert name not in self.outcomes, "one outcome for each"
            self.outcomes[name] = outcome

        self.proposals.submit(payloads or (name.encode(),), condition, deadline_ns, resolve)

    def out(self, commit_index: LogIndex = 0) -> list[Proposal]:
        calls = self.proposals.outgoing(self.now, commit_index)
        self.deadlines_ns = {self.now + call.remaining_ns for call in calls}
        sent = {call.request_id for call in calls}
        return [proposal for proposal in self.proposals.in_flight if proposal.request_id in sent]

    def one(self, name: str, **fields: int) -> Proposal:
        """Submit a request and return its proposal, which is sent immediately."""
        self.submit(name, **fields)  # type: ignore[arg-type]
        (proposal,) = self.out()
        return proposal

    def accept(
        self, proposal: Proposal, first_index: LogIndex, term: Term = 1, request_id: int | None = None
    ) -> None:
        id = proposal.request_id if request_id is None else request_id
        self.proposals.accepted(id, first_index, term)

    def reject(
        self,
        proposal: Proposal,
        reason: RefusalReason,
        last_index: int = 0,
        last_term: int = 0,
        *,
        request_id: int = 0,
        appended: bool = False,
    ) -> None:
        id = request_id or proposal.request_id
        self.proposals.rejected(ProposeRejected(1, 1, id, reason, appended, last_index, last_term), self.now)

    def pass_time(self, ns: int) -> None:
        self.now += ns
        self.proposals.expire(self.now, lambda: "no leader")

    def kind(self, name: str) -> type[Appended | RaftError]:
        return type(self.outcomes[name])
