"""Runs the scenarios with two sources of totora, and compares their traces."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from . import traces

ROOT = Path(__file__).parents[2]

SAME, DIFFERENT, NOT_COMPARED = 0, 1, 2
"""The exit codes."""


def record(source: Path, folder: Path, arguments: Sequence[str]) -> int:
    """Run tests with the package in `source`, and write their traces into `folder`. Returns pytest's exit code."""
    folder.mkdir(parents=True, exist_ok=True)
    plugin = "-p", f"{__package__}.plugin", f"--traces={folder}", f"--traced-source={source}"
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *plugin, *arguments]
    # The order of a set of strings must be the same on both sides.
    environment = os.environ | {"PYTHONPATH": str(source), "PYTHONHASHSEED": "0"}
    return subprocess.run(command, cwd=ROOT, env=environment, check=False).returncode


def record_again(source: Path, folder: Path, tests: Sequence[str]) -> None:
    """Replace the traces of these tests. A test that cannot run with this source has no trace afterwards."""
    for test in tests:
        traces.path_of(folder, test).unlink(missing_ok=True)
    with TemporaryDirectory() as temporary:
        # Thousands of IDs would be too long for a command line.
        listing = Path(temporary, "tests.txt")
        listing.write_text("\n".join(tests), "utf-8")
        record(source, folder, [f"@{listing}"])


def compare(old_source: Path, new_source: Path, folder: Path, arguments: Sequence[str]) -> int:
    """Print the scenarios that differ, and return the exit code.

    folder: keeps the traces of both sides, in `old` and `new`. The next comparison with this source reuses the old ones.
    arguments: the arguments of pytest that select the scenarios.
    """
    old, new, again = folder / "old", folder / "new", folder / "again"
    for path in new.glob("*.gz"):
        path.unlink()
    print("Running the scenarios with the new source", flush=True)
    outcome = record(new_source, new, arguments)
    tests = traces.scenarios_in(new)
    if not tests or outcome not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
        print("Nothing was compared: select tests that use the simulator, and let them run to their end")
        return NOT_COMPARED

    # A kept trace may differ only because its test was edited since, so that test runs again too.
    if outdated := [test for test in tests if traces.first_difference(old, new, test)]:
        print(f"Running {len(outdated)} of {len(tests)} scenarios with the old source", flush=True)
        record_again(old_source, old, outdated)
    if missing := [test for test in outdated if not traces.path_of(old, test).exists()]:
        print(f"{len(missing)} scenarios did not run with the old source, such as {missing[0]}")
        return NOT_COMPARED

    differing = [test for test in outdated if traces.first_difference(old, new, test)]
    if differing:
        print(f"Checking whether {len(differing)} scenarios repeat themselves", flush=True)
        record_again(old_source, again, differing)
    for test in differing:
        is_random = traces.first_difference(old, again, test) is not None
        remark = " (it also differs between two runs of the old source, so give it fixed values)"
        print(f"{test}{remark if is_random else ''}, {traces.first_difference(old, new, test)}")
    print(f"{len(differing)} of {len(tests)} scenarios differ. The traces are in {folder}")
    if outcome != pytest.ExitCode.OK:
        print("Tests have failed with the new source, so their scenarios may have ended early")
    return SAME if outcome == pytest.ExitCode.OK and not differing else DIFFERENT
