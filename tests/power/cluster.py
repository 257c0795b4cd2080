"""`Cluster`: real processes with a disk for each node, and what must hold after they have started again."""

import hashlib
import json
import os
import sqlite3
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import IO, Final

from support.waiting import HANG_S
from tests.machinery.programs import Program
from tests.power.disks import MOUNTS, Disk
from tests.power.steps import Steps

SERVICE: Final = "tests.power.service"
RETRY_S: Final = 0.3


class Failure(Exception):
    """The cluster has broken a promise. Errors of the test itself have other types."""


def address_of(id: int) -> str:
    """Return the address of a node. Its port is free, because the test has its own network."""
    return f"127.0.0.1:{7000 + id}"


class Cluster:
    """Starts nodes, clients and commands, and answers their steps whenever it waits.

    env: the environment of the processes that start from now on.
    nodes: the nodes that must keep running.
    options: further options of `totora run`, by node.
    """

    def __init__(self, state: str, file_system: str, size: int) -> None:
        self.ids: Final = range(1, size + 1)
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("TOTORA_")}
        self.env["TOTORA_NODES"] = ",".join(f"{id}={address_of(id)}" for id in self.ids)
        self.env |= {"POWER_STATE": state, "POWER_ROOT": f"{MOUNTS}/"}
        self.nodes: dict[int, Program] = {}
        self.options: dict[int, list[str]] = {id: [] for id in self.ids}
        self._programs: list[Program] = []
        with ExitStack() as opened:
            self._folder = Path(opened.enter_context(tempfile.TemporaryDirectory()))
            self._keys = opened.enter_context((self._folder / "keys").open("a"))
            self.disks: Final = {id: opened.enter_context(closing(Disk(id, file_system))) for id in self.ids}
            self.steps: Final = opened.enter_context(closing(Steps()))
            opened.callback(self.kill_all)
            self.close: Final = opened.pop_all().close

    def data(self, id: int) -> Path:
        """Return a data directory. The node must create its parent too."""
        return self.disks[id].path / "lib/data"

    def database(self, id: int) -> Path:
        return self.data(id) / "machine/state.sqlite"

    def last_lines(self) -> str:
        """Return the end of each process's error output, to explain a failure."""
        logs = sorted(self._folder.glob("*.err"))
        return "\n".join(f"{log.stem}: {line}" for log in logs for line in log.read_text().splitlines()[-6:])

    # -- processes

    def _spawn(self, name: str, *words: object, stdout: IO[str] | None = None) -> Program:
        with open(os.devnull) as nothing, (self._folder / f"{name}.err").open("w") as log:
            program = Program(
                ["-m", *map(str, words)], self.env, stdin=nothing, stdout=stdout or log, stderr=log
            )
        self._programs.append(program)
        return program

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + 2 * HANG_S
        while not condition():
            if ended := [id for id, node in self.nodes.items() if node.poll() is not None]:
                raise Failure(f"node {ended[0]} has ended")
            if time.monotonic() > deadline:
                raise Failure(f"never: {what}")
            self.steps.serve()

    def pause(self, duration_s: float) -> None:
        end = time.monotonic() + duration_s
        self.wait_until("the pause ends", lambda: time.monotonic() > end)

    def succeeds(self, what: str, program: Program) -> bool:
        self.wait_until(f"{what} ends", lambda: program.poll() is not None)
        return program.wait() == 0

    def _finish(self, what: str, program: Program) -> None:
        if not self.succeeds(what, program):
            raise Failure(f"{what} has failed")

    def start(self, *ids: int) -> None:
        for id in ids:
            options = "--id", id, "--data", self.data(id), *self.options[id]
            self.nodes[id] = self._spawn(f"node {id}", "totora", "run", f"{SERVICE}:service", *options)

    def stop(self, *ids: int) -> None:
        for id in ids:
            node = self.nodes.pop(id)
            node.terminate()
            self._finish(f"the stop of node {id}", node)

    def kill(self, id: int) -> None:
        with self.nodes.pop(id) as node:
            node.kill()

    def kill_all(self) -> None:
        self.nodes.clear()
        while self._programs:
            with self._programs.pop() as program:
                program.kill()

    def totora(self, *words: object) -> None:
        """Repeat a command until it succeeds, because the cluster may still be electing or catching up."""

        def attempt() -> bool:
            if self.succeeds(f"totora {words[0]}", self._spawn("command", "totora", *words)):
                return True
            self.pause(RETRY_S)
            return False

        self.wait_until(f"totora {words[0]} succeeds", attempt)

    # -- writes and checks

    def start_writer(self, count: int = 10**6, body_bytes: int = 2_000, padding_bytes: int = 0) -> Program:
        return self._spawn("writer", SERVICE, "write", count, body_bytes, padding_bytes, stdout=self._keys)

    def write(self, count: int, body_bytes: int = 2_000, padding_bytes: int = 0) -> None:
        self._finish("the writer", self.start_writer(count, body_bytes, padding_bytes))

    def acknowledged(self) -> set[str]:
        """Return the keys of all writes that have been acknowledged so far."""
        return set(Path(self._keys.name).read_text().split("\n")[:-1])

    def require_writes(self, acknowledged: set[str]) -> None:
        """Check that the running nodes have these writes, and that each write has taken effect exactly once."""
        with tempfile.TemporaryFile("w+") as output:
            self._finish("the reader", self._spawn("reader", SERVICE, "read", stdout=output))
            output.seek(0)
            keys, count = json.load(output)
        if lost := acknowledged - set(keys):
            raise Failure(f"{len(lost)} of {len(acknowledged)} acknowledged writes are lost")
        if count != len(keys):
            raise Failure(f"there are {len(keys)} items, but their count is {count}")

    def require_agreement(self) -> None:
        """Check that the cluster is healthy. Then kill it, and compare its databases without the help of totora."""
        self.write(1)
        self.totora("status", "--check")
        self.totora("compare")
        self.kill_all()
        if self.env["POWER_STATE"] != "memory" and len({_digest(self.database(id)) for id in self.ids}) > 1:
            raise Failure("the databases differ")


def _digest(file: Path) -> bytes:
    digest = hashlib.sha256()
    try:
        with closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", uri=True)) as db:
            if (verdict := db.execute("PRAGMA integrity_check").fetchone()[0]) != "ok":
                raise sqlite3.DatabaseError(verdict)
            for row in db.execute("SELECT * FROM items UNION ALL SELECT * FROM counters ORDER BY 1"):
                digest.update(repr(row).encode())
    except sqlite3.DatabaseError as error:
        raise Failure(f"{file} is damaged: {error}") from error
    return digest.digest()
