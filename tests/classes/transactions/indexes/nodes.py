"""A simulated cluster whose nodes can run different releases of one class."""

import msgspec

from totora.classes.store.changes import RecordChange
from totora.machines import Objects
from totora.sim import World

encode = msgspec.msgpack.encode


class Nodes:
    """objects: the state machine of each node, by its ID."""

    def __init__(self, seed=1):
        self.world = World(seed)
        self.hosts, self.objects = self.world.hosts, {}

    def run(self, release, scenario):
        async def whole(_):
            await self.start(release, *self.hosts)
            await scenario(self)

        self.world.run(whole)

    async def start(self, release, *ids):
        """Start these nodes, or start them again."""
        for id in ids:
            if self.hosts[id].up:
                self.hosts[id].kill()
        for id in ids:
            self.objects[id] = machine = Objects([release("it")])
            self.world.machine = lambda machine=machine: machine
            machine.bind(await self.hosts[id].start())
        await self.world.elected()

    @property
    def leader(self):
        return next(id for id, host in self.hosts.items() if host.running.status().role == "leader")

    def at(self, id):
        return self.objects[id].objects["it"]

    async def import_rows(self, id, rows, version=1):
        changes = tuple(RecordChange(0, encode(key), encode(row), 0, None) for key, row in rows.items())
        assert await self.objects[id].program.records.write(version, (("it", "rows"),), changes, True) == []
