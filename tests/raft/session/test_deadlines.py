"""The engine sleeps until the cached `due_ns`, so it must never be later than the computed deadline."""

import copy
import random
from itertools import count

import pytest

from totora.raft.core.messages import ProposeRejected
from totora.raft.session.proposals import RETRY_NS, Proposals
from totora.raft.session.reads import ReadIndexes


def proposal_steps(retransmit_ns, outcomes):
    part = Proposals(random.Random(1), count(1).__next__, 1 << 20, retransmit_ns=retransmit_ns)
    return (
        part,
        lambda deadline_ns: part.submit([b""], None, deadline_ns, outcomes.append),
        lambda now: part.outgoing(now, 0),
        lambda id: part.accepted(id, 1, 1),
        lambda id, now: part.rejected(ProposeRejected(1, 1, id, "transfer"), now),
    )


def read_steps(retransmit_ns, outcomes):
    part = ReadIndexes(count(1).__next__, retransmit_ns=retransmit_ns)
    return (
        part,
        lambda deadline_ns: part.submit(deadline_ns, outcomes.append),
        part.outgoing,
        lambda id: part.accepted(id, 1, 1),
        part.rejected,
    )


@pytest.mark.parametrize("retransmit_ns", [0, 2 * RETRY_NS])
@pytest.mark.parametrize("steps", [proposal_steps, read_steps])
def test_cached_deadline_is_never_late(steps, retransmit_ns):
    rng, outcomes, sent, now = random.Random(1), [], [], 0
    part, submit, outgoing, accept, reject = steps(retransmit_ns, outcomes)
    for _ in range(10_000):
        match rng.randrange(8):
            case 0 if part.pending < 2:
                submit(now + rng.choice([1, 1, 2 * RETRY_NS]))
            case 1:
                sent += [call.request_id for call in outgoing(now)]
            case 2 if sent:
                accept(sent.pop())
            case 3 if sent:
                reject(sent.pop(), now)
            case 4:
                now += rng.choice([RETRY_NS // 4, RETRY_NS])
                part.expire(now, str)
            case 5 if rng.random() < 0.1:
                part.leader_changed()
            case _:
                part.deadline()
        assert part.due_ns <= copy.copy(part).deadline(), "cached deadline"
    assert len(outcomes) > 100
