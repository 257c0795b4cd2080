"""Fixtures for the tests of the scripts."""

import pytest

from tests.deploy.desk import Desk


@pytest.fixture
def desk(tmp_path):
    return Desk(tmp_path / "cluster")
