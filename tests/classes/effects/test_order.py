"""The choice of the proposals that the leader executes next."""

from __future__ import annotations

from types import SimpleNamespace

from totora.raft.core.batch import join_payloads
from totora.raft.core.events import Proposed
from totora.raft.core.summary import session_number
from totora.state.execution.order import CallOrder
from totora.state.execution.work import Work

LAST_ENTRY = 7, 1


def work(client, sequence, *, epoch=0, condition=None):
    session = session_number(client, epoch)
    return Work(Proposed((None, 0), session, sequence, 1, 0, join_payloads([b"call"]), condition))


def order_of(*works, group_max=8, later=()):
    """Each session of the log expects the number 1. later: proposals that the test adds itself."""
    sessions = {each.proposal.session: SimpleNamespace(next_sequence=1) for each in (*works, *later)}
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
    assert order.end_group() == []
    assert order.take_all() == works


def test_group_ends_before_a_gap():
    first, after_gap, other = work(1, 1), work(1, 3), work(2, 1)
    order = order_of(first, after_gap, other)
    assert list(order.take_group()) == [first, other]
    order.end_group()
    assert not order.take_group()
    assert order.take_next() is after_gap
    assert (order.take_next(), order.size, order.line) == (None, 0, [])


def test_proposal_with_a_condition_begins_a_group():
    first, conditional = work(1, 1), work(2, 1, condition=LAST_ENTRY)
    order = order_of(first, conditional)
    assert list(order.take_group()) == [first]
    order.end_group()
    assert list(order.take_group()) == [conditional]


def test_no_proposal_leaves_before_an_earlier_one_of_its_client():
    running, command = work(1, 1), work(2, 1)
    behind_running, behind_command, free = work(1, 1, epoch=1), work(2, 2), work(3, 1)
    order = order_of(command, behind_running, behind_command, free)
    assert order.take_early(lambda each: each is not command, [running]) == [free]
    assert order.take_all() == [command, behind_command, behind_running]


def serve(order, duration_ms):
    """Execute the next proposal in this time, and return its client."""
    (first,) = order.take_group()
    order.charge(first.client, duration_ms[first.client] * 10**6, now=0)
    order.end_group()
    return first.client


def test_clients_with_slower_commands_get_fewer_turns():
    order = order_of(
        *(work(client, 1, epoch=epoch) for client in (1, 2) for epoch in range(100)), group_max=1
    )
    served = [serve(order, {1: 200, 2: 20}) for _ in range(55)]
    assert 5 <= served.count(1) <= 55 / 6


def test_clients_that_keep_arriving_do_not_starve_a_busy_one():
    newcomers = [work(client, 1) for client in range(2, 42)]
    order = order_of(*(work(1, 1, epoch=epoch) for epoch in range(40)), group_max=1, later=newcomers)
    served = []
    for each in newcomers:
        order.add(each)
        served.append(serve(order, dict.fromkeys(range(42), 20)))
    assert served.count(1) >= 5


def test_client_saves_up_no_time_behind_a_slow_command():
    newcomer = work(3, 1)
    order = order_of(
        work(1, 1), *(work(2, 1, epoch=epoch) for epoch in range(9)), group_max=1, later=[newcomer]
    )
    duration_ms = {1: 50_000, 2: 20, 3: 0}
    assert serve(order, duration_ms) == 1
    order.add(newcomer)
    assert [serve(order, duration_ms) for _ in range(2)] == [2, 3]
