"""Runs `totora` in the current directory, and waits for what it prints into the file `out`."""

import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.cli.shell import TOTORA, environment


def free_address():
    return "{}:{}".format(*free_addresses(1)[1])


@contextmanager
def running(*words, **variables):
    with (
        open("out", "ab") as out,
        subprocess.Popen(
            [*TOTORA, *words],
            env=environment(**variables),
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            start_new_session=True,
        ) as process,
    ):
        try:
            yield process
        finally:
            process.kill()
            sys.stdout.write(Path("out").read_text())


def printed(text, count=1):
    """Wait for the line that contains this text for the nth time."""

    def found():
        return [line for line in Path("out").read_text().split("\n")[:-1] if text in line][count - 1 :]

    return eventually_in_thread(f"{text!r} is printed", found)[0]
