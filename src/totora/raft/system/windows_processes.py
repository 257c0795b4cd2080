"""Child processes on Windows, which has neither SIGTERM nor process groups that can be killed."""

import sys

assert sys.platform == "win32", "type checkers skip the rest of this module on other systems"

import ctypes
import os
import shutil
import signal
import struct
import subprocess
import uuid
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID
from typing import Any, Final

from .native_threads import start_thread

STOP_EVENT: Final = "TOTORA_STOP_EVENT"
"""The environment variable with the name of the event by which a parent asks its child to stop."""

_CREATE_SUSPENDED: Final = 4
_PROCESS_ALL_ACCESS: Final = 0x1F_FFFF
_FOREVER: Final = 0xFFFF_FFFF
_ENDED_BY_CTRL_C: Final = 0xC000_013A

_ACCOUNTING_CLASS: Final = 1
_ACCOUNTING: Final = struct.Struct("40xI4x")
"""JOBOBJECT_BASIC_ACCOUNTING_INFORMATION, of which only `ActiveProcesses` is needed."""

_LIMITS_CLASS: Final = 9
_LIMITS: Final = struct.Struct("16xI124x" if sys.maxsize > 1 << 32 else "16xI92x")
"""JOBOBJECT_EXTENDED_LIMIT_INFORMATION, of which only `LimitFlags` is needed."""
_KILL_ON_JOB_CLOSE: Final = 0x2000

_KERNEL: Final = ctypes.WinDLL("kernel32", use_last_error=True)


def _function(name: str, result: Any, *arguments: Any) -> Callable[..., int]:
    """Wrap a function of the Windows API that returns 0 if it fails, so that it raises OSError instead."""
    function = _KERNEL[name]
    function.restype = result
    function.argtypes = arguments

    def call(*values: object) -> int:
        if not (value := function(*values)):
            raise ctypes.WinError(ctypes.get_last_error())
        return int(value)

    return call


_close_handle: Final = _function("CloseHandle", BOOL, HANDLE)
_create_event: Final = _function("CreateEventW", HANDLE, LPVOID, BOOL, BOOL, LPCWSTR)
_set_event: Final = _function("SetEvent", BOOL, HANDLE)
_open_process: Final = _function("OpenProcess", HANDLE, DWORD, BOOL, DWORD)
_create_job: Final = _function("CreateJobObjectW", HANDLE, LPVOID, LPCWSTR)
_configure_job: Final = _function("SetInformationJobObject", BOOL, HANDLE, DWORD, LPVOID, DWORD)
_query_job: Final = _function("QueryInformationJobObject", BOOL, HANDLE, DWORD, LPVOID, DWORD, LPVOID)
_assign_to_job: Final = _function("AssignProcessToJobObject", BOOL, HANDLE, HANDLE)
_terminate_job: Final = _function("TerminateJobObject", BOOL, HANDLE, DWORD)


class ProcessTree:
    """A command and all processes that it starts. Windows kills them at `close`, or when this process dies.

    variables: are added to its environment.
    gets_ctrl_c: whether Ctrl-C in the console reaches it.

    Raises OSError if the command cannot be started.
    """

    def __init__(self, command: Sequence[str], variables: Mapping[str, str], *, gets_ctrl_c: bool) -> None:
        # Look the program up here, because Windows would prefer the interpreter's directory to PATH, and would not find
        # a script such as npm.cmd.
        program = shutil.which(command[0]) or command[0]
        event_name = f"totora-stop-{uuid.uuid4()}"
        with ExitStack() as handles:
            self._stop_event = _create_event(None, True, False, event_name)
            handles.callback(_close_handle, self._stop_event)
            self._job = _create_job(None, None)
            handles.callback(_close_handle, self._job)
            _configure_job(self._job, _LIMITS_CLASS, _LIMITS.pack(_KILL_ON_JOB_CLOSE), _LIMITS.size)
            # The process stays suspended until it is in the job object, because children that it started earlier would
            # not be.
            self._first = subprocess.Popen(
                [program, *command[1:]],
                env={**os.environ, **variables, STOP_EVENT: event_name},
                creationflags=_CREATE_SUSPENDED | (0 if gets_ctrl_c else subprocess.CREATE_NEW_PROCESS_GROUP),
            )
            handles.callback(self._first.wait)
            handles.callback(self._first.kill)
            process = _open_process(_PROCESS_ALL_ACCESS, False, self._first.pid)
            handles.callback(_close_handle, process)
            _assign_to_job(self._job, process)
            if status := ctypes.WinDLL("ntdll").NtResumeProcess(HANDLE(process)):
                raise OSError(f"Windows does not resume the process (status {status:#x})")
            self._handles = handles.pop_all()

    @property
    def exit_code(self) -> int | None:
        """The exit code of the command's first process, or None while it runs. After Ctrl-C it is 130, as on POSIX."""
        code = self._first.poll()
        return 128 + signal.SIGINT if code == _ENDED_BY_CTRL_C else code

    @property
    def has_processes(self) -> bool:
        accounting = ctypes.create_string_buffer(_ACCOUNTING.size)
        _query_job(self._job, _ACCOUNTING_CLASS, accounting, _ACCOUNTING.size, None)
        (active,) = _ACCOUNTING.unpack(accounting.raw)
        return bool(active)

    def ask_to_stop(self) -> None:
        """Ask the command to stop. Only a process that has called `stop_when_asked` notices this."""
        _set_event(self._stop_event)

    def kill(self) -> None:
        """Begin to end all processes."""
        _terminate_job(self._job, 1)

    def close(self) -> None:
        self._handles.close()


@contextmanager
def ctrl_c_left_to_child(note: Callable[[int], None]) -> Generator[None]:
    """In this block, Ctrl-C only calls `note` with its signal, and Ctrl-Break does what Ctrl-C did before.

    A program cannot send Ctrl-C to one process. `uvicorn --reload` sends it to the whole console after each change of a
    file, and nothing tells that from the key. Counting would not either, because an editor may save twice in a second.
    """
    on_ctrl_c = signal.signal(signal.SIGINT, lambda number, _: note(number))
    on_ctrl_break = signal.signal(signal.SIGBREAK, on_ctrl_c)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, on_ctrl_c)
        signal.signal(signal.SIGBREAK, on_ctrl_break)


def stop_when_asked() -> None:
    """Turn `ask_to_stop` of the parent process into SIGTERM, which only a process itself can raise on Windows."""
    if (name := os.environ.pop(STOP_EVENT, None)) is None:
        return
    # Ignore Ctrl-Break, because unlike Ctrl-C it also reaches a new process group.
    signal.signal(signal.SIGBREAK, signal.SIG_IGN)
    # The parent has created an event with this name, so the call opens that one.
    event = _create_event(None, True, False, name)

    def wait() -> None:
        _KERNEL.WaitForSingleObject(HANDLE(event), DWORD(_FOREVER))
        signal.raise_signal(signal.SIGTERM)

    start_thread(wait, "totora-stop")
