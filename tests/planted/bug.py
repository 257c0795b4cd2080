"""`Bug`: a small change of a function's source, inserted for a while and removed again."""

from __future__ import annotations

import inspect
import sys
import textwrap
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import CodeType, FunctionType
from typing import Any, Final, Literal, TypeAlias

__all__ = ["Bug", "Mistake", "broken"]

Mistake: TypeAlias = tuple[Callable[..., Any], str, str]
"""A function, text that it contains exactly once, and the text that replaces it."""

NAME_CHARS_MAX: Final = 48


@dataclass(frozen=True)
class Bug:
    """A seeded bug.

    breaks: the rule that the bug breaks.
    source: the document that states the rule, or a project that had this bug.
    unlikely: why random runs rarely find the bug; empty if they find it.
    by: the test that finds an unlikely bug.
    workload: what the clients do in the random runs. Default: each run chooses.
    """

    name: str
    breaks: str
    source: str
    mistakes: Sequence[Mistake]
    unlikely: str = ""
    by: str = ""
    workload: Literal["dict"] | None = None

    @contextmanager
    def plant(self) -> Generator[None]:
        """Insert the bug into this process while the context is open, also for existing references to the functions."""
        with ExitStack() as planted:
            for function in dict.fromkeys(function for function, _, _ in self.mistakes):
                code = broken(
                    function, [each[1:] for each in self.mistakes if each[0] == function], self.name
                )
                planted.enter_context(_swapped(_plain(function), code))
            yield


def broken(function: Callable[..., Any], edits: Sequence[tuple[str, str]], name: str) -> CodeType:
    """The function's code after these replacements."""
    plain = _plain(function)
    source = textwrap.dedent(inspect.getsource(plain))
    for right, wrong in edits:
        found = source.count(right)
        assert found == 1, f"{plain.__qualname__} contains {right!r} {found} times"
        source = source.replace(right, wrong)
    assert not plain.__code__.co_freevars, f"{plain.__qualname__} is created again by each call"
    namespace: dict[str, Any] = {}
    text = "from __future__ import annotations\n" + source
    exec(compile(text, f"<{name}>", "exec"), dict(sys.modules[plain.__module__].__dict__), namespace)  # noqa: S102
    return _plain(namespace[plain.__name__]).__code__


def _plain(function: Any) -> FunctionType:
    function = getattr(
        function, "function", function
    )  # The decorators of replicated objects wrap the function.
    inner = inspect.unwrap(getattr(function, "__func__", function))
    assert isinstance(inner, FunctionType)
    return inner


@contextmanager
def _swapped(function: FunctionType, code: CodeType) -> Generator[None]:
    right = function.__code__
    function.__code__ = code
    try:
        yield
    finally:
        function.__code__ = right
