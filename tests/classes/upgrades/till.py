"""A service in two versions.

`python -m tests.classes.upgrades.till VERSION ID FOLDER PORT...` runs a node until its input ends.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from tests.machinery.nodes import QUICK
from totora import Address, Node, NodeId, Replicated, command

__all__ = ["NewTill", "Till"]


class Till(Replicated):
    """Version 1 of the program."""

    cents: int

    @command
    def put(self, cents: int) -> int:
        self.cents += cents
        return self.cents


class NewTill(Replicated):
    """Version 2 of the program. It adds a bonus to `put`, and the command `take`."""

    cents: int

    def __init__(self) -> None:
        super().__init__("Till")

    @command(changed=2)
    def put(self, cents: int) -> int:
        self.cents += cents if self.program_version < 2 else 2 * cents
        return self.cents

    @command(since=2)
    def take(self, cents: int) -> int:
        self.cents -= cents
        return self.cents


async def main(version: str, id: NodeId, folder: Path, nodes: dict[NodeId, Address]) -> None:
    till = Till() if version == "1" else NewTill()
    async with Node(id, nodes, objects=[till], data_dir=folder / f"node-{id}", settings=QUICK):
        sys.stdout.write("runs\n")
        sys.stdout.flush()
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    ports = map(int, sys.argv[4:])
    members = {id: ("127.0.0.1", port) for id, port in enumerate(ports, start=1)}
    asyncio.run(main(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]), members))
