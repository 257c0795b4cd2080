"""Runs the commands and the web servers of a Django project."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import environment
from tests.machinery.pages import ROOT

OLDEST, NEWEST = ROOT / ".venv-django/oldest/bin", ROOT / ".venv-django/newest/bin"


def _installed(programs):
    name = programs.parent.name
    lacks = pytest.mark.lacks(f"the {name} Django, which `make setup-django` installs")
    return pytest.param(programs, id=name, marks=[] if programs.exists() else [lacks])


PROGRAMS = [pytest.param(Path(sys.executable).parent, id="own"), _installed(OLDEST), _installed(NEWEST)]
"""The folder `bin` of each environment. The own one has an unpinned Django under `make test-newest`."""


class Project:
    """programs: the folder `bin` of a virtual environment."""

    def __init__(self, folder, programs=Path(sys.executable).parent, **variables):
        self.folder = folder
        path = f"{programs}{os.pathsep}{os.environ['PATH']}"
        self._options = {"cwd": folder, "env": environment(PATH=path, **variables), "text": True}

    def run(self, script, code=0):
        """Returns both of its output streams."""
        ended = subprocess.run(
            ["bash", "-e", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=4 * HANG_S,
            check=False,
            **self._options,
        )
        assert ended.returncode == code, ended.stdout
        return ended.stdout

    @contextmanager
    def running(self, script):
        with subprocess.Popen(
            ["bash", "-e", "-c", script], start_new_session=True, **self._options
        ) as process:
            try:
                yield process
            finally:
                kill(process)

    def get(self, path):
        """From the server that listens on the Unix socket `http`, once it does. None: it has failed."""

        def connected():
            stream = socket.socket(socket.AF_UNIX)
            if stream.connect_ex(str(self.folder / "http")) == 0:
                return stream
            stream.close()
            return None

        with closing(HTTPConnection("localhost")) as connection:
            connection.sock = eventually_in_thread("the server listens", connected, 2 * HANG_S)
            connection.sock.settimeout(2 * HANG_S)
            connection.request("GET", path)
            with connection.getresponse() as response:
                return response.read().decode() if response.status == 200 else None


def kill(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
