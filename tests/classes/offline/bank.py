"""Small programs on one node, for the tests that bring back a past state."""

from contextlib import contextmanager
from dataclasses import dataclass
from uuid import UUID

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.classes.offline.shop import Running
from tests.cli.in_process import invoke
from totora import Events, Node, Settings, Table, Transactional, command, migration, query
from totora.objects import Counter, Dict, Queue, Set


@dataclass
class Account:
    name: str


class Ledger(Transactional):
    accounts: Table[tuple[UUID, int], Account] = Table()
    by_name = accounts.unique(lambda each: each.name)
    purges: int = 0
    news = Events(str)

    @command
    def write(self, names: dict[int, str | None]) -> None:
        for id, name in names.items():
            if name is None:
                self.accounts.pop((UUID(int=1), id), None)
            else:
                self.accounts[UUID(int=1), id] = Account(name)

    @command
    def purge(self) -> None:
        self.accounts.clear()
        self.purges += 1

    @query
    def names(self) -> dict[int, str]:
        return {id: each.name for (_, id), each in self.accounts.items()}


def objects():
    return [Ledger(), Dict(str, "prices"), Set(int, "sizes"), Counter("visits"), Queue(str, "mails")]


class Site(Running):
    def write(self, names):
        self.objects[0].write.wait(names)

    def names(self):
        return self.objects[0].names.wait()

    def last_index(self):
        return self.node.wait(self.node.read_index)

    def index(self):
        """The index of the last call. The leader may have appended entries of its own since then."""
        last = self.last_index()
        first = max(self.node.status().first_index, last - 20)
        calls = self.node.wait(self.node.index_range, first, last) if first <= last else []
        return calls[-1].index if calls else last

    def snapshot(self):
        self.objects[3].add.wait(0)
        return self.node.wait(self.node.snapshot).index

    def undo(self, at, *words, code=0):
        self.run("export", "past.jsonl", "--force", f"--at={at}")
        return self.run("import", "past.jsonl", *words, code=code)

    def backup(self, *words):
        assert invoke("backup", "now.backup", self.words[0], *words).exit_code == 0


@contextmanager
def running(make=objects, data_dir=":memory:", **settings):
    made, nodes = make(), free_addresses(1)
    with Node(
        1, nodes, objects=made, data_dir=data_dir, settings=Settings(request_timeout_s=HANG_S, **settings)
    ) as node:
        site = Site(
            made,
            (
                "--nodes=1={}:{}".format(*nodes[1]),
                f"--objects={make.__module__}:{make.__name__}",
                f"--timeout={HANG_S}",
            ),
        )
        site.node = node
        yield site


class Names(Transactional):
    rows: Table[int, str]

    @command
    def write(self, names: dict[int, str]) -> None:
        self.rows.clear()
        self.rows.update(names)

    @query
    def names(self) -> dict[int, str]:
        return dict(self.rows)


def first():
    return [Names("names")]


class Capitals(Names):
    @migration(2, table="rows")
    def convert(self, id: int, name: str) -> None:
        self.rows[id] = name.upper()


def capitals():
    return [Capitals("names")]
