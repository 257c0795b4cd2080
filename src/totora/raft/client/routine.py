"""`RoutineQueries`: the queries that a client makes again and again, which may be repeated when their node is lost.

Earlier answers do not prove that the next call is harmless. But an error would protect no node from such a query, because
its caller would send it to the next one itself.
"""

from typing import Final

QUERIES_MAX: Final = 4_096

ANSWERS_MIN: Final = 10
"""The number of quick answers in a row after which a query may be repeated when its node is lost."""

QUICK_NS: Final = 1_000_000_000
"""The longest time in which the answer to a query counts as quick.

A slower query may be the reason why its node is silent, and would block the next one too.
"""


class RoutineQueries:
    """Counts the quick answers to the latest queries, by the hash of their encoded method and arguments.

    One thread may `add` while another one passes this object to `update`.
    """

    def __init__(self) -> None:
        self._answers: Final[dict[int, int]] = {}

    def __contains__(self, query: bytes) -> bool:
        return self._answers.get(hash(query), 0) >= ANSWERS_MIN

    def add(self, query: bytes) -> None:
        self._add(hash(query), 1)

    def update(self, other: RoutineQueries) -> None:
        for key, count in other._answers.copy().items():
            self._add(key, count)

    def discard(self, query: bytes) -> None:
        self._answers.pop(hash(query), None)

    def _add(self, key: int, count: int) -> None:
        self._answers[key] = self._answers.pop(key, 0) + count
        if len(self._answers) > QUERIES_MAX:
            self._answers.pop(next(iter(self._answers)), None)
