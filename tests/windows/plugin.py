"""The pytest plugin on Windows."""

import pytest

from totora import RaftError
from totora.objects import Counter


@pytest.fixture
def no_guard_left():
    """Replaces the general check, because the plugin keeps its guard until the fixtures of the last seed have ended."""


@pytest.mark.simulate(machine=Counter, seeds=2, seconds=3)
def test_plugin_runs_and_repeats_its_seeds(cluster):
    counter = cluster.attach(Counter())
    numbers = []
    while len(numbers) < 5:
        try:
            numbers.append(counter.add.wait())
            cluster.advance(0.6)
        except RaftError:
            cluster.advance(1)
    assert numbers == sorted(set(numbers))
