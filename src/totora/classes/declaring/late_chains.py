"""`LateChains`: finds timers that keep setting their next one for a time that has passed.

It is not a part of the state, and no effect of an entry depends on it.
"""

from typing import Final, NamedTuple

CHAINS_MAX: Final = 1_024
"""The maximum number of chains of late timers that are tracked at once."""

LINKS: Final = 64
"""Each time that a chain of late timers has grown by this many, `LateChains` checks whether it is catching up."""

CATCH_UP_NS: Final = 10_000_000_000
"""The time that a chain of late timers gets to catch up with the clock, as after an outage, before it is reported."""

ENDLESS_LINKS: Final = 1_024
"""A chain of timers for past times counts as endless if its lag has not shrunk after this many timers."""


class Chain(NamedTuple):
    """A sequence of timers for past times, each of which was set by the one before.

    links: the number of timers.
    since_ns: when the first timer was set.
    first_lag_ns, lag_ns: how far in the past the first and the latest timer were.
    judged_lag_ns: the lag at the last check, which happens every `LINKS` timers.
    """

    links: int
    since_ns: int
    first_lag_ns: int
    lag_ns: int
    judged_lag_ns: int


class LateChains:
    """Tracks the `Chain` of each pending timer that was set for a past time.

    firing: the chain of the timer that is being executed, or None if there is none.
    behind: the command and the lag to report after that timer. Logging reads the clock, which a command must not do.
    """

    def __init__(self) -> None:
        self._chains: Final[dict[int, Chain]] = {}
        self.firing: Chain | None = None
        self.behind: tuple[str, int] | None = None

    def add(self, id: int, now_ns: int, lag_ns: int) -> bool:
        """Record a timer that was set for `lag_ns` ago. Returns True if its chain is found to stay behind the clock."""
        before = self.firing or Chain(0, now_ns, lag_ns, lag_ns, lag_ns)
        is_judged = (before.links + 1) % LINKS == 0
        if len(self._chains) < CHAINS_MAX:
            judged_lag_ns = lag_ns if is_judged else before.judged_lag_ns
            self._chains[id] = before._replace(
                links=before.links + 1, lag_ns=lag_ns, judged_lag_ns=judged_lag_ns
            )
        return is_judged and (lag_ns >= before.judged_lag_ns or now_ns - before.since_ns >= CATCH_UP_NS)

    def pop(self, id: int) -> Chain | None:
        """Forget a timer that runs or is cancelled, and return its chain."""
        return self._chains.pop(id, None)

    def is_endless(self, id: int) -> bool:
        """Whether this timer belongs to a chain that will presumably never reach the clock."""
        chain = self._chains.get(id)
        return chain is not None and chain.links >= ENDLESS_LINKS and chain.lag_ns >= chain.first_lag_ns
