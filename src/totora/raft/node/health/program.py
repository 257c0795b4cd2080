"""`ProgramState`: what a node knows about the command that `totora run` starts beside it."""

from dataclasses import dataclass
from typing import Final

NOT_STARTED: Final = "its command has not started yet"
"""The value of `ProgramState.problem` until the node has caught up for the first time."""

RESTARTING: Final = "its command is being restarted"
"""The value of `ProgramState.problem` from a request for a restart until the former command has ended."""


@dataclass(slots=True)
class ProgramState:
    """The state of the command that `totora run` starts beside a node. `totora run` writes it, and the node publishes
    it.

    problem: why the host is not ready, or None if the command has stayed up, and has answered its probe.
    delay: says that a command which has worked answers its probe too late, or is None. The host stays ready, because
        the probe waits behind the requests of users, so that load would make all hosts unready together.
    failures: how often the command has ended by itself, or could not be started.
    """

    problem: str | None = NOT_STARTED
    delay: str | None = None
    failures: int = 0
