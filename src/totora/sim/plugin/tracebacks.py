"""Shortens the tracebacks of failed simulated tests. Between a test and its state machine are more than ten functions of totora
and asyncio, which do not help to find the error.
"""

from types import TracebackType
from typing import Final

from ...errors import RaftError
from ..checks.replicas import Divergence
from ..determinism.guard import NondeterminismError

HIDDEN: Final = frozenset(("asyncio", "totora"))
"""The packages whose functions are left out."""

EXPLAINED: Final = (Divergence, NondeterminismError, RaftError)
"""The errors whose tracebacks are shortened even if totora raises them, because their text says what to correct.

An unexpected error in totora keeps its whole traceback.
"""


def shorten(error: BaseException) -> None:
    """Remove the functions of totora and asyncio from the traceback of this error and of its causes.

    The function that raised the error always remains.
    """
    seen: set[int] = set()
    following: BaseException | None = error
    while following is not None and id(following) not in seen:
        seen.add(id(following))
        steps = _steps(following.__traceback__)
        if steps and (isinstance(following, EXPLAINED) or not _is_hidden(steps[-1])):
            shown: TracebackType | None = None
            for step in reversed(steps):
                if shown is None or not _is_hidden(step):
                    shown = TracebackType(shown, step.tb_frame, step.tb_lasti, step.tb_lineno)
            following.__traceback__ = shown
        if isinstance(following, Divergence) and isinstance(following.__cause__, RaftError):
            # Hide the cause, because the message of the Divergence already includes its text.
            following.__cause__ = None
        following = following.__cause__ or (None if following.__suppress_context__ else following.__context__)


def _steps(traceback: TracebackType | None) -> list[TracebackType]:
    steps: list[TracebackType] = []
    while traceback is not None:
        steps.append(traceback)
        traceback = traceback.tb_next
    return steps


def _is_hidden(step: TracebackType) -> bool:
    return str(step.tb_frame.f_globals.get("__name__")).partition(".")[0] in HIDDEN
