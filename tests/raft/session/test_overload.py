"""Each rule of `Overload` has a load here that goes wrong without it. `tests/promises` has loads on whole clusters.

The queue serves 10 calls a second, and the timeout is 5 s. So 50 calls fit into a timeout.
"""

import pytest

from tests.raft.session.queueing import RATE, TIMEOUT_S, Queue, S, held, outcomes
from totora.errors import NodeStopped, Overloaded
from totora.raft.session import overload as module
from totora.raft.session.groups import Appended

places = pytest.mark.parametrize("is_node", [False, True], ids=["client", "node"])


def overloaded(end_s=30, factor=3, **options):
    """Return a queue that gets `factor` times the calls that it can serve, from the start until `end_s`."""
    queue = Queue(**options)
    queue.offer(factor * RATE, 0, end_s)
    return queue


def lost(load, **options):
    """Return the calls of a load that are acknowledged only without a limit."""
    control, queue = Queue(is_limited=False, **options), Queue(**options)
    for each in control, queue:
        load(each)
        each.run()
    assert "holding" in queue.states, "the load reaches the limit"
    pairs = zip(control.calls, queue.calls, strict=True)
    return [call for before, call in pairs if before.outcome == "acknowledged" != call.outcome]


def events(queue):
    return [event for _, event in queue.events]


# -- a lasting overload


@places
def test_nothing_is_acknowledged_without_a_limit(is_node):
    assert overloaded(is_node=is_node, is_limited=False).run().served(10, 30) == 0


@places
@pytest.mark.slow
def test_rate_returns_and_stays(is_node):
    queue = overloaded(70, is_node=is_node).run()
    assert queue.served(25, 70) > 0.97
    assert set(outcomes(call for call in queue.calls if call.began_s > 25)) == {"acknowledged", "Overloaded"}


@places
def test_sender_goes_through_its_states_once_and_logs_twice(is_node):
    queue = overloaded(is_node=is_node).run()
    assert [state for state in queue.states if state != "suspecting"] == [
        "watching",
        "holding",
        "shedding",
        "watching",
    ]
    assert events(queue) == ["holding_calls", "holding_ended"]
    assert queue.events[-1][0] < 30 + 4 * TIMEOUT_S, "the end is logged although no further call is made"


@places
def test_call_that_is_never_sent_fails_at_its_deadline_and_the_others_keep_their_order(is_node):
    queue = overloaded(is_node=is_node).run()
    refused = [call for call in queue.calls if call.sent_s is None]
    assert set(outcomes(refused)) == {"Overloaded"}
    assert outcomes(queue.calls)["Overloaded"] == len(refused)
    assert all(-1e-6 < call.ended_s - call.began_s - TIMEOUT_S < 0.01 for call in refused)
    sent = [call.sent_s for call in queue.calls if call.sent_s is not None]
    assert sent == sorted(sent)
    assert queue.sessions[0].pending == 0


@pytest.mark.slow
@pytest.mark.parametrize("factor", [2, 5])
def test_ten_senders_keep_the_rate(factor):
    """Each has so few calls that its answers are far apart, and that its calls sometimes fit."""
    queue = overloaded(150, factor, senders=10, seed=2).run()
    assert all(queue.served(start_s, start_s + 10) > 0.9 for start_s in range(40, 150, 10))


def test_sender_whose_answers_are_far_apart_begins_a_limit():
    queue = Queue()
    for number in range(100):
        queue.call(number, cost_s=2.6)
    assert queue.run().served(50, 100) > 0.2


def test_distant_sender_keeps_the_rate():
    assert overloaded(50, trip_s=0.8).run().served(30, 50) > 0.95


@pytest.mark.parametrize("cost_s", [0.04, 0.125])
@pytest.mark.slow
def test_limit_follows_a_change_of_the_capacity(cost_s):
    queue = overloaded(25, trip_s=1)
    queue.offer(40, 25, 70, cost_s=cost_s)
    assert queue.run().served(45, 70) > 0.95


