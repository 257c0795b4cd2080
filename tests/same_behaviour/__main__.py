"""Compare all that simulated nodes send, write and log with what they do with the source of another commit.

The exit code is 0 if all traces are equal, 1 if one differs or a test fails, and 2 if the comparison was not possible.
"""

import argparse
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

from .comparison import ROOT, compare

TRUST = (
    "tests/state/test_auditors.py",
    "tests/state/stored/test_catching_up.py",
    "tests/state/stored/test_edits.py",
    "tests/state/stored/test_evidence.py",
    "tests/state/stored/test_leading.py",
    "tests/state/stored/test_restores.py",
    "tests/state/simulated/test_divergence.py",
    "tests/state/simulated/test_life_cycles.py",
    "tests/state/simulated/test_new_environment.py",
    "tests/state/simulated/test_repairs.py",
    "tests/sqlite/test_builds.py",
    "tests/sqlite/test_changing_sqlite.py",
    "tests/sqlite/test_damaged_files.py",
    "tests/sqlite/test_engine_snapshot.py",
    "tests/sqlite/test_engine_versions.py",
    "tests/sqlite/test_halted_majority.py",
    "tests/sqlite/test_no_original.py",
    "tests/sqlite/test_old_snapshots.py",
    "tests/sqlite/test_original_members.py",
    "tests/sqlite/test_originals.py",
    "tests/sqlite/test_processors.py",
    "tests/sqlite/test_stored_columns.py",
    "tests/versions/test_waiting.py",
)
"""The scenarios that run by default: those about whether a node may trust its data."""


def git(*words: str) -> bytes:
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, check=True).stdout


def export(commit: str) -> Path:
    """Put the `src` of a commit into a folder, and return that folder. Commits with the same source share it."""
    tree = git("rev-parse", "--verify", "--end-of-options", f"{commit}:src").decode().strip()
    folder = ROOT / "build/same-behaviour" / tree[:12]
    with tarfile.open(fileobj=BytesIO(git("archive", "--end-of-options", commit, "src"))) as archive:
        archive.extractall(folder, filter="data")
    return folder


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.same_behaviour", description=__doc__)
    parser.add_argument("commit", help="the commit before the refactoring")
    parser.add_argument(
        "selection",
        nargs=argparse.REMAINDER,
        help="files and options for pytest; default: the tests of whether a node may trust its data",
    )
    given = parser.parse_args(words)
    try:
        folder = export(given.commit)
    except subprocess.CalledProcessError as error:
        parser.error(f"cannot read the source of {given.commit}: {error.stderr.decode().strip()}")
    selection = given.selection
    if not any(word.startswith("tests") for word in selection):
        selection = ["-m", "not release", *selection, *TRUST]
    return compare(folder / "src", ROOT / "src", folder, selection)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
