"""Crosses every way to wait with every entrance, and with what may happen meanwhile. All times are simulated."""

import pytest

from tests.promises.waits import WAYS, Trial
from totora.state.apply.calls import Calls

NODES, CLIENTS = ("leader", "follower"), ("client", "service")
TIMED = [name for name, way in WAYS.items() if not way.is_stream]


def cells(ways=WAYS, entrances=NODES + CLIENTS):
    """Run a test in each cell. The rows of plain queries and locks need the least work to cover the mechanisms."""
    found = [
        pytest.param(
            (way, entrance, transport),
            id=f"{way}-{entrance}-{transport}",
            marks=pytest.mark.slow
            if way in ("apply", "lock") and transport == "tcp"
            else pytest.mark.release,
        )
        for way in ways
        for entrance in entrances
        for transport in ("tcp", "udp")
        # Only nodes have `leaders`. Without its thread, a service calls objects exactly as a client does.
        if (way != "leaders" or entrance in NODES) and (entrance != "service" or way == "apply")
        # The transport lies below the kinds of state.
        if transport == "tcp" or way in ("apply", "lock", "log")
    ]
    return pytest.mark.parametrize("trial", found, indirect=True)


@pytest.fixture
def trial(request):
    way, entrance, transport = request.param
    with Trial(way, entrance, transport=transport) as trial:
        yield trial


@cells()
def test_cancelled_waits_keep_nothing_and_lose_nothing(trial):
    waits = [trial.wait(3_600) for _ in range(8)]
    trial.cluster.advance(1.2)
    trial.cancel(waits)
    trial.cluster.advance(10 if trial.client else 0.3)
    assert {wait.outcome for wait in waits} == {"cancelled"}
    if trial.way is WAYS["events"] and not trial.client:
        # All listeners share one query. It outlives them, so that one with very short timeouts still gets its events.
        assert trial.pending == 1
        trial.cluster.advance(4)
    assert trial.pending == 0
    later = trial.wait(60)
    trial.cluster.advance(1)
    assert later.outcome == "waits"
    trial.change()
    trial.expect_answer(later, 2)


@cells()
@pytest.mark.parametrize("event", ["partition", "removal"])
def test_node_that_misses_the_change_does_not_deny_it(trial, event):
    cluster, wait = trial.cluster, trial.wait(14)
    cluster.advance(2)
    own = trial.node
    if event == "removal":
        cluster.call(lambda node: node.members.remove(own), at=trial.other)
    else:
        cluster.partition({own})
    cluster.advance(4)
    trial.change()
    if trial.client:
        trial.expect_answer(wait, 6)
        return
    cluster.advance(10)
    if not trial.way.is_stream:
        assert wait.outcome == "Unavailable"
    elif event == "partition":
        cluster.heal()
        trial.expect_answer(wait, 10)
    else:
        assert wait.outcome == "waits"


@cells(["apply", "log", "dict", "events", "etcd"], CLIENTS)
@pytest.mark.parametrize("is_silent", [False, True])
def test_client_leaves_a_cut_off_node_after_an_earlier_outage(trial, is_silent):
    cluster, wait = trial.cluster, trial.wait(3_600)
    cluster.advance(2)
    trial.disconnect_client().advance(60).heal().expect(lambda: trial.stream, within=30)
    cluster.advance(12)
    if is_silent:
        cluster.lose_power(trial.node)
    else:
        cluster.partition({trial.node})
    cluster.advance(4)
    trial.change()
    trial.expect_answer(wait, 8)


@cells(TIMED)
def test_wait_that_ends_in_an_outage_is_unavailable(trial):
    wait = trial.wait(9)
    trial.cluster.advance(2).partition({1}, {2}, {3}).advance(8.5)
    assert wait.outcome == "Unavailable"
    assert wait.ended_s - wait.began_s > 8.8


@cells()
def test_wait_outlasts_an_outage(trial):
    wait = trial.wait(60)
    trial.cluster.advance(2).partition({1}, {2}, {3}).advance(12).heal().advance(8)
    trial.change()
    trial.expect_answer(wait, 8)


@cells()
def test_election_fails_no_wait(trial):
    timeouts_s = () if trial.way.is_stream else (6.2, 6.6, 7, 7.5, 8, 9)
    ending, lasting = [trial.wait(each) for each in timeouts_s], trial.wait(60)
    trial.cluster.advance(6)
    if not trial.client and trial.node == trial.leader:
        trial.cluster.transfer(trial.other)
    else:
        trial.cluster.lose_power(trial.leader)
    trial.cluster.advance(7)
    assert [wait.outcome for wait in ending] == ["NotYet"] * len(timeouts_s)
    trial.change()
    trial.expect_answer(lasting, 5)


@cells()
def test_idle_wait_is_rarely_repeated(trial, monkeypatch):
    runs, ask, wait = [], Calls.ask, trial.wait(3_600)
    monkeypatch.setattr(Calls, "ask", lambda calls, query: (runs.append(None), ask(calls, query)))
    trial.cluster.advance(40)
    assert len(runs) <= 40 * (4 if trial.client else 1)
    trial.change()
    trial.expect_answer(wait, 2)
