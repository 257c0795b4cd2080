"""The tests that SQLAlchemy has for dialects. They need a pytest of their own, which `suite/plugin.py` sets up."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
PLUGIN = "tests.sqlite.connections.suite.plugin"

CONFIGURATION = f"""
[sqla_testing]
requirement_cls = {PLUGIN}:Requirements
profile_file = profiles.txt

[tool:pytest]
python_classes = *Test
"""

PARTS = {"reflection": ("Reflection", 350), "statements": ("not Reflection", 600)}
"""A selection, and the least number of its tests that must pass. The whole would come close to the timeout of a test."""


@pytest.mark.parametrize("part", PARTS)
@pytest.mark.parametrize("driver", ["totora", "totora_async"])
@pytest.mark.parametrize("query", ["", "?read=local"], ids=["leader", "local"])
def test_suite_of_sqlalchemy_passes(query, driver, part, tmp_path):
    selection, least = PARTS[part]
    (tmp_path / "setup.cfg").write_text(CONFIGURATION)
    (tmp_path / "test_all.py").write_text("from sqlalchemy.testing.suite import *\n")
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", "-k", selection]
    command += [
        "-p",
        "sqlalchemy.testing.plugin.pytestplugin",
        "-p",
        PLUGIN,
        f"--dburi=sqlite+{driver}://{query}",
    ]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-10_000:] + done.stderr[-2_000:]
    summary = done.stdout.splitlines()[-1]
    assert int(re.search(r"(\d+) passed", summary)[1]) >= least, summary
    # Reflection reads the schema at the leader, and most other tests read within a transaction that has written.
    if query and part == "statements":
        assert int(re.search(r"(\d+) local reads", done.stdout)[1]) >= 200
