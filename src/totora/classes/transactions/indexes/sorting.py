"""`Sorter`: sorts the entries of an index in pieces. One sort of a million would stop all other threads for a second."""

from bisect import bisect_left
from collections.abc import Iterable
from operator import itemgetter
from typing import Any, Final

from ....state.machine.steps import Steps
from ...store.containers.rows import Rows

PIECE_ENTRIES: Final = 8_192
"""The approximate number of entries that are sorted in one step."""

_SAMPLE_STEP: Final = 128

type _Run = tuple[list[bytes], list[Any]]
"""Some index entries that are sorted together, and the keys of their rows."""


class Sorter:
    """Sorts index entries in short steps.

    It sorts each run of added entries, and takes samples of all runs as boundaries. Each step then merges the entries
    between two boundaries.
    """

    def __init__(self) -> None:
        self._runs: Final[list[_Run]] = []
        self._last: _Run = [], []

    def add(self, entries: Iterable[bytes], keys: list[Any]) -> None:
        self._last[0].extend(entries)
        self._last[1].extend(keys)
        if len(self._last[0]) >= PIECE_ENTRIES:
            self._end_run()

    def _end_run(self) -> None:
        self._runs.append(_sorted(*self._last))
        self._last = [], []

    def result(self) -> Steps[Rows]:
        """Merge the runs into `Rows` that map each entry to the key of its row. The sorter is empty afterwards."""
        self._end_run()
        samples = sorted(each for entries, _ in self._runs for each in entries[_SAMPLE_STEP::_SAMPLE_STEP])
        step = max(1, PIECE_ENTRIES // _SAMPLE_STEP)
        result, starts = Rows(), [0] * len(self._runs)
        for stop in (*samples[step::step], None):
            piece: _Run = [], []
            for at, (entries, keys) in enumerate(self._runs):
                start = starts[at]
                starts[at] = end = len(entries) if stop is None else bisect_left(entries, stop, start)
                piece[0].extend(entries[start:end])
                piece[1].extend(keys[start:end])
            result.update(*_sorted(*piece))
            yield len(piece[0])
        # The runs are freed one per step, because freeing all at once would block other threads for long.
        while self._runs:
            yield len(self._runs.pop()[0])
        return result


def _sorted(entries: list[bytes], keys: list[Any]) -> _Run:
    if len(entries) < 2:  # `itemgetter` gives a tuple only for several positions.
        return entries, keys
    in_order = itemgetter(*sorted(range(len(entries)), key=entries.__getitem__))
    return list(in_order(entries)), list(in_order(keys))
