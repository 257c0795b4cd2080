"""In an overload, senders hold calls back, and the leader of SQLite methods refuses some. The manual's limit works too."""

from collections import Counter

import pytest

from tests.machinery.pages import ROOT, block
from tests.promises.offering import Case, Trial
from totora.raft.system.log_messages import message_of

pytestmark = pytest.mark.slow

NARROW = {"size_bytes": 2_000, "bytes_per_s": 20_000}


def name_of(case):
    return "-".join(map(str, case[:3]))


def outcomes_of_overload(trial, factor, seconds, share=0.7):
    """Return the outcomes of the last third of an overload, after checking the rate in that time."""

    async def scenario(trial):
        possible = await trial.possible_rate()
        await trial.offer(factor * possible, seconds)
        return possible, trial.now_s

    possible, end_s = trial.run(scenario)
    ended = Counter(call.outcome for call in trial.calls.values() if 0 <= end_s - call.ended_s < seconds / 3)
    assert ended["acknowledged"] >= share * possible * seconds / 3, ended
    return ended


@pytest.mark.parametrize(
    ("case", "factor"),
    [
        (Case("log", **NARROW), 2),
        (Case("log", "follower", **NARROW), 3),
        (Case("memory"), 2),
        (Case("memory", "leader"), 5),
        (Case("stored", "follower"), 2),
        (Case("stored", senders=10), 5),
    ],
    ids=lambda value: name_of(value) if isinstance(value, Case) else None,
)
def test_rate_returns_within_40_seconds(case, factor):
    trial = Trial(case)
    assert outcomes_of_overload(trial, factor, 60, share=0.9)["Overloaded"]
    if case.place != "client":
        logged = [(event, fields) for _, _, event, fields in trial.world.log if event.startswith("holding")]
        assert [event for event, _ in logged] in (["holding_calls"], ["holding_calls", "holding_ended"])
        assert f"node {trial.host.id} began to hold calls back" in message_of(*logged[0])


@pytest.mark.parametrize(
    "case",
    [
        Case("methods"),
        Case("methods", "follower", command_ms=40, trip_ms=200),
        Case("methods", command_ms=40, sync_ms=400),
        Case("methods", senders=5, command_ms=40, sync_ms=400),
    ],
    ids=name_of,
)
def test_leader_of_sqlite_methods_keeps_its_rate_although_commits_are_slow(case):
    assert outcomes_of_overload(Trial(case), 2, 45)["Overloaded"]


@pytest.mark.parametrize(
    "case",
    [
        Case("log", **NARROW),
        Case("log", "follower", **NARROW),
        Case("memory"),
        Case("stored", "leader"),
        Case("methods", command_ms=40, sync_ms=200),
    ],
    ids=name_of,
)
def test_limit_of_the_manual_keeps_the_rate_without_unknown_outcomes(case):
    advice = {}
    exec(block((ROOT / "docs/reference/nodes.md").read_text(), "py", "Semaphore"), advice)  # noqa: S102
    trial = Trial(case, limited=advice["limited"])
    assert set(outcomes_of_overload(trial, 5, 30)) == {"acknowledged", "Busy"}
