"""Runs etcdctl, etcd's command line."""

import os
import signal
import subprocess
from collections.abc import Generator
from contextlib import contextmanager

from support.waiting import HANG_S
from tests.etcd.clients.servers import find_program

__all__ = ["Etcdctl", "Running"]


class Running:
    """A command that runs until it is interrupted."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def read(self, lines: int) -> list[str]:
        """Return the next lines of its output. The timeout for tests ends a read that waits forever."""
        assert self._process.stdout is not None
        return [self._process.stdout.readline().rstrip("\n") for _ in range(lines)]

    def interrupt(self) -> int:
        """Do the same as Ctrl-C, and return the exit code."""
        self._process.send_signal(signal.SIGINT)
        return self._process.wait(HANG_S)


class Etcdctl:
    """Runs commands against all servers, or only against some of them."""

    def __init__(self, endpoints: str) -> None:
        self._program = find_program("etcdctl", "etcd-client")
        self._environment = {**os.environ, "ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": endpoints}
        self._environment |= {f"ETCDCTL_{kind}_TIMEOUT": "30s" for kind in ("DIAL", "COMMAND", "KEEPALIVE")}

    def run(self, *words: str, stdin: str = "") -> str:
        """Return what a command prints. It must succeed."""
        code, printed = self._end(words, stdin)
        assert code == 0, f"etcdctl {' '.join(words)}: {printed}"
        return printed

    def fail(self, *words: str) -> str:
        """Return what a command prints. It must fail."""
        code, printed = self._end(words)
        assert code != 0, f"etcdctl {' '.join(words)}: {printed}"
        return printed

    def succeeds(self, *words: str, stdin: str = "") -> bool:
        return self._end(words, stdin)[0] == 0

    def revision(self) -> int:
        """Return the revision of the store. A watch from the next one misses nothing, however late it begins."""
        shown = self.run("get", "any", "--write-out", "fields")
        return int(shown.partition('"Revision" : ')[2].split()[0])

    @contextmanager
    def start(self, *words: str) -> Generator[Running]:
        """Run a command in the background. It is killed at the end if it still runs."""
        with subprocess.Popen(
            [self._program, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=self._environment,
            text=True,
        ) as process:
            try:
                yield Running(process)
            finally:
                process.kill()

    def _end(self, words: tuple[str, ...], stdin: str = "") -> tuple[int, str]:
        """Return the exit code and the output, without the log messages of the client library."""
        ended = subprocess.run(
            [self._program, *words],
            input=stdin,
            env=self._environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=HANG_S,
            check=False,
        )
        lines = ended.stdout.splitlines(keepends=True)
        return ended.returncode, "".join(line for line in lines if not line.startswith('{"level"'))
