"""Tests how often a client repeats the queries that wait for a change."""

from itertools import count

from totora import NotYet
from totora.raft.client.pending import PARKED_NS, PendingRequest, RequestQueue
from totora.raft.wire.client import AskMachine
from totora.types import FAR_NS


def test_one_waiting_query_keeps_its_short_timeout():
    pending = RequestQueue(count(1).__next__, 100)

    def timeouts():
        return {each.request_id: each.remaining_ns for each in pending.outgoing(0)}

    for _ in range(3):
        pending.add(PendingRequest(lambda id, _: AskMachine(id, 1, b"query"), lambda *_: None), FAR_NS)
    for id in timeouts():
        pending.failed("node", id, NotYet(), 1, 0)
    assert timeouts() == {1: PARKED_NS, 2: PARKED_NS, 3: 1}
    pending.failed("node", 3, NotYet(), 1, 0)
    assert timeouts() == {3: 1}
    pending.answered("node", 2, None)
    pending.answered("node", 3, None)
    assert timeouts() == {1: 1}
