"""Detect real clocks and unseeded random numbers, which make replicas or two runs with the same seed differ.

    with guarded():
        world.run(scenario)

While a virtual loop runs in this thread, totora, user code and the code that they call must not read a real clock or draw random
numbers without a seed. If they do, `NondeterminismError` names the line and what to do instead. The error ends the run even if
the code catches it. Calls that the standard library (asyncio, logging) and test tools make for their own purposes are allowed.

A command that only the leader executes may do both. It gets the simulated time and seeded values (`env.stand_ins`).

The guard does not detect a clock function that was stored in an object before the guard started (`interception`).
The comparison of replicas detects its effects. `set_order` checks the order of sets.
"""

from collections.abc import Generator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from types import FrameType
from typing import Final, NoReturn

from ...raft.system import running_loop
from ...state.determinism.callers import caller_of
from ...state.determinism.interception import Replacement, Report, Source, intercepted
from ..env.clock import VirtualLoop
from ..env.gate import Gate

CLOCK_ADVICE: Final = (
    "read the clock where the command is proposed, and put the time into the command. To let something expire, use the "
    "age that the method pass_time of a state machine gets"
)
RANDOM_ADVICE: Final = (
    "pass the value as an argument of the command, or use random.Random with a seed from it"
)

_IS_EXEMPT: Final = ContextVar("is_exempt", default=False)


class NondeterminismError(AssertionError):
    """The code depends on a value that is different in each run.

    what: the function that was called, or "the order of a set".
    file, line: the position in the code.
    instead: what to do instead.
    """

    def __init__(self, told: str, what: str, file: str, line: int, instead: str) -> None:
        super().__init__(
            f"{file}:{line}: {told}, which is different on every replica and in every run: {instead}"
        )
        self.what = what
        self.file = file
        self.line = line
        self.instead = instead


def current_loop() -> VirtualLoop | None:
    """Return the virtual loop that runs in this thread, or None if calls in this thread are not checked."""
    loop = running_loop.current_loop()
    return loop if isinstance(loop, VirtualLoop) and not _IS_EXEMPT.get() else None


@contextmanager
def unguarded() -> Generator[None]:
    """Turn off the determinism checks in this block, for user code whose results do not affect the run."""
    token = _IS_EXEMPT.set(True)
    try:
        yield
    finally:
        _IS_EXEMPT.reset(token)


def is_run_once() -> bool:
    """Whether the leader alone executes the current code, so that replicas cannot differ by it."""
    loop = current_loop()
    return loop is not None and loop.is_run_once()


def report(frame: FrameType, does: str, what: str, instead: str) -> NoReturn:
    """End the run with an error that names the current line of `frame`.

    does: what the function does, as a part of the error message.
    """
    # Hide this frame from pytest, so that the traceback ends at the user's line.
    __tracebackhide__ = True
    _abort(_error_at(frame, does, what, instead))


def _error_at(frame: FrameType, does: str, what: str, instead: str) -> NondeterminismError:
    code = frame.f_code
    return NondeterminismError(f"{code.co_qualname} {does}", what, code.co_filename, frame.f_lineno, instead)


def _abort(error: NondeterminismError) -> NoReturn:
    __tracebackhide__ = True
    if (loop := current_loop()) is not None:
        loop.abort(error)
    raise error


def _check_caller(source: Source, frame: FrameType) -> Report | Replacement | None:
    """Decide what happens to an intercepted call of a clock or random function.

    Returns None to allow the call, a replacement in a command that only the leader executes, and otherwise a function
    that ends the run with NondeterminismError.
    """
    if current_loop() is None or (caller := caller_of(frame)) is None:
        return None
    if is_run_once() and (gate := Gate.inside()) is not None and gate.stand_ins is not None:
        return Replacement(partial(gate.stand_ins.of, source.name))
    advice = CLOCK_ADVICE if source.is_clock else RANDOM_ADVICE
    return partial(_abort, _error_at(caller, f"calls {source.name}()", source.name, advice))


def guarded() -> AbstractContextManager[ExitStack]:
    """Detect real clocks and unseeded random numbers in all modules of this process until the block ends.

    Calls can be nested.

    Yields a stack of callbacks that run when the outermost block ends.
    """
    return intercepted(_check_caller)
