"""Whatever grows with repeated events has a named limit. If a new count is reported, add its limit to `LIMITS`."""

import subprocess
import sys
from pathlib import Path
from pkgutil import resolve_name

import pytest

from support.waiting import HANG_S
from tests.promises.growth import LIMITS


def growing(*arguments):
    command = [sys.executable, "-m", "tests.promises.growth", *arguments]
    return subprocess.check_output(
        command, cwd=Path(__file__).parents[2], text=True, timeout=5 * HANG_S
    ).split()


def test_named_limits_exist():
    assert all(map(resolve_name, LIMITS))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["log", "memory", "sqlite"])
def test_nothing_grows_without_a_limit(kind, tmp_path):
    assert growing(kind, tmp_path) == []


@pytest.mark.slow
def test_leak_of_closed_connections_is_found(tmp_path):
    assert any(name.startswith("ClientBuffers.") for name in growing("log", tmp_path, "leak"))
