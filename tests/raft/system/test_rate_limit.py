"""Tests the rate limit for frequent events, and that its memory is limited."""

from totora.raft.system.rate_limit import CAUSES_MAX, RateLimiter


def test_each_cause_is_allowed_once_per_interval() -> None:
    seldom = RateLimiter(every_ns=10)
    assert seldom.allows("a", 0)
    assert seldom.allows("b", 5)
    assert not seldom.allows("a", 9)
    assert seldom.allows("a", 10)
    assert not seldom.allows("b", 14)


def test_causes_are_bounded_and_expire() -> None:
    """While the table is full of recent causes, new causes are suppressed."""
    seldom = RateLimiter(every_ns=10)
    assert all(seldom.allows(cause, 0) for cause in range(CAUSES_MAX))
    assert not seldom.allows("one more", 9)
    assert len(seldom) == CAUSES_MAX
    assert seldom.allows("one more", 10)
    assert len(seldom) == 1
