"""Runs the steps of a long target of the Makefile, and continues a run that has failed or was interrupted.

    python tools/steps.py FOLDER SETTINGS STEP...

FOLDER keeps the state of the run. SETTINGS are the variables that choose its tests. A step is a target with
its variables. Every step runs even if an earlier one fails, because a second attempt takes long.

Each step gets the variable JOURNAL, a file in which pytest notes the result of each test. A step that does not
write this file is repeated as a whole, until it has passed.

The check that no test leaves anything behind runs at the end of an attempt, so it misses the tests of an
interrupted one. If it fails, the next attempt repeats all tests of that worker.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import zlib
from collections.abc import Sequence
from pathlib import Path


def is_source(file: Path) -> bool:
    """Exclude what changes during a run: its saved output such as `nohup.out`, and an editor's files."""
    if len(file.parts) == 1 and file.name != "Makefile" and file.suffix not in (".md", ".py", ".toml"):
        return False
    return file.is_file() and not file.name.startswith(".")


def checksums() -> dict[str, int]:
    """Return a checksum of each source file of the project."""
    try:
        git = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        paths = [*map(Path, subprocess.check_output(git, text=True, stderr=subprocess.DEVNULL).split("\0"))]
    except OSError, subprocess.CalledProcessError:
        paths = []
    if Path("Makefile") not in paths:  # git does not know an unpacked source archive.
        tops = [top for top in Path().glob("[!.]*") if top.name != "build"]
        paths = [path for top in tops for path in (top, *top.rglob("*")) if "__pycache__" not in path.parts]
    return {str(file): zlib.crc32(file.read_bytes()) for file in paths if is_source(file)}


class Run:
    """The state of a run, which all its attempts share.

    changed: the files that have differed from its beginning while it ran, even if they were restored later.
    passed, failed: the steps that have done so in any attempt.
    """

    def __init__(self, folder: Path, settings: str) -> None:
        """Continue the unfinished run in this folder, or begin a new one."""
        self._path = folder / "run.json"
        wish = os.environ.get("CONTINUE", "")
        if wish not in ("", "0", "1"):
            sys.exit(f"error: CONTINUE is {wish!r}, but may be 0 or 1")
        saved = json.loads(self._path.read_text()) if wish != "0" and self._path.exists() else {}
        self.settings: str = saved.get("settings", settings)
        self.files: dict[str, int] = saved.get("files") or checksums()
        self.changed: list[str] = saved.get("changed", [])
        self.passed: list[str] = saved.get("passed", [])
        self.failed: list[str] = saved.get("failed", [])
        if not saved:
            if folder.exists():
                shutil.rmtree(folder)
            folder.mkdir(parents=True)
        elif self.settings != settings:
            sys.exit(
                f"error: the unfinished run has {self.settings}. Use these, or begin again with CONTINUE=0"
            )
        elif wish != "1" and (changed := self._changes()):
            sys.exit(
                f"error: files have changed since the unfinished run began: {listed(changed)}\n"
                "Begin again with CONTINUE=0, or run only what has not passed with CONTINUE=1"
            )
        else:
            print("continuing the unfinished run; CONTINUE=0 begins again", flush=True)
        self.save()

    def _changes(self) -> list[str]:
        return sorted({*self.changed, *(name for name, _ in self.files.items() ^ checksums().items())})

    def save(self) -> None:
        """Note the changed files, and replace the saved state so that a power failure cannot damage it."""
        self.changed = self._changes()
        new = self._path.with_suffix(".new")
        with new.open("w") as file:
            json.dump({name: value for name, value in vars(self).items() if name != "_path"}, file)
            file.flush()
            os.fsync(file.fileno())
        new.replace(self._path)

    def finish(self) -> None:
        """Let the next run begin again. The journals remain until then."""
        self._path.unlink()


def listed(names: Sequence[str]) -> str:
    return ", ".join(names[:20]) + (f" and {len(names) - 20} more" if names[20:] else "")


def passes(step: str, journal: Path) -> bool:
    """Run a step. If a signal interrupts it, wait for its end and exit."""
    received: list[int] = []

    def interrupt(number: int, _: object) -> None:
        received.append(number)
        if number == signal.SIGTERM:  # The terminal sends Ctrl-C to all processes itself.
            make.terminate()

    command = [os.environ.get("MAKE", "make"), "--no-print-directory", *step.split(), f"JOURNAL={journal}"]
    with subprocess.Popen(command, close_fds=False) as make:  # `make --jobs` passes on descriptors.
        before = {number: signal.signal(number, interrupt) for number in (signal.SIGINT, signal.SIGTERM)}
    for number, handler in before.items():
        signal.signal(number, handler)
    if received:
        sys.exit("error: interrupted. The same command, without CONTINUE=0, continues this run")
    return make.returncode == 0


def main(folder: Path, settings: str, steps: Sequence[str]) -> None:
    run = Run(folder, settings)
    lines: list[str] = []
    failed: list[str] = []
    first_s = time.monotonic()
    for step in steps:
        journal = folder / (re.sub(r"\W+", "-", step) + ".jsonl")
        began_s = time.monotonic()
        # A step with a journal always starts, to find new tests.
        if step in run.passed and not journal.exists():
            result = "passed earlier"
        elif passes(step, journal):
            result = "passed"
            run.passed.append(step)
        else:
            result = "FAILED"
            failed.append(f"'make {step}'")
        result += ", after a failed attempt" if step in run.failed else ""
        if result == "FAILED":
            run.failed.append(step)
        run.save()
        lines.append(f"{time.monotonic() - began_s:6.0f} s  make {step}: {result}")
    total = f"{time.monotonic() - first_s:6.0f} s  in total"
    print("\nduration of each part:", *lines, total, sep="\n", flush=True)
    if failed:
        sys.exit(
            f"error: failed: {listed(failed)}. The same command, without CONTINUE=0, repeats what has failed"
        )
    run.finish()
    if run.changed:
        sys.exit(
            f"error: no failure is left, but some tests ran before a change of {listed(run.changed)}\n"
            "The same command now runs all tests again"
        )


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:])
