"""`Bug`: a small change of a function's source, inserted for a while and removed again."""

import ast
import inspect
import textwrap
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import CodeType, FunctionType, TracebackType
from typing import Any, Final

from totora.schema.analyses import forget_analyses
from totora.sim.simulation import WorkloadName

__all__ = ["Bug", "InvalidPatch", "Mistake"]

type Mistake = tuple[Callable[..., Any], str, str]
"""A function, text that it contains exactly once, and the text that replaces it."""

_WATCH: Final = "_crash_watch"
"""The global name by which a patched function finds its `_CrashWatch`."""


class InvalidPatch(Exception):
    """The patch does not apply, or it crashed. So it shows nothing about the tests."""


@dataclass(frozen=True)
class Bug:
    """A seeded bug. It names tests that must fail, and may name a property of random runs.

    breaks: the rule that the bug breaks, in words.
    source: the document that states the rule, or a project that had this bug.
    violates: the property that random runs report, as in `Report.broken`. Several, if either check may come first.
    tests: the names of tests that must fail, each of them. Whether they do must not depend on real time.
    unlikely: why random runs rarely find the bug.
    workload: what the clients do in the random runs. Default: the seed chooses.
    faults: the kinds of faults in these runs, if the bug needs them more often than they happen among all kinds.
    """

    name: str
    breaks: str
    source: str
    mistakes: Sequence[Mistake]
    violates: Sequence[str] = ()
    tests: Sequence[str] = ()
    unlikely: str = ""
    workload: WorkloadName | None = None
    faults: Sequence[str] = ()

    @contextmanager
    def insert(self) -> Generator[None]:
        """Insert the bug into this process while the context is open, also for existing references to the functions.

        Raises InvalidPatch at the end if a patched function crashed, even if its caller has handled the error.
        """
        watch = _CrashWatch()
        with ExitStack() as undo:
            undo.callback(watch.check, self.name)
            # Kept results would hide a bug in the analysis of types, or outlive it.
            forget_analyses()
            undo.callback(forget_analyses)
            for function, source in self.sources().items():
                undo.callback(setattr, function, "__code__", function.__code__)
                undo.callback(function.__globals__.pop, _WATCH, None)
                function.__globals__[_WATCH] = watch
                function.__code__ = _compile(source, self.name)
            yield

    def sources(self) -> dict[FunctionType, str]:
        """The patched functions with their new source. Raises InvalidPatch."""
        sources: dict[FunctionType, str] = {}
        for wrapped, right, wrong in self.mistakes:
            function = _unwrap(wrapped)
            source = sources.get(function) or textwrap.dedent(inspect.getsource(function))
            if (count := source.count(right)) != 1:
                raise InvalidPatch(f"{self.name}: {function.__qualname__} contains {right!r} {count} times")
            sources[function] = source.replace(right, wrong)
        return sources


class _CrashWatch:
    """A context around the body of a patched function. It records programming errors."""

    def __init__(self) -> None:
        self._crash: BaseException | None = None

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        is_raised_here = traceback is not None and traceback.tb_next is None
        if isinstance(error, (NameError, AttributeError, TypeError)) or (
            is_raised_here and kind in (KeyError, IndexError, ValueError, ZeroDivisionError)
        ):
            self._crash = error

    def check(self, name: str) -> None:
        if self._crash is not None:
            raise InvalidPatch(f"{name}: the patch crashed with {self._crash!r}") from self._crash


def _compile(source: str, name: str) -> CodeType:
    """Compile a function, with its body inside the crash watch."""
    module = ast.parse(source)
    (function,) = module.body
    function.body = [ast.With([ast.withitem(ast.Name(_WATCH, ast.Load()))], function.body)]
    code = compile(ast.fix_missing_locations(module), f"<{name}>", "exec")
    if function.type_params:  # Python defines such a function within a scope for these parameters.
        code = _inner(code, f"<generic parameters of {function.name}>")
    return _inner(code, function.name)


def _inner(code: CodeType, name: str) -> CodeType:
    return next(each for each in code.co_consts if isinstance(each, CodeType) and each.co_name == name)


def _unwrap(function: Any) -> FunctionType:
    # The decorators of replicated objects keep the function in an attribute.
    function = getattr(function, "function", function)
    return inspect.unwrap(getattr(function, "__func__", function))
