"""The example in CONTRIBUTING.md works."""

import runpy

from tests.machinery.programs import ROOT


def test_example_for_a_first_test_passes(tmp_path):
    example = tmp_path / "example.py"
    example.write_text((ROOT / "CONTRIBUTING.md").read_text().split("```python")[1].split("```")[0])
    tests = [value for name, value in runpy.run_path(str(example)).items() if name.startswith("test_")]
    assert len(tests) == 1
    tests[0]()
