"""Runs a test once for each release."""

import pytest

from tests.released.release import RELEASES, programs


@pytest.fixture(
    scope="module",
    params=[*(pytest.param(name, marks=pytest.mark.ci) for name in RELEASES[:-1]), RELEASES[-1]],
)
def release(request):
    """The name of a release. The quick level tests only the latest one."""
    return request.param


@pytest.fixture(scope="module")
def released(release, tmp_path_factory):
    """A folder with the programs of the release."""
    return programs(tmp_path_factory.mktemp("released"), release)
