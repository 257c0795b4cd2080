"""Runs the commands of the user as child processes, under `supervisor.py`."""

import asyncio
import math
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final, Literal

import click

from ...raft.system.native_threads import new_queue, start_thread, unpatched
from ..support import ctrl_c
from ..support.blocked_loop import count_signal
from ..support.exits import Failed, Interrupted
from . import supervisor
from .inherited import inherited

_supervisors: Final[set[int]] = set()
"""The process IDs of the supervisors that run now."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a command has ended.

    code: the exit code of its first process, as a shell gives it.
    stop_signal: the signal because of which it was stopped, or 0 if there was none.
    was_killed: whether one of its processes needed SIGKILL.
    """

    code: int
    stop_signal: int
    was_killed: bool


class Child:
    """A running command. It is over when its supervisor says so, or else when none of its processes is left."""

    def __init__(
        self, name: str, control: socket.socket, grace_s: float, on_stop: Callable[[], None]
    ) -> None:
        self._name = name
        self._control = control
        self._grace_s = grace_s
        self._on_stop = on_stop
        self._deadline = math.inf
        self._got_sigterm = False
        self._first: int | None = None
        self._outcome: Outcome | None = None
        self._failure: str | None = None
        self._over = asyncio.Event()

    @property
    def is_over(self) -> bool:
        return self._over.is_set()

    def report_signal(self, number: int) -> None:
        """Tell the supervisor that this process has got a signal. A signal handler may call this."""
        self._got_sigterm |= number == signal.SIGTERM
        self._send(f"signal {number}")

    def stop(self, grace_s: float) -> None:
        """Stop the command within this time. A second call can only shorten the time."""
        self._deadline = min(self._deadline, time.monotonic() + grace_s)
        self._send(f"stop {grace_s}")

    async def wait(self) -> Outcome:
        """Wait until the command is over. Raises Failed if it could not be started, or has lost its supervisor."""
        await self._over.wait()
        if self._failure is not None:
            raise Failed(f"cannot run {self._name!r}: {self._failure}")
        if self._outcome is None:
            raise Failed(f"{self._name!r} was stopped, because the process that supervised it has died")
        return self._outcome

    def _send(self, line: str) -> None:
        # Sending fails if the supervisor has already ended, and then it needs no more requests.
        with suppress(OSError):
            self._control.send(f"{line}\n".encode())

    async def follow(self, process: subprocess.Popen[bytes], others: set[int] | None) -> None:
        """Read the reports of the supervisor until it ends, and take over if it dies.

        others: the descendants that this process had before it started the command, or None if the system cannot list
            them.
        """
        loop, rest = asyncio.get_running_loop(), b""
        try:
            with suppress(ConnectionError):
                while data := await loop.sock_recv(self._control, 4_096):
                    *lines, rest = (rest + data).split(b"\n")
                    for line in lines:
                        self._on_report(*line.decode().split(" ", 1))
            # This wait is short, because the supervisor closes its socket only by ending.
            process.wait()
            if self._outcome is None and self._failure is None:
                await self._stop_orphans(others)
        finally:
            self._over.set()

    def _on_report(self, kind: str, value: str) -> None:
        if kind == "started":
            self._first = int(value)
        elif kind == "failed":
            self._failure = value
        elif kind == "stopping":
            self._on_stop()
        elif kind == "refused":
            self._warn_of_refusal(int(value))
        else:
            code, stop_signal, was_killed = map(int, value.split())
            # The supervisor may have ended before it learned of the SIGTERM that this process has got.
            if self._got_sigterm and self._deadline < math.inf:
                stop_signal = stop_signal or signal.SIGTERM
            self._outcome = Outcome(code, stop_signal, bool(was_killed))

    def _warn_of_refusal(self, pid: int) -> None:
        command = click.get_current_context().command_path
        # Printing fails if the terminal was closed, which must not end the supervision.
        with suppress(OSError):
            click.echo(f"{command}: no permission to stop process {pid}: waiting until it ends", err=True)

    async def _stop_orphans(self, others: set[int] | None) -> None:
        """Stop the processes of a command whose supervisor has died, and wait until they have ended."""

        def find() -> list[int]:
            if others is not None:
                return supervisor.descendants(others | _supervisors)
            return [] if self._first is None else supervisor.group_of(self._first)

        self.stop(self._grace_s)
        supervisor.terminate(find, self._deadline)
        refused: set[int] = set()
        while left := find():
            if time.monotonic() >= self._deadline:
                for pid in set(supervisor.send(left, signal.SIGKILL)) - refused:
                    refused.add(pid)
                    self._warn_of_refusal(abs(pid))
            await asyncio.sleep(supervisor.POLL_INTERVAL_S)
            _collect(left)


