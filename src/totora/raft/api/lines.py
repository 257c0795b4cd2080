"""Finds on the stack what has called totora: a line of the user's program, or a state machine."""

import sys
import warnings
from types import FrameType
from typing import Final, NamedTuple

_CALLS_MACHINES: Final = (
    "totora.state.apply",
    "totora.state.replica",
    "totora.state.stored",
    "totora.state.supervision",
)
"""The packages that call the methods of a state machine."""

_CALLS_CALLBACKS: Final = (
    "totora.raft.api",
    "totora.facade.machine_api",
    "totora.facade.log_api",
    "totora.facade.delayed",
)
"""The modules that pass a result on to the user's callbacks, while the applier is still on the stack."""

_RUNS_ONCE: Final = (
    "totora.state.apply.query.decoded",
    "totora.state.apply.query_runner.",
    "totora.state.apply.threaded_queries.",
    "totora.state.stored.data.run_query",
    "totora.classes.node.apply.queries.",
    "totora.classes.effects.recorder.",
    "totora.sqlite.methods.declared.executing",
)
"""How the full names of the functions begin that call a query, or a command that only the leader executes."""


class Line(NamedTuple):
    """A line of the user's program."""

    file: str
    number: int
    module: str


def users_line() -> Line | None:
    """Return the innermost line of this thread's stack that is outside of totora and the standard library."""
    frame = sys._getframe().f_back
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        package = module.partition(".")[0]
        if package != "totora" and package not in sys.stdlib_module_names:
            return Line(frame.f_code.co_filename, frame.f_lineno, module)
        frame = frame.f_back
    return None


def is_within_machine(asker: FrameType | None = None, *, only_replayed: bool = False) -> bool:
    """Whether the caller's caller is code of a state machine that a node is running.

    asker: the frame to ask about instead.
    only_replayed: count only code that every node executes, and that a replay of the log executes again.

    This reads the stack, because a flag around each call of a machine would slow down all commands of all programs.
    """
    # A process that has not imported this module runs no state machine, so the stack need not be searched.
    frame = (asker or sys._getframe(2)) if "totora.state.apply" in sys.modules else None
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        # The machine has already returned when a callback receives its result.
        if module.startswith(_CALLS_CALLBACKS):
            return False
        if only_replayed and f"{module}.{frame.f_code.co_name}".startswith(_RUNS_ONCE):
            return False
        if module.startswith(_CALLS_MACHINES):
            return True
        frame = frame.f_back
    return False


def warn_at_users_line(text: str) -> None:
    """Issue a RuntimeWarning at the user's line that has called totora. Python shows it once for each line and text.

    If there is no such line, as in the thread of a node, the warning points to the caller of this function.
    """
    line = users_line()
    if line is None or line.module not in sys.modules:
        warnings.warn(text, RuntimeWarning, stacklevel=2)
    else:
        shown = vars(sys.modules[line.module]).setdefault("__warningregistry__", {})
        warnings.warn_explicit(text, RuntimeWarning, line.file, line.number, line.module, shown)


def warn_without_raising(text: str) -> None:
    """Warn of a likely mistake like `warn_at_users_line`. If a filter turns the warning into an error, show it instead.

    The user's code may be correct, so a filter must not fail its command, or the start of its node.
    """
    try:
        warn_at_users_line(text)
    except RuntimeWarning as warning:
        line = users_line() or Line(__file__, 0, __name__)
        warnings.showwarning(warning, RuntimeWarning, line.file, line.number)
