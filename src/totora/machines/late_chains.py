"""`LateChains`: finds timers that keep setting their next one for a time that has passed.

This serves only a warning. It is not a part of the state, and no effect of an entry depends on it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

CHAINS_MAX: Final = 1_024
"""So many chains are followed at once."""

LINKS: Final = 64
"""A chain is judged each time that it has set this many further timers."""

CATCH_UP_NS: Final = 10_000_000_000
"""A chain that gains on the clock, as after an outage, has this time to reach it."""


class Chain(NamedTuple):
    """Timers for past times, each of which was set by the one before.

    links: their number. since_ns: when the first one was set. lag_ns: how far it was behind when it was last judged.
    """

    links: int
    since_ns: int
    lag_ns: int


class LateChains:
    """firing: the chain of the timer that is being executed; None: there is none."""

    def __init__(self) -> None:
        self._chains: Final[dict[int, Chain]] = {}
        self.firing: Chain | None = None

    def add(self, id: int, now_ns: int, lag_ns: int) -> bool:
        """A timer was set for `lag_ns` ago. Returns whether its chain stays behind the clock."""
        before = self.firing or Chain(0, now_ns, lag_ns)
        links = before.links + 1
        is_judged = links % LINKS == 0
        if len(self._chains) < CHAINS_MAX:
            self._chains[id] = Chain(links, before.since_ns, lag_ns if is_judged else before.lag_ns)
        return is_judged and (lag_ns >= before.lag_ns or now_ns - before.since_ns >= CATCH_UP_NS)

    def pop(self, id: int) -> Chain | None:
        """Forget a timer that runs or is cancelled, and return its chain."""
        return self._chains.pop(id, None)
