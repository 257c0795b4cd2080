"""Measure the processor time of `import totora` and `totora --help`.

    python -m bench.startup [--runs 20]

Prints one JSON line for each run, in milliseconds, including the start of the
interpreter, which is also shown separately. Public names are loaded when they are used, so the
import of a node is measured, too. Exits with 1 if the import takes 60 ms or more, or the help 150
ms.
"""

import argparse
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from bench.harness.output import emit

COMMANDS: Final = {
    "python": (sys.executable, "-c", "pass"),
    "import totora": (sys.executable, "-c", "import totora"),
    "from totora import Node": (sys.executable, "-c", "from totora import Node"),
    "totora --help": (str(Path(sys.executable).with_name("totora")), "--help"),
}

LIMITS_MS: Final = {"import totora": 60.0, "totora --help": 150.0}


def cpu_ms(command: Sequence[str]) -> float:
    """Run a command and return its processor time in milliseconds, as reported by the kernel."""
    cached = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, env=cached)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit(f"{command} failed")
    return (usage.ru_utime + usage.ru_stime) * 1e3


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--runs", type=int, default=20, metavar="N")
    runs = parser.parse_args().runs
    # The commands alternate, so that activity on the machine affects all of them.
    times = [{name: cpu_ms(command) for name, command in COMMANDS.items()} for _ in range(runs)]
    for run in times:
        emit(**run)
    return int(any(min(run[name] for run in times) >= limit for name, limit in LIMITS_MS.items()))


if __name__ == "__main__":
    sys.exit(main())
