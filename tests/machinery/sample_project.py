"""Creates a project with the code that chooses, runs and measures tests, but without any tests."""

import shutil
from pathlib import Path


def create_project(folder: Path) -> Path:
    """Create the project in this folder, and return its folder for tests."""
    here, tests = Path(__file__).parents[1], folder / "tests"
    shutil.copytree(here / "mutants", tests / "mutants", ignore=shutil.ignore_patterns("test_*"))
    (tests / "released").mkdir()
    for name in ("__init__.py", "release.py", "content.json"):
        shutil.copy(here / "released" / name, tests / "released")
    shutil.copytree(here / "machinery", tests / "machinery", ignore=shutil.ignore_patterns("test_*"))
    for name in ("__init__", "conftest"):
        shutil.copy(here / f"{name}.py", tests)
    (folder / "pytest.ini").write_text(
        "[pytest]\ntestpaths = tests\nmarkers = ci\n alone\n regression\n sampled\n"
    )
    return tests
