"""The example in CONTRIBUTING.md works."""

import runpy
import subprocess
import sys

import pytest

from tests.machinery.programs import ROOT

EXAMPLE = (ROOT / "CONTRIBUTING.md").read_text().split("```python\n")[1].split("```")[0]


def test_example_for_a_first_test_passes(tmp_path):
    example = tmp_path / "example.py"
    example.write_text(EXAMPLE)
    tests = [value for name, value in runpy.run_path(str(example)).items() if name.startswith("test_")]
    assert len(tests) == 1
    tests[0]()


@pytest.mark.parametrize("check", [["check"], ["format", "--check"]], ids=["lint", "format"])
def test_example_passes_the_checks_that_the_page_asks_for(check):
    words = [sys.executable, "-m", "ruff", *check, "--no-cache", "--stdin-filename=tests/raft/test_mine.py"]
    ended = subprocess.run(words, input=EXAMPLE, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
