"""Creates a project with the code that chooses and runs tests, but without any tests."""

import shutil
from pathlib import Path


def create_project(folder: Path) -> Path:
    """Create the project in this folder, and return its folder for tests."""
    here, tests = Path(__file__).parents[1], folder / "tests"
    shutil.copytree(here / "machinery", tests / "machinery", ignore=shutil.ignore_patterns("test_*"))
    for name in ("__init__", "conftest"):
        shutil.copy(here / f"{name}.py", tests)
    (folder / "pytest.ini").write_text(
        "[pytest]\ntestpaths = tests\nmarkers = slow\n release\n required\n alone\n lacks\n"
    )
    return tests
