"""Properties of the record of background confirmations, with lost and late responses and a backlog of any length."""

from random import Random

import pytest

from totora.raft.session.confirmations import CONFIRM_EVERY_NS, CONFIRMATIONS_MAX, Confirmations


@pytest.mark.parametrize("backlog_s", [0, 5, 3 * CONFIRMATIONS_MAX])
def test_index_is_recent_enough_and_the_latest_applied_one_is_kept(backlog_s):
    """One entry is committed in each second, so an index is also a time. In the end, the leader is silent."""
    rng, confirmations, answered = Random(backlog_s), Confirmations(), []
    for second in range(1, 600):
        now, applied_index = second * CONFIRM_EVERY_NS, min(second, 400) - backlog_s
        assert confirmations.is_due(now)
        confirmations.asked(second, now, applied_index)
        assert not confirmations.is_due(now + CONFIRM_EVERY_NS - 1)
        if 3 < second < 400 and rng.random() < 0.7:
            answered.append(second - 3)
            confirmations.accepted(second - 3, second - 3)
        assert len(confirmations._records) <= CONFIRMATIONS_MAX
        since = rng.randint(1, second)
        index = confirmations.proven(since * CONFIRM_EVERY_NS, second)
        assert index is None or (index >= since and index in answered)
        if applied := [each for each in answered if each <= applied_index]:
            # Only a backlog beyond the limit leaves gaps in the record.
            since = applied[-1] if backlog_s < CONFIRMATIONS_MAX // 2 else 0
            assert confirmations.proven(since * CONFIRM_EVERY_NS, second) <= applied_index


def test_index_is_used_once_it_is_committed_here():
    confirmations = Confirmations()
    confirmations.asked(1, 0, 0)
    confirmations.accepted(1, 7)
    assert confirmations.proven(0, 6) is None
    assert confirmations.proven(0, 7) == 7
