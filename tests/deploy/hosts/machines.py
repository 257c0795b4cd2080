"""The containers of `tools/hosts.sh`, and the reader who types the commands of the page at one of them."""

import json
import shlex
import subprocess
import time
from typing import Final

from tests.deploy.page import COMMANDS
from tests.machinery.pages import ROOT

IDS: Final = (1, 2, 3)
DESK: Final = 10
"""The reader's computer, which is also the balancer."""

DEFAULT_PYTHON: Final = "/share/python/bin/python"
WITH_OLDER_SQLITE: Final = "/share/older-sqlite/bin/python"

HANG_S: Final = 1_800
_STARTED_S: Final = time.monotonic()


def say(words):
    print(f"{time.monotonic() - _STARTED_S:5.0f} s  {words}")  # noqa: T201


def hosts(*words, stdin="", fails=False):
    """Run `tools/hosts.sh`, and return both of its output streams."""
    ended = subprocess.run(
        [ROOT / "tools/hosts.sh", *map(str, words)],
        input=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=HANG_S,
        check=False,
        start_new_session=words[0] == "on",  # Like a login. Such a command ends with its host.
    )
    assert bool(ended.returncode) == fails, f"{words} has exited with {ended.returncode}:\n{ended.stdout}"
    return ended.stdout


def on(id, commands, **options):
    return hosts("on", id, f"set -eo pipefail; {commands}", **options)


def is_ready(id):
    return on(id, "curl -s -o /dev/null -w '%{http_code}' 127.0.0.1:8080/readyz || true") == "200"


def leader():
    lines = on(1, "as-service totora status --json --timeout 30").splitlines()
    (id,) = (status["id"] for status in map(json.loads, lines) if status.get("role") == "leader")
    return id


class Reader:
    """Has a shell in the virtual environment of the project, and takes the commands from the page, in its order."""

    def __init__(self):
        self.remaining = list(COMMANDS)
        on(DESK, f"pwd >.folder; {DEFAULT_PYTHON} -m venv venv")

    def run(self, commands, **options):
        # Root can write the bytecode later, for the few modules that it imports.
        shell = '. venv/bin/activate; export PIP_COMPILE=0; cd "$(cat .folder)"'
        return on(DESK, f"{shell}\n{commands}\npwd >~/.folder", **options)

    def type(self, command, **options):
        say(f"$ {command}")
        return self.run(command, **options)

    def follow(self, last):
        """Type the next commands of the page, up to the one with this word. Returns that command and its output."""
        while True:
            command = self.remaining.pop(0)
            printed = self.type(command)
            if last in command:
                return command, printed

    def write(self, path, text):
        self.run(f"cat >{path}", stdin=text)

    def append(self, path, text):
        self.run(f"cat >>{path}", stdin=text)

    def replace(self, path, old, new):
        text = self.run(f"cat {path}")
        assert old in text, f"{path} lacks {shlex.quote(old)}"
        self.write(path, text.replace(old, new))
