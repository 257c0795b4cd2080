"""The first seeds of the random histories, and those that have found a fault."""

import pytest

from tests.versions.__main__ import main
from tests.versions.history import play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [*range(16), 19, 91, 95, 102, 110, 119, 139, 334, 382, 397])
def test_no_rule_is_broken(seed):
    play(seed)


def test_search_counts_its_histories(capsys):
    assert main(["--seeds", "0:4", "--kinds", "methods"]) == 0
    assert "0 of 1 histories failed" in capsys.readouterr().out
