"""The results that a node keeps for repeated requests have a limit."""

import pytest

from totora.errors import CommandFailed
from totora.raft.wire.results import encode_results
from totora.state.apply.calls import KeptResults

pytestmark = pytest.mark.slow

LARGE = "x" * (1 << 20)


def kept(outcome: object, batches: int) -> int:
    """Return how many of these batches are kept."""
    results = KeptResults()
    for index in range(1, batches + 1):
        results.add(index, encode_results([outcome]))
    return sum(results.find(index, 1, frozenset()) is not None for index in range(1, batches + 1))


def test_values_and_errors_share_size_limit() -> None:
    assert kept(7, 40) == 40
    assert kept(LARGE, 40) == 16
    assert kept(CommandFailed(0, ValueError(LARGE)), 40) <= 16
