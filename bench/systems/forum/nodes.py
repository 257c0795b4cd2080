"""The forum's nodes, which are operated with the commands of the scripts in `deploy/`."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

from support.ports import free_addresses
from support.processes import Processes
from support.waiting import eventually_in_thread
from totora.types import format_address

SERVICE: Final = "totora.django:service"
TIMEOUT_S: Final = 3_600
TOTORA: Final = (sys.executable, "-m", "totora")


def environment(folder: Path) -> dict[str, str]:
    """All settings have their defaults, and temporary files are on the measured disk."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("TOTORA_")}
    return inherited | {"TMPDIR": str(folder)}


class Nodes(Processes):
    """listed: the value of --nodes."""

    def __init__(self, folder: Path, count: int) -> None:
        folder.mkdir()
        spawn: Callable[..., Any] = partial(subprocess.Popen, env=environment(folder))
        super().__init__(folder, spawn)
        self.folder = folder
        self.addresses = {id: format_address(each) for id, each in free_addresses(count).items()}
        self.listed = ",".join(f"{id}={each}" for id, each in self.addresses.items())
        self._http = free_addresses(count)

    def data(self, id: int) -> Path:
        return self.folder / f"node{id}"

    def totora(self, *words: object) -> None:
        variables = environment(self.folder) | {"TOTORA_NODES": self.listed}
        subprocess.run([*TOTORA, *map(str, words)], env=variables, stdout=subprocess.DEVNULL, check=True)

    def totora_for(self, ids: list[int], *words: object) -> None:
        """Run a command for these nodes at the same time. In its words, {data} stands for the node's directory."""

        def run(id: int) -> None:
            self.totora(*(self.data(id) if word == "{data}" else word for word in words), "--id", id)

        with ThreadPoolExecutor(len(ids)) as threads:
            list(threads.map(run, ids))

    def run(self, *ids: int) -> None:
        for id in ids:
            options = f"--id={id}", f"--data={self.data(id)}", f"--http={format_address(self._http[id])}"
            self.start(id, [*TOTORA, "run", SERVICE, "--join", f"--nodes={self.listed}", *options])

    def term(self) -> int:
        return max((int(each["term"]) for each in self._statuses()), default=0)

    def wait_until_applied(self) -> None:
        """Readiness alone may rest on an earlier answer of a busy leader."""
        for id in self.running:
            self._page(id, "/readyz")
        index = max((each["commit_index"] for each in self._statuses()), default=0)

        def have_applied() -> bool:
            return all(each["applied_index"] >= index for each in self._statuses())

        eventually_in_thread("all have applied", have_applied, TIMEOUT_S, every_s=0.1)

    def _statuses(self) -> list[Any]:
        return [json.loads(self._page(id, "/status")) for id in self.running]

    def _page(self, id: int, path: str) -> bytes:
        """Wait until the node serves it."""

        def get() -> bytes | None:
            self.assert_running(id)
            with closing(HTTPConnection(*self._http[id], timeout=TIMEOUT_S)) as connection:
                try:
                    connection.request("GET", path)
                except ConnectionRefusedError:
                    return None
                response = connection.getresponse()
                return response.read() if response.status == 200 else None

        return eventually_in_thread(f"node {id} serves {path}", get, TIMEOUT_S, every_s=0.1)
