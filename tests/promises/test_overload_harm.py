"""Compares random loads with and without the holding of calls. They fit, except during disturbances that end.

At first, such a disturbance looks like a lasting overload, so holding may lose a call that would have succeeded.
The machine is a stored one, because a slow command in memory would stop all simulated hosts.
"""

import random

import pytest

from tests.promises.offering import Case, Trial
from totora.raft.session.overload import Overload

pytestmark = pytest.mark.slow

TIMEOUT_S = 2
COMMAND_MS = 100
POSSIBLE_PER_S = 1_000 / COMMAND_MS


def random_load(seed):
    """Return a case, and the start, the timeout and the cost of each call."""
    chance, calls = random.Random(seed), []
    place = chance.choice(["client", "leader", "follower"])
    timeouts_s = chance.choice([[TIMEOUT_S], [TIMEOUT_S] * 4 + [0.2 * TIMEOUT_S, 4 * TIMEOUT_S]])
    costs_ms = chance.choice([[COMMAND_MS], [2, 2, 96, 300]])

    def stream(share, at_s, end_s):
        while (at_s := at_s + chance.expovariate(share * POSSIBLE_PER_S)) < end_s:
            calls.append((at_s, chance.choice(timeouts_s), chance.choice(costs_ms)))

    stream(chance.uniform(0.3, 0.85), 0, 10 * TIMEOUT_S)
    for disturbance in ["surge", *chance.sample(["surge", "burst", "slow"], chance.choice([0, 1, 2]))]:
        at_s, lasts_s = chance.uniform(0.5, 3) * TIMEOUT_S, chance.uniform(0.3, 1.5) * TIMEOUT_S
        if disturbance == "surge":
            stream(chance.uniform(1.5, 4), at_s, at_s + lasts_s)
        elif disturbance == "burst":
            stream(100, at_s, at_s + lasts_s / 100)
        else:
            calls.append((at_s, 60, lasts_s * 1_000))
    return Case("stored", place, trip_ms=chance.choice([1, 50, 200])), sorted(calls)


def acknowledged(seed):
    """Play a load, and return the numbers of its calls that succeed."""
    case, calls = random_load(seed)

    async def scenario(trial):
        began_s = trial.now_s
        for at_s, timeout_s, cost_ms in calls:
            await trial.world.sleep(max(0, began_s + at_s - trial.now_s))
            trial.call(timeout_s, cost_ms=cost_ms)

    trial = Trial(case)
    trial.run(scenario)
    return {number for number, call in trial.calls.items() if call.outcome == "acknowledged"}


def test_holding_loses_at_most_one_call_in_a_thousand_and_wins_more(monkeypatch):
    total = lost = won = 0
    for seed in range(11):
        after = acknowledged(seed)
        with monkeypatch.context() as patch:
            # A sender that measures no answer never begins a limit.
            patch.setattr(Overload, "committed", lambda *_: None)
            before = acknowledged(seed)
        total, lost, won = total + len(before), lost + len(before - after), won + len(after - before)
    assert lost <= total / 1_000, (total, lost, won)
    assert won > lost, (total, lost, won)