@pytest.mark.slow
def test_rate_returns_after_calls_have_become_fewer_and_slower():
    """Fewer are due than the first capacity, although they do not fit."""
    queue = overloaded(25)
    queue.offer(6, 25, 80, cost_s=0.3)
    assert queue.run().served(65, 80) > 0.9


@pytest.mark.parametrize("stall_s", [12, 40])
@pytest.mark.slow
def test_rate_returns_soon_after_the_cluster_has_stood_still(stall_s):
    queue = overloaded(40 + stall_s)
    queue.stall(25, stall_s)
    assert queue.run().served(33 + stall_s, 40 + stall_s) > 0.9


@pytest.mark.slow
def test_long_first_backlog_does_not_let_the_limit_lapse():
    queue = overloaded(70, is_node=True, factor=2)
    queue.offer(1_000, 0, 0.4)
    assert events(queue.run()) == ["holding_calls", "holding_ended"]


def test_requests_with_several_entries_count_by_their_entries():
    queue = Queue()
    queue.offer(6, 0, 50, entries=5, cost_s=0.5)
    assert queue.run().served(35, 50) > 0.9


def test_only_a_part_of_a_group_is_sent():
    queue = overloaded().run(25)
    session, ended = queue.sessions[0], []
    queue.forget_plans()
    queue.run(27)
    group = session.open_group(0, 1 << 20, queue.now_ns + TIMEOUT_S * S, lambda *part: ended.append(part))
    group.taken += [b"%8d" % 0] * 100
    group.room_bytes -= 12 * 100
    queue.flush(0)
    queue.run()
    kinds = [type(outcome) for start, stop, outcome in sorted(ended) for _ in range(start, stop)]
    assert 10 < kinds.count(Appended) <= 50
    assert kinds.count(Appended) + kinds.count(Overloaded) == 100


# -- what begins no limit


def test_answers_in_time_begin_no_limit():
    """Three times as many calls are due as fit, but the first late answer is still to come."""
    assert overloaded().run(6.5).states == ["watching"]


def test_late_answers_after_a_stall_begin_no_limit():
    """Each answer is quicker than the one before, although more calls are due than have been answered lately."""
    queue = Queue()
    queue.stall(3, 7)
    for number in range(120):
        queue.call(number / 6)
    queue.run()
    assert outcomes(queue.calls)["OutcomeUnknown"]
    assert queue.states == ["watching"]


def test_one_late_answer_after_a_silence_begins_no_limit():
    queue = Queue()
    queue.call(0)
    queue.call(1, cost_s=7)
    for number in range(60):
        queue.call(4 + number / 10, cost_s=0)
    assert queue.run().states == ["watching"]


def test_calls_that_wait_only_for_their_commit_are_not_held_by_a_slow_apply():
    queue = overloaded(15, is_node=True)
    proposed = queue.offer(20, 0, 15, awaits_result=False, cost_s=0)
    queue.run()
    assert not held(proposed)


def test_impatient_calls_among_workers_hold_nothing():
    """Their answers are late, but no more calls are due than fit."""
    queue = Queue()
    for number in range(45):
        queue.work(number / 20, 30)
    queue.call(10, cost_s=0.7)
    queue.run()
    assert not held(queue.calls)
    assert queue.events == []


# -- a burst is not a lasting overload


def backlog_and_cheap_calls(queue):
    """Twice the possible rate arrives for 7 s. Two seconds later, many calls follow that cost almost nothing."""
    for number in range(140):
        queue.call(number / 20)
    for number in range(100):
        queue.call(9 + number / 20, cost_s=0.005)


@places
def test_cheap_calls_behind_a_backlog_are_not_lost(is_node):
    assert lost(backlog_and_cheap_calls, is_node=is_node, trip_s=1) == []


