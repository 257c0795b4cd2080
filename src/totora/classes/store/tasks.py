"""`Task`: a step that may run code of the user, which a node then keeps from its event loop (docs/design/execution.md)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Self, TypeVar, cast

from ...state.machine.steps import STEP_ITEMS, Steps

T = TypeVar("T")


class Task(int):
    """Steps yield it in place of a number of items, and it counts as a whole step.

    Whoever runs the steps may call `run` in any thread before it continues them. Otherwise the steps call it themselves.

    name: for messages. hint: the annotation of the values that the function uses.
    """

    name: str
    hint: Any
    _function: Callable[[], object] | None
    _result: object
    _error: BaseException | None

    def __new__(cls, name: str, hint: Any, function: Callable[[], object]) -> Self:
        task = super().__new__(cls, STEP_ITEMS)
        task.name = name
        task.hint = hint
        task._function = function
        task._error = None
        return task

    def run(self) -> None:
        """Call the function, unless that is done, and keep its outcome."""
        function = self._function
        if function is None:
            return
        self._function = None
        try:
            self._result = function()
        except BaseException as error:
            self._error = error

    def result(self) -> object:
        """Return or raise the outcome of the function."""
        self.run()
        if self._error is not None:
            raise self._error
        return self._result


def as_task(name: str, hint: Any, function: Callable[[], T]) -> Steps[T]:
    """Call a function that uses values of this annotation. It must not use the state, which a snapshot may replace meanwhile."""
    # The first step of a call runs in a function that passes no task on, so the current step must end before this one.
    yield STEP_ITEMS
    task = Task(name, hint, function)
    yield task
    return cast(T, task.result())
