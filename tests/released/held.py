"""A node of a program in three releases. It runs with the released totora and with the current package.

python -m tests.released.held RELEASE HOLD ID FOLDER PORT...     prints "runs", then answers each line of its input
"""

import asyncio
import sys
from dataclasses import dataclass, field
from pathlib import Path

from support.settling import make_leader
from support.waiting import HANG_S
from totora import Context, Events, Node, Replicated, Settings, command, migration, query
from totora.objects import Dict, Locks, Queue, Set

RELEASE = sys.argv[1] if __name__ == "__main__" else "first"


@dataclass
class Topic:
    name: str
    replies: "list[Topic]" = field(default_factory=list)

    def __post_init__(self):  # So a restore compares the checksums in the footer.
        assert self.name


class Forum(Replicated):
    topics: dict[str, Topic]
    tags: set[str]
    posted = Events(str)

    @command
    def post(self, name: str, tags: set[str]) -> int:
        self.topics[name] = Topic(name, [Topic("first", [Topic("second")])])
        self.tags |= tags
        self.posted.emit(name)
        Context(self).after(86_400, self.close, name)
        return len(self.topics)

    @command
    def close(self, name: str) -> None:
        del self.topics[name]

    @query
    def view(self) -> str:
        return repr((self.program_version, self.topics, sorted(self.tags)))

    if RELEASE != "first":

        @command(since=2)
        def clear(self) -> None:
            self.topics.clear()

        @migration(2)
        def tag(self) -> None:
            self.tags.add("migrated")
            if RELEASE == "broken":
                raise KeyError("unexpected")


async def serve(hold, id, folder, ports):
    forum, values, seen, jobs, locks = (
        Forum(),
        Dict(set[str], "values"),
        Set(str, "seen"),
        Queue(str, "jobs"),
        Locks(),
    )
    settings = Settings(request_timeout_s=HANG_S, hold=hold)
    nodes = {id: ("127.0.0.1", port) for id, port in enumerate(ports, start=1)}
    objects = [forum, values, seen, jobs, locks]

    async def answer(what, name=""):
        if what == "work":  # A second call with the same name is a retry.
            count = await forum.post.using(key=name)(name, set(name + "abcdef"))
            await values.put.using(key=f"value {name}")(name, set("abcdef"))
            await seen.add(name)
            await jobs.put.using(key=f"job {name}")(name)
            async with locks.lock(name):
                return count
        if what == "snapshot":
            return (await node.snapshot()).index > 0
        if what == "lead":
            await forum.view()  # It waits for a leader.
            return await make_leader(node, id)
        state = await forum.view(), await values.size(), await seen.size(), await jobs.count()
        return state, node.status().diverged

    async with Node(id, nodes, objects=objects, data_dir=folder / f"node-{id}", settings=settings) as node:
        reply = "runs"
        while True:
            sys.stdout.write(f"{reply}\n")
            sys.stdout.flush()
            if not (line := await asyncio.to_thread(sys.stdin.readline)):
                return
            reply = await answer(*line.split())


if __name__ == "__main__":
    asyncio.run(
        serve(sys.argv[2] == "True", int(sys.argv[3]), Path(sys.argv[4]), list(map(int, sys.argv[5:])))
    )