def test_held_calls_are_released_in_parts():
    """A proposal is answered as a whole, so in a large one, the first calls would wait for the last ones."""
    queue = overloaded().run(25)
    session, later_ns = queue.sessions[0], 100 * S
    for _ in range(40):
        session.submit([b"call"], None, 200 * S, lambda _: None)
    session.expire(later_ns, lambda: "no leader")
    assert len(session.outgoing(later_ns, 0)) > 16
    assert session.overload.state == "watching"


@places
def test_patient_calls_are_not_held_behind_a_queue_that_they_can_wait_for(is_node):
    queue = overloaded(is_node=is_node).run(25)
    queue.forget_plans()
    patient = [queue.call(26.5, timeout_s=60, cost_s=0.001) for _ in range(40)]
    queue.run()
    assert not held(patient)


def test_patient_calls_do_not_count_as_due():
    queue = overloaded(15)
    for _ in range(200):
        queue.call(15, timeout_s=600, cost_s=1)
    assert queue.run().events[-1][0] < 15 + 4 * TIMEOUT_S


# -- the end of a limit


@places
def test_burst_that_fits_is_served_after_an_overload(is_node):
    queue = overloaded(is_node=is_node)
    burst = [queue.call(30 + 3 * TIMEOUT_S) for _ in range(48)]
    queue.run()
    assert not held(burst)


def test_calls_whose_callers_have_left_do_not_count_as_due():
    queue = Queue()
    for number in range(60):
        queue.call(number / 20, cost_s=0.25)
    queue.offer(2, 3, 10, cost_s=0)
    assert queue.run(8.5).sessions[0].overload.state == "watching"


def test_limit_ends_when_the_calls_fit_although_it_has_lowered_the_rate():
    queue = overloaded(20)
    queue.at(20, lambda: setattr(queue, "trip_s", 3.5))
    queue.offer(7, 20, 50)
    assert queue.run().events[-1][0] < 20 + 4 * TIMEOUT_S


def test_limit_lapses_if_the_cluster_has_only_become_distant():
    """The calls fit now, but are more than the capacity that was measured, and no answer is quick enough to show that."""
    queue = overloaded(20)
    queue.at(20, lambda: setattr(queue, "trip_s", 3))
    calls = queue.offer(15, 20, 70, cost_s=0.001)
    queue.run()
    assert set(outcomes(call for call in calls if call.began_s > 60)) == {"acknowledged"}


def test_small_limit_grows_when_the_cluster_can_do_more():
    queue = Queue(trip_s=2)
    queue.offer(2, 0, 40, cost_s=1.5)
    calls = queue.offer(2, 40, 120, cost_s=0.001)
    queue.run()
    assert "shedding" in queue.states
    assert not held(call for call in calls if call.began_s > 100)


def test_call_that_was_not_held_is_unavailable():
    """Without a leader, nothing is released. The error must then name that cause."""
    queue = overloaded().run(25)
    session, ended = queue.sessions[0], []
    session.submit([b""], None, queue.now_ns + S, ended.append)
    session.expire(queue.now_ns + S, lambda: "no leader")
    assert [type(error).__name__ for error in ended] == ["Unavailable"]


def test_stop_fails_the_calls_that_were_given_up():
    queue = overloaded().run(25)
    queue.sessions[0].stop(None)
    ended = outcomes(call for call in queue.calls if call.began_s <= queue.now_s and call.sent_s is None)
    assert None not in ended
    assert ended[NodeStopped.__name__] > 50


# -- bounds


def test_node_remembers_a_limited_number_of_commits(monkeypatch):
    monkeypatch.setattr(module, "APPLYING_MAX", 10)
    assert len(overloaded(is_node=True).run(4).sessions[0].overload.applying) == 10


def test_many_calls_at_once_are_not_each_counted_again(monkeypatch):
    queue = overloaded().run(25)
    session, counted = queue.sessions[0], []
    requests = session.requests
    monkeypatch.setattr(session, "requests", lambda: counted.append(1) or requests())
    queue.forget_plans()
    for _ in range(100):
        queue.call(queue.now_s)
    queue.run(queue.now_s + 1e-6)
    assert len(counted) <= 2
