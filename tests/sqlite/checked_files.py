"""Simulated clusters whose SQLite files are changed, checked and set aside."""

from totora import Settings, SqliteMachine, command, query
from totora.raft.client import one_node
from totora.sim import World


class Items(SqliteMachine):
    tables = "CREATE TABLE items (name TEXT UNIQUE)"

    def open(self, directory):
        self.file = directory / "state.sqlite"
        super().open(directory)


class Applied(Items):
    def apply(self, name: str) -> int:
        self.db.execute("INSERT INTO items VALUES (?)", (name,))
        return self.db.execute("SELECT count(*) FROM items").fetchone()[0]

    def query(self, name: str) -> int:
        return len(self.db.execute("SELECT 1 FROM items WHERE name = ?", (name,)).fetchall())


class Recorded(Items):
    @command
    def add(self, name: str) -> int:
        self.db.execute("INSERT INTO items VALUES (?)", (name,))
        return self.db.execute("SELECT count(*) FROM items").fetchone()[0]

    @query
    def count(self, name: str) -> int:
        return len(self.db.execute("SELECT 1 FROM items WHERE name = ?", (name,)).fetchall())


async def write(host, name):
    return await (host.machine.add(name) if isinstance(host.machine, Recorded) else host.running.apply(name))


def set_aside(world):
    return sorted(fields["node"] for _, _, event, fields in world.log if event == "data_set_aside")


def run(machine, scenario, size=3):
    World(1, size=size, machine=machine, settings=Settings(heartbeat_s=0.3, segment_bytes=1 << 16)).run(
        scenario
    )


async def check_file(world, host):
    ports = world.client_ports(world.fork())
    return await one_node.check_file(ports, host.address, ports.clock.now_ns() + 60 * 10**9)


def failing(world):
    statuses = (host.running.status() for host in world.hosts.values())
    return [each.id for each in statuses if any("failed its check" in fault for fault in each.faults)]
