"""A sender believes an early refusal only if no other copy of the call can take effect."""

import random
from itertools import count

import pytest

from totora.errors import Overloaded
from totora.raft.core.events import Proposed
from totora.raft.core.messages import ProposeRejected
from totora.raft.session.proposals import Proposals
from totora.state.execution.deadlines import Deadlines, late_after_ns

S = 10**9
TERM = 3


class Sender:
    """It has sent one proposal with three calls, whose timeouts are 1 s, 1 s and 9 s."""

    def __init__(self, **options):
        self.session = Proposals(random.Random(0), count(1).__next__, 1 << 20, has_calls=True, **options)
        self.outcomes = {}
        for number, timeout_s in enumerate((1, 1, 9), 1):
            self.session.submit(
                [b"call"], None, timeout_s * S, lambda got, n=number: self.outcomes.update({n: got})
            )
        self.send()

    def send(self):
        (self.attempt,) = self.session.outgoing(S // 2, 0)

    def reject(self, reason, *, term=TERM, appended=False, calls=(0, 0), now=0):
        self.session.rejected(
            ProposeRejected(term, 1, self.attempt.request_id, reason, appended, *calls), now
        )

    def is_refused(self, **options):
        self.reject("executing", calls=(2, 3), **options)
        refused = [number for number, outcome in self.outcomes.items() if isinstance(outcome, Overloaded)]
        assert refused in ([], [2])
        return bool(refused)


def test_refused_call_is_late_at_every_later_leader():
    sender = Sender()
    assert sender.is_refused()
    assert sender.session.pending == 2
    sender.session.leader_changed()
    sender.send()
    again = sender.attempt
    proposal = Proposed(
        (1, 1), 1, 1, 3, 0, again.body, remaining_ns=again.remaining_ns, timeouts=again.timeouts
    )
    assert [Deadlines().is_late(proposal, position, "", 0) for position in (1, 2)] == [True, False]


def test_refusal_is_not_believed_if_messages_may_be_duplicated():
    assert not Sender(retransmit_ns=S).is_refused()
    assert not Sender().is_refused(appended=True)


@pytest.mark.parametrize("first", ["refused", "in doubt", "unanswered"])
def test_refusal_is_believed_only_if_earlier_attempts_have_had_no_effect(first):
    sender = Sender()
    if first == "unanswered":
        sender.session.leader_changed()
    else:
        sender.reject("not_leader", appended=first == "in doubt")
    sender.send()
    assert sender.is_refused() == (first == "refused")


@pytest.mark.parametrize(("term", "attempts"), [(TERM, 1), (TERM + 1, 1), (TERM, 2)])
def test_only_the_leader_that_has_kept_a_rest_can_refuse_it(term, attempts):
    sender = Sender()
    sender.session.accepted(sender.attempt.request_id, 10, TERM, 1)
    for _ in range(attempts):
        sender.session.leader_changed()
        sender.send()
    assert sender.is_refused(term=term) == ((term, attempts) == (TERM, 1))


def test_call_that_is_refused_early_is_late_at_its_turn():
    for timeout_ns in *range(1, 50), *range(S // 2, S, 7_777_777), 60 * S:
        proposal = Proposed((1, 1), 1, 1, 1, 0, b"", remaining_ns=timeout_ns)
        assert Deadlines().is_late(proposal, 0, "", late_after_ns(timeout_ns))