def _collect(pids: Iterable[int]) -> None:
    """Reap those of the processes that are children of this one and have ended, so that no zombies remain."""
    for pid in pids:
        with suppress(ChildProcessError):
            os.waitpid(pid, os.WNOHANG)


@asynccontextmanager
async def supervised(
    command: Sequence[str],
    variables: Mapping[str, str],
    kind: Literal["job", "server"],
    grace_s: float,
    *,
    last_grace_s: float | None = None,
    drain_s: float = 0.0,
    directory: str | None = None,
    gets_signals: bool = True,
    on_stop: Callable[[], None] = lambda: None,
) -> AsyncGenerator[Child]:
    """Start a command. It is stopped at the end of the block, which waits for that even if it is cancelled.

    variables: are added to its environment.
    kind: the processes that a job has started continue if it ends by itself. Those of a server are stopped.
    grace_s: the time between SIGTERM and SIGKILL.
    last_grace_s: that time if this process dies. Default: `grace_s`.
    drain_s: a server gets the SIGTERM of this process so much later.
    directory: where it starts. Default: where this process has started.
    gets_signals: whether it gets the signals of this process and those of the terminal.
    on_stop: is called when a signal begins the stop of a server. Ctrl-C does not, because the server may continue.
    """
    ours, theirs = socket.socketpair()
    with ours, theirs, ExitStack() as stack:
        ours.setblocking(False)
        child = Child(command[0], ours, grace_s, on_stop)
        if gets_signals:
            stack.enter_context(handling_signals(supervisor.FORWARDED, child.report_signal))
        others = set(supervisor.descendants()) if supervisor.adopt_orphans() else None
        words = kind, str(grace_s), str(grace_s if last_grace_s is None else last_grace_s), str(drain_s)
        process = _start_supervisor(
            theirs.fileno(), words, command, variables, directory, new_session=not gets_signals
        )
        theirs.close()
        _supervisors.add(process.pid)
        following = asyncio.create_task(child.follow(process, others))
        try:
            yield child
        finally:
            child.stop(grace_s)
            try:
                await _despite_cancellation(following)
            finally:
                _supervisors.remove(process.pid)


def _start_supervisor(
    control: int,
    words: Sequence[str],
    command: Sequence[str],
    variables: Mapping[str, str],
    directory: str | None,
    *,
    new_session: bool,
) -> subprocess.Popen[bytes]:
    """Start `supervisor.py` for a command, with the environment and limits that this process has inherited.

    The event loop is not used for this, because event loops differ in the descriptors and signals that they pass on.
    """
    start = inherited()
    limits = ",".join(f"{which}:{soft}:{hard}" for which, (soft, hard) in start.changed_limits().items())
    ignored, blocked = (
        ",".join(f"{each:d}" for each in numbers) for numbers in (start.ignored, start.blocked)
    )
    script = sys.executable, "-I", "-S", supervisor.__file__
    results = new_queue()

    def spawn() -> None:
        # The supervisor inherits the mask, so that no signal ends it while its interpreter starts.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, supervisor.FORWARDED)
        try:
            process = subprocess.Popen(
                [*script, str(control), *words, ignored, blocked, limits, *command],
                env=start.environment(variables),
                pass_fds=(control, *start.open_descriptors()),
                cwd=directory or start.changed_directory(),
                umask=start.umask,
                start_new_session=new_session,
            )
        except Exception as error:
            results.put(error)
        else:
            results.put(process)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    if os.close is not unpatched("os", "close") and subprocess.Popen is unpatched("subprocess", "Popen"):
        # In this thread, gevent would defer the closing of a pipe for which the standard Popen waits.
        start_thread(spawn, "totora-spawn")
    else:
        spawn()
    result: subprocess.Popen[bytes] | Exception = results.get()
    if isinstance(result, Exception):
        raise result
    return result


