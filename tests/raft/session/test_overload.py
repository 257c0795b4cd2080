"""When the limit of a sender begins and ends, with a cluster whose answers take a fixed time."""

import random
from collections import Counter, deque
from itertools import count

import pytest

from totora.raft.session.overload import OverloadLimit
from totora.raft.session.proposals import Proposals

STEP_NS = 50_000_000
SECOND_NS = 1_000_000_000
TIMEOUT_NS = 5 * SECOND_NS


class Sender:
    """Makes a call in each step. The cluster answers in order, after the delay at the time of sending."""

    def __init__(self):
        self.now = self.index = 1
        self.limit = OverloadLimit(lambda: self.now, has_calls=False)
        self.proposals = Proposals(random.Random(1), count(1).__next__, 1 << 20, limit=self.limit)
        self.answers = deque()
        self.was_limited = False

    def run(self, seconds, delay_s):
        """Return the outcomes of the calls that have ended meanwhile."""
        outcomes = self.outcomes = Counter()
        for _ in range(seconds * SECOND_NS // STEP_NS):
            self.now += STEP_NS
            while self.answers and self.answers[0][0] <= self.now:
                _, call = self.answers.popleft()
                self.proposals.accepted(call.request_id, self.index, 1)
                self.index += call.count
            self.proposals.expire(self.now, lambda: "no answer")
            self.was_limited |= self.limit.is_active(self.now)
            self.proposals.submit([b"a"], None, self.now + TIMEOUT_NS, self._ended)
            for call in self.proposals.outgoing(self.now, 0):
                self.answers.append((self.now + round(delay_s * SECOND_NS), call))
        return outcomes

    def _ended(self, outcome):
        self.outcomes[type(outcome).__name__] += 1


def test_outage_sets_no_limit():
    sender = Sender()
    sender.run(2, 0.1)
    assert set(sender.run(20, 100)) == {"Appended", "OutcomeUnknown"}
    assert not sender.was_limited


@pytest.mark.parametrize("delay_s", [0.1, 1, 2, 2.8, 3.2, 4])
def test_limit_ends_if_the_answers_only_come_from_far_away(delay_s):
    sender = Sender()
    sender.run(6, 4)
    sender.run(1, 5.5)
    assert "OutcomeUnknown" in sender.run(6, delay_s)
    sender.run(5, delay_s)
    assert sender.was_limited
    assert set(sender.run(20, delay_s)) == {"Appended"}
    assert not sender.limit.is_active(sender.now)
