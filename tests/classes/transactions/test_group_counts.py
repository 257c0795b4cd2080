"""What a group of commands takes at the leader and at a follower. `python -m bench.counts --by-function` shows where."""

from __future__ import annotations

from functools import cache

import pytest

from support.group_counts import GroupCount, Work, count_group
from support.source import SOURCE, source_path

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def single() -> GroupCount:
    return count_group(1)


@pytest.fixture(scope="module")
def many() -> GroupCount:
    return count_group(12)


def calls(work: Work, place: str = "") -> float:
    return sum(times for name, times in work.calls.items() if place in name)


@cache
def source_text() -> str:
    return "".join(path.read_text() for path in SOURCE.rglob("*.py"))


def require_exists(place: str) -> None:
    """A file, class or function that was renamed would count as never called."""
    if "/" in place:
        source_path(place)
    else:
        for name in filter(None, place.split(".")):
            assert f"def {name}(" in source_text() or f"class {name}" in source_text(), place


def test_calls_for_a_single_command(single):
    """Loose limits, about 8 % above the counts. Raise them if clearer code needs more calls."""
    assert 0 < calls(single.leader) < 540
    assert 0 < calls(single.follower) < 170


@pytest.mark.parametrize(
    "place",
    [
        "state/node/upgrader.py",
        "classes/node/requirements.py",
        "classes/node/timers/timer_runner.py",
        "classes/node/job_types.py",
        "raft/node/peers.py",
        "state/replica/",
        "state/apply/migration.py",
        "state/apply/parked.py",
        "state/apply/query.py",
        "state/apply/call_gate.py",
        "state/apply/query_scheduler.py",
        "state/apply/query_runner.py",
        "classes/program/versions.py",
        "classes/program/usability.py",
        "EffectsReader.of_migrations",
        "Timekeeper.",
        "Application.applied",
    ],
)
def test_plain_write_calls_no_part_without_work(single, place):
    """The leader applies each write at once. A periodic check may fall into the count, but it comes far less often."""
    assert calls(single.leader, "Observers.applied") >= 1
    require_exists(place)
    # Each item of a generator expression counts as a call, so only its function shows how often it is used.
    functions = {name: times for name, times in single.leader.calls.items() if "<genexpr>" not in name}
    assert not [name for name, times in functions.items() if place in name and times > 0.25]


def test_calls_for_each_further_command(single, many):
    further = many.commands - single.commands
    assert further > 1.5
    assert (calls(many.leader) - calls(single.leader)) / further < 190
    assert (calls(many.follower) - calls(single.follower)) / further < 30


def test_group_needs_one_sync_and_one_message_for_each_node(many):
    assert many.leader.syncs == pytest.approx(1, abs=0.05)
    assert many.follower.syncs == pytest.approx(1, abs=0.05)
    assert many.leader.sends == pytest.approx(2 + many.commands, abs=0.1)
    assert many.follower.sends == pytest.approx(1, abs=0.1)


def test_follower_applies_a_group_at_once(many):
    assert calls(many.follower, "EffectsApplier.start") == pytest.approx(many.commands)
    assert calls(many.follower, "Applier._end_batch") == pytest.approx(1, abs=0.05)


@pytest.mark.parametrize(
    "place",
    [
        "classes/transactions/transaction.py",
        "classes/node/execution/job.py",
        "Executor.applied",
        "encode_with_digests",
        "Calls.applied",
        "needed_version",
    ],
)
def test_follower_leaves_out_what_it_does_not_need(many, place):
    assert calls(many.follower, "classes/")
    require_exists(place)
    assert not calls(many.follower, place)
