"""Tests of what the tests import. The contracts in tools/import-contracts.toml cover all other code."""

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
RUNS_OTHER_TESTS = TESTS / "raft/node/simulated/test_syncs.py"
"""Other tests are its subject: it checks that they fail if a sync is left out."""

IMPORT = re.compile(r"^ *(?:from ([\w.]+) )?import (\([^)]*\)|.+)", re.MULTILINE)


def forbidden_imports(path, source):
    """Return the forbidden names, also in programs that the file contains as text."""
    rules = [rf"(tests)?\.(.*\.)?(?!{Path(path).stem}\b)test_"]
    if not path.startswith("bench/"):
        rules.append(r"bench\b")
    if not path.startswith("cli/test_demo"):
        rules.append(r"totora\.cli\.demo\b")
    imported = [
        f"{module}.{name}" if module else name
        for module, names in IMPORT.findall(source)
        for name in re.findall(r"[\w.]+", names)
    ]
    return list(filter(re.compile("|".join(rules)).match, imported))


@pytest.mark.slow
@pytest.mark.required
def test_no_import_of_test_files_benchmarks_or_the_demo():
    found = [
        f"{path.relative_to(TESTS)}: {name}"
        for path in TESTS.rglob("*.py")
        if path != RUNS_OTHER_TESTS
        for name in forbidden_imports(path.relative_to(TESTS).as_posix(), path.read_text())
    ]
    assert found == [], "move shared code into a module of its own"


@pytest.mark.parametrize(
    "source",
    [
        "from tests.raft.test_b import x",
        "from .test_b import x",
        "from . import test_b",
        "import bench.cases",
        "    from totora.cli import (\n main,\n demo)",
    ],
)
def test_forbidden_import_is_found(source):
    assert forbidden_imports("raft/test_a.py", source)
