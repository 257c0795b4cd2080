"""Random choices that use only `random()`, whose results are the same in all versions of Python."""

from collections.abc import Sequence

from ...types import Random


def pick[T](rng: Random, items: Sequence[T]) -> T:
    return items[int(rng.random() * len(items))]


def between(rng: Random, low: int, high: int) -> int:
    """Draw an integer from `low` up to, but not including, `high`; or `low` if both are equal."""
    return low + int((high - low) * rng.random())
