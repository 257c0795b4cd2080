"""Runs a program with default timeouts that a slow or stalling machine does not reach.

    python -m support.long_timeouts totora COMMAND...
    python support/long_timeouts.py FILE

The leader then stays, and nodes do not report that they are slow. A new cluster, and one whose leader was
killed, still elect a leader at once. Timeouts that the program sets itself are unchanged.
"""

import runpy
import sys
from importlib import import_module
from pathlib import Path
from typing import Any, Final

__all__ = ["TIMEOUTS", "extend_for_nodes"]

REQUEST_S: Final = 45.0
TIMEOUTS: Final[dict[str, Any]] = {
    "election_min_s": 6.0,
    "election_max_s": 8.0,
    "request_timeout_s": REQUEST_S,
}
"""Arguments for `Settings`."""


def extend_for_nodes() -> None:
    """Change the defaults of all nodes and clients of this process."""
    import_module("totora.config").Settings.__init__.__kwdefaults__.update(TIMEOUTS)
    _replace("totora.raft.node.health.delays", "SLOW_NS", int(REQUEST_S * 1e9))


def _extend_for_command(name: str) -> None:
    """Import only the modules that this command needs anyway."""
    timeout = {"timeout": REQUEST_S}
    import_module("totora.cli.commands").totora.context_settings["default_map"] = {
        **dict.fromkeys(("log", "status", "transfer"), timeout),
        "kv": dict.fromkeys(("put", "get", "cas", "delete", "list"), timeout),
        "members": {"list": timeout},
    }
    if name in ("etcd", "node", "serve"):
        extend_for_nodes()
    if name in ("append", "log"):
        _replace("totora.cli.support.running", "ASK_S", REQUEST_S)
    if name == "append":
        _replace("totora.cli.commands.append", "LAST_ANSWERS_S", REQUEST_S)


def _replace(module: str, name: str, value: float) -> None:
    constants = vars(import_module(module))
    assert name in constants, f"{module} has {name}"
    constants[name] = value


def main() -> None:
    program, *words = sys.argv = sys.argv[1:]
    if program == "totora":
        _extend_for_command(words[0])
        import_module("totora.cli.main").main()
    else:
        sys.path[0] = str(Path(program).parent)
        extend_for_nodes()
        runpy.run_path(program, run_name="__main__")


if __name__ == "__main__":
    main()
