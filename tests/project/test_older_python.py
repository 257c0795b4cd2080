"""With a Python that is too old, `make` and `pip` fail before they install anything, and say what totora needs."""

import os
import shutil
import subprocess

import pytest

from support.waiting import HANG_S
from tests.machinery.programs import ROOT
from tests.released.former_python import FORMER_PYTHON, NEEDS_FORMER_PYTHON

pytestmark = [*NEEDS_FORMER_PYTHON, pytest.mark.required]


def failure_of(words, folder, path):
    """Return the error output of a command that must fail. It gets no variables of the make that runs this test."""
    variables = {"PATH": os.fspath(path)}
    ended = subprocess.run(
        words, cwd=folder, env=variables, capture_output=True, text=True, timeout=HANG_S, check=False
    )
    assert ended.returncode != 0, ended.stdout
    return ended.stderr


@pytest.fixture
def old_path(tmp_path):
    """A value for PATH in which the only Python is 3.11."""
    (folder := tmp_path / "bin").mkdir()
    (folder / "python3").symlink_to(FORMER_PYTHON)
    for name in "make", "dirname", "printf", "sed":
        (folder / name).symlink_to(shutil.which(name))
    return folder


@pytest.mark.parametrize("target", ["demo", "test", "check", "package", "pins", "test-newest"])
def test_make_says_how_to_get_a_newer_python(target, old_path, tmp_path):
    clone = tmp_path / "clone"
    for folder in "tools", "requirements":
        shutil.copytree(ROOT / folder, clone / folder)
    (clone / "src/totora").mkdir(parents=True)
    for name in "Makefile", "pyproject.toml", "src/totora/__init__.py":
        shutil.copy(ROOT / name, clone / name)
    before = set(clone.iterdir())

    printed = failure_of(["make", target], clone, old_path)
    assert "needs Python 3.15 or newer" in printed
    assert "uv python install 3.15" in printed
    assert "make PYTHON=" in printed
    assert set(clone.iterdir()) == before


def test_pip_names_the_required_python(old_path):
    """pip runs `tools/description.py` before it compares the versions, so that file must work with older Pythons."""
    options = "--dry-run", "--no-index", "--no-build-isolation"
    printed = failure_of([FORMER_PYTHON, "-m", "pip", "install", *options, ROOT], ROOT, old_path)
    assert "requires a different Python" in printed
    assert ">=3.15" in printed
