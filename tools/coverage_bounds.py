"""Check the branch coverage of each layer: `python tools/coverage_bounds.py build/coverage.json`."""

import json
import sys
from pathlib import Path
from typing import Any, Final

BOUNDS_PERCENT: Final = {"core": 100.0, "session": 95.0, "storage": 95.0, "sqlite": 96.0, "state": 92.0}
_BACKUP_MODULES: Final = "backup", "backup_format", "frozen", "rescue", "restoring"
"""These modules of `offline` read and write the formats of the storage, so they share its bound."""
PATHS: Final = {
    "core": ("src/totora/raft/core/",),
    "session": ("src/totora/raft/session/",),
    "storage": ("src/totora/raft/storage/", *(f"src/totora/offline/{name}.py" for name in _BACKUP_MODULES)),
    "sqlite": ("src/totora/sqlite/",),
    "state": ("src/totora/state/",),
}


def percent(files: dict[str, Any]) -> float:
    """Return the percentage of lines and branches that were executed. It is 0 if there are none."""
    sums = [file["summary"] for file in files.values()]
    there = sum(s["num_statements"] + s["num_branches"] for s in sums)
    taken = sum(s["covered_lines"] + s["covered_branches"] for s in sums)
    return 100.0 * taken / there if there else 0.0


def gaps(files: dict[str, Any]) -> list[str]:
    """Return the lines and branches that were not executed, as one line for each file."""
    found: list[str] = []
    for path, file in sorted(files.items()):
        lines = ", ".join(map(str, file["missing_lines"]))
        branches = ", ".join(f"{a}->{b if b > 0 else 'exit'}" for a, b in file["missing_branches"])
        if lines or branches:
            found.append(f"    {path}: " + "; ".join(filter(None, [lines, branches])))
    return found


def main(report: str) -> int:
    """Print the coverage of each layer, and the gaps of layers below their bound. Returns 1 if there is such a layer."""
    all_files: dict[str, Any] = json.loads(Path(report).read_text())["files"]
    worst = 0
    for layer, bound in BOUNDS_PERCENT.items():
        files = {path: file for path, file in all_files.items() if path.startswith(PATHS[layer])}
        reached = percent(files)
        short = reached < bound
        print(f"  {layer:<8} {reached:6.2f} %  (bound {bound:g} %){'  too low' if short else ''}")
        if short:
            worst = 1
            print("\n".join(gaps(files) or ["    no file of this layer was measured"]))
    return worst


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