async def _despite_cancellation(task: asyncio.Task[None]) -> None:
    """Wait until the task has ended. A cancellation is raised only then."""
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancelled = error
    task.result()
    if cancelled is not None:
        raise cancelled


async def run_job(
    command: Sequence[str], variables: Mapping[str, str], grace_s: float, last_grace_s: float
) -> int:
    """Run the user's command for a caller that holds a lock, and return its exit code.

    grace_s: the time between SIGTERM and SIGKILL after a signal to this process.
    last_grace_s: that time if this is cancelled because the lock was lost, or if this process dies.

    Raises Failed if the command cannot be started or loses its supervisor, and Interrupted if a signal has stopped it.
    """
    async with supervised(command, variables, "job", grace_s, last_grace_s=last_grace_s) as child:
        try:
            outcome = await child.wait()
        except asyncio.CancelledError:
            child.stop(last_grace_s)
            outcome = await child.wait()
            # If a signal has stopped the command, Interrupted is raised below instead, so that `totora elect` ends and
            # does not take part in the next election.
            if not outcome.stop_signal:
                raise
    if outcome.stop_signal:
        raise Interrupted(outcome.stop_signal)
    return outcome.code


async def run_server(
    command: Sequence[str],
    variables: Mapping[str, str],
    grace_s: float,
    *,
    drain_s: float = 0.0,
    directory: str | None = None,
    on_stop: Callable[[], None] = lambda: None,
) -> int:
    """Run a command whose first process gets the signals of this process, and return its exit code.

    drain_s, directory, on_stop: see `supervised`.

    Cancelling sends SIGTERM. Raises Failed if it cannot be started, or does not end within `grace_s` after a signal.
    """
    async with supervised(
        command, variables, "server", grace_s, drain_s=drain_s, directory=directory, on_stop=on_stop
    ) as child:
        outcome = await child.wait()
    if outcome.stop_signal and outcome.was_killed:
        raise Failed(f"{command[0]!r} did not end within {grace_s:g} s (--grace), and was killed")
    # SIGTERM is how service managers stop a server, so it is a success.
    return 0 if outcome.stop_signal == signal.SIGTERM == outcome.code - 128 else outcome.code


@contextmanager
def handling_signals(numbers: Iterable[int], handle: Callable[[int], object]) -> Generator[None]:
    """Call `handle` for each of these signals that arrives within the block.

    Unlike `loop.add_signal_handler`, this restores the former handlers, and does not wait until the loop is free.
    """

    loop = asyncio.get_running_loop()

    def on_signal(number: int, _: object) -> None:
        ctrl_c.received.add(number)
        if number in (signal.SIGINT, signal.SIGTERM):
            count_signal(loop, number)
        handle(number)

    before = {each: signal.signal(each, on_signal) for each in numbers}
    try:
        yield
    finally:
        for each, handler in before.items():
            signal.signal(each, handler)


async def first_of[T](*coroutines: Coroutine[Any, Any, T]) -> T:
    """Return the result of the coroutine that ends first, after the others were cancelled and have ended."""
    tasks = [asyncio.create_task(each) for each in coroutines]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
