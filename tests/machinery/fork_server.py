"""The fork server of `tests.machinery.programs`: it imports totora once, and forks a child for each requested program.

The child runs the program as the interpreter would, with its own arguments, environment and standard streams. Signals, the end
of the interpreter and the exit code are real. `python -m tests.machinery.fork_server DESCRIPTOR` gets one end of a pair of
sockets, and ends when the other end is closed.
"""

import atexit
import contextlib
import gc
import importlib
import json
import os
import pkgutil
import runpy
import select
import signal
import socket
import sys
import threading
import types
import warnings
from pathlib import Path
from typing import Any, Final, NamedTuple

OTHERS: Final = (
    "pytest",
    "rich.live",
    "rich.progress_bar",
    "rich.table",
    "uvloop",
    "support.waiting",
)


class Request(NamedTuple):
    """A program to run. connection: receives the process ID and the exit code."""

    connection: socket.socket
    streams: list[int]
    words: list[str]
    env: dict[str, str]
    cwd: str


def import_all() -> None:
    """Import all modules of totora except programs, plugins and those for Windows, and those that totora imports on demand.

    It omits the backend for Django, which registers adapters of `sqlite3`, and which some environments cannot load.
    """
    import totora

    modules = [
        each for each in pkgutil.iter_modules(totora.__path__, "totora.") if each.name != "totora.django"
    ]
    for module in modules:
        is_program = module.name.endswith(("__main__", "pytest_plugin", "plugin.seeds", "plugin.repetition"))
        if not is_program and ".windows_" not in module.name:
            imported = importlib.import_module(module.name)
            modules += pkgutil.iter_modules(getattr(imported, "__path__", ()), f"{module.name}.")
    for name in OTHERS:
        importlib.import_module(name)


def serve(control: socket.socket) -> Request | None:
    """Fork a child for each request. Returns the request in the child, and None in the server when it is to end."""
    running: dict[int, socket.socket] = {}
    woken, wake = socket.socketpair()
    for end in (woken, wake):
        end.setblocking(False)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wake.fileno())
    while True:
        ready, _, _ = select.select([control, woken], [], [])
        if woken in ready:
            woken.recv(4_096)
            report_exits(running)
        if control not in ready:
            continue
        _, descriptors, _, _ = socket.recv_fds(control, 1, 4)
        if not descriptors:
            return None
        connection = socket.socket(fileno=descriptors.pop(0))
        with connection.makefile("rb") as lines:
            request = Request(connection, descriptors, **json.loads(lines.readline()))
        pid = os.fork()
        if pid == 0:
            signal.set_wakeup_fd(-1)
            for each in (control, woken, wake, *running.values()):
                each.close()
            return request
        running[pid] = connection
        for descriptor in descriptors:
            os.close(descriptor)


def report_exits(running: dict[int, socket.socket]) -> None:
    """Send the exit code of each child that has ended."""
    while running:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if not pid:
            break
        report = b"%d\n" % os.waitstatus_to_exitcode(status)
        with running.pop(pid) as connection, contextlib.suppress(BrokenPipeError):
            connection.sendall(report)


def run(request: Request) -> None:
    """Restore the initial state of an interpreter in this process, and run the program."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number, descriptor in enumerate(request.streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    sys.stdin = sys.__stdin__ = stream(0, sys.stdin)  # type: ignore[misc]
    sys.stdout = sys.__stdout__ = stream(1, sys.stdout)  # type: ignore[misc]
    sys.stderr = sys.__stderr__ = stream(2, sys.stderr)  # type: ignore[misc]
    os.environ.clear()
    os.environ.update(request.env)
    os.chdir(request.cwd)
    if request.env.get("PYTHONWARNINGS") == "error":
        warnings.simplefilter("error")
    gc.enable()
    request.connection.sendall(b"%d\n" % os.getpid())
    request.connection.close()
    first, *rest = request.words
    if first == "-m":
        module, *rest = rest
        if not hasattr(sys.modules.get(module), "__path__"):
            sys.modules.pop(module, None)  # Otherwise, runpy would warn that the module was imported before.
        sys.argv, sys.path[0] = [module, *rest], request.cwd
        code = 0
        try:
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        except SystemExit as ended:
            if not isinstance(ended.code, int | None):
                raise
            code = ended.code or 0
        end(code)
    elif first == "-c":
        source, *rest = rest
        sys.argv, sys.path[0] = [first, *rest], ""
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(compile(source, "<string>", "exec"), main.__dict__)  # noqa: S102
    else:
        sys.argv, sys.path[0] = [first, *rest], str(Path(first).parent)
        runpy.run_path(first, run_name="__main__")


def end(code: int) -> None:
    """End the process like the interpreter, but keep the modules in memory. Removing them takes most of a short program's time.

    Programs of `-c` and of files end normally. So do programs whose output cannot be written: the interpreter reports that.
    """
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    gc.collect()  # This triggers the warnings about unclosed resources.
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except OSError, ValueError:
        sys.exit(code)
    os._exit(code & 0xFF)


def stream(number: int, like: Any) -> Any:
    """Open a standard stream as the interpreter does."""
    mode = "r" if number == 0 else "w"
    buffering = 1 if number == 2 or os.isatty(number) else -1
    return open(number, mode, buffering, encoding=like.encoding, errors=like.errors, closefd=False)


if __name__ == "__main__":
    gc.disable()
    import_all()
    gc.freeze()  # Garbage collections in child processes would copy the shared memory of these objects.
    asked = serve(socket.socket(fileno=int(sys.argv[1])))
    if asked is not None:
        run(asked)
