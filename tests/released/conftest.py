"""Runs a test once for each release. A test that concerns only some of them parametrizes `release` itself."""

import os
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from tests.machinery.marks import is_marked
from tests.released.release import RELEASES, programs


def pytest_itemcollected(item):
    """Let CI open the data of all releases, and run the programs of the latest.

    These marks follow from the commit in the name of a case, so that a new release needs no edits of the tests.
    """
    if item.path.parent.name == "stored" or RELEASES[-1] in item.name or item.get_closest_marker("required"):
        item.add_marker(pytest.mark.required)
    elif is_marked(item) and any(name in item.name for name in RELEASES):
        item.add_marker(pytest.mark.release)


@pytest.fixture(
    params=[*(pytest.param(name, marks=pytest.mark.slow) for name in RELEASES[:-1]), RELEASES[-1]]
)
def release(request):
    """The commit of a release. `make test` tries at most the latest one."""
    return request.param


@pytest.fixture(scope="session")
def programs_of(tmp_path_factory):
    """A function that returns the folder with the programs of a release. Tests must not change that folder.

    All tests and workers of a run share it, because Python needs seconds to compile a package at its first import.
    """
    shared = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        shared = shared.parent

    def programs_of(release):
        folder = shared / f"released-{release}"
        if not folder.exists():
            with tempfile.TemporaryDirectory(dir=shared) as scratch:
                extracted = programs(Path(scratch) / release, release)
                with suppress(OSError):  # Another worker may have been faster.
                    extracted.rename(folder)
        return folder

    return programs_of


@pytest.fixture
def released(release, programs_of):
    """The folder with the programs of the release."""
    return programs_of(release)


@pytest.fixture
def package(released):
    """The value of PYTHONPATH with which a program imports the totora of the release."""
    # Without the folder, a test would silently import the current package in place of the released one.
    assert (released / "src" / "totora").is_dir()
    return released / "src"
