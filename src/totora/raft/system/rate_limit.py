"""`RateLimiter`: limits how often a repeated event is logged."""

from collections.abc import Hashable
from typing import Final

CAUSES_MAX: Final = 1_024
"""The maximum number of remembered causes. While there are this many recent ones, events with other causes are not logged."""


class RateLimiter:
    """Lets a repeated event be logged once per interval for each cause. It remembers a limited number of causes."""

    def __init__(self, every_ns: int) -> None:
        self._every_ns = every_ns
        self._passed: dict[Hashable, int] = {}

    def __len__(self) -> int:
        return len(self._passed)

    def allows(self, cause: Hashable, now: int) -> bool:
        if now - self._passed.get(cause, -self._every_ns) < self._every_ns:
            return False
        if len(self._passed) >= CAUSES_MAX:
            self._passed = {known: ns for known, ns in self._passed.items() if now - ns < self._every_ns}
        if len(self._passed) >= CAUSES_MAX:
            return False
        self._passed[cause] = now
        return True
