"""One of the bugs with a run that shows it, for tests of what happens once something is found."""

import os
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final

from totora.sim.simulation import Plan

from . import seeded_bug as seeded_bug_by_name

__all__ = ["BREAKS", "BROKEN", "seeded_bug", "seeded_bug_environment"]

NAME: Final = "log_not_compared"
BROKEN: Final = "HandleRequestVoteRequest"
BREAKS: Final = Plan(seed=500, seconds=1.5)
"""A short run that shows it, with few faults: it is shrunk within a second."""

ROOT: Final = Path(__file__).parents[2]


def seeded_bug() -> AbstractContextManager[None]:
    """In this process."""
    return seeded_bug_by_name(NAME)


def seeded_bug_environment(folder: Path) -> dict[str, str]:
    """In every Python process that is started with these variables."""
    (folder / "sitecustomize.py").write_text(
        "import sys\n"
        f"sys.path.append({str(ROOT)!r})\n"
        "from tests.mutants import seeded_bug\n"
        f"context = seeded_bug({NAME!r})\n"
        "context.__enter__()\n"
    )
    return {"PYTHONPATH": os.pathsep.join(filter(None, (str(folder), os.environ.get("PYTHONPATH"))))}
