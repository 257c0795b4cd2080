"""`Task`: a step that may run the user's code, so that a node can move it off its event loop.

See docs/appendix/design/execution.md.
"""

from collections.abc import Callable
from typing import Any, Self, cast

from ...state.machine.steps import STEP_ITEMS, Steps


class Task(int):
    """A function call that a generator of steps yields, so that its driver can run it in another thread.

    Steps usually yield the number of items that they have processed. A task is such a number, and counts as a whole
    step. If the driver continues the generator without calling `run`, the generator calls the function itself.

    name: describes the task in messages.
    hint: the annotation of the values that the function uses.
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


def as_task[T](name: str, hint: Any, function: Callable[[], T]) -> Steps[T]:
    """Call a function as a `Task`, possibly in another thread, and return its result.

    The function must not use the state, which a snapshot may replace meanwhile. `hint` is the annotation of the values
    that it uses.
    """
    # Yield once before the task, because the first step of a call's generator cannot hand a task to a thread.
    yield STEP_ITEMS
    task = Task(name, hint, function)
    yield task
    return cast(T, task.result())
