"""Show how much time the event loop of the leader spends in each layer.

    python -m bench.commit --in-flight 1,64,1024 --payload 16 --profile build/profile
    python -m bench.shares build/profile/*.prof

Reads the profiles of `bench.tools.commit --profile`. Prints a table with a row for each layer and a
column for each file, in microseconds per commit. cProfile makes function calls of Python slower
than they are. Time in which the loop waits is not included.
"""

from __future__ import annotations

import pstats
from collections import defaultdict
from pathlib import Path
from typing import Any, Final

from bench.harness.options import argument_parser
from support.counts import LAYERS

__all__ = ["main", "shares"]

CALLERS: Final = "the load's own"
BUILT_IN: Final = "built-in functions, the system's calls among them"


def shares(path: Path) -> dict[str, float]:
    """Return the microseconds per commit, by layer. Raises ValueError if the file is not such a profile."""
    stats: dict[tuple[str, int, str], tuple[int, int, float, float, Any]]
    stats = pstats.Stats(str(path)).stats  # type: ignore[attr-defined]
    spent_s: dict[str, float] = defaultdict(float)
    commits = 0
    for (file, _, name), (_, calls, own_s, _, _) in stats.items():
        spent_s[_layer(file)] += own_s
        if name == "propose" and file.endswith("log_api.py"):
            commits += calls
    if not commits:
        raise ValueError(f"{path} is of no load that proposes")
    return {layer: seconds * 1e6 / commits for layer, seconds in spent_s.items()}


def _layer(file: str) -> str:
    parts = Path(file).parts
    if "totora" in parts:
        inside = parts[len(parts) - parts[::-1].index("totora") :]
        layer = inside[1] if inside[0] == "raft" else inside[0]
        return layer if layer in LAYERS else "totora's rest"
    return BUILT_IN if file == "~" else CALLERS


def main(arguments: list[str] | None = None) -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    try:
        columns = [shares(path) for path in options.files]
    except (OSError, ValueError) as error:
        parser.error(str(error))
    layers = [
        layer for layer in (*LAYERS, "totora's rest", BUILT_IN, CALLERS) if any(layer in c for c in columns)
    ]
    print("| microseconds a commit |", " | ".join(path.stem for path in options.files), "|")
    print("|---" * (len(columns) + 1) + "|")
    for layer in layers:
        print(f"| {layer} |", " | ".join(f"{column.get(layer, 0):.2f}" for column in columns), "|")
    print("| all |", " | ".join(f"{sum(column.values()):.2f}" for column in columns), "|")


if __name__ == "__main__":
    main()
