"""Plain classes become transactional, with the data of releases 0.3.0 and 0.4.0."""

import pytest

from support.ports import free_addresses
from tests.released.release import data, python
from tests.released.stored.converted_classes import ACCOUNTS, BANK, STOCK

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("release", ["3016b68"])
def test_class_from_before_transactions_is_converted_during_a_hold(release, tmp_path):
    def total_after_opening(count):
        return python("bank.py", free_addresses(1)[1][1], count, cwd=tmp_path).splitlines()[-1]

    data(tmp_path, release, "plain_bank")
    (tmp_path / "bank.py").write_text(BANK)
    expected = f"{sum(range(ACCOUNTS + 2))} None"
    assert total_after_opening(1) == expected
    for checkpoint in tmp_path.glob("data/*.checkpoint"):  # So only the snapshot has the state.
        checkpoint.unlink()
    assert total_after_opening(0) == expected


@pytest.fixture
def stock(release, tmp_path):
    """Runs that program with a stored directory, in which a plain class has added 2**63."""
    data(tmp_path, release, "plain_stock")
    (tmp_path / "stock.py").write_text(STOCK)
    return lambda *words: python("stock.py", free_addresses(1)[1][1], *words, cwd=tmp_path)


@pytest.mark.parametrize("directory", ["converted", "held"])
@pytest.mark.parametrize("release", ["3341ce1"])
def test_command_that_a_conversion_has_refused_stays_failed(stock, directory):
    """The log has the version of the conversion, or a checkpoint follows the command."""
    assert stock(directory, "converted", "held").endswith(f"{2**63}\n")
    assert stock(directory, "converted").endswith(f"{2**63}\n")


@pytest.mark.parametrize("release", ["3341ce1"])
def test_write_survives_an_attempt_to_convert_it(stock):
    assert "cannot follow them" in stock("too large", "converted")
    assert stock("too large").endswith(f"{2**64}\n")
