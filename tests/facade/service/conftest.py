"""Fixtures for the tests of `Service`."""

import os

import pytest

from tests.facade.service.shop import Shop


@pytest.fixture(autouse=True)
def _no_configuration(monkeypatch):
    for name in [name for name in os.environ if name.startswith("TOTORA_")]:
        monkeypatch.delenv(name)


@pytest.fixture
def shop():
    shop = Shop()
    with shop.service.testing():
        yield shop
