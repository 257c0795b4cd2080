"""`Workers`: an executor with processes in which a process that dies only fails its own task.

A process pool of `concurrent.futures` breaks completely when a process dies, and does not report which task caused it. Here, each
process has one task at a time. Processes are spawned. They end with their parent process, however it ends, and ignore Ctrl-C in
the terminal.
"""

import contextlib
import multiprocessing
import os
import queue
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from multiprocessing.connection import Pipe, wait
from multiprocessing.process import BaseProcess
from typing import Any, Final

from ..raft.system.processes import sigint_blocked

__all__ = ["WorkerDied", "Workers"]


_Task = tuple["Future[Any]", Callable[..., Any], tuple[Any, ...], dict[str, Any]]
_End = Any
"""An end of the pipe to a worker process. It is `Any` because its class is different on Windows."""

_SPAWN: Final = multiprocessing.get_context("spawn")


class WorkerDied(RuntimeError):
    """The process that executed a task has died. The text contains the signal or the exit code."""


class Workers(Executor):
    """An executor with up to `count` processes, which start when they are needed.

    Functions, arguments and results must support pickle.
    """

    def __init__(self, count: int) -> None:
        self._tasks: queue.SimpleQueue[_Task | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._closed = False
        self._slots = [_Slot(self._tasks, f"worker-{number}") for number in range(1, count + 1)]
        self._started = 0

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        with self._lock:
            if self._closed:
                raise RuntimeError("the workers are shut down")
            future: Future[T] = Future()
            self._tasks.put((future, fn, args, kwargs))
            if self._started < len(self._slots):
                self._slots[self._started].thread.start()
                self._started += 1
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        with self._lock:
            if cancel_futures:
                self._cancel()
            if not self._closed:
                self._closed = True
                for _ in range(self._started):
                    self._tasks.put(None)
        if wait:
            for slot in self._slots[: self._started]:
                slot.thread.join()

    def kill(self) -> None:
        """Shut down at once. Running tasks fail with WorkerDied, and waiting tasks are cancelled."""
        self.shutdown(wait=False, cancel_futures=True)
        for slot in self._slots:
            slot.kill()
        self.shutdown()

    @property
    def pids(self) -> list[int]:
        """The process IDs of the running processes."""
        return [pid for slot in self._slots if (pid := slot.pid) is not None]

    def _cancel(self) -> None:
        with contextlib.suppress(queue.Empty):
            while True:
                task = self._tasks.get_nowait()
                if task is not None:
                    task[0].cancel()
                    task[0].set_running_or_notify_cancel()
        # The loop above has also removed the None items that tell the threads to end, so put them back.
        if self._closed:
            for _ in range(self._started):
                self._tasks.put(None)


class _Slot:
    """A thread with one process, to which it sends tasks."""

    def __init__(self, tasks: queue.SimpleQueue[_Task | None], name: str) -> None:
        self._tasks = tasks
        self._process: BaseProcess | None = None
        self._connection: _End | None = None
        self._lock = threading.Lock()
        self._killed = False
        self.thread = threading.Thread(target=self._serve, name=name, daemon=True)

    @property
    def pid(self) -> int | None:
        process = self._process
        return None if process is None else process.pid

    def kill(self) -> None:
        """Kill the process, and do not start another one."""
        with self._lock:
            self._killed = True
            if self._process is not None:
                self._process.kill()

    def _serve(self) -> None:
        while (task := self._tasks.get()) is not None:
            future, fn, args, kwargs = task
            if not future.set_running_or_notify_cancel():
                continue
            try:
                worked, result = self._execute((fn, args, kwargs))
            except BaseException as error:
                future.set_exception(error)
            else:
                (future.set_result if worked else future.set_exception)(result)
            del task, future, fn, args, kwargs
        self._end()

    def _execute(self, what: tuple[Any, ...]) -> tuple[bool, Any]:
        """Execute a task in the process. Returns whether it succeeded, and its result or error.

        Raises WorkerDied if the process dies, and the errors of pickle.
        """
        connection, process = self._ready()
        try:
            connection.send(what)
            # A worker that dies closes its end of the pipe. Also wait for the process itself, because another process
            # may keep that end open.
            if connection in wait([connection, process.sentinel]) or connection.poll():
                outcome: tuple[bool, Any] = connection.recv()
                return outcome
        except EOFError, ConnectionError:
            pass
        self._end()
        raise WorkerDied(_describe_exit(process.exitcode))

    def _ready(self) -> tuple[_End, BaseProcess]:
        with self._lock:
            if self._killed:
                raise WorkerDied("the workers are shut down")
            if self._process is None or self._connection is None:
                ours, theirs = Pipe()
                process = _SPAWN.Process(target=_work, args=(theirs,), name=self.thread.name, daemon=True)
                with theirs, sigint_blocked():
                    process.start()
                self._process, self._connection = process, ours
            return self._connection, self._process

    def _end(self) -> None:
        """Close the connection, which ends the process, and wait for the end."""
        with self._lock:
            process, self._process = self._process, None
            connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
        if process is not None:
            process.join()


def _describe_exit(code: int | None) -> str:
    if code is not None and code < 0:
        with contextlib.suppress(ValueError):
            return f"its process died of {signal.Signals(-code).name}"
    return f"its process ended with exit code {code}"


def _work(connection: _End) -> None:
    """The main function of a process: execute tasks until the connection is closed."""
    # The worker ignores Ctrl-C itself, because its parent cannot block SIGINT for it on every system.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    threading.Thread(target=_end_with_parent, daemon=True).start()
    while True:
        outcome: tuple[bool, Any]
        try:
            try:
                fn, args, kwargs = connection.recv()
            except EOFError, ConnectionError:
                return  # Only here do these errors mean a closed pipe. The task may raise them too.
            outcome = True, fn(*args, **kwargs)
        except Exception as error:
            outcome = False, error
        try:
            connection.send(outcome)
        except ConnectionError:
            return
        except Exception as error:
            # The outcome cannot be pickled, so send an error that says why.
            connection.send((False, RuntimeError(f"{type(error).__name__}: {error}")))


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    if parent is not None:
        parent.join()
        os._exit(1)
