"""The commands of the programs that `tools/surroundings.sh` installs, and marks for the tests that need them."""

import os
import signal
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import totora

ROOT = Path(__file__).parents[2]
TOOLS = ROOT / "build/surroundings"
SOURCES = f"{Path(totora.__file__).parents[1]}:{ROOT}"
"""The value of PYTHONPATH with which any Python finds totora and the tests."""

AGENTS = f"{TOOLS}/agents/bin"
UWSGI = (f"{AGENTS}/pyuwsgi",)
IN_BUNDLERS_DEBIAN = (
    *("unshare", "--map-root-user", "--mount", "sh", "-c", 'mount --bind "$0" /usr && exec "$@"'),
    f"{TOOLS}/bundler/usr",
)
"""Runs the command that follows with the Python and the libraries of a newer Debian, in a private mount namespace."""
PYINSTALLER = (*IN_BUNDLERS_DEBIAN, "/usr/bin/python3.15", "-m", "PyInstaller")
BUNDLERS_PACKAGES = f"{TOOLS}/bundler/packages"
ARM_PYTHON = (
    *("env", "LD_LIBRARY_PATH=" + ":".join(map(str, TOOLS.glob("arm64/emulator/**/lib/*-linux-gnu")))),
    f"PYTHONPATH={SOURCES}:{TOOLS}/arm64/packages",
    *(
        f"{TOOLS}/arm64/emulator/usr/bin/qemu-aarch64",
        "-L",
        f"{TOOLS}/arm64",
        f"{TOOLS}/arm64/python/bin/python3",
    ),
)


def needs(part):
    """Return the marks of a test that needs this folder of build/surroundings."""
    if (TOOLS / part / "ready").exists():
        return []
    return [pytest.mark.lacks(f"build/surroundings/{part}, which `make setup-surroundings` installs")]


@contextmanager
def running(command, folder, **variables):
    """Run a command during the block, and then end it with all its children. It prints into the file `output`."""
    with (folder / "output").open("wb") as output:
        process = subprocess.Popen(
            command,
            cwd=folder,
            env=os.environ | {"PYTHONPATH": SOURCES, "TMPDIR": str(folder)} | variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
