"""Seeds for tests that search random runs for a seeded bug."""

from collections.abc import Iterator

__all__ = ["starting_with"]


def starting_with(seed: int, count: int) -> Iterator[int]:
    """Yield a seed that has revealed the bug before, and then all others below `count`.

    Changes of the code or of the simulator change the runs of all seeds. A search that begins with a known seed is usually
    fast, and still finds the bug after such a change.
    """
    yield seed
    yield from (other for other in range(count) if other != seed)
