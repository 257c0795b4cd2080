"""Runs the commands of the user as child processes, under `supervisor.py`."""

from __future__ import annotations

import asyncio
import signal
import socket
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from . import supervisor
from .exits import Failed

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Child:
    """A running command. process: its supervisor, which ends with it."""

    name: str
    process: asyncio.subprocess.Process
    control: socket.socket

    def send_signal(self, number: int) -> None:
        """Send a signal to the first process of the command."""
        self._send(f"signal {number}")

    def stop(self, grace_s: float) -> None:
        """Send SIGTERM to all processes of the command, and SIGKILL after this time."""
        self._send(f"stop {grace_s}")

    async def wait(self) -> int:
        """Return the exit code as a shell does. Raises Failed if the command could not be started."""
        code = await self.process.wait()
        with suppress(OSError):
            if why := self.control.recv(1_024):
                raise Failed(f"cannot run {self.name!r}: {why.decode()}")
        return code if code >= 0 else 128 - code

    def _send(self, line: str) -> None:
        with suppress(OSError):  # The command has ended.
            self.control.send(f"{line}\n".encode())


@asynccontextmanager
async def supervised(
    command: Sequence[str],
    environ: Mapping[str, str],
    grace_s: float,
    *,
    keep_orphans: bool = False,
    new_session: bool = False,
) -> AsyncGenerator[Child]:
    """Start a command. It is stopped at the end of the block, or if this process dies.

    grace_s: the time between SIGTERM and SIGKILL then.
    keep_orphans: if the command ends by itself, the processes that it has started continue.
    new_session: it gets no signals from the terminal.
    """
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-I", "-S", supervisor.__file__, str(theirs.fileno()), str(grace_s)),
                "keep" if keep_orphans else "stop",
                # The children of uvloop do not inherit ignored signals.
                "nohup" if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else "hup",
                *command,
                env=dict(environ),
                pass_fds=(theirs.fileno(),),
                start_new_session=new_session,
            )
        ours.setblocking(False)
        child = Child(command[0], process, ours)
        try:
            yield child
        finally:
            child.stop(grace_s)
            await process.wait()


async def run_server(command: Sequence[str], environ: Mapping[str, str], grace_s: float) -> int:
    """Run a command that gets the signals of this process, and return its exit code. Cancelling sends SIGTERM.

    Only its first process gets them, because servers let their workers finish in their own ways.
    Raises Failed if it cannot be started, or does not end within `grace_s` after SIGTERM or SIGINT.
    """
    received: set[int] = set()

    def forward(number: int) -> None:
        child.send_signal(number)
        received.add(number)
        is_stop = number in (signal.SIGTERM, signal.SIGINT)
        if is_stop and deadline.when() is None and child.process.returncode is None:
            deadline.reschedule(asyncio.get_running_loop().time() + grace_s)

    async with supervised(command, environ, grace_s) as child:
        try:
            async with asyncio.timeout(None) as deadline:
                with _handling_signals(forward):
                    code = await child.wait()
        except TimeoutError:
            raise Failed(
                f"{child.name!r} did not end within {grace_s:g} s (--grace), and was killed"
            ) from None
        except asyncio.CancelledError:
            child.send_signal(signal.SIGTERM)
            with suppress(TimeoutError):
                await asyncio.wait_for(child.process.wait(), grace_s)
            raise
        finally:
            child.stop(0)
    # SIGTERM is how service managers stop a server, so it is a success.
    return 0 if signal.SIGTERM in received and code == 128 + signal.SIGTERM else code


@contextmanager
def _handling_signals(handle: Callable[[int], None]) -> Generator[None]:
    """Unlike `loop.add_signal_handler`, this restores the former handlers."""
    loop = asyncio.get_running_loop()
    before = {
        each: signal.signal(each, lambda number, _: loop.call_soon_threadsafe(handle, number))
        for each in supervisor.FORWARDED
    }
    try:
        yield
    finally:
        for each, handler in before.items():
            signal.signal(each, handler)


async def first_of(*coroutines: Coroutine[Any, Any, T]) -> T:
    """Return the result of the coroutine that ends first, after the others were cancelled and have ended."""
    tasks = [asyncio.create_task(each) for each in coroutines]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
