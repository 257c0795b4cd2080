"""Asks Debian's cron which files it would ignore.

A copy of cron runs with a temporary folder as its root directory. So it sees none of this machine's cron files, and it
has no shell with which it could run a job.
"""

import os
import re
import shutil
import socket
import subprocess
from contextlib import chdir

import pytest

from support.waiting import HANG_S

CRON = "/usr/sbin/cron"
_UNSHARE = ["unshare"] if os.name == "posix" and os.getuid() == 0 else ["unshare", "--map-root-user"]


def _can_run():
    if not (os.path.exists(CRON) and shutil.which("unshare")):
        return False
    return subprocess.run([*_UNSHARE, "--root=/", "true"], capture_output=True, check=False).returncode == 0


MARKS = [] if _can_run() else [pytest.mark.lacks("Debian's cron, and the right to change its root directory")]


def ignored_by_cron(lines, root):
    """Put each line into a file of its own, and return those whose file cron ignores."""
    files = {f"etc/cron.d/{number}": f"{line}\n\n".encode() for number, line in enumerate(lines)}
    files["etc/passwd"] = b"root:x:0:0::/:\ntotora:x:1:1::/:\nwww-data:x:2:2::/:\n"
    files["run/crond.reboot"] = b""  # With this file, it skips the jobs for @reboot.
    for folder in "dev", "etc/cron.d", "run", "var/run", "var/spool/cron/crontabs":
        (root / folder).mkdir(parents=True)
    for name, data in files.items():
        (root / name).write_bytes(data)
        (root / name).chmod(0o600)
    for path in CRON, *re.findall(r"/\S+", subprocess.check_output(["ldd", CRON], text=True)):
        (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, root / path[1:])
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as syslog:
        with chdir(root):  # The whole path may be too long for a socket.
            syslog.bind("dev/log")
        syslog.settimeout(HANG_S)
        with subprocess.Popen([*_UNSHARE, f"--root={root}", CRON, "-f"]) as cron:
            try:
                log = b""
                while b"@reboot jobs" not in log:  # It logs that after it has read all files.
                    log += syslog.recv(4_096) + b"\n"
            finally:
                cron.kill()
    return {lines[int(number)] for number in re.findall(rb"\(\*system\*(\d+)\) ERROR.*ignored", log)}
