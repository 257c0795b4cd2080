"""Compares random loads with and without the holding of calls.

At first, a disturbance looks like a lasting overload, so holding may lose a call that would have succeeded.
"""

import pytest

from tests.promises.disturbed_loads import Load
from totora.raft.session.overload import Overload

pytestmark = pytest.mark.slow

SEEDS = range(1, 31)
"""The first seeds, without a selection. Their loads must have enough calls to measure one loss in a thousand."""


def play_both(seed):
    """Return the load of a seed as played without holding, and with it."""
    limited, release = set(), Overload.release
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Overload, "release", lambda sender, now: limited.add(sender) or release(sender, now))
        after = Load(seed).play()
        if not limited:  # No sender has had a limit, so a run without holding would be the same.
            return after, after
        # A sender that measures no answer never begins a limit.
        patch.setattr(Overload, "committed", lambda *_: None)
        return Load(seed).play(), after


def count_only_in(load, other):
    """Return how many calls have succeeded in `load`, but not in `other`."""
    return len(load.acknowledged - other.acknowledged) + max(0, load.worker_count - other.worker_count)


def test_holding_loses_at_most_one_call_in_a_thousand_and_wins_more():
    total, lost, won = 0, {}, {}
    for seed in SEEDS:
        before, after = play_both(seed)
        total += len(before.acknowledged) + before.worker_count
        lost[seed], won[seed] = count_only_in(before, after), count_only_in(after, before)
    assert total >= 2_000
    assert sum(lost.values()) <= total / 1_000, (total, lost)
    assert sum(won.values()) > sum(lost.values()), (lost, won)
