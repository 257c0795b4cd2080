"""The choice of the proposals that the leader executes next."""

from __future__ import annotations

from types import SimpleNamespace

from totora.aio.server.execution.order import CallOrder
from totora.aio.server.execution.work import Work
from totora.core.batch import join_payloads
from totora.core.events import Proposed
from totora.core.summary import session_number

LAST_ENTRY = 7, 1


def work(client, sequence, *, epoch=0, condition=None):
    session = session_number(client, epoch)
    return Work(Proposed((None, 0), session, sequence, 1, 0, join_payloads([b"call"]), condition))


def order_of(*works, group_max=8):
    """Each session of the log expects the number 1."""
    sessions = {each.proposal.session: SimpleNamespace(next_sequence=1) for each in works}
    summary = SimpleNamespace(sessions=sessions, last_user_index=LAST_ENTRY[0], last_user_term=LAST_ENTRY[1])
    order = CallOrder(SimpleNamespace(log=SimpleNamespace(summary=summary)), group_max)
    for each in works:
        order.add(each)
    return order


def test_group_that_is_put_back_stays_first():
    works = [work(1, 1), work(1, 2), work(1, 3)]
    order = order_of(*works, group_max=2)
    group = order.take_group()
    assert list(group) == works[:2]
    order.put_back(group)
    assert order.take_all() == works


def test_group_ends_before_a_gap():
    first, after_gap, other = work(1, 1), work(1, 3), work(2, 1)
    order = order_of(first, after_gap, other)
    assert list(order.take_group()) == [first]
    assert not order.take_group()
    assert order.take_next() is after_gap
    assert list(order.take_group()) == [other]


def test_proposal_with_a_condition_begins_a_group():
    first, conditional = work(1, 1), work(2, 1, condition=LAST_ENTRY)
    order = order_of(first, conditional)
    assert list(order.take_group()) == [first]
    assert list(order.take_group()) == [conditional]


def test_no_proposal_leaves_before_an_earlier_one_of_its_client():
    running, command = work(1, 1), work(2, 1)
    behind_running, behind_command, free = work(1, 1, epoch=1), work(2, 2), work(3, 1)
    order = order_of(command, behind_running, behind_command, free)
    assert order.take_early(lambda each: each is not command, [running]) == [free]
    assert order.take_all() == [command, behind_running, behind_command]
