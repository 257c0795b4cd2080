"""`TaskRunner`: runs a `Task` in a thread if it may run code of the user, and otherwise on the event loop."""

from collections.abc import Callable
from functools import partial
from typing import Final

from ....state.supervision.naming import Activity
from ....state.supervision.supervisor import SupervisedCall, Supervisor, Terms
from ....types import FAR_NS, LogIndex
from ...caller.execution import marked
from ...store.tasks import Task
from ..user_code.passive import is_passive


class TaskRunner:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor: Final = supervisor

    def run(self, task: Task, index: LogIndex, on_end: Callable[[], None], limit_ns: int = FAR_NS) -> bool:
        """Start a task, and return whether it has ended already.

        If not, it is supervised, and `on_end` follows once.

        index: the last applied entry, for messages.
        limit_ns: after this time `on_end` is called although the task has not ended. Its result must not be read then.
        """
        if self._supervisor.ports.calls is None or is_passive(task.hint):
            _execute(task)
            return True
        call = SupervisedCall(self._supervisor)
        if call.run(partial(_execute, task)):
            return True

        def ended() -> None:
            if not call.is_abandoned:
                on_end()

        call.watch(Terms(lambda: Activity("check", task.name, index), limit_ns, lambda _: on_end(), ended))
        return False


def _execute(task: Task) -> None:
    with marked():
        task.run()
