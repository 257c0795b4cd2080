"""The part of `children` that `totora run --dev` needs, for Windows."""

import sys

assert sys.platform == "win32", "type checkers skip the rest of this module on other systems"

import asyncio
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from typing import Final, Literal

from ...raft.system.windows_processes import ProcessTree, ctrl_c_left_to_child
from ..support import ctrl_c
from ..support.exits import Failed
from ..support.text import why
from .children import Outcome

POLL_S: Final = 0.05

KILL_S: Final = 5.0
"""How long to wait for killed processes, which hold their files and ports until they are gone."""


class Child:
    """A running command. It is over when its first process has ended."""

    def __init__(self, processes: ProcessTree) -> None:
        self._processes = processes

    @property
    def is_over(self) -> bool:
        return self._processes.exit_code is not None

    async def wait(self) -> Outcome:
        while (code := self._processes.exit_code) is None:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return Outcome(code, stop_signal=0, was_killed=False)


@asynccontextmanager
async def supervised(
    command: Sequence[str],
    variables: Mapping[str, str],
    kind: Literal["server"],
    grace_s: float,
    *,
    gets_signals: bool = True,
) -> AsyncGenerator[Child]:
    """Start a command. All its processes are stopped at the end of the block. Raises Failed if it cannot start.

    grace_s: how long a node may take to end. Another command cannot be asked to end, so it is killed at once.
    gets_signals: whether it gets Ctrl-C from the console. If not, it must be a node that has called `stop_when_asked`.
    """
    try:
        processes = ProcessTree(command, variables, gets_ctrl_c=gets_signals)
    except OSError as error:
        raise Failed(f"cannot run {command[0]!r}: {why(error)}") from error
    with closing(processes):
        child = Child(processes)
        try:
            yield child
        finally:
            if not gets_signals:
                processes.ask_to_stop()
                await _until(lambda: child.is_over, grace_s)
            processes.kill()
            await _until(lambda: not processes.has_processes, KILL_S)


async def run_server(command: Sequence[str], variables: Mapping[str, str], grace_s: float) -> int:
    """Run a command, and return its exit code. Raises Failed if it cannot be started.

    As at a terminal of POSIX, the command alone decides whether Ctrl-C ends it.
    """
    with ctrl_c_left_to_child(ctrl_c.received.add):
        async with supervised(command, variables, "server", grace_s) as child:
            return (await child.wait()).code


async def _until(condition: Callable[[], bool], timeout_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
