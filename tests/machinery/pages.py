"""Adapts the examples of the documentation to this machine."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from textwrap import dedent
from typing import Final, Self

from support import long_timeouts
from support.ports import free_addresses
from support.waiting import eventually_in_thread
from tests.cli.shell import environment

ROOT: Final = Path(__file__).parents[2]
PORT: Final = re.compile(r"\b700\d\b")


def with_free_ports(text: str) -> str:
    ports = sorted(set(PORT.findall(text)))
    free = [str(port) for _, port in free_addresses(max(1, len(ports))).values()]
    replacements = dict(zip(ports, free, strict=False))
    return PORT.sub(lambda found: replacements[found[0]], text)


def script_arguments(script: Path) -> list[str]:
    """The arguments of `python` that run an example. Real nodes get long timeouts, simulated ones do not."""
    text = script.read_text()
    is_real = re.search(r"Node\b|\.testing\(", text) and "totora.sim" not in text
    return [long_timeouts.__file__, str(script)] if is_real else [str(script)]


def block(page: str, language: str, word: str) -> str:
    """The code block that contains this word. It may be part of a list."""
    blocks = re.findall(rf"^ *```{language}\n(.*?)^ *```$", page, re.MULTILINE | re.DOTALL)
    (found,) = (text for text in map(dedent, blocks) if word in text)
    return found


def shape(line: str) -> str:
    """Replace the parts of a line that differ between runs."""
    for words, word in ((r"follower|leader", "role"), (r"[\d.,]+", "N"), (r"\s+", " ")):
        line = re.sub(words, word, line)
    return line.strip()


def pages_of(folder: str) -> list[Path]:
    """The pages in a folder of the manual, such as "guide", and those in the appendix's folder of that name."""
    return sorted([*ROOT.glob(f"docs/{folder}/*.md"), *ROOT.glob(f"docs/appendix/{folder}/*.md")])


def guide(name: str) -> str:
    (page,) = (page for page in pages_of("guide") if page.stem == name)
    return page.read_text()


def write_files(folder: Path, page: str, only: str | None = None) -> None:
    """Write the code blocks of a guide whose first line names their file, such as `# bank.py`."""
    files = dict(
        re.findall(r"^```py(?:thon)?\n# (\w+\.py)\n(.*?)^```$", guide(page), re.MULTILINE | re.DOTALL)
    )
    assert files, page
    for name in [only] if only else files:
        (folder / name).write_text(files[name])


def patched(text: str, diff: str) -> str:
    """Apply a `diff` block of a page. Its parts are separated by `@@`, and each must match in one place."""
    for part in diff.split("@@\n"):
        lines = part.splitlines(keepends=True)
        before, after = ("".join(line[1:] for line in lines if line[0] != sign) for sign in "+-")
        assert text.count(before) == 1, before
        text = text.replace(before, after)
    return text


class Terminal:
    """A shell in which a test types the commands of a page. What it has started ends with the block."""

    def __init__(self, folder: Path, **variables: str) -> None:
        self._folder, self._count = folder, 0
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        with (folder / "terminal").open("wb") as out:
            self._shell = subprocess.Popen(
                ["bash"],
                cwd=folder,
                env=environment(PATH=path, **variables),
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=out,
                bufsize=0,
                start_new_session=True,
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.attempt("kill $(jobs -p); wait")
        finally:
            os.killpg(self._shell.pid, signal.SIGKILL)
            self._shell.communicate()

    def attempt(self, commands: str) -> tuple[int, str]:
        """Wait for the commands, and return the exit code of the last one and their output."""
        self._count += 1
        out, code = (self._folder / f".{self._count}.{name}" for name in ("out", "code"))
        assert self._shell.stdin is not None
        self._shell.stdin.write(f"{{ {commands}\n}} >{out} 2>&1 </dev/null; echo $? >{code}\n".encode())
        text = eventually_in_thread(commands, lambda: code.exists() and code.read_text(), every_s=0.05)
        return int(text), out.read_text()

    def run(self, commands: str) -> str:
        code, out = self.attempt(commands)
        assert code == 0, out
        return out
