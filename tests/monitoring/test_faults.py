"""What a node remembers to report its faults, and its warning about its own name."""

import asyncio
import socket

import pytest

from support.ports import free_addresses
from support.waiting import eventually, run
from tests.machinery import probe
from tests.monitoring.cluster import cluster
from totora import Node
from totora.classes.node.health.taken_times import TRACKED_MAX, TakenTimes
from totora.raft.node.health.recent import RecentCount
from totora.raft.system import own_name


def test_rise_of_a_counter_is_forgotten_after_the_window():
    recent = RecentCount(10)
    rises = []
    for now_ns, total in (0, 0), (1, 2), (5, 3), (10, 3), (11, 3), (15, 3):
        recent.note(total, now_ns)
        rises.append(recent.rise(total))
    assert rises == [0, 2, 3, 3, 1, 0]
    assert recent.rise(4) == 1, "a rise counts before it is noted"


def test_taken_job_keeps_its_time_when_an_older_one_is_done():
    times = TakenTimes()
    times.note({1: 1}, 10)
    times.note({1: 1, 2: 2}, 20)
    assert times.longest_ns({1: 1, 2: 2}, 25) == 15
    assert times.longest_ns({2: 2}, 25) == 5
    assert times.longest_ns({}, 25) == 0


def test_only_the_oldest_taken_jobs_have_a_time():
    times = TakenTimes()
    times.note(dict.fromkeys(range(TRACKED_MAX + 1), 0), 10)
    times.note({TRACKED_MAX: 0}, 20)
    assert times.longest_ns({TRACKED_MAX: 0}, 25) == 5


def test_no_counter_falls_when_the_state_goes_back():
    def counters(node):
        return {
            (metric.name, *sample.labels.values()): sample.value
            for metric in node.metrics()
            for sample in metric.samples
            if metric.kind == "counter"
        }

    async def scenario():
        async with cluster(1) as [(node, counter)]:
            await counter.add()
            before = counters(node)
            progress = probe.applier(node).progress
            progress.first_index -= 1  # As when a repair installs an earlier state.
            after = counters(node)
            progress.first_index += 1
            assert after == before

    run(scenario())


@pytest.fixture
def names(monkeypatch):
    """The addresses of names, for the warning alone."""
    known = {"debian": "127.0.1.1", "localhost": "127.0.0.1", "near": "127.0.0.2", "far": "192.0.2.2"}

    async def look_up(address, kind):
        if address[0] not in known:
            raise socket.gaierror
        return [(socket.AF_INET, kind, 0, "", (known[address[0]], address[1]))]

    monkeypatch.setattr(own_name, "look_up", look_up)
    return known


@pytest.mark.parametrize(
    ("own", "others", "expected"),
    [
        ("debian", ["near", "far"], ["127.0.1.1"]),
        ("debian", ["unknown", "far"], ["127.0.1.1"]),
        ("debian", ["near"], []),
        ("debian", [], []),
        ("far", ["far"], []),
        ("unknown", ["far"], []),
        ("127.0.0.1", ["far"], []),
        ("", ["far"], []),
    ],
)
def test_own_name_on_loopback_matters_only_if_another_node_is_elsewhere(names, own, others, expected):
    warnings = []
    asyncio.run(own_name.warn_if_loopback((own, 1), [(each, 1) for each in others], warnings.append))
    assert warnings == expected


def test_warning_waits_until_the_other_names_resolve(names, monkeypatch):
    monkeypatch.setattr(own_name, "ASK_AGAIN_S", 0)
    warnings = []

    async def scenario():
        others = [("near", 1), ("later", 1)]
        checking = asyncio.create_task(own_name.warn_if_loopback(("debian", 1), others, warnings.append))
        for _ in range(20):
            await asyncio.sleep(0)
        assert not warnings
        names["later"] = names["far"]
        await checking

    run(scenario())
    assert warnings == ["127.0.1.1"]


def test_node_warns_about_its_name(names, caplog):
    names["127.0.0.1"] = names["far"]  # The node itself connects only to a free port of this host.
    own, other = free_addresses(2).values()

    async def scenario():
        async with Node(1, {1: ("localhost", own[1]), 2: other}, entry_type=str, data_dir=":memory:"):
            await eventually("it warns", lambda: "listens on localhost, which is the loopback" in caplog.text)

    run(scenario())
