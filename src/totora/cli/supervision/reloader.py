"""`totora run --dev`: runs the node in a child process, and restarts it when its code changes.

The child is the same command line, with a temporary directory in the variable `DIRECTORY`. There it
reports which files it has imported, and whether it has started.
"""

import asyncio
import json
import os
import sys
import traceback
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from ...environment import DEV_CLOCK, LOCAL_DATA
from ...errors import ConfigurationError
from ...raft.system.breakpoints import SHARED_BYTES
from ...raft.system.files import file_calls, remove_tree, temporary_directory
from ...raft.system.platforms import command_that_sets
from ...state.fingerprint.program import LIBRARIES
from ..support.exits import Failed
from ..support.text import escape
from .children import first_of

if sys.platform == "win32":
    from .windows_children import Child, run_server, supervised
else:
    from .children import Child, run_server, supervised

DIRECTORY: Final = "TOTORA_DEV_DIRECTORY"
POLL_S: Final = 0.2
NODE_GRACE_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class DevDirectory:
    """The temporary directory through which the node of `totora run --dev` reports to the process that restarts it."""

    path: Path

    @classmethod
    def inherited(cls) -> DevDirectory | None:
        """Return the directory that the parent of `totora run --dev` has passed to its node, or None in other
        processes.
        """
        return cls(Path(os.environ[DIRECTORY])) if DIRECTORY in os.environ else None

    @property
    def data(self) -> Path:
        return self.path / "data"

    @contextmanager
    def reporting_imports(self) -> Generator[None]:
        """Report the source files of the user after this block, also those whose import has failed."""
        files: list[object] = []
        try:
            yield
        except Failed as failure:
            error = failure.__cause__ or failure
            files += (frame.filename for frame in traceback.extract_tb(error.__traceback__))
            # A file with a SyntaxError is not in the traceback, but the error names it in `filename`.
            files.append(getattr(error, "filename", None))
            raise
        finally:
            for name, module in list(sys.modules.items()):
                if name.partition(".")[0] not in LIBRARIES:
                    files.append(getattr(module, "__dict__", {}).get("__file__"))
            own = [file for file in files if isinstance(file, str) and "site-packages" not in file]
            (self.path / "sources").write_bytes(json.dumps(own).encode())

    def sources(self) -> list[str]:
        return list(json.loads(self._read("sources") or "[]"))

    @contextmanager
    def reporting_refusal(self) -> Generator[None]:
        """Tell the parent process if the node in this block fails, possibly because it has refused its data."""
        try:
            yield
        except ConfigurationError, Failed:
            self.set_status("refused")
            raise

    def set_status(self, status: str) -> None:
        (self.path / "status").write_bytes(status.encode())

    def status(self) -> str:
        return self._read("status")

    def _read(self, name: str) -> str:
        return (self.path / name).read_text() if (self.path / name).exists() else ""


async def run_with_reloads(command: Sequence[str], grace_s: float, variables: Mapping[str, str]) -> int:
    """Run the node, and the command if there is one. Returns the exit code.

    variables: the environment variables that a client needs. They are printed for use in another terminal, when the
        node has started.

    Raises Failed if the command cannot be run, or if a node that had started ends by itself.
    """
    with temporary_directory("totora-dev-") as path:
        (clock := Path(path, "clock")).write_bytes(bytes(SHARED_BYTES))
        os.environ[DEV_CLOCK] = str(clock)
        directory = DevDirectory(Path(path))
        os.environ[LOCAL_DATA] = data = variables.get(LOCAL_DATA, str(directory.data))
        async with aclosing(_Reloader(directory)) as reloader:
            code = await reloader.restart()
            if code is None:
                line = command_that_sets({**variables, DEV_CLOCK: str(clock), LOCAL_DATA: data})
                _print(f"to use this node in another terminal: {line}")
            while code is None:
                # Resetting the node's data creates a new cluster, which existing clients refuse. So the user's command
                # is restarted too.
                server = [run_server(command, {}, grace_s)] if command else []
                code = await first_of(*server, reloader.reload_until_reset())
            return code


class _Reloader:
    """Restarts the node process of `totora run --dev` when a source file that it has imported changes."""

    def __init__(self, directory: DevDirectory) -> None:
        self._directory = directory
        self._process = AsyncExitStack()
        self._node: Child | None = None
        """The process of the node, or None if its last start has failed."""
        self._versions: dict[str, tuple[int, int] | None] = {}

    async def aclose(self) -> None:
        await self._process.aclose()

    async def restart(self) -> int | None:
        """Start a new process. Returns None when its node runs, or its exit code."""
        await self._process.aclose()
        directory = self._directory
        directory.set_status("starting")
        before = _versions_of(self._versions)
        command = [sys.executable, "-P", "-m", "totora.cli", *sys.argv[1:]]
        variables = {DIRECTORY: str(directory.path)}
        # The node does not get this process's signals, because Ctrl-C must not stop it before the user's server.
        node = await self._process.enter_async_context(
            supervised(command, variables, "server", NODE_GRACE_S, gets_signals=False)
        )
        while not node.is_over and directory.status() != "started":  # noqa: ASYNC110
            await asyncio.sleep(POLL_S / 10)
        self._versions = _versions_of(directory.sources()) | before
        self._node = None if node.is_over else node
        return (await node.wait()).code if node.is_over else None

    async def reload_until_reset(self) -> None:
        """Restart the node after each change. Returns when it had to start with an empty state.

        Raises Failed if a node that had started ends by itself.
        """
        while True:
            _print(f"{await self._changed_file()} has changed: restarting the node")
            if await self.restart() is None:
                continue
            if self._directory.status() == "refused" and await self._reset():
                _print("the new code does not fit the old data: the state is empty now")
                return
            _print("the node does not run: waiting for the next change")

    async def _changed_file(self) -> str:
        while True:
            await asyncio.sleep(POLL_S)
            for file, version in _versions_of(self._versions).items():
                if version != self._versions[file]:
                    return file
            if self._node is not None and self._node.is_over:
                raise Failed(f"the node has ended with the exit code {(await self._node.wait()).code}")

    async def _reset(self) -> bool:
        """Restart the node without its temporary data, and return whether it runs. If it does not, the data is kept."""
        data = self._directory.data
        if not data.exists():
            return False
        old = data.with_suffix(".old")
        file_calls.replace(data, old)
        if await self.restart() is None:
            remove_tree(old)
            return True
        if data.exists():
            remove_tree(data)
        file_calls.replace(old, data)
        return False


def _versions_of(files: Iterable[str]) -> dict[str, tuple[int, int] | None]:
    return {file: _version_of(file) for file in files}


def _version_of(file: str) -> tuple[int, int] | None:
    try:
        found = os.stat(file)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size


def _print(text: str) -> None:
    click.echo(f"totora run: {escape(text)}", err=True)
