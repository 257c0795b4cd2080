"""Makes Python on Linux look like Python on macOS. `enter.sh macos` adds the differences outside of Python.

The kernel, the file system and programs such as `sed` remain those of Linux. poll stands in for kqueue.
"""

import _socket
import errno
import fcntl
import os
import sys
import sysconfig
import time
import types
from importlib import import_module

ONLY_ON_LINUX = {
    "os": (
        "fdatasync posix_fallocate posix_fadvise POSIX_FADV_DONTNEED RWF_DSYNC O_DIRECT O_PATH O_TMPFILE pipe2 eventfd "
        "memfd_create pidfd_open copy_file_range splice sched_getaffinity sched_setaffinity getxattr setxattr listxattr"
    ),
    "fcntl": "F_GETPIPE_SZ F_SETPIPE_SZ",
    "resource": "prlimit RUSAGE_THREAD",
    "select": "epoll",
    "time": "CLOCK_BOOTTIME pthread_getcpuclockid",
    "_signal": "sigtimedwait sigwaitinfo pidfd_send_signal",
    "_socket": "SO_PEERCRED TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
}
F_FULLFSYNC = 51
SOCKET_PATH_BYTES_MAX = 103


def control(file, command, *rest, real=fcntl.fcntl, sync=os.fsync):
    return sync(file) if command == F_FULLFSYNC else real(file, command, *rest)


def bind(self, address):
    if self.family == _socket.AF_UNIX:
        path = os.fsencode(address)
        if len(path) > SOCKET_PATH_BYTES_MAX:
            raise OSError("AF_UNIX path too long")
        if path.startswith(b"\0"):
            raise FileNotFoundError(errno.ENOENT, "macOS has no abstract sockets")
    _socket.socket.bind(self, address)


for module, names in ONLY_ON_LINUX.items():
    for name in names.split():
        vars(import_module(module)).pop(name, None)
if hasattr(os, "process_cpu_count"):  # On Linux, it calls `sched_getaffinity`.
    os.process_cpu_count = os.cpu_count
os.__all__ = [name for name in os.__all__ if hasattr(os, name)]
_socket.TCP_KEEPALIVE = 4  # This is TCP_KEEPIDLE of Linux.
import_module("socket").socket.bind = bind
fcntl.fcntl, fcntl.F_FULLFSYNC = control, F_FULLFSYNC
time.CLOCK_UPTIME_RAW = time.CLOCK_MONOTONIC_RAW

# These parts of the standard library would look for files that only a build for macOS has.
sysconfig.get_config_vars()
import_module("ctypes.util")
sys.modules["_scproxy"] = proxies = types.ModuleType("_scproxy")
proxies._get_proxies = dict
proxies._get_proxy_settings = lambda: {"exclude_simple": False}

sys.platform = "darwin"
