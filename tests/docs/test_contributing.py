"""The example in CONTRIBUTING.md works."""

from tests.machinery.programs import ROOT


def test_example_for_a_first_test_passes():
    names = {}
    exec((ROOT / "CONTRIBUTING.md").read_text().split("```python")[1].split("```")[0], names)
    tests = [value for name, value in names.items() if name.startswith("test_")]
    assert len(tests) == 1
    tests[0]()
