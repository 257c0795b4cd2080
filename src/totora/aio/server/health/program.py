"""`ProgramState`: what a node knows about the command that `totora run` starts beside it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class ProgramState:
    """`totora run` writes this, and the node publishes it.

    problem: why the host cannot be relied on; None: the command has stayed up, and answers its probe.
    failures: how often the command has ended by itself, or could not be started.
    """

    problem: str | None = "its command has not started yet"
    failures: int = 0
